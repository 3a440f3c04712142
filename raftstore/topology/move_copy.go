package topology

import (
	"fmt"
	"slices"
)

// A batch is copied while clients go on using From, and then switched:
//
//	(none) --SlotsCopy--> copying --SlotsCut--> holding --SlotsSwitch--> cleaning, at To
//	                      copying <--SlotsResume-- holding
//	                      copying or holding --SlotsRelease--> cleaning, at From
//
// Cleaning ends when the group that does not serve the slots has none of their keys left.

// SlotsCopy begins a batch. From goes on serving the slots, and To gets copies that no client can see. The entry's index is
// the batch's epoch. All Moves have the same pair of groups, and are parts of what is Pending in a running job.
type SlotsCopy struct {
	Job   uint64     `json:"job"`
	Moves []SlotMove `json:"moves"`
}

func (b SlotsCopy) word() string { return "slots-copy" }

func (b SlotsCopy) since() Format { return 5 }

func (b SlotsCopy) describe(*State) string { return "" }

func (b SlotsCopy) apply(s *State, _ Command, index uint64) *Error {
	return s.begin(b.Job, Batch{Epoch: index, Phase: BatchCopying, Ranges: b.Moves})
}

// begin adds a batch to a running job. Its slots must be left to move.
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
	var next [SlotCount]int // where the job's pending slots go
	for _, m := range s.Pending(j) {
		for i := m.Start; i <= m.End; i++ {
			next[i] = m.To
		}
	}
	first := b.Ranges[0]
	if err := s.promotedSince(first, b.Epoch); err != nil {
		return err
	}
	for _, m := range b.Ranges {
		if m.From != first.From || m.To != first.To {
			return refuse(CodeBadArg, "a batch must have one source and one target, got %s and %s", first, m)
		}
		for i := m.Start; i <= m.End; i++ {
			if next[i] != m.To || s.Slots[i].Group != m.From {
				return refuse(CodeStale, "slot %d from group %d to group %d is not pending in job %d", i, m.From, m.To, j.ID)
			}
		}
	}
	j.Batches = append(slices.Clone(j.Batches), b)
	s.Jobs[j.ID] = j
	return nil
}

// hold lets requests for the slots of a batch wait.
func (s *State) hold(job uint64, b Batch) {
	from, to := b.Pair()
	for _, i := range b.Slots() {
		s.Slots[i] = Slot{Phase: PhaseHolding, Group: from, Target: to, Epoch: b.Epoch, Job: job}
	}
}

// SlotsCut lets requests for the slots wait, since little is left to copy.
type SlotsCut struct {
	Job   uint64 `json:"job"`
	Epoch uint64 `json:"epoch"`
}

func (b SlotsCut) word() string { return "slots-cut" }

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
	s.hold(j.ID, j.Batches[at])
	s.Jobs[j.ID] = j.withPhase(at, BatchHolding)
	return nil
}

// SlotsResume lets clients go on at From, and the copying too: the cut would have taken too long.
type SlotsResume struct {
	Job   uint64 `json:"job"`
	Epoch uint64 `json:"epoch"`
}

func (b SlotsResume) word() string { return "slots-resume" }

func (b SlotsResume) since() Format { return 5 }

func (b SlotsResume) describe(*State) string { return "" }

func (b SlotsResume) apply(s *State, _ Command, _ uint64) *Error {
	j, at, err := s.batch(b.Job, b.Epoch, BatchHolding)
	if err != nil {
		return err
	}
	from, _ := j.Batches[at].Pair()
	s.serve(j.Batches[at], from)
	s.Jobs[j.ID] = j.withPhase(at, BatchCopying)
	return nil
}

// SlotsSwitch ends a move: To has every key, and serves the slots from now on. It is refused when the job is being
// cancelled, and when one of the two groups has got another master since the copying began, or is getting one.
type SlotsSwitch struct {
	Job   uint64 `json:"job"`
	Epoch uint64 `json:"epoch"`
	// Target is the position at which the target had all keys; nil if it is unknown.
	Target *Position `json:"target,omitempty"`
}

func (b SlotsSwitch) word() string { return "slots-switch" }

func (b SlotsSwitch) since() Format {
	if b.Target != nil {
		return 6
	}
	return 5
}

func (b SlotsSwitch) describe(s *State) string {
	batch, _ := s.Jobs[b.Job].Batch(b.Epoch)
	return fmt.Sprintf("moved: %s (job %d)", describeMoves(batch.Ranges), b.Job)
}

func (b SlotsSwitch) apply(s *State, _ Command, _ uint64) *Error {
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
	s.serve(j.Batches[at], to)
	if group := s.Groups[to]; b.Target != nil {
		group.Migrated = b.Target
		s.Groups[to] = group
	}
	j.Progress.SlotsDone += countSlots(j.Batches[at].Ranges)
	s.Jobs[j.ID] = j.withPhase(at, BatchCleaning)
	return nil
}
