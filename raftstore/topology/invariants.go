package topology

import (
	"errors"
	"fmt"
	"slices"
)

// CheckInvariants returns all invariant violations in s. Apply preserves the invariants; tests check them after each command, and
// nodes when decoding a state.
func (s *State) CheckInvariants() error {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }

	if s.Format < oldestFormat || s.Format > StateFormat {
		bad("state format %d, this version supports %d to %d", s.Format, oldestFormat, StateFormat)
	}
	if s.ClusterID == "" && (s.Epoch != 0 || len(s.Nodes)+len(s.Groups)+len(s.Jobs)+len(s.Settings) > 0) {
		bad("the cluster has no ID but is not empty")
	}
	// The other checks rely on valid ranges.
	s.checkRules(bad)
	if s.checkRanges(bad); len(errs) > 0 {
		return errors.Join(errs...)
	}
	s.checkSlots(bad)
	s.checkGroups(bad)
	s.checkJobs(bad)
	s.checkNodes(bad)
	s.checkFleet(bad)
	for name, value := range s.Settings {
		if err := CheckSetting(name, value); err != nil {
			bad("setting %s: %w", name, err)
		}
	}
	if err := s.Settings.checkTogether(); err != nil {
		bad("settings: %w", err)
	}
	s.checkHistory(bad)
	s.checkJournal(bad)
	return errors.Join(errs...)
}

// checkSlots verifies that every assigned slot has an existing owner, and that every paused or migrating slot is in a batch.
func (s *State) checkSlots(bad func(string, ...any)) {
	for i, slot := range s.Slots {
		if slot.Phase == PhaseUnassigned {
			if slot != (Slot{}) {
				bad("slot %d is unassigned but has group %d, target %d", i, slot.Group, slot.Target)
			}
			continue
		}
		if _, ok := s.Groups[slot.Group]; !ok {
			bad("slot %d belongs to group %d, which does not exist", i, slot.Group)
		}
		switch slot.Phase {
		case PhaseServing:
			if slot != (Slot{Phase: PhaseServing, Group: slot.Group}) {
				bad("slot %d is being served but has target %d, epoch %d, job %d", i, slot.Target, slot.Epoch, slot.Job)
			}
		case PhaseHolding, PhaseMigrating:
			if _, ok := s.Groups[slot.Target]; !ok || slot.Target == slot.Group {
				bad("slot %d goes from group %d to group %d", i, slot.Group, slot.Target)
			}
			if batch, ok := s.Jobs[slot.Job].Batch(slot.Epoch); !ok || !slices.Contains(s.PausedBy(s.Jobs[slot.Job], batch), i) {
				bad("slot %d is %s, but batch %d of job %d does not have it", i, slot.Phase, slot.Epoch, slot.Job)
			}
		default:
			bad("slot %d has an unknown phase %d", i, slot.Phase)
		}
	}
}

// checkGroups verifies that each server is in exactly one group, and that each group contains its master.
func (s *State) checkGroups(bad func(string, ...any)) {
	owner := map[string]int{}
	for id, group := range s.Groups {
		if id != group.ID || id < 1 || id > MaxGroupID {
			bad("group %d is stored under %d", group.ID, id)
		}
		if group.Epoch == 0 || group.Epoch > s.Epoch {
			bad("group %d has epoch %d, the state has %d", id, group.Epoch, s.Epoch)
		}
		hasMaster := false
		for _, server := range group.Servers {
			if other, ok := owner[server.Addr]; ok {
				bad("server %s is in group %d and in group %d", server.Addr, other, id)
			}
			owner[server.Addr] = id
			hasMaster = hasMaster || server.Addr == group.Master
			if err := server.check(); err != nil {
				bad("group %d: %w", id, err)
			}
		}
		if !hasMaster {
			bad("group %d: master %q is not one of its servers", id, group.Master)
		}
		if len(group.Servers) > MaxServers {
			bad("group %d has %d servers", id, len(group.Servers))
		}
		s.checkPromotion(group, bad)
	}
}

// checkNodes verifies that the nodes are valid and that 1 to MaxVoters of them vote.
func (s *State) checkNodes(bad func(string, ...any)) {
	for id, node := range s.Nodes {
		if id != node.ID {
			bad("node %s is stored under %s", node.ID, id)
		}
		if err := node.check(); err != nil {
			bad("node %s: %w", id, err)
		}
	}
	if voters := s.Voters(); s.ClusterID != "" && (voters < 1 || voters > MaxVoters) {
		bad("there are %d voters", voters)
	}
}

// checkHistory verifies that History is bounded and ordered, and that Requests is bounded and has no duplicates.
func (s *State) checkHistory(bad func(string, ...any)) {
	if len(s.History) > MaxHistory || len(s.Requests) > MaxRequests {
		bad("%d changes and %d outcomes are kept", len(s.History), len(s.Requests))
	}
	for i, change := range s.History {
		if change.Epoch > s.Epoch || i > 0 && change.Epoch <= s.History[i-1].Epoch {
			bad("history line %d has epoch %d out of order", i, change.Epoch)
		}
	}
	seen := map[string]bool{}
	for _, outcome := range s.Requests {
		if outcome.RequestID == "" || seen[outcome.RequestID] {
			bad("request %q has more than one outcome, or no name", outcome.RequestID)
		}
		seen[outcome.RequestID] = true
	}
}

// checkRanges verifies the slot ranges of all jobs and batches.
func (s *State) checkRanges(bad func(string, ...any)) {
	for id, j := range s.Jobs {
		plans := [][]SlotMove{j.Moves}
		if j.Rule != "" { // its moves may repeat a slot
			plans = slices.Collect(slices.Chunk(j.Moves, 1))
		}
		for _, moves := range plans {
			if err := checkMoves(moves); err != nil {
				bad("job %d: %w", id, err)
			}
		}
		if len(j.Back) > 0 {
			if err := checkMoves(j.Back); err != nil {
				bad("job %d, back: %w", id, err)
			}
		}
		for _, b := range j.Batches {
			if err := checkMoves(b.Ranges); err != nil {
				bad("job %d, batch %d: %w", id, b.Epoch, err)
			}
		}
	}
}

// checkJobs verifies that unfinished jobs have work left and disjoint slots that agree with their batches, and that the number of
// finished jobs is bounded.
func (s *State) checkJobs(bad func(string, ...any)) {
	var owner [SlotCount]uint64
	finished := 0
	for id, j := range s.Jobs {
		if id != j.ID || id == 0 || id > s.Epoch {
			bad("job %d is stored under %d, the state has epoch %d", j.ID, id, s.Epoch)
		}
		j.checkSelf(bad)
		if j.State.Finished() {
			finished++
			continue
		}
		if j.Rule != "" {
			s.checkRuleJob(j, bad)
			continue
		}
		for _, i := range slotsIn(j.Moves) {
			if owner[i] != 0 {
				bad("slot %d is in job %d and in job %d", i, owner[i], id)
			}
			owner[i] = id
		}
		s.checkMovesOf(j, bad)
	}
	if finished > MaxFinishedJobs {
		bad("%d finished jobs are kept", finished)
	}
}

// checkSelf verifies the job invariants that do not depend on the slots.
func (j Job) checkSelf(bad func(string, ...any)) {
	kinds := []JobKind{JobMigrate, JobRebalance, JobReverse}
	if j.Rule != "" {
		kinds = []JobKind{JobColocate, JobDistribute}
	}
	if !slices.Contains(kinds, j.Kind) {
		bad("job %d has kind %q", j.ID, j.Kind)
	}
	if j.Options.KeysPerSecond < 0 || j.Options.BytesPerSecond < 0 {
		bad("job %d has options %+v", j.ID, j.Options)
	}
	if err := j.Progress.check(); err != nil || j.Progress.SlotsTotal != countSlots(j.Moves) && (j.Rule == "" || !j.State.Finished()) {
		bad("job %d has progress %+v", j.ID, j.Progress)
	}
	if len(j.Back) > 0 && j.State != JobCancelling {
		bad("job %d is %s, but has slots to move back", j.ID, j.State)
	}
	switch j.State {
	case JobRunning, JobPaused, JobCancelling:
		if j.EndEpoch != 0 || j.EndedAt != 0 {
			bad("job %d is %s, but has an end time", j.ID, j.State)
		}
	case JobDone, JobCancelled, JobFailed:
		if len(j.Batches) > 0 || j.EndEpoch <= j.ID && len(j.Moves) > 0 {
			bad("job %d is %s with %d batches, and ended at %d", j.ID, j.State, len(j.Batches), j.EndEpoch)
		}
	default:
		bad("job %d has state %q", j.ID, j.State)
	}
}

// checkMovesOf verifies that an unfinished job agrees with the slot table.
func (s *State) checkMovesOf(j Job, bad func(string, ...any)) {
	var plan [SlotCount]SlotMove
	done := 0
	for _, m := range j.Moves {
		for _, group := range []int{m.From, m.To} {
			if _, ok := s.Groups[group]; !ok {
				bad("job %d: group %d does not exist", j.ID, group)
			}
		}
		for i := m.Start; i <= m.End; i++ {
			plan[i] = m
			slot := s.Slots[i]
			switch {
			case slot.Phase == PhaseServing && slot.Group == m.To:
				done++
			case slot.Reverse && slot.Job == j.ID && slot.Group == m.To && slot.Target == m.From:
			case slot.Group != m.From || slot.Phase == PhaseUnassigned:
				bad("slot %d is %s, group %d; job %d moves it from group %d to group %d", i, slot.Phase, slot.Group, j.ID, m.From, m.To)
			case slot.Phase != PhaseServing && slot.Job != j.ID:
				bad("slot %d is in job %d, but job %d moves it", i, j.ID, slot.Job)
			}
		}
	}
	if j.Progress.SlotsDone != done {
		bad("job %d has moved %d slots, not %d", j.ID, done, j.Progress.SlotsDone)
	}
	if len(j.Batches) == 0 && (j.State == JobCancelling || len(s.Pending(j)) == 0) {
		bad("job %d is %s with nothing left to do", j.ID, j.State)
	}
	s.checkBatches(j, plan, bad)
}

// checkBatches verifies that a job's batches are ordered and disjoint, follow its plan, and agree with the phases of their slots.
func (s *State) checkBatches(j Job, plan [SlotCount]SlotMove, bad func(string, ...any)) {
	var batchOf [SlotCount]uint64
	last := j.ID
	for _, b := range j.Batches {
		if b.Epoch <= last || b.Epoch > s.Epoch {
			bad("job %d has a batch of epoch %d after %d", j.ID, b.Epoch, last)
		}
		last = b.Epoch
		from, to := b.Pair()
		for _, i := range b.Slots() {
			if batchOf[i] != 0 {
				bad("slot %d is in batch %d and in batch %d", i, batchOf[i], b.Epoch)
			}
			batchOf[i] = b.Epoch
			if !b.matchesPlan(plan[i]) {
				bad("job %d, batch %d: slot %d does not go from group %d to group %d", j.ID, b.Epoch, i, from, to)
			}
			if !b.agreesWith(s.Slots[i], j.ID) {
				bad("job %d, batch %d is %s, but slot %d is %+v", j.ID, b.Epoch, b.Phase, i, s.Slots[i])
			}
		}
		for _, m := range b.Ranges {
			if m.From != from || m.To != to {
				bad("job %d, batch %d has more than one pair of groups", j.ID, b.Epoch)
			}
		}
	}
	for _, i := range slotsIn(j.Back) {
		if batchOf[i] == 0 && s.Slots[i].Group != plan[i].To {
			bad("job %d moves slot %d back, but has not moved it", j.ID, i)
		}
	}
}

// agreesWith reports whether the state of a slot in the batch is consistent with the batch's phase.
func (b Batch) agreesWith(slot Slot, job uint64) bool {
	from, to := b.Pair()
	moving := Slot{Group: from, Target: to, Epoch: b.Epoch, Job: job, Reverse: b.Was != 0}
	switch b.Phase {
	case BatchCopying:
		return slot == Slot{Phase: PhaseServing, Group: from}
	case BatchHolding:
		moving.Phase = PhaseHolding
		return slot == moving
	case BatchMigrating:
		moving.Phase = PhaseMigrating
		return slot == moving
	case BatchCleaning:
		return slot == Slot{Phase: PhaseServing, Group: from} || slot == Slot{Phase: PhaseServing, Group: to}
	}
	return false
}
