package keyspace

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"
	"time"

	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// Survey says what Measure counts.
type Survey struct {
	Target redis.Target
	// Placement maps keys to slots. Classify, if set, replaces it, to count by something other than slots.
	Placement *topology.Placement
	Classify  func(db int, key []byte) int
	// Owns says which slots count. It is called on Measure's own goroutine.
	Owns func(slot int) bool
	// Memory asks for bytes too, which takes about five times as long.
	Memory bool
	// MaxKeys is how many keys are looked at before the rest is extrapolated; 0 means all.
	MaxKeys int64
	// Until, if set, is when the rest is extrapolated at the latest.
	Until time.Time
	// Biggest is how many of the keys that take most memory are wanted. It needs Memory.
	Biggest int
}

// Matching returns a Survey of the number and memory of some keys.
func Matching(t redis.Target, match func(db int, key []byte) bool) Survey {
	return Survey{Target: t, Memory: true, Owns: func(class int) bool { return class == 1 }, Classify: func(db int, key []byte) int {
		if match(db, key) {
			return 1
		}
		return 0
	}}
}

// Load is what a server holds.
type Load struct {
	// GroupLoad has every slot of which a key was seen.
	topology.GroupLoad
	// Scanned of Total keys were looked at. If these are not all, the loads are estimates.
	// SCAN goes through the keys in the order of their hashes, so the first ones are a fair
	// sample.
	Scanned, Total int64
	// Biggest has the largest key first.
	Biggest []BigKey
}

// BigKey is a key with the memory that it takes.
type BigKey struct {
	Key   string `json:"key"`
	Type  string `json:"type" doc:"type as reported by TYPE, such as hash"`
	Bytes int64  `json:"bytes" doc:"size as estimated by MEMORY USAGE"`
	DB    int    `json:"db" doc:"database number"`
	Slot  int    `json:"slot"`
}

// Bigger orders keys by their memory.
func Bigger(a, b BigKey) int { return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), cmp.Compare(a.Key, b.Key)) }

// Measure counts the keys of a server by slot, and the bytes that they take.
// Reserved keys and keys of other groups' slots are left out.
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
	var all int64
	for _, keys := range sizes {
		all += keys
	}
	for db, keys := range sizes { // each database gets its share of the sample
		part := s
		if s.MaxKeys > 0 && all > s.MaxKeys {
			part.MaxKeys = max(1, s.MaxKeys*keys/all)
		}
		if err := load.addDatabase(ctx, c, part, db, keys); err != nil {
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

// outlier is the size from which a key stands only for itself.
const outlier = 4 << 20

func (l *Load) addDatabase(ctx context.Context, c *resp.Client, s Survey, db int, keys int64) error {
	if _, err := c.Do(ctx, "SELECT", strconv.Itoa(db)); err != nil {
		return err
	}
	seen, before, scale := sample{}, l.Scanned, 1.0
	for page, err := range Selected(ctx, c.Do) {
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

func (s sample) add(slot int, more topology.SlotLoad) {
	s[slot] = topology.SlotLoad{Keys: s[slot].Keys + more.Keys, Bytes: s[slot].Bytes + more.Bytes}
}

// add counts one page.
func (l *Load) add(ctx context.Context, c *resp.Client, s Survey, p Page, seen sample) error {
	l.Scanned += int64(len(p.Keys) + len(p.Reserved))
	var ask [][]string
	var slots []int
	var names [][]byte
	for _, key := range p.Keys {
		if key.Slot = s.Classify(p.DB, key.Name); !s.Owns(key.Slot) {
			continue
		}
		seen.add(key.Slot, topology.SlotLoad{Keys: 1})
		if s.Memory {
			ask, slots, names = append(ask, []string{"MEMORY", "USAGE", string(key.Name)}), append(slots, key.Slot), append(names, key.Name)
		}
	}
	replies, err := c.Pipeline(ctx, ask...)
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
		into.add(slots[i], topology.SlotLoad{Bytes: r.Int}) // 0 for a key that was deleted meanwhile
		if n := len(l.Biggest); s.Biggest > 0 && r.Int > 0 && (n < s.Biggest || r.Int > l.Biggest[n-1].Bytes) {
			l.note(BigKey{Key: string(names[i]), Bytes: r.Int, DB: p.DB, Slot: slots[i]}, s.Biggest)
		}
	}
	return nil
}

// note puts a key in its place among the biggest. SCAN may show one twice.
func (l *Load) note(key BigKey, most int) {
	l.Biggest = slices.DeleteFunc(l.Biggest, func(k BigKey) bool { return k.Key == key.Key && k.DB == key.DB })
	at, _ := slices.BinarySearchFunc(l.Biggest, key, Bigger)
	l.Biggest = slices.Insert(l.Biggest, at, key)
	l.Biggest = l.Biggest[:min(len(l.Biggest), most)]
}

// addTypes asks what the biggest keys are.
func (l *Load) addTypes(ctx context.Context, c *resp.Client) error {
	var ask [][]string
	for _, key := range l.Biggest {
		ask = append(ask, []string{"SELECT", strconv.Itoa(key.DB)}, []string{"TYPE", key.Key})
	}
	replies, err := c.Pipeline(ctx, ask...)
	if err != nil {
		return err
	}
	for i := range l.Biggest {
		l.Biggest[i].Type = replies[2*i+1].Text()
	}
	return nil
}
