package colocate

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"codis/admin/internal/warning"
	"codis/raftstore/period"
	"codis/raftstore/topology"
)

const (
	watchEvery = 10 * time.Second
	// skewSample is the number of keys that are sampled per group.
	skewSample = 2000
	// exactIdle is how long the keys of an automatic rule for exact keys must be gone before it is deleted.
	exactIdle = 5 * time.Minute
	// After a burst of deletionBurst, such rules are deleted once per deletionCost. That bounds their turnover, so that the journal's
	// record of rule changes still covers a day.
	deletionCost  = 2 * time.Minute
	deletionBurst = 200
)

// ruleWatch is the leader's state for Watch.
type ruleWatch struct {
	*Controller
	// unusedSince holds the time from which no key of a rule for exact keys has been seen, by name.
	unusedSince map[string]time.Time
	// paidUntil is when the limit on deletions will be fully refilled.
	paidUntil time.Time
	// blocked holds the automatic jobs that were blocked at the last check.
	blocked map[uint64]bool
}

// Watch runs on the leader until ctx is done. It measures the rules to report those that defeat sharding, deletes unused rules
// for exact keys, checks the suggested rules, and abandons automatic jobs that stay blocked.
func (c *Controller) Watch(ctx context.Context) {
	defer c.skew.Store(nil)
	var checking sync.WaitGroup
	defer checking.Wait()
	checking.Go(func() { c.checkRemedies(ctx) })
	w := &ruleWatch{Controller: c, unusedSince: map[string]time.Time{}}
	for {
		select {
		case <-period.After(watchEvery):
			w.check(ctx, time.Now())
		case <-ctx.Done():
			return
		}
	}
}

// Skew returns the latest load of the rules, or nil unless Watch is running and there are rules on several groups.
func (c *Controller) Skew() *warning.Skew { return c.skew.Load() }

func (w *ruleWatch) check(ctx context.Context, now time.Time) {
	s := w.cfg.Store.State()
	w.abandonBlocked(ctx, s)
	sizes := w.MeasureRules(ctx, s, skewSample)
	w.skew.Store(w.skewOf(ctx, s, sizes))
	w.deleteUnused(ctx, s, sizes, now)
}

// abandonBlocked fails the automatic jobs that cannot copy their keys, because they would hold up migrations and their own clients.
func (w *ruleWatch) abandonBlocked(ctx context.Context, s *topology.State) {
	was := w.blocked
	w.blocked = map[uint64]bool{}
	for _, j := range s.RuleJobs() {
		r, _ := s.Rule(j.Rule)
		isUndo := j.Kind == topology.JobDistribute
		if r.Auto == nil || isUndo || j.State != topology.JobRunning || j.Reason == "" || s.Format < topology.RuleKindsFormat ||
			!w.mastersRespond(ctx, s, groupsOfRule(s, r)) {
			continue
		}
		if w.blocked[j.ID] = true; was[j.ID] && w.cfg.ProposeAsLeader(ctx, topology.JobSetState{ID: j.ID, State: topology.JobFailed, Reason: j.Reason}) == nil {
			w.refuse(s, r, fmt.Errorf("its job %d has failed: %s", j.ID, j.Reason), abandonedExpiry)
		}
	}
}

// deleteUnused deletes the automatic rules for exact keys that are redundant, or have placed no existing key for exactIdle. The state
// refuses that during a migration.
func (w *ruleWatch) deleteUnused(ctx context.Context, s *topology.State, sizes Sizes, now time.Time) {
	maps.DeleteFunc(w.unusedSince, func(name string, _ time.Time) bool { return sizes[name] == nil })
	for _, r := range s.Rules {
		size, measured := sizes[r.Name][s.Slots[r.Slot].Group]
		if _, changing := s.JobFor(r.Name); r.Kind != topology.RuleExact || r.Auto == nil || changing || !measured || (size.Keys > 0 || r.Auto.Tagged) && !isRedundant(s, r) {
			delete(w.unusedSince, r.Name)
			continue
		}
		if _, known := w.unusedSince[r.Name]; !known {
			w.unusedSince[r.Name] = now
		}
		if now.Sub(w.unusedSince[r.Name]) < exactIdle && !isRedundant(s, r) || w.paidUntil.Sub(now) >= deletionBurst*deletionCost || !s.AutoRules() || w.operatorActive() {
			continue
		}
		if w.cfg.ProposeAsLeader(ctx, topology.RuleDel{Name: r.Name, Unused: true}) != nil {
			return
		}
		w.paidUntil = slices.MaxFunc([]time.Time{now, w.paidUntil}, time.Time.Compare).Add(deletionCost)
		limited, cancel := context.WithTimeout(ctx, watchEvery)
		w.AwaitRule(limited, r.Name)
		cancel()
	}
}

// isRedundant reports whether other rules now serve the requests of a rule for exact keys: split rules, prefix rules, or a rule for
// their object.
func isRedundant(s *topology.State, r topology.Rule) bool {
	if r.Auto.Splittable && len(r.Auto.Family) > 0 {
		splits := (&topology.State{Rules: slices.DeleteFunc(slices.Clone(s.Rules), func(o topology.Rule) bool { return o.Kind != topology.RuleSplit })}).Placement()
		if !slices.ContainsFunc(r.Auto.Family, func(p string) bool { return !splits.Splits(*r.DB, []byte(strings.TrimSuffix(p, topology.Exact))) }) {
			return true
		}
	}
	keys, without := r.Keys(), s.PlacementWithout(r)
	all := func(test func(key []byte) bool) bool {
		return !slices.ContainsFunc(keys, func(key string) bool { return !test([]byte(key)) })
	}
	return all(func(key []byte) bool {
		_, by := without.Locate(*r.DB, key)
		return by != nil && by.HasSlot() && !by.Partial()
	}) || (len(keys) > 1 || without.InObject(*r.DB, []byte(keys[0]))) && all(func(key []byte) bool {
		return without.Slot(*r.DB, key) == r.Slot && bytes.Equal(without.Tag(*r.DB, key), without.Tag(*r.DB, []byte(keys[0])))
	})
}

// skewOf returns the load of the rules and of the whole cluster, or nil if there are no rules on several groups.
func (w *ruleWatch) skewOf(ctx context.Context, s *topology.State, sizes Sizes) *warning.Skew {
	owners := groupsWithSlots(s)
	if len(s.Rules) == 0 || len(owners) < 2 {
		return nil
	}
	usage, health := w.cfg.Usage(ctx), w.cfg.Health()
	skew := &warning.Skew{Groups: len(owners), Total: warning.Load{PerSecond: usage.Keyed}, Rules: map[int]map[string]warning.Load{}}
	for id := range owners {
		h := health[s.Groups[id].Master]
		skew.Total.Keys, skew.Total.Bytes, skew.Rules[id] = skew.Total.Keys+max(h.Keys, 0), skew.Total.Bytes+max(h.Memory, 0), map[string]warning.Load{}
	}
	for _, r := range s.Rules {
		for group, size := range sizes[r.Name] {
			load := warning.Load{Keys: size.largest.Keys, Bytes: size.largest.Bytes}
			if r.HasSlot() {
				load.PerSecond = usage.Ruled[r.Name]
			}
			skew.Rules[group][r.Name] = load
		}
	}
	return skew
}
