package topology

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"
)

// JobCreate creates and starts a job. The job's ID is the epoch of the outcome.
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

func (b JobCreate) typeName() string { return kindJobCreate }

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

// addJob stores j as a running job with no progress.
func (s *State) addJob(j Job) {
	j.State = JobRunning
	j.Progress = JobProgress{SlotsTotal: countSlots(j.Moves), ETA: -1, At: j.CreatedAt}
	s.Jobs[j.ID] = j
}

// checkMovable verifies that From serves every slot, that To exists, and that no other job includes the slots.
func (s *State) checkMovable(moves []SlotMove) *Error {
	if err := cmp.Or(checkMoves(moves), s.checkStart(ActivityMigration)); err != nil {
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

// checkMoves performs the checks that need no state: there is at least one range, source and target differ, and no slot is listed
// twice.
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

// describeMoves formats moves for the history.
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

// JobSetState pauses, resumes, cancels or fails a job. A job becomes done or cancelled automatically when its last batch is
// cleaned.
//
// Cancelling a job reverses its batches in BatchMigrating; see SlotsReverse. If such a batch completes first, a new JobReverse job
// migrates its slots back. Slots that migrated earlier stay on the target.
type JobSetState struct {
	ID     uint64   `json:"id"`
	State  JobState `json:"state"`
	Reason string   `json:"reason,omitempty"`
}

func (b JobSetState) typeName() string { return "job-set-state" }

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

// JobReport records a job's progress without adding to the history. Progress.SlotsTotal and Progress.SlotsDone are ignored, and
// Progress.At defaults to Command.At.
type JobReport struct {
	ID       uint64      `json:"id"`
	Progress JobProgress `json:"progress"`
	Reason   string      `json:"reason,omitempty"`
}

func (b JobReport) typeName() string { return "job-report" }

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

// unfinished returns the job with the given ID, or an error if it is missing or finished.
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

// settle stores j, and finishes it if no work remains.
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

// plainText replaces control characters with spaces and truncates text to fit a table cell.
func plainText(text string) string {
	return clip(strings.Map(func(r rune) rune {
		if unicode.IsControl(r) || unicode.IsSpace(r) {
			return ' '
		}
		return r
	}, text))
}

// JobLimit sets the rate limits of an unfinished job. A zero limit reverts to the cluster setting.
type JobLimit struct {
	ID             uint64 `json:"id"`
	KeysPerSecond  int64  `json:"keys_per_second"`
	BytesPerSecond int64  `json:"bytes_per_second"`
}

func (b JobLimit) typeName() string { return "job-limit" }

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
