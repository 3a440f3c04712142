package topology

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"
)

// JobCreate makes a job that is running at once. The job's ID is the epoch of the
// outcome.
type JobCreate struct {
	Kind    JobKind    `json:"kind"`
	Moves   []SlotMove `json:"moves"`
	Options JobOptions `json:"options"`
}

func (b JobCreate) since() Format {
	if b.Options.Separate {
		return 6
	}
	return oldestFormat
}

func (b JobCreate) word() string { return "job-create" }

func (b JobCreate) describe(*State) string {
	return fmt.Sprintf("job to %s %d slots: %s", b.Kind, countSlots(b.Moves), describeMoves(b.Moves))
}

func (b JobCreate) apply(s *State, c Command, index uint64) *Error {
	if b.Kind == "" {
		return refuse(CodeBadArg, "the job has no kind")
	}
	if b.Kind == JobColocate || b.Kind == JobDistribute {
		return refuse(CodeBadArg, "a %s job needs a rule", b.Kind)
	}
	if b.Options.KeysPerSecond < 0 || b.Options.BytesPerSecond < 0 {
		return refuse(CodeBadArg, "a rate cannot be negative")
	}
	if err := s.checkMovable(b.Moves); err != nil {
		return err
	}
	s.addJob(Job{ID: index, Kind: b.Kind, Moves: b.Moves, Options: b.Options, Who: clip(c.Who), CreatedAt: c.At})
	return nil
}

// addJob stores a job as running, with nothing done yet.
func (s *State) addJob(j Job) {
	j.State = JobRunning
	j.Progress = JobProgress{SlotsTotal: countSlots(j.Moves), ETA: -1, At: j.CreatedAt}
	s.Jobs[j.ID] = j
}

// checkMovable says why moves can't be a job: From must serve every slot, To must
// exist, and no other job may have the slot.
func (s *State) checkMovable(moves []SlotMove) *Error {
	if err := cmp.Or(checkMoves(moves), s.noRuleJob()); err != nil {
		return err
	}
	jobs := s.reserved()
	for _, m := range moves {
		for _, id := range []int{m.From, m.To} {
			if _, ok := s.Groups[id]; !ok {
				return noGroup(id)
			}
		}
		for i := m.Start; i <= m.End; i++ {
			if jobs[i] != 0 {
				return slotInJob(i, jobs[i])
			}
			if slot := s.Slots[i]; slot.Phase != PhaseServing || slot.Group != m.From {
				return refuse(CodeStale, "slot %d is %s, group %d, not served by group %d", i, slot.Phase, slot.Group, m.From).
					hint("see CODIS.SLOTS")
			}
		}
	}
	return nil
}

func slotInJob(slot int, job uint64) *Error {
	return refuse(CodeBusy, "slot %d is in use by job %d", slot, job).awaitJob(job)
}

func (e *Error) awaitJob(job uint64) *Error {
	return e.hint("wait for the job to finish (see CODIS.JOB %d), or run CODIS.JOB %d CANCEL", job, job)
}

// checkMoves refuses moves that are wrong in every state: no ranges, equal groups,
// or a slot that is there twice.
func checkMoves(moves []SlotMove) *Error {
	if len(moves) == 0 || len(moves) > SlotCount {
		return refuse(CodeBadArg, "expected 1 to %d slot ranges, got %d", SlotCount, len(moves))
	}
	var seen [SlotCount]bool
	for _, m := range moves {
		if err := checkSlotRange(m.Start, m.End); err != nil {
			return err
		}
		if m.From == m.To {
			return refuse(CodeBadArg, "%s: source and target are the same", m)
		}
		for i := m.Start; i <= m.End; i++ {
			if seen[i] {
				return refuse(CodeBadArg, "slot %d is listed twice", i)
			}
			seen[i] = true
		}
	}
	return nil
}

func checkSlotRange(start, end int) *Error {
	if start < 0 || end >= SlotCount || start > end {
		return refuse(CodeBadArg, "slots %d-%d are not a range between 0 and %d", start, end, SlotCount-1)
	}
	return nil
}

// describeMoves is the text of moves for the history.
func describeMoves(moves []SlotMove) string {
	text := ""
	for i, m := range moves {
		if i == 4 {
			return text + fmt.Sprintf(" and %d ranges more", len(moves)-i)
		}
		if i > 0 {
			text += ", "
		}
		text += m.String()
	}
	return text
}

// JobSetState pauses, resumes, cancels or gives up a job: State is running, paused,
// cancelling or failed. A job gets the other states by itself, when its last batch
// is cleaned.
//
// If a job is cancelled while a batch migrates, the slots of the batch move back:
// the leader reverses the batch, see SlotsReverse. If the batch has finished before
// that, the entry that finishes the job makes another job for these slots, of kind
// reverse. Slots that were moved earlier stay where they are.
type JobSetState struct {
	ID     uint64   `json:"id"`
	State  JobState `json:"state"`
	Reason string   `json:"reason,omitempty"`
}

func (b JobSetState) word() string { return "job-set-state" }

func (b JobSetState) describe(s *State) string {
	text := fmt.Sprintf("job %d is %s", b.ID, s.Jobs[b.ID].State)
	if b.Reason != "" {
		text += ": " + plainText(b.Reason)
	}
	return text
}

func (b JobSetState) apply(s *State, c Command, index uint64) *Error {
	j, err := s.unfinished(b.ID)
	if err != nil {
		return err
	}
	switch {
	case b.State != JobRunning && b.State != JobPaused && b.State != JobCancelling && b.State != JobFailed:
		return refuse(CodeBadArg, "a job cannot be set to %q", clip(string(b.State)))
	case j.State == JobCancelling && b.State != JobCancelling:
		return refuse(CodeBusy, "job %d is being cancelled", j.ID)
	case b.State == JobFailed && len(j.Batches) > 0:
		return refuse(CodeBusy, "job %d has %d batches in progress", j.ID, len(j.Batches)).hint("stop them with CODIS.JOB %d CANCEL", j.ID)
	}
	if b.State == JobCancelling && j.State != JobCancelling {
		for _, batch := range j.Batches {
			if batch.Phase == BatchMigrating {
				j.Back = append(slices.Clone(j.Back), batch.Ranges...)
			}
		}
	}
	j.State, j.Reason = b.State, plainText(b.Reason)
	s.settle(j, c, index)
	return nil
}

// JobReport records what the leader reports about a job. Progress.SlotsTotal and
// Progress.SlotsDone are ignored. If Progress.At is 0, the command's At is used. The
// report leaves no line in the history.
type JobReport struct {
	ID       uint64      `json:"id"`
	Progress JobProgress `json:"progress"`
	Reason   string      `json:"reason,omitempty"`
}

func (b JobReport) word() string { return "job-report" }

func (b JobReport) describe(*State) string { return "" }

func (b JobReport) apply(s *State, c Command, _ uint64) *Error {
	j, err := s.unfinished(b.ID)
	if err != nil {
		return err
	}
	p := b.Progress
	p.SlotsTotal, p.SlotsDone, p.At = j.Progress.SlotsTotal, j.Progress.SlotsDone, cmp.Or(p.At, c.At)
	if err := p.check(); err != nil {
		return err
	}
	j.Progress, j.Reason = p, plainText(b.Reason)
	s.Jobs[j.ID] = j
	return nil
}

func (p JobProgress) check() *Error {
	if p.Keys < 0 || p.Bytes < 0 || p.KeysPerSecond < 0 || p.ETA < -1 || p.SlotsDone < 0 || p.SlotsDone > p.SlotsTotal {
		return refuse(CodeBadArg, "invalid progress: %+v", p)
	}
	return nil
}

// unfinished returns a job, unless it has finished.
func (s *State) unfinished(id uint64) (Job, *Error) {
	j, ok := s.Jobs[id]
	if !ok {
		return Job{}, noJob(id)
	}
	if j.State.Finished() {
		return Job{}, refuse(CodeStale, "job %d is %s", id, j.State)
	}
	return j, nil
}

// settle stores a job, and finishes it when there is nothing left to do.
func (s *State) settle(j Job, c Command, index uint64) {
	s.Jobs[j.ID] = j
	switch {
	case j.State == JobFailed:
	case len(j.Batches) > 0:
		return
	case j.State == JobCancelling:
		j.State = JobCancelled
	case len(s.Pending(j)) == 0:
		j.State = JobDone
	default:
		return
	}
	back := j.Back
	j.Back, j.EndedAt, j.EndEpoch = nil, c.At, index
	j.Progress.KeysPerSecond, j.Progress.ETA = 0, 0
	s.Jobs[j.ID] = j
	s.forgetJobs()
	if j.Rule != "" {
		s.endRuleJob(j)
	}
	if len(back) > 0 {
		reverse := Job{ID: index, Kind: JobReverse, Options: j.Options, Who: j.Who, CreatedAt: c.At, Reason: fmt.Sprintf("job %d was cancelled", j.ID)}
		reverse.Options.Consent = false
		for _, m := range back {
			reverse.Moves = append(reverse.Moves, SlotMove{Start: m.Start, End: m.End, From: m.To, To: m.From})
		}
		s.addJob(reverse)
	}
}

// forgetJobs keeps the last MaxFinishedJobs finished jobs and drops the others.
func (s *State) forgetJobs() {
	finished := slices.DeleteFunc(slices.Collect(maps.Values(s.Jobs)), func(j Job) bool { return !j.State.Finished() })
	slices.SortFunc(finished, func(a, b Job) int { return cmp.Compare(a.EndEpoch, b.EndEpoch) })
	for _, j := range finished[:max(0, len(finished)-MaxFinishedJobs)] {
		delete(s.Jobs, j.ID)
	}
}

func noJob(id uint64) *Error {
	return refuse(CodeNoJob, "there is no job %d", id).hint("see CODIS.JOBS")
}

// plainText makes text fit for one line of a table.
func plainText(text string) string {
	return clip(strings.Map(func(r rune) rune {
		if unicode.IsControl(r) || unicode.IsSpace(r) {
			return ' '
		}
		return r
	}, text))
}

// JobLimit sets how many keys and bytes per second an unfinished job may move. 0
// means that the settings apply.
type JobLimit struct {
	ID             uint64 `json:"id"`
	KeysPerSecond  int64  `json:"keys_per_second"`
	BytesPerSecond int64  `json:"bytes_per_second"`
}

func (b JobLimit) word() string { return "job-limit" }

func (b JobLimit) describe(*State) string {
	limit := func(n int64, of string) string {
		if n == 0 {
			return "as many " + of + " as the settings allow"
		}
		return fmt.Sprintf("%d %s a second", n, of)
	}
	return fmt.Sprintf("job %d may move %s, %s", b.ID, limit(b.KeysPerSecond, "keys"), limit(b.BytesPerSecond, "bytes"))
}

func (b JobLimit) apply(s *State, _ Command, _ uint64) *Error {
	j, err := s.unfinished(b.ID)
	if err != nil {
		return err
	}
	if b.KeysPerSecond < 0 || b.BytesPerSecond < 0 {
		return refuse(CodeBadArg, "a rate cannot be negative")
	}
	j.Options.KeysPerSecond, j.Options.BytesPerSecond = b.KeysPerSecond, b.BytesPerSecond
	s.Jobs[j.ID] = j
	return nil
}
