package migrate

import (
	"context"
	"slices"
	"sync"

	"codis/migrate/keyindex"
	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// This file finds the keys of a rule job. Clients may be waiting for the job, so it scans each group at most once, and all in parallel.

// maxParallelScans is the number of groups that a rule job scans at a time.
const maxParallelScans = 16

// firstSlotsByGroup returns the lowest slot of each group that has one.
func firstSlotsByGroup(s *topology.State) map[int]int {
	firsts := map[int]int{}
	for i, slot := range slices.Backward(s.Slots[:]) {
		firsts[slot.Group] = i
	}
	return firsts
}

// byTarget returns a function that gives the first slot of the group in which a rule job puts a key, or -1 for other keys.
func byTarget(s *topology.State, j topology.Job) func(db int, key []byte) int {
	target, firsts := s.RuleTargets(j), firstSlotsByGroup(s)
	return func(db int, key []byte) int {
		if slot := target(db, key); slot >= 0 {
			return firsts[s.Slots[slot].Group]
		}
		return -1
	}
}

// indexRule scans the groups whose keys a rule job has yet to list, unless that has been done. Without an index, ruleKeysIn scans.
func (r *run) indexRule(ctx context.Context, s *topology.State, j topology.Job) {
	if rule, _ := s.Rule(j.Rule); rule.ListsKeys() {
		return
	}
	groups, checksTargets := map[int]bool{}, newStaleKeys(s, j).suspect != nil
	for _, m := range s.Pending(j) {
		if groups[m.From] = true; checksTargets {
			groups[m.To] = true
		}
	}
	var all sync.WaitGroup
	permits := make(chan struct{}, maxParallelScans)
	for group := range groups {
		if x, _ := r.indexes.use(keyOfIndex(s, j.ID, group), 0, nil); x != nil {
			continue
		}
		permits <- struct{}{}
		all.Go(func() {
			defer func() { <-permits }()
			if x, err := r.index(ctx, s, j.ID, group, 0); err == nil {
				_ = x.Scan(ctx) // a listing continues the scan, or reports the error
			}
		})
	}
	all.Wait()
}

// ruleKeysIn lists the keys of a job's rule that a group stores and match selects. If targets are given, match selects only keys that
// belong in these groups.
func (r *run) ruleKeysIn(s *topology.State, job uint64, group int, match mover.Match, targets ...int) mover.Lister {
	rule, _ := s.Rule(s.Jobs[job].Rule)
	list := mover.Scan(match)
	if rule.ListsKeys() {
		list = named(*rule.DB, rule.Keys())
	} else if x, _ := r.indexes.use(keyOfIndex(s, job, group), 0, nil); x != nil {
		var slots keyindex.Slots
		for target, first := range firstSlotsByGroup(s) {
			slots[first] = targets == nil || slices.Contains(targets, target)
		}
		list = x.Keys(&slots)
	}
	return func(ctx context.Context, c *pipeline.Conn, visit mover.Visit) error {
		return list(ctx, c, func(db pipeline.Database, names [][]byte) error {
			if names = slices.DeleteFunc(names, func(name []byte) bool { return !match(db.Number, pipeline.Text(name)) }); len(names) == 0 {
				return nil
			}
			return visit(db, names)
		})
	}
}

// named lists those of the given keys that exist.
func named(db int, keys []string) mover.Lister {
	return func(ctx context.Context, c *pipeline.Conn, visit mover.Visit) error {
		var names [][]byte
		for _, key := range keys {
			names = append(names, resp.AppendBulkString(nil, key))
		}
		names, _, err := partition(ctx, c, db, names, "EXISTS")
		if err != nil {
			return err
		}
		return visit(pipeline.Database{Number: db, Volatile: true}, names)
	}
}
