package topology

import (
	"fmt"
	"maps"
	"slices"
)

// A standby site receives the table and each group's data independently, so after a disaster its table may be ahead of a target's
// data. While the cluster has a standby, a switched batch is therefore unconfirmed: its source keeps the keys, and the switch can be
// reverted. The leader confirms it once the standby has the copies, and deletes nothing until the standby has that entry too.
//
//	SlotsSwitch ─► unconfirmed ──SlotsConfirm──► the keys are deleted at the source
//	                    └────────SlotsRevert───► after a forced promotion: the source serves them again

// SlotsConfirm makes a switch final.
type SlotsConfirm struct {
	Job   uint64 `json:"job"`
	Epoch uint64 `json:"epoch"`
}

func (SlotsConfirm) typeName() string       { return "slots-confirm" }
func (SlotsConfirm) since() Format          { return SiteFormat }
func (SlotsConfirm) describe(*State) string { return "" }

func (b SlotsConfirm) apply(s *State, _ Command, index uint64) *Error {
	j, at, err := s.unconfirmed(b.Job, b.Epoch)
	if err == nil {
		j.Batches[at].Confirmed = index
		s.Jobs[j.ID] = j
	}
	return err
}

// unconfirmed returns a copy of a job in which an unconfirmed batch has lost that mark, and the index of the batch.
func (s *State) unconfirmed(job, epoch uint64) (Job, int, *Error) {
	j, at, err := s.batch(job, epoch, BatchCleaning)
	if err != nil {
		return j, at, err
	}
	if j.Batches[at].Unconfirmed == nil {
		return j, at, refuse(CodeStale, "batch %d of job %d is already confirmed or reverted", epoch, job)
	}
	j.Batches = slices.Clone(j.Batches)
	j.Batches[at].Unconfirmed = nil
	return j, at, nil
}

// SlotsRevert undoes an unconfirmed switch. The batch is then cleaned like a released one, and its slots are pending again.
type SlotsRevert struct {
	Job   uint64 `json:"job"`
	Epoch uint64 `json:"epoch"`
}

func (SlotsRevert) typeName() string { return "slots-revert" }
func (SlotsRevert) since() Format    { return SiteFormat }

func (b SlotsRevert) describe(s *State) string {
	batch, _ := s.Jobs[b.Job].Batch(b.Epoch)
	return fmt.Sprintf("undone, because the copies had not reached this site: %s (job %d)", describeMoves(batch.Ranges), b.Job)
}

func (b SlotsRevert) apply(s *State, _ Command, _ uint64) *Error {
	j, at, err := s.unconfirmed(b.Job, b.Epoch)
	if err != nil {
		return err
	}
	batch := j.Batches[at]
	if from, _ := batch.Pair(); j.Rule == "" {
		s.serve(j, batch, from)
	} else {
		s.toggleException(j, batch)
	}
	j.Progress.SlotsDone -= countSlots(batch.Ranges)
	s.Jobs[j.ID] = j
	return nil
}

// Unconfirmed returns the commands that would revert the unconfirmed switches to a group.
func (s *State) Unconfirmed(target int) (list []SlotsRevert) {
	for _, id := range slices.Sorted(maps.Keys(s.Jobs)) {
		for _, b := range s.Jobs[id].Batches {
			if _, to := b.Pair(); to == target && b.Unconfirmed != nil {
				list = append(list, SlotsRevert{Job: id, Epoch: b.Epoch})
			}
		}
	}
	return list
}

// JobSkipStandby lets a job delete migrated keys without waiting for the standby site.
type JobSkipStandby struct {
	ID uint64 `json:"id"`
}

func (JobSkipStandby) typeName() string { return "job-skip-standby" }
func (JobSkipStandby) since() Format    { return SiteFormat }

func (b JobSkipStandby) describe(*State) string {
	return fmt.Sprintf("job %d no longer waits for the standby site", b.ID)
}

func (b JobSkipStandby) apply(s *State, _ Command, _ uint64) *Error {
	j, err := s.unfinished(b.ID)
	if err == nil {
		j.SkipStandby = true
		s.Jobs[j.ID] = j
	}
	return err
}
