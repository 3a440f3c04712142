package cli

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"codis/admin"
	"codis/admin/internal/warning"
	"codis/router/bytesize"
)

// healthSummaries explains what each health status means for clients.
var healthSummaries = map[string]string{
	"ok": "all keys are served", "degraded": "all keys are served, but something needs attention", "critical": "some keys are unavailable, or data is at risk", "down": "all keys are unavailable",
}

// printInfo prints the overview for an on-call operator: client impact, current problems and recent events. On a terminal, the
// output is shortened to fit the screen.
func (s *session) printInfo(o admin.Overview) error {
	heading := append([][]string{{o.Health, healthSummaries[o.Health]}}, clientRows(o.Totals)...)
	c := o.Counts
	cluster := fmt.Sprintf("%d nodes, leader %s; %d groups, %d servers; %d of %d slots", c.Nodes, cmp.Or(string(o.LeaderID), "none"), c.Groups, c.Servers, c.SlotsAssigned, c.SlotsTotal)
	if c.SlotsMoving > 0 {
		cluster += fmt.Sprintf(", %d migrating", c.SlotsMoving)
	}
	heading = append(heading, []string{"cluster", cluster})
	if len(o.Running) > 0 { // one line, since the problems need the screen
		var names []string
		for _, w := range o.Running {
			names = append(names, w.Name)
		}
		text := strings.Join(names, ", ")
		if len(o.Running) == 1 {
			text = o.Running[0].String()
		}
		if s.screen.terminal {
			text = ellipsis(text, max(minLastWidth, s.screen.width-len("long ago")-2*columnGap))
		}
		heading = append(heading, []string{"running", text})
	}
	heading = slices.Concat(heading, roomRows("memory", o.Headroom.Memory), roomRows("disk", o.Headroom.Disk))
	if b := o.Backup; b != nil {
		heading = append(heading, []string{"backup", ago(o.At-b.At) + ", " + b.Location})
	}
	var problems [][][]string
	for _, w := range warning.ByCause(o.Warnings) {
		problems = append(problems, problemRows(w))
	}
	var tail [][]string
	for _, change := range o.Recent {
		what := change.What
		if s.screen.terminal { // codis history shows the full text
			what = ellipsis(what, max(minLastWidth, s.screen.width-len("long ago")-2*columnGap))
		}
		tail = append(tail, []string{ago(o.At - change.At), what})
	}
	for shown := len(problems); ; shown-- {
		rows := slices.Concat(problems[:shown]...)
		if shown < len(problems) {
			rows = append(rows, []string{"more", fmt.Sprintf("%d others: codis info | more", len(problems)-shown)})
		}
		text := s.screen.layout(spaced(heading, rows, tail), false)
		if s.screen.height == 0 || shown <= 1 || strings.Count(text, "\n") < s.screen.height { // leave one line for the prompt
			_, err := io.WriteString(s.out, text)
			return err
		}
	}
}

// roomRows shows the headroom of a group or node, and what to do if it is shrinking.
func roomRows(label string, r *admin.Room) [][]string {
	if r == nil {
		return nil
	}
	who := "node " + r.Node
	if r.Group != 0 {
		who = fmt.Sprint("group ", r.Group)
	}
	text := fmt.Sprintf("%s has the least room: %s of %s free", who, bytesize.Format(max(0, r.SizeBytes-r.UsedBytes)), bytesize.Format(r.SizeBytes))
	if r.FullInSeconds == nil {
		return [][]string{{label, text}}
	}
	text += "; at this rate, it is full in " + strings.TrimSuffix(ago(*r.FullInSeconds*1000+1000), " ago")
	switch {
	case r.Command == nil:
		return [][]string{{label, text + "; add a group, and run codis rebalance"}}
	case r.Group == 0:
		text += "; add a node, and then"
	}
	return [][]string{{label, text + ":"}, {"", verbatim + CommandLine(r.Command)}}
}

// problemRows shows a problem's cause, evidence, effects and advice, and each command on its own line for copying.
func problemRows(w warning.Incident) [][]string {
	if w.Remedy == nil { // from an older node
		return [][]string{{string(w.Level), toCLISyntax(w.Text)}}
	}
	rows := [][]string{{string(w.Level), toCLISyntax(w.Cause)}}
	add := func(text string, commands []warning.Command) {
		if len(commands) > 0 {
			text += ":"
		}
		if text != "" {
			rows = append(rows, []string{"", toCLISyntax(text)})
		}
		for _, c := range commands {
			rows = append(rows, []string{"", verbatim + CommandLine(c)})
		}
	}
	for _, evidence := range w.Observations() {
		add(evidence, nil)
	}
	for _, effect := range w.Effects {
		parts := append([]string{effect.Cause}, effect.Observations()...)
		if effect.Level == admin.LevelCritical && effect.Subject.Kind == "server" { // the server may need attention before the cause is fixed
			parts = append(parts, effect.Remedy.Advice)
		}
		add("- "+strings.Join(parts, "; "), nil)
	}
	add(w.Remedy.Advice, w.Remedy.Commands)
	for _, a := range w.Remedy.Alternatives {
		add(a.Condition, a.Commands)
	}
	return rows
}

// spaced joins the non-empty parts with blank rows.
func spaced(parts ...[][]string) (rows [][]string) {
	for _, part := range parts {
		if len(rows) > 0 && len(part) > 0 {
			rows = append(rows, nil)
		}
		rows = append(rows, part...)
	}
	return rows
}

// maxErrors is the maximum number of error codes shown.
const maxErrors = 4

// clientRows returns the rows for request rate, latency and errors.
func clientRows(t *admin.Totals) [][]string {
	if t == nil || t.OpsPerSecond == nil {
		return [][]string{{"clients", "no metrics available"}}
	}
	micros := func(us *float64) string {
		if us == nil {
			return "-"
		}
		return (time.Duration(*us) * time.Microsecond).String()
	}
	rows := [][]string{{"clients", fmt.Sprintf("%s requests per second, p50 %s, p99 %s; %s connected",
		rounded(t.OpsPerSecond), micros(t.P50Micros), micros(t.P99Micros), rounded(t.Clients))}}
	for n, e := range t.Errors {
		if n == maxErrors {
			break
		}
		rows = append(rows, []string{"errors", e.String()})
	}
	return rows
}

// ago formats an age in its largest unit.
func ago(ms int64) string {
	d := max(0, time.Duration(ms)*time.Millisecond)
	switch {
	case d < time.Minute:
		return fmt.Sprintf("%ds ago", d/time.Second)
	case d < time.Hour:
		return fmt.Sprintf("%dm ago", d/time.Minute)
	case d < 48*time.Hour:
		return fmt.Sprintf("%dh ago", d/time.Hour)
	}
	return fmt.Sprintf("%dd ago", d/(24*time.Hour))
}

// printRaft prints the queried node's Raft and lease status, taken from the text of CODIS.INFO.
func (s *session) printRaft() error {
	op, _, err := admin.Find(operations(), []string{"CODIS.INFO"})
	if err != nil {
		return err
	}
	info, err := s.send(op, op.Name)
	if err != nil {
		return err
	}
	var rows [][]string
	shown := false
	for line := range strings.Lines(info.Text()) {
		line = strings.TrimRight(line, "\r\n")
		if title, ok := strings.CutPrefix(line, "# Codis"); ok {
			if shown = title == "Raft" || title == "Lease"; shown {
				rows = append(rows, []string{strings.ToLower(title), ""})
			}
			continue
		}
		if name, value, ok := strings.Cut(strings.TrimPrefix(line, "codis_"), ":"); ok && shown && value != "" {
			last := rows[len(rows)-1]
			last[1] = strings.TrimPrefix(last[1]+"; "+strings.ReplaceAll(name, "_", " ")+" "+value, "; ")
		}
	}
	if rows == nil {
		return errReply("no sections")
	}
	return s.printRows(rows, false)
}
