package warning

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"codis/raftstore/topology"
)

const (
	// RecordEvery is the interval at which a Recorder needs the warnings.
	RecordEvery = 2 * time.Second
	// A problem is recorded once it has been seen for urgentAfter if it affects clients, and otherwise for degradedAfter.
	urgentAfter, degradedAfter = 4 * time.Second, 30 * time.Second
	// A problem has ended once it has been absent for quietTime. If it began within flapWindow after its previous occurrence ended, it must be
	// absent for flapQuietTime instead.
	quietTime, flapQuietTime, flapWindow = 10 * time.Second, 10 * time.Minute, time.Hour
)

// recordedNotices holds the notices that are recorded, and after how long.
var recordedNotices = map[string]time.Duration{"mass-eviction": urgentAfter, "memory-resident": degradedAfter}

// Recorder decides which beginnings and ends of problems enter the history. Its zero value is ready for a new leader.
type Recorder struct{ episodes map[string]*episode }

// episode is the latest occurrence of a problem.
type episode struct {
	first, last time.Time
	// seen is the time for which it was present, without the gaps.
	seen time.Duration
	// endedAt is when an earlier occurrence was recorded as ended.
	endedAt time.Time
}

func (e *episode) over(now time.Time) bool {
	isFlapping := e.endedAt.Before(e.first) && e.first.Sub(e.endedAt) < flapWindow
	if isFlapping {
		return now.Sub(e.last) >= flapQuietTime
	}
	return now.Sub(e.last) >= quietTime
}

// recordedName identifies a problem in the history. All problems of an unreachable machine share a name.
func (w Warning) recordedName() string {
	if w.Machine != "" {
		return "outage of machine " + w.Machine
	}
	return w.ref().String()
}

// recordAfter returns how long a problem must last to be recorded, or 0 if it never is.
func (w Warning) recordAfter() time.Duration {
	switch {
	case w.Code == "no-lease": // see LeaseOutage
		return 0
	case w.Level == LevelNotice:
		return recordedNotices[w.Code]
	case w.Level == LevelDegraded:
		return degradedAfter
	}
	return urgentAfter
}

// Observe returns the notes that are due, given the linked warnings and State.Problems. It repeats a note that was not committed.
func (r *Recorder) Observe(now time.Time, warnings []Warning, open []topology.OpenProblem) (notes []topology.ProblemNote) {
	if r.episodes == nil {
		r.episodes = map[string]*episode{}
	}
	maps.DeleteFunc(r.episodes, func(_ string, e *episode) bool { return now.Sub(e.last) > flapWindow })
	for _, w := range warnings {
		if w.recordAfter() > 0 {
			r.see(w.recordedName(), now)
			r.see(w.ref().String(), now) // it may have been recorded before its machine was known to be down
		}
	}
	var names []string
	for _, p := range open {
		if names = append(names, p.Name); r.episodes[p.Name] == nil { // an earlier leader recorded it; allow quietTime to detect it again
			r.see(p.Name, now)
		}
		if e := r.episodes[p.Name]; e.over(now) {
			e.endedAt = now
			notes = append(notes, topology.ProblemNote{Problem: p, Ended: true, Text: endText(time.UnixMilli(p.Since), e.last.Add(RecordEvery), p.Name)})
		}
	}
	for _, in := range ByCause(warnings) {
		name := in.recordedName()
		e := r.episodes[name]
		lastedLongEnough := e != nil && in.recordAfter() > 0 && e.seen >= in.recordAfter()
		isOpen := slices.Contains(names, name)
		if lastedLongEnough && !isOpen && len(names) < topology.MaxOpenProblems {
			names = append(names, name)
			notes = append(notes, topology.ProblemNote{Problem: topology.OpenProblem{Name: name, Since: e.first.UnixMilli()},
				Text: fmt.Sprintf("began at %s: %s: %s", timeOfDay(e.first), in.Code, in.summary())})
		}
		for _, effect := range in.Effects {
			if e := r.episodes[effect.recordedName()]; e != nil && slices.Contains(names, name) {
				e.seen = -degradedAfter // record the effect separately only if it outlasts its cause by more than degradedAfter
			}
		}
	}
	return notes
}

func (r *Recorder) see(name string, now time.Time) {
	switch e := r.episodes[name]; {
	case e == nil:
		r.episodes[name] = &episode{first: now, last: now}
	case e.over(now):
		e.first, e.last, e.seen = now, now, 0
	case now.After(e.last):
		e.last, e.seen = now, e.seen+RecordEvery
	}
}

// summary returns the cause, and its most severe effect or else its first evidence.
func (in Incident) summary() string {
	if len(in.Effects) > 0 {
		return in.Cause + "; " + in.Effects[0].Cause
	}
	if evidence := in.Observations(); len(evidence) > 0 {
		return in.Cause + "; " + evidence[0]
	}
	return in.Cause
}

// LeaseOutage returns the note for a time in which a node had no lease, and whether that was long enough to record. Nothing can be
// committed without a quorum, so the node reports it afterwards.
func LeaseOutage(node string, began time.Time, length time.Duration) (topology.ProblemNote, bool) {
	text := endText(began, began.Add(length), Ref{"no-lease", Node(node)}.String()+", which rejected writes meanwhile")
	return topology.ProblemNote{Ended: true, Text: text}, length >= urgentAfter
}

func endText(began, ended time.Time, name string) string {
	return fmt.Sprintf("ended at %s, after %s: %s", timeOfDay(ended), max(0, ended.Sub(began)).Round(time.Second), name)
}

func timeOfDay(t time.Time) string { return t.UTC().Format("15:04:05Z") }
