package migrate

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"codis/migrate/keyspace"
	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/migrate/tasks"
	"codis/raftstore/topology"
)

// CheckMemory is the name of the check that a target has room for the keys.
const CheckMemory = "memory"

// claimBytes is the approximate memory that one key's claim uses on the target.
const claimBytes = 64

// matchOf selects the keys that a task moves.
func matchOf(s *topology.State, t task) mover.Match {
	if j := s.Jobs[t.job]; j.Rule != "" {
		return s.RuleKeys(j, t.from, t.to)
	}
	slots := slotsOf(t.moves)
	return mover.InSlots(s.Placement(), &slots)
}

// prepareRule is the part of prepare for a job that adds or deletes a co-location rule. Its batch cannot be split.
func (r *run) prepareRule(ctx context.Context, s *topology.State, t *task) error {
	j := s.Jobs[t.job]
	if t.moves = firstSlots(s.Pending(j), t.moves[0], topology.SlotCount); len(t.moves) == 0 {
		return tasks.ErrStale
	}
	z, err := r.c.newSizing(ctx, s, pairsOfJob(j, t.moves)...)
	if err != nil {
		return err
	}
	report := z.check(ctx, sampleKeys/10)
	if err := report.Err(); err != nil {
		return err
	}
	r.mu.Lock()
	r.ruleKeysPerSlot[t.job] = float64(report[0].Keys) / float64(countOf(t.moves))
	r.mu.Unlock()
	r.indexRule(ctx, s, j)
	_, err = r.c.barrier(ctx, s) // keeps repairs from deleting the copies; see clearTarget
	return err
}

// estimateRule is sizing.estimate for a rule job. It samples each source once.
func (z sizing) estimateRule(ctx context.Context, sample int64) (report Report) {
	j := z.pairs[0].job
	rule, _ := z.state.Rule(j.Rule)
	classify, firsts := byTarget(z.state, j), firstSlotsByGroup(z.state)
	report = make(Report, len(z.pairs))
	var sources sync.WaitGroup
	for group, source := range z.servers {
		if !slices.ContainsFunc(z.pairs, func(p pairMoves) bool { return p.from == group }) {
			continue
		}
		sources.Go(func() {
			survey := keyspace.ForRule(redis.TargetFor(z.state, group, source.addr), rule, classify)
			survey.MaxKeys = sample
			if deadline, ok := ctx.Deadline(); ok { // leave time for the other checks
				survey.Until = deadline.Add(-time.Until(deadline) / 2)
			}
			load, err := keyspace.Measure(ctx, survey)
			for i, p := range z.pairs {
				size := load.Slots[firsts[p.to]]
				if err != nil && rule.Kind != topology.RuleExact { // without MEMORY USAGE, assume that everything moves
					size = topology.SlotLoad{Keys: keyCount(source.info), Bytes: dataset(source.info)}
				}
				if p.from == group {
					report[i] = Check{From: p.from, To: p.to, Name: CheckMemory, Keys: size.Keys, Bytes: size.Bytes}
				}
			}
		})
	}
	sources.Wait()
	return report
}

// checkNames looks for orphans that match the rule. Stale ones are quarantined. A stranded one is gathered, and is in conflict if its
// name also exists in another group.
func (c *Controller) checkNames(ctx context.Context, s *topology.State, j topology.Job, pairs []pairMoves) (Check, error) {
	var groups []int
	for _, p := range pairs {
		groups = append(groups, p.from, p.to)
	}
	slices.Sort(groups)
	found, err := c.findOrphans(ctx, newStaleKeys(s, j), slices.Compact(groups))
	check := Check{Name: "conflicts", Result: ResultOK, Text: "no key exists in two groups"}
	switch {
	case found.conflict != nil && j.Options.Consent:
		check.Result, check.Text, err = ResultWarn, "some keys exist in two groups; the job keeps one copy of each and quarantines the others", nil
	case found.conflict != nil:
		check.Result, check.Text, err = ResultFail, found.conflict.Error(), nil
	case expired(ctx):
		check.Result, check.Text, err = ResultWarn, "there are too many keys to check now; the job checks each key before copying it", nil
	case err != nil:
		check.Result, check.Text = ResultFail, "the check is incomplete"
	case found.stale > 0:
		check.Result, check.Text = ResultWarn, fmt.Sprintf("%d matching keys are orphaned and may be outdated, so the job quarantines them; see CODIS.FSCK", found.stale)
		fallthrough
	default:
		if found.stranded > 0 {
			check.Text += fmt.Sprintf("; %d stranded keys become reachable", found.stranded)
		}
	}
	return check, err
}

// orphanCount is the result of findOrphans, which stops at the first conflict.
type orphanCount struct {
	stale, stranded int
	conflict        *conflict
}

func (c *Controller) findOrphans(ctx context.Context, k staleKeys, groups []int) (found orphanCount, err error) {
	conns := map[int]*pipeline.Conn{}
	for _, group := range groups {
		if conns[group], err = c.open(ctx, k.state, group); err != nil {
			return found, err
		}
		defer conns[group].Close()
	}
	for _, group := range groups {
		if err := mover.Scan(k.orphans(group))(ctx, conns[group], func(db pipeline.Database, names [][]byte) error {
			stale, stranded, err := k.split(ctx, conns[group], group, db, names)
			if err != nil {
				return err
			}
			found.stale, found.stranded = found.stale+len(stale), found.stranded+len(stranded)
			for _, other := range groups {
				if other == group {
					continue
				}
				both, _, err := partition(ctx, conns[other], db.Number, stranded, "EXISTS")
				if err != nil {
					return err
				}
				if len(both) > 0 {
					found.conflict = &conflict{k.state, [2]int{group, other}, db.Number, both}
					return found.conflict
				}
			}
			return nil
		}); err != nil {
			return found, err
		}
	}
	return found, nil
}
