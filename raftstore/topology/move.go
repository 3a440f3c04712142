package topology

import (
	"fmt"
	"math"
	"slices"
)

// SlotsHold begins a batch: its slots become PhaseHolding, and the entry's index
// becomes the epoch that fences all later steps. All Moves have the same pair of
// groups, and are parts of what is Pending in a running job.
type SlotsHold struct {
	Job   uint64     `json:"job"`
	Moves []SlotMove `json:"moves"`
}

func (b SlotsHold) word() string { return "slots-hold" }

func (b SlotsHold) describe(*State) string { return "" }

func (b SlotsHold) apply(s *State, _ Command, index uint64) *Error {
	batch := Batch{Epoch: index, Phase: BatchHolding, Ranges: b.Moves}
	if err := s.begin(b.Job, batch); err != nil {
		return err
	}
	s.hold(b.Job, batch)
	return nil
}

// SlotsMigrate ends the hold of a batch. By then every node has stopped writing at
// From, and the fences and moved sets are in place. It is refused when the job is
// being cancelled, and when one of the two groups has got another master since the
// hold, or is getting one.
type SlotsMigrate struct {
	Job   uint64 `json:"job"`
	Epoch uint64 `json:"epoch"`
	// Seen is the epoch of the state for which the fences and sets were made, if that
	// is later than Epoch. No promotion of the two groups was under way in that state. Only
	// a reversed batch needs this: it is not released when a group gets another
	// master, but its fences and sets are made again at that master.
	Seen uint64 `json:"seen,omitempty"`
}

func (b SlotsMigrate) word() string { return "slots-migrate" }

func (b SlotsMigrate) describe(*State) string { return "" }

func (b SlotsMigrate) apply(s *State, _ Command, _ uint64) *Error {
	j, at, err := s.batch(b.Job, b.Epoch, BatchHolding)
	if err != nil {
		return err
	}
	if j.State == JobCancelling && j.Batches[at].Was == 0 {
		return refuse(CodeStale, "job %d is being cancelled", j.ID)
	}
	// The fences may have been set at masters that have been replaced since.
	if err := s.promotedSince(j.Batches[at].Ranges[0], max(b.Epoch, b.Seen)); err != nil {
		return err
	}
	for _, i := range j.Batches[at].Slots() {
		s.Slots[i].Phase = PhaseMigrating
	}
	s.Jobs[j.ID] = j.withPhase(at, BatchMigrating)
	return nil
}

// SlotsRelease gives up the hold of a batch: From serves the slots again. The batch
// is BatchCleaning until SlotsCleaned, since fences and moved sets of this epoch may
// have been made. Only after that can its slots be held again.
type SlotsRelease struct {
	Job   uint64 `json:"job"`
	Epoch uint64 `json:"epoch"`
}

func (b SlotsRelease) word() string { return "slots-release" }

// A hold that can't be finished is tried again and again. The job's Reason reports
// that; the history would be full of it.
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
	s.serve(j.Batches[at], from)
	s.Jobs[j.ID] = j.withPhase(at, BatchCleaning)
	return nil
}

// SlotsDone ends the migration of a batch: no key is left at From, and To serves the
// slots. The batch is BatchCleaning until SlotsCleaned.
type SlotsDone struct {
	Job   uint64 `json:"job"`
	Epoch uint64 `json:"epoch"`
}

func (b SlotsDone) word() string { return "slots-done" }

func (b SlotsDone) describe(s *State) string {
	batch, _ := s.Jobs[b.Job].Batch(b.Epoch)
	if batch.Was != 0 {
		return fmt.Sprintf("moved back: %s (job %d)", describeMoves(batch.Ranges), b.Job)
	}
	return fmt.Sprintf("moved: %s (job %d)", describeMoves(batch.Ranges), b.Job)
}

func (b SlotsDone) apply(s *State, _ Command, _ uint64) *Error {
	j, at, err := s.batch(b.Job, b.Epoch, BatchMigrating)
	if err != nil {
		return err
	}
	_, to := j.Batches[at].Pair()
	s.serve(j.Batches[at], to)
	if j.Batches[at].Was == 0 {
		j.Progress.SlotsDone += countSlots(j.Batches[at].Ranges)
	}
	s.Jobs[j.ID] = j.withPhase(at, BatchCleaning)
	return nil
}

// SlotsCleaned drops a batch when none of its reserved keys is left. It finishes the
// job if nothing else is left to do.
type SlotsCleaned struct {
	Job   uint64 `json:"job"`
	Epoch uint64 `json:"epoch"`
}

func (b SlotsCleaned) word() string { return "slots-cleaned" }

func (b SlotsCleaned) describe(s *State) string {
	j := s.Jobs[b.Job]
	if !j.State.Finished() {
		return ""
	}
	text := fmt.Sprintf("job %d is %s", b.Job, j.State)
	if reverse, ok := s.Jobs[s.Epoch]; ok {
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
		j.Batches = nil // nil, as it is after decoding
	}
	s.settle(j, c, index)
	return nil
}

// promotedSince refuses a step while one of the two groups is getting another master,
// or if one has got another master since an epoch.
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

// batch returns the batch that a step is about. It refuses if the batch is in none of
// the expected phases: the command is late then, or was sent twice.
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

// serve lets a group serve the slots of a batch.
func (s *State) serve(b Batch, group int) {
	for _, i := range b.Slots() {
		s.Slots[i] = Slot{Phase: PhaseServing, Group: group}
	}
}

// withPhase returns the job with one batch in another phase.
func (j Job) withPhase(at int, phase BatchPhase) Job {
	j.Batches = slices.Clone(j.Batches)
	j.Batches[at].Phase = phase
	return j
}

// underWay returns the first unfinished job that has a batch from or to a group.
func (s *State) underWay(group int) (job uint64, ok bool) {
	for id, j := range s.Jobs {
		for _, b := range j.Batches {
			if from, to := b.Pair(); (from == group || to == group) && (!ok || id < job) {
				job, ok = id, true
			}
		}
	}
	return job, ok
}

// SlotsReverse reverses a migrating batch of a cancelled job. The slots become
// PhaseHolding again. Then they go back to where they came from, under a new epoch,
// the entry's index. This hold can't be released: where each key is can only be
// sorted out by going on. A batch is reversed at most once; after that it runs to
// its end.
type SlotsReverse struct {
	Job   uint64 `json:"job"`
	Epoch uint64 `json:"epoch"`
}

func (b SlotsReverse) word() string { return "slots-reverse" }

func (b SlotsReverse) describe(s *State) string {
	batch, _ := s.Jobs[b.Job].Batch(s.Epoch)
	return fmt.Sprintf("turned round: %s (job %d)", describeMoves(batch.Ranges), b.Job)
}

func (b SlotsReverse) apply(s *State, _ Command, index uint64) *Error {
	j, at, err := s.batch(b.Job, b.Epoch, BatchMigrating)
	if err != nil {
		return err
	}
	batch := j.Batches[at]
	if j.State != JobCancelling || batch.Was != 0 {
		return refuse(CodeStale, "batch %d of job %d cannot be reversed", b.Epoch, b.Job)
	}
	if err := s.promotedSince(batch.Ranges[0], math.MaxUint64); err != nil {
		return err
	}
	back := Batch{Epoch: index, Phase: BatchHolding, Was: batch.Epoch}
	var reversed [SlotCount]bool
	for _, m := range batch.Ranges {
		back.Ranges = append(back.Ranges, SlotMove{Start: m.Start, End: m.End, From: m.To, To: m.From})
		for i := m.Start; i <= m.End; i++ {
			reversed[i] = true
			s.Slots[i] = Slot{Phase: PhaseHolding, Group: m.To, Target: m.From, Epoch: index, Job: j.ID, Reverse: true}
		}
	}
	j.Batches = append(slices.Delete(slices.Clone(j.Batches), at, at+1), back)
	j.Back = slices.DeleteFunc(slices.Clone(j.Back), func(m SlotMove) bool { return reversed[m.Start] })
	if len(j.Back) == 0 {
		j.Back = nil // nil, as it is after decoding
	}
	s.Jobs[j.ID] = j
	return nil
}

// goesTo says whether a batch has the groups of the job's move: in this order, or
// swapped if the batch was reversed.
func (b Batch) goesTo(plan SlotMove) bool {
	from, to := b.Pair()
	if b.Was != 0 {
		from, to = to, from
	}
	return plan.From == from && plan.To == to
}
