package keyspace

import (
	"cmp"
	"context"
	"slices"
	"strconv"

	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// Survey says what Measure counts.
type Survey struct {
	Target redis.Target
	// Owns says which slots count. It is called on Measure's own goroutine.
	Owns func(slot int) bool
	// Memory asks for bytes too, which takes about five times as long.
	Memory bool
	// MaxKeys is how many keys are looked at before the rest is extrapolated; 0 means all.
	MaxKeys int64
	// Biggest is how many of the keys that take most memory are wanted. It needs Memory.
	Biggest int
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
	load := Load{GroupLoad: topology.GroupLoad{Slots: map[int]topology.SlotLoad{}}}
	sizes, err := databases(ctx, c.Do)
	if err != nil {
		return Load{}, err
	}
	for page, err := range Pages(ctx, c.Do) {
		if s.MaxKeys > 0 && load.Scanned >= s.MaxKeys {
			for _, keys := range sizes {
				load.Total += keys
			}
			break
		}
		if err == nil {
			err = load.add(ctx, c, s, page)
		}
		if err != nil {
			return Load{}, err
		}
	}
	load.Total = max(load.Total, load.Scanned)
	load.sum()
	return load, load.addTypes(ctx, c)
}

// add counts one page.
func (l *Load) add(ctx context.Context, c *resp.Client, s Survey, p Page) error {
	l.Scanned += int64(len(p.Keys) + len(p.Reserved))
	var ask [][]string
	var slots []int
	var names [][]byte
	for _, key := range p.Keys {
		if !s.Owns(key.Slot) {
			continue
		}
		one := l.Slots[key.Slot]
		one.Keys++
		l.Slots[key.Slot] = one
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
		one := l.Slots[slots[i]]
		one.Bytes += r.Int // nil, that is 0, for a key that is gone meanwhile
		l.Slots[slots[i]] = one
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

// sum extrapolates from what was looked at to all keys, and adds the slots up.
func (l *Load) sum() {
	for slot, one := range l.Slots {
		if l.Scanned < l.Total {
			scale := float64(l.Total) / float64(l.Scanned)
			one = topology.SlotLoad{Keys: int64(float64(one.Keys) * scale), Bytes: int64(float64(one.Bytes) * scale)}
			l.Slots[slot] = one
		}
		l.Keys += one.Keys
		l.Bytes += one.Bytes
	}
}
