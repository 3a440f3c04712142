package topology

import (
	"fmt"
	"slices"
)

// MaxFinishedJobs is how many finished jobs are remembered.
const MaxFinishedJobs = 32

// SlotMove is a range of slots, both ends included, that goes from one group to
// another.
type SlotMove struct {
	Start int `json:"start"`
	End   int `json:"end"`
	From  int `json:"from"`
	To    int `json:"to"`
}

// Len returns how many slots the move has.
func (m SlotMove) Len() int { return m.End - m.Start + 1 }

// String is how the history and refusals write a move.
func (m SlotMove) String() string {
	if m.Start == m.End {
		return fmt.Sprintf("slot %d from group %d to group %d", m.Start, m.From, m.To)
	}
	return fmt.Sprintf("slots %d-%d from group %d to group %d", m.Start, m.End, m.From, m.To)
}

// Job is a plan of moves and how far it got. Its slots are reserved: no other
// unfinished job may have any of them. What is left to do is not stored, but follows
// from the slots. A slot of Moves still has to be moved while From serves it and no
// batch has it. It has been moved when To serves it.
type Job struct {
	// ID is the Raft index of the entry that made the job.
	ID    uint64     `json:"id"`
	Kind  JobKind    `json:"kind"`
	State JobState   `json:"state"`
	Moves []SlotMove `json:"moves"`
	// Rule names the co-location rule that the job adds or deletes. No slot changes its owner then; see rule_jobs.go.
	Rule string `json:"rule,omitempty"`
	// Back has the moves that a new job will undo when this cancelled job ends; see
	// JobSetState.
	Back    []SlotMove `json:"back,omitempty"`
	Options JobOptions `json:"options"`
	// Batches are the batches under way, in the order of their epochs.
	Batches  []Batch     `json:"batches,omitempty"`
	Progress JobProgress `json:"progress"`
	// Reason says why the job makes no progress, or why it is in its state. It may be
	// empty.
	Reason string `json:"reason,omitempty"`
	// Who asked for the job.
	Who string `json:"who,omitempty"`
	// CreatedAt and EndedAt are in Unix milliseconds, by the clocks of proposers;
	// EndedAt is 0 while the job is unfinished.
	CreatedAt int64 `json:"created_at"`
	EndedAt   int64 `json:"ended_at,omitempty"`
	// EndEpoch is the Raft index of the entry that finished the job, 0 before.
	EndEpoch uint64 `json:"end_epoch,omitempty"`
}

// JobOptions are a job's own limits.
type JobOptions struct {
	// KeysPerSecond and BytesPerSecond limit the mover. 0 means that the settings
	// migrate-keys-per-second and migrate-bytes-per-second apply.
	KeysPerSecond  int64 `json:"keys_per_second,omitempty"`
	BytesPerSecond int64 `json:"bytes_per_second,omitempty"`
	// Consent allows the mover to delete keys of the slots that were at the target
	// before the move, where no client can reach them.
	Consent bool `json:"consent,omitempty"`
	// Separate allows the job to separate keys that are used together.
	Separate bool `json:"separate,omitempty"`
}

// JobProgress is how far a job got. Apply maintains SlotsTotal and SlotsDone. The
// rest is what the leader reported last.
type JobProgress struct {
	SlotsTotal int   `json:"slots_total"`
	SlotsDone  int   `json:"slots_done"`
	Keys       int64 `json:"keys"`
	Bytes      int64 `json:"bytes"`
	// KeysPerSecond is the recent rate.
	KeysPerSecond float64 `json:"keys_per_second"`
	// ETA is the expected time to the end, in seconds; -1: not known.
	ETA int64 `json:"eta"`
	// At is when this was reported, in Unix milliseconds.
	At int64 `json:"at"`
}

// Batch is a set of slots of a job that go through the steps of a move together.
type Batch struct {
	// Epoch is the Raft index of the entry that started the batch. It names the reserved keys and fences all later steps.
	Epoch uint64     `json:"epoch"`
	Phase BatchPhase `json:"phase"`
	// Ranges all have the same From and the same To.
	Ranges []SlotMove `json:"ranges"`
	// Was is the epoch that the batch had before it was reversed; 0 if it was not. The
	// ranges of a reversed batch go from the target of the job's moves back to their
	// source.
	Was uint64 `json:"was,omitempty"`
	// Forced is the epoch of the JobForce entry that still has to be carried out; 0 if
	// there is none.
	Forced uint64 `json:"forced,omitempty"`
}

// Pair returns the groups of the batch.
func (b Batch) Pair() (from, to int) { return b.Ranges[0].From, b.Ranges[0].To }

// Slots returns the numbers of the batch's slots.
func (b Batch) Slots() []int { return slotsIn(b.Ranges) }

// Batch returns the batch of an epoch.
func (j Job) Batch(epoch uint64) (Batch, bool) {
	at := j.batchAt(epoch)
	if at < 0 {
		return Batch{}, false
	}
	return j.Batches[at], true
}

func (j Job) batchAt(epoch uint64) int {
	return slices.IndexFunc(j.Batches, func(b Batch) bool { return b.Epoch == epoch })
}

// names says whether a group takes part in the job.
func (j Job) names(group int) bool {
	return slices.ContainsFunc(j.Moves, func(m SlotMove) bool { return m.From == group || m.To == group })
}

// Pending returns the moves of a job that have not begun, in the job's order. It is
// empty for a finished job.
func (s *State) Pending(j Job) []SlotMove {
	if j.State.Finished() {
		return nil
	}
	busy := j.inBatches()
	if j.Rule != "" {
		return slices.DeleteFunc(s.ruleMoves(j), func(m SlotMove) bool { return busy[m.Start] })
	}
	var pending []SlotMove
	for _, m := range j.Moves {
		for i := m.Start; i <= m.End; i++ {
			if s.Slots[i].Group == m.From && !busy[i] {
				pending = appendMove(pending, i, m.From, m.To)
			}
		}
	}
	return pending
}

// MovesAt says whether a batch under way takes a slot from or to a group, which may have keys of it that it does not serve.
func (s *State) MovesAt(slot, group int) bool {
	for _, j := range s.Jobs {
		for _, b := range j.Batches {
			for _, m := range b.Ranges {
				if (j.Rule != "" || m.Start <= slot && slot <= m.End) && (m.From == group || m.To == group) {
					return true
				}
			}
		}
	}
	return false
}

// inBatches says for each slot whether it is in a batch.
func (j Job) inBatches() (busy [SlotCount]bool) {
	for _, b := range j.Batches {
		for _, i := range b.Slots() {
			busy[i] = true
		}
	}
	return busy
}

// reserved returns for each slot the unfinished job that has it, 0 for none.
func (s *State) reserved() (jobs [SlotCount]uint64) {
	for id, j := range s.Jobs {
		if j.State.Finished() || j.Rule != "" {
			continue
		}
		for _, i := range slotsIn(j.Moves) {
			jobs[i] = id
		}
	}
	return jobs
}

// Bringing returns how many slots unfinished jobs leave at a group or bring there, and the first of these jobs. No plan
// can take these slots away.
func (s *State) Bringing(group int) (slots int, job uint64) {
	jobs, owners := s.reserved(), s.destinations()
	for i, id := range jobs {
		if id != 0 && owners[i] == group {
			slots++
			if job == 0 || id < job {
				job = id
			}
		}
	}
	return slots, job
}

// destinations returns for each slot the group that will own it when all jobs have
// finished; 0 for none.
func (s *State) destinations() (groups [SlotCount]int) {
	for i, slot := range s.Slots {
		groups[i] = slot.Group
	}
	for _, j := range s.Jobs {
		if j.Rule != "" {
			continue
		}
		for _, b := range j.Batches {
			for _, i := range b.Slots() {
				if b.Was != 0 {
					_, groups[i] = b.Pair()
				}
			}
		}
		switch j.State {
		case JobRunning, JobPaused:
			for _, m := range j.Moves {
				for i := m.Start; i <= m.End; i++ {
					groups[i] = m.To
				}
			}
		case JobCancelling:
			for _, m := range j.Back {
				for i := m.Start; i <= m.End; i++ {
					groups[i] = m.From
				}
			}
		}
	}
	return groups
}

// appendMove adds a slot to moves. If the last move ends just before the slot and
// has the same groups, it is extended.
func appendMove(moves []SlotMove, slot, from, to int) []SlotMove {
	if last := len(moves) - 1; last >= 0 && moves[last].End == slot-1 && moves[last].From == from && moves[last].To == to {
		moves[last].End = slot
		return moves
	}
	return append(moves, SlotMove{Start: slot, End: slot, From: from, To: to})
}

func slotsIn(moves []SlotMove) []int {
	slots := make([]int, 0, countSlots(moves))
	for _, m := range moves {
		for i := m.Start; i <= m.End; i++ {
			slots = append(slots, i)
		}
	}
	return slots
}

// countSlots returns how many slots moves have.
func countSlots(moves []SlotMove) int {
	count := 0
	for _, m := range moves {
		count += m.Len()
	}
	return count
}

// JobKind says what a job was made for.
type JobKind string

const (
	// JobMigrate moves the slots that a person has named.
	JobMigrate JobKind = "migrate"
	// JobRebalance carries out a plan of PlanRebalance.
	JobRebalance JobKind = "rebalance"
	// JobReverse moves back what a cancelled job had begun to move.
	JobReverse JobKind = "reverse"
	// JobColocate gathers the keys of a new co-location rule.
	JobColocate JobKind = "colocate"
	// JobDistribute distributes the keys of a co-location rule, and then deletes the rule.
	JobDistribute JobKind = "distribute"
)

// JobState says what is happening to a job.
//
//	running <--JobSetState--> paused
//	running, paused --the last batch is cleaned, no move is left--> done
//	running, paused --JobSetState--> cancelling --the last batch is cleaned--> cancelled
//	running, paused --JobSetState, no batch in progress--> failed
type JobState string

const (
	// JobRunning: the leader moves slots.
	JobRunning JobState = "running"
	// JobPaused: no further batch begins. Those under way stay as they are, and
	// requests for their keys are still served.
	JobPaused JobState = "paused"
	// JobCancelling: no more batches start, and those that are not switched yet are released.
	JobCancelling JobState = "cancelling"
	// JobDone: all slots are at their targets.
	JobDone JobState = "done"
	// JobCancelled: slots whose move had not begun stay where they were.
	JobCancelled JobState = "cancelled"
	// JobFailed: the leader gave up; Reason says why.
	JobFailed JobState = "failed"
)

// Finished says whether a job has ended. Nothing changes it after that.
func (s JobState) Finished() bool { return s == JobDone || s == JobCancelled || s == JobFailed }

// BatchPhase is the migration step that a batch has reached.
//
//	(none) --SlotsCopy--> copying --SlotsCut--> holding --SlotsSwitch--> cleaning, served by To
//	                      copying <--SlotsResume-- holding
//	                      copying or holding --SlotsRelease--> cleaning, served by From
//	cleaning --SlotsCleaned--> (removed)
type BatchPhase string

const (
	// BatchHolding: the slots are PhaseHolding, nodes let requests wait.
	BatchHolding BatchPhase = "holding"
	// BatchCopying: To gets copies of the slots' keys, and From serves the slots. See SlotsCopy.
	BatchCopying BatchPhase = "copying"
	// BatchMigrating: the slots are PhaseMigrating. See format4.go.
	BatchMigrating BatchPhase = "migrating"
	// BatchCleaning: one group serves the slots. Their keys in the other group, and the batch's reserved keys, are being deleted.
	BatchCleaning BatchPhase = "cleaning"
)

// UnmarshalText implements encoding.TextUnmarshaler. A word of a newer version is
// an error, as it is for a Phase.
func (k *JobKind) UnmarshalText(text []byte) error {
	return decodeWord(k, text, JobMigrate, JobRebalance, JobReverse, JobColocate, JobDistribute)
}

// UnmarshalText implements encoding.TextUnmarshaler.
func (s *JobState) UnmarshalText(text []byte) error {
	return decodeWord(s, text, JobRunning, JobPaused, JobCancelling, JobDone, JobCancelled, JobFailed)
}

// UnmarshalText implements encoding.TextUnmarshaler.
func (p *BatchPhase) UnmarshalText(text []byte) error {
	return decodeWord(p, text, BatchCopying, BatchHolding, BatchMigrating, BatchCleaning)
}

func decodeWord[T ~string](into *T, text []byte, known ...T) error {
	if !slices.Contains(known, T(text)) {
		return fmt.Errorf("unknown value %q", clip(string(text)))
	}
	*into = T(text)
	return nil
}
