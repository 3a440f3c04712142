package topology

import (
	"cmp"
	"fmt"
	"slices"
)

// SlotsCopy starts a batch. From keeps serving the slots, and To receives copies that clients cannot see. The entry's index is
// the batch's epoch. All Moves have the same source and target, and must be Pending in a running job.
type SlotsCopy struct {
	Job   uint64     `json:"job"`
	Moves []SlotMove `json:"moves"`
}

func (b SlotsCopy) typeName() string { return "slots-copy" }

func (b SlotsCopy) since() Format { return 5 }

func (b SlotsCopy) describe(*State) string { return "" }

func (b SlotsCopy) apply(s *State, _ Command, index uint64) *Error {
	return s.begin(b.Job, Batch{Epoch: index, Phase: BatchCopying, Ranges: b.Moves})
}

// begin adds a batch of pending slots to a running job.
func (s *State) begin(job uint64, b Batch) *Error {
	j, err := s.unfinished(job)
	if err != nil {
		return err
	}
	if j.State != JobRunning {
		return refuse(CodeStale, "job %d is %s", j.ID, j.State)
	}
	if err := checkMoves(b.Ranges); err != nil {
		return err
	}
	if rule, ok := s.RuleJob(); ok && rule.ID != j.ID && j.Rule == "" {
		return refuse(CodeStale, "job %d must wait for job %d", j.ID, rule.ID)
	}
	if j.Rule != "" && (slices.ContainsFunc(j.Batches, b.sharesGroup) || b.Phase != BatchCopying || !j.coversPeer(b)) {
		return refuse(CodeStale, "job %d copies one whole group at a time", j.ID)
	}
	first := b.Ranges[0]
	var pending [SlotCount]bool // between the batch's groups
	for _, m := range s.Pending(j) {
		for i := m.Start; i <= m.End && m.From == first.From && m.To == first.To; i++ {
			pending[i] = true
		}
	}
	if err := s.promotedSince(first, b.Epoch); err != nil {
		return err
	}
	for _, m := range b.Ranges {
		if m.From != first.From || m.To != first.To {
			return refuse(CodeBadArg, "a batch must have one source and one target, got %s and %s", first, m)
		}
		for i := m.Start; i <= m.End; i++ {
			if !pending[i] {
				return refuse(CodeStale, "slot %d from group %d to group %d is not pending in job %d", i, m.From, m.To, j.ID)
			}
		}
	}
	j.Batches = append(slices.Clone(j.Batches), b)
	s.Jobs[j.ID] = j
	return nil
}

// hold pauses requests for the slots of a batch.
func (s *State) hold(job uint64, b Batch) {
	from, to := b.Pair()
	for _, i := range s.PausedBy(s.Jobs[job], b) {
		s.Slots[i] = Slot{Phase: PhaseHolding, Group: from, Target: to, Epoch: b.Epoch, Job: job}
	}
}

// SlotsCut starts the cutover: requests for the slots are paused while the last keys are copied.
type SlotsCut struct {
	Job   uint64 `json:"job"`
	Epoch uint64 `json:"epoch"`
}

func (b SlotsCut) typeName() string { return "slots-cut" }

func (b SlotsCut) since() Format { return 5 }

func (b SlotsCut) describe(*State) string { return "" }

func (b SlotsCut) apply(s *State, _ Command, _ uint64) *Error {
	j, at, err := s.batch(b.Job, b.Epoch, BatchCopying)
	if err != nil {
		return err
	}
	if j.State != JobRunning {
		return refuse(CodeStale, "job %d is %s", j.ID, j.State)
	}
	if err := s.promotedSince(j.Batches[at].Ranges[0], b.Epoch); err != nil {
		return err
	}
	for _, i := range s.PausedBy(j, j.Batches[at]) {
		if other := s.Slots[i].Job; j.Rule != "" && other != 0 {
			return refuse(CodeBusy, "job %d has paused slot %d", other, i)
		}
	}
	s.hold(j.ID, j.Batches[at])
	s.Jobs[j.ID] = j.withPhase(at, BatchHolding)
	return nil
}

// SlotsResume aborts a cutover that takes too long. From serves the slots again, and copying continues.
type SlotsResume struct {
	Job   uint64 `json:"job"`
	Epoch uint64 `json:"epoch"`
}

func (b SlotsResume) typeName() string { return "slots-resume" }

func (b SlotsResume) since() Format { return 5 }

func (b SlotsResume) describe(*State) string { return "" }

func (b SlotsResume) apply(s *State, _ Command, _ uint64) *Error {
	j, at, err := s.batch(b.Job, b.Epoch, BatchHolding)
	if err != nil {
		return err
	}
	from, _ := j.Batches[at].Pair()
	s.serve(j, j.Batches[at], from)
	s.Jobs[j.ID] = j.withPhase(at, BatchCopying)
	return nil
}

// SlotsSwitch completes the cutover: To has every key and serves the slots. It is refused if the job is being cancelled, or
// if either group has a promotion in progress or has changed its master since the copy started.
type SlotsSwitch struct {
	Job   uint64 `json:"job"`
	Epoch uint64 `json:"epoch"`
	// Target is the position at which the target had all keys; nil if it is unknown.
	Target *Position `json:"target,omitempty"`
}

func (b SlotsSwitch) typeName() string { return "slots-switch" }

func (b SlotsSwitch) since() Format {
	if b.Target != nil {
		return 6
	}
	return 5
}

func (b SlotsSwitch) describe(s *State) string {
	batch, _ := s.Jobs[b.Job].Batch(b.Epoch)
	if r, _ := s.Rule(s.Jobs[b.Job].Rule); r.Kind != RulePin { // these would flood the history
		return ""
	}
	if rule := s.Jobs[b.Job].Rule; rule != "" {
		from, to := batch.Pair()
		return fmt.Sprintf("moved: keys of rule %s from group %d to group %d (job %d)", rule, from, to, b.Job)
	}
	return fmt.Sprintf("moved: %s (job %d)", describeMoves(batch.Ranges), b.Job)
}

func (b SlotsSwitch) apply(s *State, _ Command, index uint64) *Error {
	j, at, err := s.batch(b.Job, b.Epoch, BatchHolding)
	if err != nil {
		return err
	}
	if j.State == JobCancelling {
		return refuse(CodeStale, "job %d is being cancelled", j.ID)
	}
	if err := s.promotedSince(j.Batches[at].Ranges[0], b.Epoch); err != nil {
		return err
	}
	_, to := j.Batches[at].Pair()
	if from, _ := j.Batches[at].Pair(); j.Rule != "" {
		s.toggleException(j, j.Batches[at])
		s.serve(j, j.Batches[at], from)
	} else {
		s.serve(j, j.Batches[at], to)
	}
	group := s.Groups[to]
	group.Migrated, group.Received = cmp.Or(b.Target, group.Migrated), s.identityEpoch(index)
	s.Groups[to] = group
	j.Progress.SlotsDone += countSlots(j.Batches[at].Ranges)
	if j = j.withPhase(at, BatchCleaning); s.Sites.Standby != "" {
		j.Batches[at].Unconfirmed = cmp.Or(b.Target, &Position{})
	}
	s.Jobs[j.ID] = j
	return nil
}

// SlotsRelease aborts a batch, and From keeps the slots. They cannot join another batch until SlotsCleaned, because To may still
// hold copied keys and bookkeeping keys.
type SlotsRelease struct {
	Job   uint64 `json:"job"`
	Epoch uint64 `json:"epoch"`
}

func (b SlotsRelease) typeName() string { return "slots-release" }

// describe adds no history entry: a failing batch is retried indefinitely and would flood the history. Job.Reason reports the
// failure instead.
func (b SlotsRelease) describe(*State) string { return "" }

func (b SlotsRelease) apply(s *State, _ Command, _ uint64) *Error {
	j, at, err := s.batch(b.Job, b.Epoch, BatchHolding, BatchCopying)
	if err != nil {
		return err
	}
	if j.Batches[at].Was != 0 {
		return refuse(CodeBusy, "batch %d of job %d was reversed and must be completed", b.Epoch, b.Job)
	}
	from, _ := j.Batches[at].Pair()
	s.serve(j, j.Batches[at], from)
	s.Jobs[j.ID] = j.withPhase(at, BatchCleaning)
	return nil
}

// SlotsCleaned removes a batch once its leftover and bookkeeping keys are deleted. Removing the last batch finishes the job.
type SlotsCleaned struct {
	Job   uint64 `json:"job"`
	Epoch uint64 `json:"epoch"`
}

func (b SlotsCleaned) typeName() string { return "slots-cleaned" }

func (b SlotsCleaned) describe(s *State) string {
	j := s.Jobs[b.Job]
	if !j.State.Finished() || j.Quiet && j.State == JobDone {
		return ""
	}
	text := fmt.Sprintf("job %d is %s", b.Job, j.State)
	if reverse, ok := s.Jobs[s.Epoch]; ok && j.Rule != "" {
		text += fmt.Sprintf(", job %d undoes it", reverse.ID)
	} else if ok {
		text += fmt.Sprintf(", job %d moves back %s", reverse.ID, describeMoves(reverse.Moves))
	}
	return text
}

func (b SlotsCleaned) apply(s *State, c Command, index uint64) *Error {
	j, at, err := s.batch(b.Job, b.Epoch, BatchCleaning)
	if err != nil {
		return err
	}
	if j.Batches = slices.Delete(slices.Clone(j.Batches), at, at+1); len(j.Batches) == 0 {
		j.Batches = nil // nil rather than empty, as after decoding a snapshot
	}
	s.settle(j, c, index)
	return nil
}

// promotedSince returns an error if m's source or target group has a promotion in progress, or completed one after epoch.
func (s *State) promotedSince(m SlotMove, epoch uint64) *Error {
	for _, id := range []int{m.From, m.To} {
		switch g := s.Groups[id]; {
		case g.Promotion != nil:
			return refuse(CodeStale, "a failover or switchover of group %d is in progress", id)
		case g.Promoted > epoch:
			return refuse(CodeStale, "the master of group %d has changed", id)
		}
	}
	return nil
}

// batch returns a job and the index of its batch with the given epoch. It fails unless the batch is in one of phases, which rejects
// late and duplicate commands.
func (s *State) batch(job, epoch uint64, phases ...BatchPhase) (Job, int, *Error) {
	j, err := s.unfinished(job)
	if err != nil {
		return Job{}, 0, err
	}
	at := j.batchAt(epoch)
	if at < 0 {
		return Job{}, 0, refuse(CodeStale, "job %d has no batch of epoch %d", job, epoch)
	}
	if is := j.Batches[at].Phase; !slices.Contains(phases, is) {
		return Job{}, 0, refuse(CodeStale, "batch %d of job %d is %s, not %s", epoch, job, is, phases[0])
	}
	return j, at, nil
}

// serve assigns the batch's paused slots to group and resumes their requests.
func (s *State) serve(j Job, b Batch, group int) {
	for _, i := range s.PausedBy(j, b) {
		if j.Rule == "" || s.Slots[i].Epoch == b.Epoch { // the job of another rule may have paused the slot
			s.Slots[i] = Slot{Phase: PhaseServing, Group: group}
		}
	}
}

// withPhase returns a copy of j with the batch at the given index set to phase.
func (j Job) withPhase(at int, phase BatchPhase) Job {
	j.Batches = slices.Clone(j.Batches)
	j.Batches[at].Phase = phase
	return j
}

// activeJob returns the oldest job that has a batch from or to group.
func (s *State) activeJob(group int) (job uint64, ok bool) {
	for id, j := range s.Jobs {
		for _, b := range j.Batches {
			if from, to := b.Pair(); (from == group || to == group) && (!ok || id < job) {
				job, ok = id, true
			}
		}
	}
	return job, ok
}
