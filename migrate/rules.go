package migrate

import (
	"context"
	"fmt"
	"slices"
	"time"

	"codis/migrate/keyspace"
	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/migrate/tasks"
	"codis/raftstore/topology"
)

// CheckMemory is the name of the check whether a target has room for the keys.
const CheckMemory = "memory"

// claimBytes is about the memory that the claim of one key takes on the target.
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
	report, err := r.c.checkRuleRoom(ctx, s, j, pairsOf(t.moves), sampleKeys)
	if err != nil {
		return err
	}
	if err := report.Err(); err != nil {
		return err
	}
	r.mu.Lock()
	r.ruleKeysPerSlot = float64(report[0].Keys) / float64(countOf(t.moves))
	r.mu.Unlock()
	_, err = r.c.barrier(ctx, s) // stops repairs, as in makeRoom
	return err
}

// PreflightRule is Preflight for the rule job of s, a state that need not be committed.
func (c *Controller) PreflightRule(ctx context.Context, s *topology.State) (report Report, err error) {
	j, ok := s.RuleJob()
	if !ok {
		return nil, nil
	}
	pairs := pairsOf(j.Moves)
	if report, err = c.checkPairs(ctx, s, pairs); err != nil || report.Err() != nil {
		return report, err
	}
	for i, check := range report {
		if check.Name == "stream" && check.Result == ResultWarn {
			report[i].Text = "the source refuses replication, so the job completes only if all its matching keys can be copied within one pause; grant its ACL user PSYNC, REPLCONF and PUBLISH"
		}
	}
	room, err := c.checkRuleRoom(ctx, s, j, pairs, 10*sampleKeys)
	if err != nil {
		return report, err
	}
	names, err := c.checkNames(ctx, s, j, pairs)
	return append(append(report, room...), names), err
}

// checkRuleRoom compares the keys that move, estimated from a sample of each source, with the memory of the targets.
func (c *Controller) checkRuleRoom(ctx context.Context, s *topology.State, j topology.Job, pairs []pairMoves, sample int64) (report Report, err error) {
	z, err := c.newSizing(ctx, s, pairs...)
	if err != nil {
		return nil, err
	}
	arriving := map[int]int64{}
	for _, p := range pairs {
		source := z.servers[p.from]
		survey := keyspace.Matching(redis.TargetFor(s, p.from, source.addr), s.RuleKeys(j, p.from, p.to))
		survey.MaxKeys = sample
		if deadline, ok := ctx.Deadline(); ok { // leave time for the other checks
			survey.Until = time.Now().Add(time.Until(deadline) / time.Duration(2*len(pairs)))
		}
		load, err := keyspace.Measure(ctx, survey)
		if err != nil { // without MEMORY USAGE, assume that everything moves
			load.Keys, load.Bytes = keyCount(source.info), dataset(source.info)
		}
		arriving[p.to] += load.Bytes + load.Keys*claimBytes
		report = append(report, Check{From: p.from, To: p.to, Name: CheckMemory, Keys: load.Keys, Bytes: load.Bytes})
	}
	for i, check := range report {
		report[i].Result, report[i].Text = z.verdict(z.servers[check.To], int64(headroom*float64(arriving[check.To])))
	}
	return report, nil
}

// checkNames looks for names of the rule's keys that exist in two groups. At least one of two such keys is stranded, that is,
// outside the group that serves its name, so only stranded keys are looked up.
func (c *Controller) checkNames(ctx context.Context, s *topology.State, j topology.Job, pairs []pairMoves) (Check, error) {
	var groups []int
	for _, p := range pairs {
		groups = append(groups, p.from, p.to)
	}
	slices.Sort(groups)
	rule, _ := s.Rule(j.Rule)
	stranded, found, err := c.findConflict(ctx, s, s.Unit(rule), slices.Compact(groups))
	check := Check{Name: "conflicts", Result: ResultOK, Text: "no key exists in two groups"}
	switch {
	case found != nil:
		check.Result, check.Text, err = ResultFail, found.Error(), nil
	case over(ctx):
		check.Result, check.Text, err = ResultWarn, "there are too many keys to check now; the job checks each key before copying it", nil
	case err != nil:
		check.Result, check.Text = ResultFail, "the check is incomplete"
	case stranded > 0 && j.Kind == topology.JobColocate:
		check.Text += fmt.Sprintf("; %d stranded keys become reachable", stranded)
	case stranded > 0:
		check.Result, check.Text = ResultWarn, fmt.Sprintf("%d matching keys are stranded in other groups and may become reachable; see CODIS.FSCK", stranded)
	}
	return check, err
}

func (c *Controller) findConflict(ctx context.Context, s *topology.State, unit mover.Match, groups []int) (stranded int, found *conflict, err error) {
	conns := map[int]*pipeline.Conn{}
	for _, group := range groups {
		if conns[group], err = c.open(ctx, s, group); err != nil {
			return 0, nil, err
		}
		defer conns[group].Close()
	}
	placement := s.Placement()
	for _, group := range groups {
		list := mover.Scan(func(db int, key []byte) bool { return unit(db, key) && s.Slots[placement.Slot(db, key)].Group != group })
		if err := list(ctx, conns[group], func(db pipeline.Database, words [][]byte) error {
			stranded += len(words)
			for _, other := range groups {
				if other == group {
					continue
				}
				both, _, err := partition(ctx, conns[other], db.Number, words, "EXISTS")
				if err != nil {
					return err
				}
				if len(both) > 0 {
					found = &conflict{s, [2]int{group, other}, db.Number, both}
					return found
				}
			}
			return nil
		}); err != nil {
			return stranded, found, err
		}
	}
	return stranded, nil, nil
}
