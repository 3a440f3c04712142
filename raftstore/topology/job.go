package topology

import (
	"fmt"
	"slices"
)

// MaxFinishedJobs is the number of finished jobs that the state retains.
const MaxFinishedJobs = 32

// SlotMove is an inclusive range of slots to migrate from one group to another.
type SlotMove struct {
	Start int `json:"start"`
	End   int `json:"end"`
	From  int `json:"from"`
	To    int `json:"to"`
}

// Len returns the number of slots in the range.
func (m SlotMove) Len() int { return m.End - m.Start + 1 }

// String formats m for the history and for error messages.
func (m SlotMove) String() string {
	if m.Start == m.End {
		return fmt.Sprintf("slot %d from group %d to group %d", m.Start, m.From, m.To)
	}
	return fmt.Sprintf("slots %d-%d from group %d to group %d", m.Start, m.End, m.From, m.To)
}

// Job is a migration plan and its progress. A slot belongs to at most one unfinished job. The remaining work is derived from the
// slot table: a slot in Moves is pending while From serves it and it is in no batch, and done once To serves it.
type Job struct {
	// ID is the Raft index of the entry that created the job.
	ID    uint64     `json:"id"`
	Kind  JobKind    `json:"kind"`
	State JobState   `json:"state"`
	Moves []SlotMove `json:"moves"`
	// Rule names the co-location rule that the job adds or deletes, if any. Such a job moves keys, but no slot changes owner; see
	// rule_jobs.go.
	Rule string `json:"rule,omitempty"`
	// Quiet is set if the history does not record that the job is done.
	Quiet bool `json:"quiet,omitempty"`
	// Back lists the slots that a new job will migrate back once this cancelled job finishes; see JobSetState.
	Back    []SlotMove `json:"back,omitempty"`
	Options JobOptions `json:"options"`
	// SkipStandby is set by JobSkipStandby.
	SkipStandby bool `json:"skip_standby,omitempty"`
	// Batches are the batches in progress, ordered by epoch.
	Batches  []Batch     `json:"batches,omitempty"`
	Progress JobProgress `json:"progress"`
	// Reason optionally explains the job's state or lack of progress.
	Reason string `json:"reason,omitempty"`
	// Who identifies the requester.
	Who string `json:"who,omitempty"`
	// CreatedAt and EndedAt are the proposers' times in Unix milliseconds. EndedAt is 0 until the job finishes.
	CreatedAt int64 `json:"created_at"`
	EndedAt   int64 `json:"ended_at,omitempty"`
	// EndEpoch is the Raft index of the entry that finished the job, or 0.
	EndEpoch uint64 `json:"end_epoch,omitempty"`
}

// JobOptions holds a job's rate limits and permissions.
type JobOptions struct {
	// KeysPerSecond and BytesPerSecond limit the migration rate. If 0, the settings migrate-keys-per-second and
	// migrate-bytes-per-second apply.
	KeysPerSecond  int64 `json:"keys_per_second,omitempty"`
	BytesPerSecond int64 `json:"bytes_per_second,omitempty"`
	// Consent allows the job to delete keys of its slots that already exist on the target, where clients cannot reach them. It allows
	// a rule job to quarantine the unreachable one of two keys with the same name.
	Consent bool `json:"consent,omitempty"`
	// Separate allows the job to separate keys that are used together.
	Separate bool `json:"separate,omitempty"`
}

// JobProgress describes a job's progress. Apply maintains SlotsTotal and SlotsDone; the other fields come from the leader's last
// JobReport.
type JobProgress struct {
	SlotsTotal int   `json:"slots_total"`
	SlotsDone  int   `json:"slots_done"`
	Keys       int64 `json:"keys"`
	Bytes      int64 `json:"bytes"`
	// KeysPerSecond is the recent rate.
	KeysPerSecond float64 `json:"keys_per_second"`
	// ETA is the estimated remaining time in seconds, or -1 if unknown.
	ETA int64 `json:"eta"`
	// At is the time of the report in Unix milliseconds.
	At int64 `json:"at"`
}

// Batch is a subset of a job's slots that migrate together.
type Batch struct {
	// Epoch is the Raft index of the entry that started the batch. It is part of the names of the batch's bookkeeping keys, and is
	// the fencing token for all later steps.
	Epoch uint64     `json:"epoch"`
	Phase BatchPhase `json:"phase"`
	// Ranges all have the same From and the same To.
	Ranges []SlotMove `json:"ranges"`
	// Was is the batch's epoch before it was reversed, or 0 if it was not. A reversed batch has From and To swapped relative to the
	// job.
	Was uint64 `json:"was,omitempty"`
	// Forced is the epoch at which an operator forced the job to continue (see JobForce), or 0 if no such request is pending for
	// this batch.
	Forced uint64 `json:"forced,omitempty"`
	// Unconfirmed is set while the switch can be reverted; see SlotsConfirm. It is the target's position at the switch, or zero if
	// that is unknown. Confirmed is the epoch of the confirmation.
	Unconfirmed *Position `json:"unconfirmed,omitempty"`
	Confirmed   uint64    `json:"confirmed,omitempty"`
}

// Pair returns the batch's source and target groups.
func (b Batch) Pair() (from, to int) { return b.Ranges[0].From, b.Ranges[0].To }

// Slots returns the numbers of the batch's slots.
func (b Batch) Slots() []int { return slotsIn(b.Ranges) }

// Batch returns the job's batch with the given epoch.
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

// involves reports whether group is a source or target of the job.
func (j Job) involves(group int) bool {
	return slices.ContainsFunc(j.Moves, func(m SlotMove) bool { return m.From == group || m.To == group })
}

// Pending returns the slot ranges that j has not started to migrate, in plan order. It returns nil for a finished job.
func (s *State) Pending(j Job) []SlotMove {
	if j.State.Finished() {
		return nil
	}
	if j.Rule != "" {
		return slices.DeleteFunc(s.ruleMoves(j), func(m SlotMove) bool {
			return slices.ContainsFunc(j.Batches, func(b Batch) bool { return slices.Contains(b.Ranges, m) })
		})
	}
	busy := j.inBatches()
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

// MovesAt reports whether a batch in progress migrates slot from or to group. If so, the group may store keys of the slot without
// serving them.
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

// inBatches reports, for each slot, whether it is in one of the job's batches.
func (j Job) inBatches() (busy [SlotCount]bool) {
	for _, b := range j.Batches {
		for _, i := range b.Slots() {
			busy[i] = true
		}
	}
	return busy
}

// reserved maps each slot to the ID of the unfinished job that includes it, or to 0.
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

// Bringing returns the number of slots that belong to unfinished jobs and will end up in group, and the ID of the oldest such job.
// A new plan cannot migrate these slots.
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

// destinations maps each slot to its owner after all jobs have finished, or to 0 if it is unassigned.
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

// appendMove adds a slot to moves, extending the last range if it is adjacent and has the same source and target.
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

func countSlots(moves []SlotMove) int {
	count := 0
	for _, m := range moves {
		count += m.Len()
	}
	return count
}

// JobKind identifies the purpose of a job.
type JobKind string

const (
	// JobMigrate migrates the slots that an operator has specified.
	JobMigrate JobKind = "migrate"
	// JobRebalance executes a plan from PlanRebalance.
	JobRebalance JobKind = "rebalance"
	// JobReverse migrates back the slots that were in flight when a job was cancelled.
	JobReverse JobKind = "reverse"
	// JobColocate gathers the keys of a new co-location rule.
	JobColocate JobKind = "colocate"
	// JobDistribute distributes the keys of a co-location rule, and then deletes the rule.
	JobDistribute JobKind = "distribute"
)

// JobState is the lifecycle state of a job.
//
//	running <--JobSetState--> paused
//	running, paused --last batch cleaned, nothing pending--> done
//	running, paused --JobSetState--> cancelling --last batch cleaned--> cancelled
//	running, paused --JobSetState, no batch in progress--> failed
type JobState string

const (
	// JobRunning means that the leader is migrating slots.
	JobRunning JobState = "running"
	// JobPaused means that batches neither start nor advance. Requests are still served.
	JobPaused JobState = "paused"
	// JobCancelling means that no more batches start, and that batches that have not completed their cutover are aborted.
	JobCancelling JobState = "cancelling"
	// JobDone means that all slots have migrated.
	JobDone JobState = "done"
	// JobCancelled means that the job was stopped and its pending slots stayed with their source.
	JobCancelled JobState = "cancelled"
	// JobFailed means that the leader aborted the job; see Job.Reason.
	JobFailed JobState = "failed"
)

// Finished reports whether s is a terminal state.
func (s JobState) Finished() bool { return s == JobDone || s == JobCancelled || s == JobFailed }

// BatchPhase is the migration step that a batch has reached.
//
//	(none) --SlotsCopy--> copying --SlotsCut--> holding --SlotsSwitch--> cleaning, served by To
//	                      copying <--SlotsResume-- holding
//	                      copying or holding --SlotsRelease--> cleaning, served by From
//	cleaning --SlotsCleaned--> (removed)
type BatchPhase string

const (
	// BatchHolding means that requests for the slots are paused (PhaseHolding).
	BatchHolding BatchPhase = "holding"
	// BatchCopying means that keys are being copied to the target while the source serves the slots.
	BatchCopying BatchPhase = "copying"
	// BatchMigrating means that the slots are in PhaseMigrating; see format4.go.
	BatchMigrating BatchPhase = "migrating"
	// BatchCleaning means that the batch's bookkeeping keys, and the leftover keys on the group that does not own the slots, are
	// being deleted.
	BatchCleaning BatchPhase = "cleaning"
)

// UnmarshalText implements encoding.TextUnmarshaler. It rejects unknown values.
func (k *JobKind) UnmarshalText(text []byte) error {
	return decodeEnum(k, text, JobMigrate, JobRebalance, JobReverse, JobColocate, JobDistribute)
}

// UnmarshalText implements encoding.TextUnmarshaler.
func (s *JobState) UnmarshalText(text []byte) error {
	return decodeEnum(s, text, JobRunning, JobPaused, JobCancelling, JobDone, JobCancelled, JobFailed)
}

// UnmarshalText implements encoding.TextUnmarshaler.
func (p *BatchPhase) UnmarshalText(text []byte) error {
	return decodeEnum(p, text, BatchCopying, BatchHolding, BatchMigrating, BatchCleaning)
}

func decodeEnum[T ~string](into *T, text []byte, known ...T) error {
	if !slices.Contains(known, T(text)) {
		return fmt.Errorf("unknown value %q", clip(string(text)))
	}
	*into = T(text)
	return nil
}
