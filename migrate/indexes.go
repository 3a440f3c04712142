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

// keyOfIndex identifies a job's index of a group in the given state. A rule job does not depend on the other rules that may change
// meanwhile.
func keyOfIndex(s *topology.State, job uint64, group int) indexKey {
	key := indexKey{job: job, group: group, promoted: s.Groups[group].Promoted}
	if s.Jobs[job].Rule == "" {
		text, _ := json.Marshal(s.Rules) // cannot fail
		key.rules = string(text)
	}
	return key
}

type sourceIndex struct {
	*keyindex.Index
	batches map[uint64]bool // epochs of the batches that have used it
}

// index returns a job's index of a group, and replaces one that has failed. epoch is that of the batch that uses it, or 0.
func (r *run) index(ctx context.Context, s *topology.State, job uint64, group int, epoch uint64) (*keyindex.Index, error) {
	key, j := keyOfIndex(s, job, group), s.Jobs[job]
	x, err := r.indexes.use(key, epoch, nil)
	if x != nil {
		return x, nil
	}
	if err != nil {
		r.c.log.Warn("scanning the source again because its key index was discarded", "job", job, "group", group, "error", err)
	}
	cfg := keyindex.Config{Source: r.c.options(s, group, s.Groups[group].Master, toolName), Dir: r.c.cfg.Dir}
	if rule, _ := s.Rule(j.Rule); j.Rule != "" {
		cfg.Slots, cfg.Classify, cfg.DB = slotsOf([]topology.SlotMove{{End: topology.SlotCount - 1}}), byTarget(s, j), rule.DB
	} else {
		cfg.Slots, cfg.Placement = slotsOf(slices.DeleteFunc(slices.Clone(j.Moves), func(m topology.SlotMove) bool { return m.From != group })), s.Placement()
	}
	fresh, err := keyindex.Open(ctx, cfg)
	if err != nil {
		return nil, err
	}
	if x, _ = r.indexes.use(key, epoch, fresh); x != fresh { // a concurrent batch installed its index first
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
	unfinished := map[uint64][]topology.SlotMove{} // by job, because a rule job has an index for every group
	maps.DeleteFunc(all.open, func(key indexKey, x *sourceIndex) bool {
		j := s.Jobs[key.job]
		moves, known := unfinished[key.job]
		if !known {
			moves = s.Pending(j)
			for _, b := range j.Batches {
				moves = append(moves, b.Ranges...)
			}
			unfinished[key.job] = moves
		}
		needed := slices.ContainsFunc(moves, func(m topology.SlotMove) bool { return m.From == key.group || j.Rule != "" && m.To == key.group })
		if needed && key == keyOfIndex(s, key.job, key.group) {
			return false
		}
		x.Close()
		return true
	})
}
