package migrate

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"

	"codis/migrate/keyindex"
	"codis/raftstore/topology"
)

// indexes holds a key index for each job and source, so that a source is scanned only once regardless of the number of batches.
type indexes struct {
	mu   sync.Mutex
	open map[indexKey]*sourceIndex
}

type indexKey struct {
	job      uint64
	group    int
	promoted uint64 // identifies the group's master
	rules    string // determine the slots of the keys
}

// rulesOf returns a comparable form of the co-location rules.
func rulesOf(s *topology.State) string {
	text, _ := json.Marshal(s.Rules) // cannot fail
	return string(text)
}

type sourceIndex struct {
	*keyindex.Index
	batches map[uint64]bool // epochs of the batches that have used it
}

// index returns the index for a batch, and replaces one that has failed.
func (b *batch) index(ctx context.Context, s *topology.State) (*keyindex.Index, error) {
	key := indexKey{b.job, b.from, s.Groups[b.from].Promoted, rulesOf(s)}
	x, err := b.indexes.use(key, b.epoch, nil)
	if x != nil {
		return x, nil
	}
	if err != nil {
		b.c.log.Warn("scanning the source again because its key index was discarded", "job", b.job, "group", b.from, "error", err)
	}
	moves := slices.DeleteFunc(slices.Clone(s.Jobs[b.job].Moves), func(m topology.SlotMove) bool { return m.From != b.from })
	fresh, err := keyindex.Open(ctx, keyindex.Config{Source: b.c.options(s, b.from, s.Groups[b.from].Master, toolName), Slots: slotsOf(moves), Placement: s.Placement(), Dir: b.c.cfg.Dir})
	if err != nil {
		return nil, err
	}
	if x, _ = b.indexes.use(key, b.epoch, fresh); x != fresh { // a concurrent batch installed its index first
		fresh.Close()
	}
	return x, nil
}

// use returns the source's index if it is usable, and otherwise installs fresh, which may be nil. If a failed index was discarded,
// dropped is its error.
func (all *indexes) use(key indexKey, epoch uint64, fresh *keyindex.Index) (_ *keyindex.Index, dropped error) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if x := all.open[key]; x != nil {
		if dropped = x.Err(); dropped == nil {
			x.batches[epoch] = true
			return x.Index, nil
		}
		x.Close()
		delete(all.open, key)
	}
	if fresh != nil {
		all.open[key] = &sourceIndex{fresh, map[uint64]bool{epoch: true}}
	}
	return fresh, dropped
}

// usedBy returns the index that supplied a batch's keys, or nil.
func (all *indexes) usedBy(epoch uint64) *keyindex.Index {
	all.mu.Lock()
	defer all.mu.Unlock()
	for _, x := range all.open {
		if x.batches[epoch] {
			return x.Index
		}
	}
	return nil
}

// prune closes the indexes that no job needs.
func (all *indexes) prune(s *topology.State) {
	all.mu.Lock()
	defer all.mu.Unlock()
	maps.DeleteFunc(all.open, func(key indexKey, x *sourceIndex) bool {
		j := s.Jobs[key.job]
		moves := s.Pending(j)
		for _, b := range j.Batches {
			moves = append(moves, b.Ranges...)
		}
		if s.Groups[key.group].Promoted == key.promoted && key.rules == rulesOf(s) && slices.ContainsFunc(moves, func(m topology.SlotMove) bool { return m.From == key.group }) {
			return false
		}
		x.Close()
		return true
	})
}
