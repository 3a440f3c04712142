package cli

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf16"

	"codis/admin"
	"codis/raftstore/topology"
	"codis/router/bytesize"
	"codis/router/usertext"
)

// errReply returns the error for a reply in an unrecognized format.
func errReply(what string) error {
	return fmt.Errorf("unexpected reply format (%s); check that the node runs the same version as this program", what)
}

// printJSON prints a JSON reply, indented unless s.compact is set.
func (s *session) printJSON(reply []byte) error {
	var text bytes.Buffer
	indent := func() error { return json.Indent(&text, reply, "", "  ") }
	if s.compact {
		indent = func() error { return json.Compact(&text, reply) }
	}
	if err := indent(); err != nil {
		return errReply("not JSON")
	}
	_, err := fmt.Fprintln(s.out, terminalJSON(text.String()))
	return err
}

// terminalJSON escapes the unprintable characters that JSON allows within strings.
func terminalJSON(text string) string {
	var b strings.Builder
	for _, r := range text {
		if r < unicode.MaxASCII || unicode.IsPrint(r) {
			b.WriteRune(r)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			fmt.Fprintf(&b, `\u%04x`, unit)
		}
	}
	return b.String()
}

// print prints a result in human-readable form. Types without a specific layout become a generic table.
func (s *session) print(result any, args []string) error {
	switch a := result.(type) {
	case admin.Notes:
		return s.printLines(append([]string{"OK"}, a.Notes...)...)
	case admin.List[admin.KeptCopy]:
		return s.printKept(a)
	case admin.MemoryByPrefix:
		return s.printPrefixes(a)
	case admin.Backups:
		return s.printBackups(a)
	case admin.Configured:
		return s.print(a.Notes, args)
	case admin.Journal:
		return s.printJournal(a)
	case admin.Turned:
		if s.c.Bool("dry-run") {
			return s.printLines(a.Notes...)
		}
		return s.printLines(append([]string{"OK"}, a.Notes...)...)
	case admin.Token:
		return s.printLines(cmp.Or(a.Join, a.Token)) // print only the token, so that it can be redirected to a file
	case admin.Moved:
		return s.printMoved(a, s.c.String("by"))
	case admin.RuleChanged:
		return s.printRuleChanged(a)
	case admin.List[admin.Rule]:
		return s.printTable(ruleTable(a))
	case admin.List[admin.Suggestion]:
		return s.printSuggestions(a)
	case admin.Planned:
		return s.printPlanned(a)
	case admin.Fleet:
		return s.printFleet(a)
	case admin.Rotation:
		return s.printLines("OK", "codis secrets shows the progress")
	case admin.Sites:
		return s.printSites(a)
	case admin.SiteChange:
		if s.c.Bool("dry-run") {
			return s.printLines(a.Notes...)
		}
		return s.print(admin.Notes{Notes: a.Notes}, args)
	case admin.Secrets:
		return s.printSecrets(a)
	case admin.Slots:
		return s.printTable(slotTable(a))
	case admin.List[admin.Node]:
		return errors.Join(s.printTable(nodeTable(a), "ZONE", "ACKED", "RENEWED", "PEER", "HTTP", "VERSION", "CLIENTS", "P99", "OPS/S"), s.printLines(""), s.printRaft())
	case admin.Overview:
		return s.printInfo(a)
	case admin.List[admin.Group]:
		return errors.Join(s.printTable(groupTable(a), "ZONE", "VERSION", "MEMORY", "KEYS", "SLOTS", "LAG"), s.printLines(failovers(a)...))
	case admin.List[admin.Job]:
		return s.printTable(jobTable(a), "BYTES", "KEYS", "KIND", "MOVES")
	case admin.Job:
		return s.printRows(jobRows(a), false)
	case admin.List[topology.Change]:
		table := [][]string{{"EPOCH", "AT", "AUTHOR", "CHANGE"}}
		for _, c := range a {
			table = append(table, []string{fmt.Sprint(c.Epoch), timestamp(c.At), c.Who, c.What})
		}
		return s.printTable(table)
	case admin.Top:
		return s.printTop(a)
	case admin.Requests:
		return s.printRequests(a)
	case admin.List[admin.Finding]:
		if len(a) == 0 {
			return s.printLines("no problems found")
		}
		table := tableOf(reflect.ValueOf(a))
		table[0][len(table[0])-1] = "DETAILS"
		for i, f := range a {
			table[i+1][len(table[0])-1] = toCLISyntax(f.Text)
		}
		return s.printTable(table)
	case admin.Settings:
		if len(a) == 0 {
			return fmt.Errorf("no setting matches %q", args[len(args)-1])
		}
		table := [][]string{{"NAME", "VALUE"}}
		for _, setting := range a {
			table = append(table, []string{setting.Name, setting.String()})
		}
		return s.printTable(table)
	}
	return s.printTable(tableOf(reflect.ValueOf(result)))
}

// verdict returns an error, and so causes exit code 1, if the result has unrepaired FSCK findings.
func verdict(result any) error {
	list, _ := result.(admin.List[admin.Finding])
	open := 0
	for _, f := range list {
		if f.Repaired < f.Count {
			open++
		}
	}
	if open == 0 {
		return nil
	}
	return fmt.Errorf("%d of %d findings are not repaired", open, len(list))
}

// tableOf formats a struct or a slice of structs as a table, with the JSON field names as headers.
func tableOf(v reflect.Value) [][]string {
	rows := []reflect.Value{v}
	t := v.Type()
	if v.Kind() == reflect.Slice {
		rows, t = nil, t.Elem()
		for i := range v.Len() {
			rows = append(rows, v.Index(i))
		}
	}
	if t.Kind() != reflect.Struct {
		return [][]string{{"ANSWER"}, {fmt.Sprint(v)}}
	}
	var header []string
	for i := range t.NumField() {
		header = append(header, strings.ToUpper(strings.ReplaceAll(t.Field(i).Tag.Get("json"), "_", " ")))
	}
	table := [][]string{header}
	for _, row := range rows {
		cells := make([]string, len(header))
		for i := range cells {
			if field := reflect.Indirect(row.Field(i)); field.IsValid() {
				cells[i] = printable(fmt.Sprint(field))
			}
		}
		table = append(table, cells)
	}
	return table
}

// printable quotes text that contains unprintable characters, which could corrupt a table or the terminal.
func printable(text string) string {
	if strings.ContainsFunc(text, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return strconv.Quote(text)
	}
	return text
}

// printLines prints messages from a node, one per line.
func (s *session) printLines(lines ...string) error {
	for _, line := range lines {
		if _, err := fmt.Fprintln(s.out, usertext.Terminal(toCLISyntax(singleLine(line)))); err != nil {
			return err
		}
	}
	return nil
}

// singleLine replaces line breaks with spaces. Other white space may be part of a quoted name.
func singleLine(text string) string {
	return strings.Join(strings.FieldsFunc(strings.TrimSpace(text), func(r rune) bool { return r == '\r' || r == '\n' }), " ")
}

// printTable prints a table whose first row is the header. Empty cells become dashes, so that scripts can split the columns. If the
// screen is too narrow, the columns named in spare are dropped in order.
func (s *session) printTable(rows [][]string, spare ...string) error {
	return s.printRows(s.screen.narrow(rows, spare), true)
}

// printRows prints aligned rows. If header is set, the first row holds the column names.
func (s *session) printRows(rows [][]string, header bool) error {
	for at, row := range rows {
		for i, cell := range row {
			if !header || at > 0 {
				row[i] = cmp.Or(cell, "-")
			}
		}
	}
	_, err := io.WriteString(s.out, s.screen.layout(rows, header))
	return err
}

// printJobMade writes the new job and the warnings of its checks.
func (s *session) printJobMade(m *admin.JobMade) error {
	lines := []string{"no slots need to be migrated"}
	if m.Job != nil {
		lines[0] = fmt.Sprintf("job %d: follow its progress with codis jobs --watch", *m.Job)
	}
	for _, c := range m.Warnings {
		lines = append(lines, fmt.Sprintf("warning: %s: %s", c.Name, c.Text))
	}
	return s.printLines(lines...)
}

// printMoved prints the new job, or the plan of a dry run. by is the quantity being balanced: slots, keys or memory.
func (s *session) printMoved(m admin.Moved, by string) error {
	if m.Plan != nil && m.Slots == 0 && by == "load" { // the checks say which differences were ignored
		return errors.Join(s.printTable(checkTable(m.Checks)), s.printLines(""), s.printJobMade(&admin.JobMade{}))
	}
	if m.Plan == nil || m.Slots == 0 {
		return s.printJobMade(cmp.Or(m.JobMade, &admin.JobMade{}))
	}
	moves := [][]string{{"SLOTS", "COUNT", "FROM", "TO"}}
	for _, move := range m.Moves {
		moves = append(moves, []string{span(move.Start, move.End), fmt.Sprint(move.Len()), fmt.Sprint(move.From), fmt.Sprint(move.To)})
	}
	groups := [][]string{{"GROUP", "SLOTS NOW", "AFTER"}}
	load := map[string]func(*int64) string{"keys": optional[int64], "memory": size, "load": perMinute}[by]
	if load != nil {
		groups[0] = append(groups[0], strings.ToUpper(by)+" NOW", "AFTER")
	}
	for _, g := range m.Groups {
		row := []string{fmt.Sprint(g.ID), fmt.Sprint(g.SlotsNow), fmt.Sprint(g.SlotsThen)}
		if load != nil {
			row = append(row, load(g.LoadNow), load(g.LoadThen))
		}
		groups = append(groups, row)
	}
	err := errors.Join(s.printTable(moves), s.printLines(""), s.printTable(groups), s.printLines(""), s.printTable(checkTable(m.Checks)))
	if m.Ready || m.Keys > 0 { // a failed check can prevent the measurement
		err = errors.Join(err, s.printLines("", fmt.Sprintf("Estimate: %d keys, %s, %s", m.Keys, size(&m.Bytes), time.Duration(m.Seconds)*time.Second)))
	}
	if !m.Ready {
		err = errors.Join(err, s.printLines("", "The migration cannot start while a check fails."))
	}
	return err
}

func checkTable(list []admin.Check) [][]string {
	checks := [][]string{{"CHECK", "FROM", "TO", "RESULT", "DETAILS"}}
	for _, c := range list {
		checks = append(checks, []string{c.Name, optional(c.From), optional(c.To), c.Result, toCLISyntax(c.Text)})
	}
	return checks
}

func slotTable(a admin.Slots) [][]string {
	table := [][]string{{"SLOTS", "COUNT", "PHASE", "GROUP", "MASTER", "TARGET"}}
	for _, r := range a.Ranges {
		if r.Down {
			r.Phase = "unavailable"
		}
		table = append(table, []string{span(r.Start, r.End), fmt.Sprint(r.End - r.Start + 1), r.Phase, optional(r.Group), optional(r.Master), optional(r.Target)})
	}
	return table
}

func nodeTable(nodes []admin.Node) [][]string {
	table := [][]string{{"ID", "ROLE", "UP", "READY", "ADDR", "PEER", "HTTP", "ZONE", "VERSION", "OPS/S", "P99", "CLIENTS", "RENEWED", "ACKED"}}
	var sites []string
	for _, n := range nodes {
		sites = append(sites, n.Site)
		p99, renewed := "", ""
		if n.P99Micros != nil {
			p99 = (time.Duration(*n.P99Micros) * time.Microsecond).String()
		}
		if n.RenewedMSAgo != nil {
			renewed = (time.Duration(*n.RenewedMSAgo) * time.Millisecond).String() + " ago"
		}
		table = append(table, []string{n.ID, n.Role, either(n.Up, "up", "down"), either(n.Ready, "ready", "not ready"), n.Addr, n.PeerAddr, n.HTTPAddr, n.Zone, n.Version,
			rounded(n.OpsPerSecond), p99, rounded(n.Clients), renewed, optional(n.AckedEpoch)})
	}
	return withSites(table, sites)
}

func groupTable(groups []admin.Group) [][]string {
	table := [][]string{{"GROUP", "SLOTS", "SERVER", "ROLE", "ZONE", "VERSION", "STATE", "LINK", "LAG", "KEYS", "MEMORY"}}
	var sites []string
	for _, g := range groups {
		for _, srv := range g.Servers {
			sites = append(sites, srv.Site)
			state, lag := srv.State, ""
			switch {
			case state == "unknown":
				state = ""
			case srv.SyncRead != nil && srv.SyncTotal != nil:
				state += fmt.Sprintf(" %d%%", 100**srv.SyncRead/max(1, *srv.SyncTotal))
			case srv.SyncRead != nil:
				state += " " + size(srv.SyncRead)
			}
			if srv.Role != "master" {
				lag = optional(srv.LagBytes)
			}
			table = append(table, []string{fmt.Sprint(g.ID), fmt.Sprint(g.Slots), srv.Addr, srv.Role, srv.Zone, srv.Version, state, string(srv.Link), lag, optional(srv.Keys), memory(srv)})
		}
	}
	return withSites(table, sites)
}

// memory formats a server's memory usage and limit.
func memory(srv admin.Server) string {
	if srv.Memory == nil || srv.MaxMemory == nil || *srv.MaxMemory == 0 {
		return size(srv.Memory)
	}
	return size(srv.Memory) + "/" + size(srv.MaxMemory)
}

// failovers describes each group's failover readiness and its most recent data loss.
func failovers(groups []admin.Group) (lines []string) {
	for _, g := range groups {
		if g.Turn != nil {
			lines = append(lines, fmt.Sprintf("group %d: %s", g.ID, g.Turn))
		} else if g.Failover != nil {
			lines = append(lines, fmt.Sprintf("group %d: failover %s", g.ID, g.Failover))
		}
		if g.Lost != "" {
			lines = append(lines, fmt.Sprintf("group %d: data loss in %s", g.ID, g.Lost))
		}
		if g.Unverified != "" {
			lines = append(lines, fmt.Sprintf("group %d: it is unknown whether writes were lost in %s", g.ID, g.Unverified))
		}
	}
	return lines
}

// span formats a slot range or a single slot.
func span[T int | admin.SlotID](start, end T) string {
	if start == end {
		return fmt.Sprint(start)
	}
	return fmt.Sprintf("%d-%d", start, end)
}

// optional formats a value, or returns "" if it is nil.
func optional[T any](v *T) string {
	if v == nil {
		return ""
	}
	return fmt.Sprint(*v)
}

// either returns yes or no depending on *b, or "" if b is nil.
func either(b *bool, yes, no string) string {
	switch {
	case b == nil:
		return ""
	case *b:
		return yes
	}
	return no
}

// rounded formats a number without decimals, or returns "" if it is nil.
func rounded(f *float64) string {
	if f == nil {
		return ""
	}
	return strconv.FormatFloat(*f, 'f', 0, 64)
}

// size formats a byte count, or returns "" if it is unknown.
func size(n *int64) string {
	if n == nil {
		return ""
	}
	return bytesize.Format(*n)
}

// timestamp formats Unix milliseconds as RFC 3339 in UTC.
func timestamp(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.RFC3339) }
