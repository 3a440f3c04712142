package topology

import (
	"fmt"
	"math"
	"slices"
)

// This file has the migration protocol of format 4, in which clients used the target while keys were copied. No new batch
// uses it. It remains to replay old logs and to complete the batches that were in progress during an upgrade.
//
//	(none) --SlotsHold--> holding --SlotsMigrate--> migrating --SlotsDone--> cleaning
//	migrating --SlotsReverse, on cancel--> holding, in the opposite direction

// SlotsHold starts a batch by pausing its slots. The entry's index is the epoch that fences all later steps. All Moves
// have the same source and target, and must be Pending in a running job.
type SlotsHold struct {
	Job   uint64     `json:"job"`
	Moves []SlotMove `json:"moves"`
}

func (b SlotsHold) typeName() string { return "slots-hold" }

func (b SlotsHold) describe(*State) string { return "" }

func (b SlotsHold) apply(s *State, _ Command, index uint64) *Error {
	batch := Batch{Epoch: index, Phase: BatchHolding, Ranges: b.Moves}
	if err := s.begin(b.Job, batch); err != nil {
		return err
	}
	s.hold(b.Job, batch)
	return nil
}

// SlotsMigrate ends the pause. The leader proposes it once no node writes to From, the servers are fenced, and the sets that track
// migrated keys exist. It is refused if the job is being cancelled, or if either group has a promotion in progress or has changed
// its master since the pause.
type SlotsMigrate struct {
	Job   uint64 `json:"job"`
	Epoch uint64 `json:"epoch"`
	// Seen is the epoch at which the leader fenced the servers and created the migrated-key sets, if later than Epoch. Neither
	// group had a promotion in progress then. Only a reversed batch needs it, because such a batch is fenced again after a
	// promotion instead of being aborted.
	Seen uint64 `json:"seen,omitempty"`
}

func (b SlotsMigrate) typeName() string { return "slots-migrate" }

func (b SlotsMigrate) describe(*State) string { return "" }

func (b SlotsMigrate) apply(s *State, _ Command, _ uint64) *Error {
	j, at, err := s.batch(b.Job, b.Epoch, BatchHolding)
	if err != nil {
		return err
	}
	if j.State == JobCancelling && j.Batches[at].Was == 0 {
		return refuse(CodeStale, "job %d is being cancelled", j.ID)
	}
	// The fences may have been set on masters that have since been replaced.
	if err := s.promotedSince(j.Batches[at].Ranges[0], max(b.Epoch, b.Seen)); err != nil {
		return err
	}
	for _, i := range j.Batches[at].Slots() {
		s.Slots[i].Phase = PhaseMigrating
	}
	s.Jobs[j.ID] = j.withPhase(at, BatchMigrating)
	return nil
}

// SlotsDone completes the migration of a batch: From has no keys left, and To serves the slots. The batch remains BatchCleaning
// until SlotsCleaned.
type SlotsDone struct {
	Job   uint64 `json:"job"`
	Epoch uint64 `json:"epoch"`
}

func (b SlotsDone) typeName() string { return "slots-done" }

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
	s.serve(j, j.Batches[at], to)
	if j.Batches[at].Was == 0 {
		j.Progress.SlotsDone += countSlots(j.Batches[at].Ranges)
	}
	s.Jobs[j.ID] = j.withPhase(at, BatchCleaning)
	return nil
}

// SlotsReverse reverses a migrating batch of a cancelled job. The slots are paused and migrate back under a new epoch, the
// entry's index. Their keys are split between both groups, so the batch can be neither released nor reversed again.
type SlotsReverse struct {
	Job   uint64 `json:"job"`
	Epoch uint64 `json:"epoch"`
}

func (b SlotsReverse) typeName() string { return "slots-reverse" }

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
		j.Back = nil // nil rather than empty, as after decoding a snapshot
	}
	s.Jobs[j.ID] = j
	return nil
}

// JobForce is an operator's request to continue a job whose servers have lost the sets of migrated keys. Any key that exists on the
// target then counts as migrated, so deleted keys or old values may reappear. It applies once, to the batches in progress.
type JobForce struct {
	ID uint64 `json:"id"`
}

func (b JobForce) typeName() string { return "job-force" }

func (b JobForce) describe(*State) string {
	return fmt.Sprintf("job %d goes on by force, whatever its servers have lost", b.ID)
}

func (b JobForce) apply(s *State, _ Command, index uint64) *Error {
	j, err := s.unfinished(b.ID)
	if err != nil {
		return err
	}
	j.Batches = slices.Clone(j.Batches)
	forced := false
	for i, batch := range j.Batches {
		if batch.Phase == BatchMigrating || batch.Phase == BatchHolding && batch.Was != 0 {
			j.Batches[i].Forced, forced = index, true
		}
		forced = forced || batch.Phase == BatchCopying // a copying batch needs no flag: lost keys are copied again
	}
	if !forced {
		return refuse(CodeBusy, "job %d has no batch in progress that can be forced", j.ID).hint("see CODIS.JOB %d", j.ID)
	}
	s.Jobs[j.ID] = j
	return nil
}

// SlotsForced records that a JobForce has been carried out for a batch.
type SlotsForced struct {
	Job   uint64 `json:"job"`
	Epoch uint64 `json:"epoch"`
	// Word is the value of Batch.Forced that the leader acted on. If Batch.Forced now differs, the job has been forced again.
	Word uint64 `json:"word"`
}

func (b SlotsForced) typeName() string { return "slots-forced" }

func (b SlotsForced) describe(s *State) string {
	batch, _ := s.Jobs[b.Job].Batch(b.Epoch)
	return fmt.Sprintf("by force: what is at group %d counts as moved: %s (job %d)", batch.originalTarget(), describeMoves(batch.Ranges), b.Job)
}

func (b SlotsForced) apply(s *State, _ Command, _ uint64) *Error {
	j, at, err := s.batch(b.Job, b.Epoch, BatchMigrating)
	if err != nil {
		return err
	}
	if j.Batches[at].Forced != b.Word {
		return refuse(CodeStale, "batch %d of job %d is not forced by %d", b.Epoch, b.Job, b.Word)
	}
	j.Batches = slices.Clone(j.Batches)
	j.Batches[at].Forced = 0
	s.Jobs[j.ID] = j
	return nil
}

// matchesPlan reports whether the batch has the source and target of plan, swapped if the batch was reversed.
func (b Batch) matchesPlan(plan SlotMove) bool {
	from, to := b.Pair()
	if b.Was != 0 {
		from, to = to, from
	}
	return plan.From == from && plan.To == to
}

// originalTarget returns the target group before any reversal. That group stores the sets of migrated keys.
func (b Batch) originalTarget() int {
	from, to := b.Pair()
	if b.Was != 0 {
		return from
	}
	return to
}
