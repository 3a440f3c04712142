package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"codis/admin"
	"codis/raftstore/topology"
	"codis/router/usertext"
)

// finished reports whether a job has ended. It does not rely on the state name, because a newer version may add states.
func finished(j admin.Job) bool { return j.EndedAt != nil }

// jobTable formats jobs as a table.
func jobTable(list []admin.Job) [][]string {
	table := [][]string{{"JOB", "KIND", "STATE", "SLOTS", "KEYS", "BYTES", "KEYS/S", "ETA", "MOVES", "REASON"}}
	for _, j := range list {
		rate, eta, moves := "", "", moveTexts(j.Moves)
		if j.Rule != "" {
			moves = "rule " + j.Rule
		}
		if !finished(j) {
			rate, eta = fmt.Sprint(j.KeysPerSecond), etaText(j.ETASeconds)
		}
		table = append(table, []string{fmt.Sprint(j.ID), j.Kind, stateOf(j), fmt.Sprintf("%d/%d", j.SlotsDone, j.SlotsTotal),
			fmt.Sprint(j.Keys), size(&j.Bytes), rate, eta, moves, toCLISyntax(string(j.Reason))})
	}
	return table
}

// jobRows formats the details of one job.
func jobRows(j admin.Job) [][]string {
	ended := ""
	if j.EndedAt != nil {
		ended = timestamp(*j.EndedAt)
	}
	rows := [][]string{
		{"job", fmt.Sprint(j.ID)}, {"kind", j.Kind}, {"state", stateOf(j)}, {"reason", toCLISyntax(string(j.Reason))},
		{"slots", fmt.Sprintf("%d of %d", j.SlotsDone, j.SlotsTotal)}, {"keys", fmt.Sprint(j.Keys)}, {"bytes", size(&j.Bytes)},
		{"keys/s", fmt.Sprint(j.KeysPerSecond)}, {"left", etaText(j.ETASeconds)}, {"made", timestamp(j.CreatedAt) + " by " + j.Who}, {"ended", ended},
	}
	if j.Rule != "" {
		rows = append(rows, []string{"rule", j.Rule})
	}
	for _, text := range pairTexts(j.Moves) {
		rows = append(rows, []string{"moves", text})
	}
	for _, b := range j.Batches {
		rows = append(rows, []string{b.Phase, moveTexts(b.Ranges)})
	}
	return rows
}

// maxMoveTexts is the maximum number of slot ranges shown on one line.
const maxMoveTexts = 3

// moveTexts formats slot migrations compactly: 0-9:1>2 means slots 0 to 9 from group 1 to group 2.
func moveTexts(moves []topology.SlotMove) string {
	var texts []string
	for i, m := range moves {
		if i == maxMoveTexts {
			texts = append(texts, fmt.Sprintf("and %d more", len(moves)-i))
			break
		}
		texts = append(texts, fmt.Sprintf("%s:%d>%d", span(m.Start, m.End), m.From, m.To))
	}
	return strings.Join(texts, " ")
}

// pairTexts formats all slot migrations, combining consecutive ranges between the same two groups.
func pairTexts(moves []topology.SlotMove) (texts []string) {
	var spans []string
	for i, m := range moves {
		spans = append(spans, span(m.Start, m.End))
		if next := i + 1; next == len(moves) || moves[next].From != m.From || moves[next].To != m.To {
			texts = append(texts, fmt.Sprintf("%s:%d>%d", strings.Join(spans, ", "), m.From, m.To))
			spans = nil
		}
	}
	return texts
}

// etaText formats a number of seconds, or returns "" if it is unknown.
func etaText(eta *int64) string {
	if eta == nil {
		return ""
	}
	return (time.Duration(*eta) * time.Second).String()
}

// waitStep limits each WAIT request, because many networks drop connections that are idle for longer.
const waitStep = 20 * time.Second

// waitFor waits for a job to finish. If limited is set, the last argument of command is the timeout in seconds; otherwise there is
// no timeout.
func (s *session) waitFor(op *admin.Operation, command []string, limited bool) error {
	ctx, last := s.c.Context, len(command)-1
	if limited {
		seconds, err := strconv.ParseFloat(command[last], 64)
		if err != nil || !(seconds >= 0 && seconds < 1e9) {
			return usagef("%q is not a number of seconds", command[last])
		}
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Duration(seconds*float64(time.Second)))
		defer cancel()
	}
	for {
		step := min(waitStep, s.c.Duration("timeout")/2)
		if end, ok := ctx.Deadline(); ok {
			step = max(0, min(step, time.Until(end)))
		}
		command[last] = strconv.FormatFloat(step.Seconds(), 'f', 3, 64)
		var j admin.Job
		text, err := s.queryJSON(op, command, &j)
		switch {
		case err != nil:
			return err
		case !finished(j) && ctx.Err() == nil:
			continue
		case s.json:
			err = s.printJSON(text)
		default:
			err = s.print(j, command)
		}
		switch {
		case !finished(j):
			err = errors.Join(err, fmt.Errorf("job %d is still %s", j.ID, j.State))
		case j.State != "done":
			err = errors.Join(err, fmt.Errorf("job %d is %s", j.ID, j.State))
		}
		return err
	}
}

// watch shows the unfinished jobs until none is left. A job that finishes is shown in its final state.
func (s *session) watch(op *admin.Operation) error {
	interval := s.c.Duration("interval")
	if interval <= 0 {
		return usagef("--interval must be positive")
	}
	view := &watchView{width: s.screen.width, terminal: s.screen.terminal && !s.json, json: s.json, last: map[uint64]string{}}
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		var list []admin.Job
		text, err := s.queryJSON(op, []string{"CODIS.JOBS"}, &list)
		if s.interrupted() {
			return nil
		}
		if err != nil {
			return err
		}
		lines, left := view.next(list, text)
		if _, err := fmt.Fprint(s.out, lines); err != nil {
			return err
		}
		if left == 0 {
			return nil
		}
		select {
		case <-tick.C:
		case <-s.c.Context.Done():
		}
	}
}

// interrupted reports whether a signal has cancelled the command, which is the normal way to stop a watch.
func (s *session) interrupted() bool { return errors.Is(s.c.Context.Err(), context.Canceled) }

// watchView renders successive job lists. On a terminal it overwrites its previous output. Otherwise it prints a line for each job
// that has changed.
type watchView struct {
	terminal, json bool
	// width is the terminal width; 0 means defaultWidth. Lines are truncated to it, because a wrapped line cannot be overwritten.
	width int
	// shown lists the jobs that have been seen unfinished. lines is the height of the previous output. last holds the previous line
	// of each job.
	shown []uint64
	lines int
	last  map[uint64]string
}

// next returns the output for a list of jobs, and the number of unfinished jobs. reply is the same list as JSON.
func (v *watchView) next(list []admin.Job, reply []byte) (text string, left int) {
	var raw []json.RawMessage
	if v.json {
		_ = json.Unmarshal(reply, &raw) // the caller has already decoded it
	}
	at := map[uint64]int{}
	for i := len(list) - 1; i >= 0; i-- { // oldest first
		j := list[i]
		at[j.ID] = i
		if finished(j) {
			continue
		}
		left++
		if _, known := v.last[j.ID]; !known {
			v.last[j.ID] = ""
			v.shown = append(v.shown, j.ID)
		}
	}
	if left == 0 && len(v.shown) == 0 && !v.json {
		return idleLine(list), 0
	}
	var out strings.Builder
	if v.terminal && v.lines > 0 {
		fmt.Fprintf(&out, "\x1b[%dA", v.lines) // move the cursor up to the first line
	}
	v.lines = 0
	for _, id := range v.shown {
		i, there := at[id]
		if !there {
			continue // finished, and no longer in the list
		}
		line := progressLine(list[i])
		if v.json {
			line = terminalJSON(string(raw[i]))
		} else if v.terminal {
			line = cut(line, cmp.Or(v.width, defaultWidth)-1)
		}
		switch {
		case v.terminal:
			out.WriteString("\x1b[2K" + line + "\n")
			v.lines++
		case line != v.last[id]:
			out.WriteString(line + "\n")
		}
		v.last[id] = line
	}
	if v.terminal {
		out.WriteString("\x1b[J") // erase the lines of jobs that are no longer listed
	}
	return out.String(), left
}

// barWidth is the width of a progress bar in characters.
const barWidth = 20

// idleLine returns the output when no job is running. It includes the latest job, because a small migration can finish before the
// user starts watching.
func idleLine(list []admin.Job) string {
	if len(list) == 0 {
		return "no active jobs\n"
	}
	return "no active jobs; the most recent was\n" + progressLine(list[0]) + "\n"
}

// progressLine describes a job in one line.
func progressLine(j admin.Job) string {
	part := fractionDone(j)
	done := int(part * barWidth)
	line := fmt.Sprintf("job %d %s %s [%s%s] %3d%% %d/%d slots, %d keys, %s", j.ID, j.Kind, stateOf(j),
		strings.Repeat("#", done), strings.Repeat(".", barWidth-done), int(100*part), j.SlotsDone, j.SlotsTotal, j.Keys, size(&j.Bytes))
	if !finished(j) {
		line += fmt.Sprintf(", %d keys/s", j.KeysPerSecond)
		if eta := etaText(j.ETASeconds); eta != "" {
			line += ", " + eta + " left"
		}
	}
	if j.Reason != "" {
		line += ": " + toCLISyntax(string(j.Reason))
	}
	return usertext.Terminal(line)
}

// fractionDone returns a job's progress from 0 to 1. Older nodes report only slot counts.
func fractionDone(j admin.Job) float64 {
	if j.Progress != nil {
		return min(max(*j.Progress, 0), 1)
	}
	return min(float64(max(j.SlotsDone, 0))/float64(max(j.SlotsTotal, 1)), 1)
}

// stateOf returns a job's state for display.
func stateOf(j admin.Job) string {
	if j.Blocked {
		return "blocked"
	}
	return j.State
}

// cut truncates text to n characters.
func cut(text string, n int) string {
	if runes := []rune(text); len(runes) > n {
		return string(runes[:n-3]) + "..."
	}
	return text
}
