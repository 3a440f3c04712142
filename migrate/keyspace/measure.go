package keyspace

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"maps"
	"math"
	"slices"
	"strconv"
	"time"

	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// Survey holds the parameters of Measure.
type Survey struct {
	Target redis.Target
	// Placement maps keys to slots. Classify, if set, replaces it, to count by something other than slots.
	Placement *topology.Placement
	Classify  func(db int, key []byte) int
	// Owns reports whether a slot is counted. It runs on the goroutine that calls Measure.
	Owns func(slot int) bool
	// Memory enables measuring key sizes, which makes the scan about five times slower.
	Memory bool
	// MaxKeys is the number of keys scanned before the rest is extrapolated; 0 means all.
	MaxKeys int64
	// Until, if set, is the deadline after which the rest is extrapolated.
	Until time.Time
	// Biggest is the number of largest keys to report. It requires Memory.
	Biggest int
	// DB, if not nil, limits the survey to one database. Keys, if not nil, lists the keys to measure there, instead of a scan.
	DB   *int
	Keys []string
	// Tagged adds a scan for the keys with a hash tag to Keys.
	Tagged bool
}

// ForRule returns a Survey of the keys of a co-location rule. It counts those for which classify is not negative.
func ForRule(t redis.Target, r topology.Rule, classify func(db int, key []byte) int) Survey {
	return Survey{Target: t, Memory: true, DB: r.DB, Keys: r.Keys(), Tagged: r.Tags, Classify: classify, Owns: func(class int) bool { return class >= 0 }}
}

// Matching returns a Survey that measures the count and memory of the keys selected by match.
func Matching(t redis.Target, match func(db int, key []byte) bool) Survey {
	return Survey{Target: t, Memory: true, Owns: func(class int) bool { return class == 1 }, Classify: func(db int, key []byte) int {
		if match(db, key) {
			return 1
		}
		return 0
	}}
}

// Load is the result of Measure.
type Load struct {
	// GroupLoad includes every slot in which a key was found.
	topology.GroupLoad
	// Scanned is the number of keys examined out of Total. If it is smaller, the loads are estimates. SCAN returns keys in hash
	// order, so its first pages are an unbiased sample.
	Scanned, Total int64
	// Biggest is sorted by size, largest first.
	Biggest []BigKey
}

// BigKey is a key and its memory usage.
type BigKey struct {
	Key   string `json:"key"`
	Type  string `json:"type" doc:"type as reported by TYPE, such as hash"`
	Bytes int64  `json:"bytes" doc:"size as estimated by MEMORY USAGE"`
	DB    int    `json:"db" doc:"database number"`
	Slot  int    `json:"slot"`
}

// Bigger is a comparison function that sorts keys by descending size.
func Bigger(a, b BigKey) int { return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), cmp.Compare(a.Key, b.Key)) }

// Measure counts a server's keys and their memory usage by slot. It excludes reserved keys and slots that s.Owns rejects.
func Measure(ctx context.Context, s Survey) (Load, error) {
	c, err := redis.Dial(ctx, s.Target)
	if err != nil {
		return Load{}, err
	}
	defer c.Close()
	if s.Classify == nil {
		s.Classify = s.Placement.Slot
	}
	load := Load{GroupLoad: topology.GroupLoad{Slots: map[int]topology.SlotLoad{}}}
	sizes, err := databases(ctx, c.Do)
	if err != nil {
		return Load{}, err
	}
	maps.DeleteFunc(sizes, func(db int, _ int64) bool { return s.DB != nil && *s.DB != db })
	var all int64
	for _, keys := range sizes {
		all += keys
	}
	for db, keys := range sizes { // each database gets its share of the sample
		part := s
		if s.MaxKeys > 0 && all > s.MaxKeys {
			part.MaxKeys = max(1, s.MaxKeys*keys/all)
		}
		err := load.addDatabase(ctx, c, part, db, keys)
		if part.Keys = nil; err == nil && s.Tagged {
			part.Classify = func(db int, key []byte) int {
				if len(topology.HashTag(key)) == len(key) {
					return -1
				}
				return s.Classify(db, key)
			}
			err = load.addDatabase(ctx, c, part, db, keys)
		}
		if err != nil {
			return Load{}, fmt.Errorf("database %d: %w", db, err)
		}
	}
	for _, one := range load.Slots {
		load.Keys += one.Keys
		load.Bytes += one.Bytes
	}
	return load, load.addTypes(ctx, c)
}

// sample holds the loads that are extrapolated to the unscanned part of a database.
type sample map[int]topology.SlotLoad

// outlier is the size in bytes at which a key is too large to extrapolate from, and is counted only once.
const outlier = 4 << 20

func (l *Load) addDatabase(ctx context.Context, c *resp.Client, s Survey, db int, keys int64) error {
	if _, err := c.Do(ctx, "SELECT", strconv.Itoa(db)); err != nil {
		return err
	}
	seen, before, scale := sample{}, l.Scanned, 1.0
	pages := Selected(ctx, c.Do)
	if s.Keys != nil {
		pages = existing(ctx, c, s.Keys)
	}
	for page, err := range pages {
		n := l.Scanned - before
		if n > 0 && n < keys && (s.MaxKeys > 0 && n >= s.MaxKeys || !s.Until.IsZero() && time.Now().After(s.Until)) {
			scale = float64(keys) / float64(n)
			l.Total += keys - n
			break
		}
		if page.DB = db; err == nil {
			err = l.add(ctx, c, s, page, seen)
		}
		if err != nil {
			return err
		}
	}
	l.Total += l.Scanned - before
	for slot, one := range seen {
		sample(l.Slots).add(slot, topology.SlotLoad{Keys: int64(math.Round(float64(one.Keys) * scale)), Bytes: int64(float64(one.Bytes) * scale)})
	}
	return nil
}

// existing yields one page with those of the keys that exist in the selected database.
func existing(ctx context.Context, c *resp.Client, keys []string) iter.Seq2[Page, error] {
	return func(yield func(Page, error) bool) {
		var commands [][]string
		for _, key := range keys {
			commands = append(commands, []string{"EXISTS", key})
		}
		var page Page
		replies, err := c.Pipeline(ctx, commands...)
		for i, r := range replies {
			if err = cmp.Or(err, r.Err()); r.Int > 0 {
				page.Keys = append(page.Keys, Key{Name: []byte(keys[i])})
			}
		}
		yield(page, err)
	}
}

func (s sample) add(slot int, more topology.SlotLoad) {
	s[slot] = topology.SlotLoad{Keys: s[slot].Keys + more.Keys, Bytes: s[slot].Bytes + more.Bytes}
}

// add counts one page.
func (l *Load) add(ctx context.Context, c *resp.Client, s Survey, p Page, seen sample) error {
	l.Scanned += int64(len(p.Keys) + len(p.Reserved))
	var cmds [][]string
	var slots []int
	var names [][]byte
	for _, key := range p.Keys {
		if key.Slot = s.Classify(p.DB, key.Name); !s.Owns(key.Slot) {
			continue
		}
		seen.add(key.Slot, topology.SlotLoad{Keys: 1})
		if s.Memory {
			cmds, slots, names = append(cmds, []string{"MEMORY", "USAGE", string(key.Name)}), append(slots, key.Slot), append(names, key.Name)
		}
	}
	replies, err := c.Pipeline(ctx, cmds...)
	if err != nil {
		return err
	}
	for i, r := range replies {
		if err := r.Err(); err != nil {
			return err
		}
		into := seen
		if r.Int >= outlier {
			into = l.Slots
		}
		into.add(slots[i], topology.SlotLoad{Bytes: r.Int}) // 0 if the key was deleted after the scan
		if l.amongBiggest(r.Int, s.Biggest) {
			l.addBiggest(BigKey{Key: string(names[i]), Bytes: r.Int, DB: p.DB, Slot: slots[i]}, s.Biggest)
		}
	}
	return nil
}

func (l *Load) amongBiggest(bytes int64, limit int) bool {
	n := len(l.Biggest)
	return limit > 0 && bytes > 0 && (n < limit || bytes > l.Biggest[n-1].Bytes)
}

// addBiggest inserts a key into l.Biggest, replacing any duplicate that SCAN returned earlier.
func (l *Load) addBiggest(key BigKey, limit int) {
	l.Biggest = slices.DeleteFunc(l.Biggest, func(k BigKey) bool { return k.Key == key.Key && k.DB == key.DB })
	at, _ := slices.BinarySearchFunc(l.Biggest, key, Bigger)
	l.Biggest = slices.Insert(l.Biggest, at, key)
	l.Biggest = l.Biggest[:min(len(l.Biggest), limit)]
}

// addTypes fills in the types of the biggest keys.
func (l *Load) addTypes(ctx context.Context, c *resp.Client) error {
	var cmds [][]string
	for _, key := range l.Biggest {
		cmds = append(cmds, []string{"SELECT", strconv.Itoa(key.DB)}, []string{"TYPE", key.Key})
	}
	replies, err := c.Pipeline(ctx, cmds...)
	if err != nil {
		return err
	}
	for i := range l.Biggest {
		l.Biggest[i].Type = replies[2*i+1].Text()
	}
	return nil
}
