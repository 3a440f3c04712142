package cli

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	"codis/admin"
	"codis/router"
)

// maxSlow limits the slow requests shown, so that the preceding tables stay on the screen.
const maxSlow = 10

// printRequests prints tables of blockers, commands, hot keys and slow requests, omitting empty ones.
func (s *session) printRequests(r admin.Requests) error {
	if len(r.Commands)+len(r.Keys)+len(r.Slow)+len(r.Blockers) == 0 {
		return s.printLines("no recent requests")
	}
	commands := [][]string{{"COMMAND", "OPS/S", "MEAN", "ERRORS"}}
	for _, c := range r.Commands {
		commands = append(commands, []string{c.Command, rate(c.PerSecond), micros(int64(c.MeanMicros)), rate(c.ErrorsPerSecond)})
	}
	keys := [][]string{{"SLOT", "EST. OPS/S", "HOT KEY"}}
	for _, k := range r.Keys {
		keys = append(keys, []string{fmt.Sprint(k.Slot), rate(k.PerSecond), printable(k.Key)})
	}
	slow := [][]string{{"AT", "TOOK", "QUEUED", "SERVER", "REPLY", "NODE", "CLIENT", "BY", "SLOW REQUEST"}}
	for _, q := range r.Slow[:min(len(r.Slow), maxSlow)] {
		slow = append(slow, []string{timestamp(q.At), micros(q.TookMicros), micros(q.QueuedMicros), micros(q.ServerMicros), micros(q.ReplyMicros), q.Node, q.Client, q.Server,
			printable(strings.Join(q.Args, " "))})
	}
	errs := []error{s.printTables(blockerTable(r.Blockers), commands, keys, slow)}
	if c := r.Cache; c.Keys > 0 {
		errs = append(errs, s.printLines("", fmt.Sprintf("hot-key-cache serves %s reads per second (hot keys: %d, changes per second: %s)", rate(c.ReadsPerSecond), c.Keys, rate(c.ChangesPerSecond))))
	}
	return errors.Join(errs...)
}

// printTables prints the tables that have rows, separated by blank lines.
func (s *session) printTables(tables ...[][]string) error {
	var errs []error
	for _, table := range tables {
		if len(table) == 1 {
			continue
		}
		if errs != nil {
			errs = append(errs, s.printLines(""))
		}
		errs = append(errs, s.printTable(table, "REPLY", "QUEUED", "CLIENT", "BY", "CONNS", "ON SERVER"))
	}
	return errors.Join(errs...)
}

// topRows is the number of rows in each table of codis top. The JSON output has more.
const topRows = 5

func first[T any](list []T, n int) []T { return list[:min(len(list), n)] }

func blockerTable(list []router.Blocker) [][]string {
	table := [][]string{{"AT", "BLOCKED FOR", "ON SERVER", "SENT BY", "REQUEST"}}
	for _, b := range first(list, topRows) {
		who := cmp.Or(b.User, "(direct)") + "@" + b.Client
		if b.Name != "" {
			who += " (" + b.Name + ")"
		}
		table = append(table, []string{timestamp(b.At), micros(b.RanMicros), b.Server, printable(who), printable(strings.Join(b.Args, " "))})
	}
	return table
}

func (s *session) printTop(t admin.Top) error {
	t.Memory.Prefixes = first(t.Memory.Prefixes, topRows)
	return errors.Join(s.printTables(loadTables(t.Load)...), s.printLines(""), s.printPrefixes(t.Memory))
}

// loadTables returns the tables of blockers, users, limits, clients, prefixes and slots.
func loadTables(l admin.Load) [][][]string {
	figures := []string{"CONNS", "OPS/S", "IN/S", "OUT/S", "SERVER TIME", "LIMITED"}
	row := func(c router.ClientUse, names ...string) []string {
		limited := "no"
		if c.Throttled > 0 {
			limited = "yes"
		}
		return append(names, fmt.Sprint(c.Connections), rate(c.PerSecond), size(new(int64(c.BytesIn))), size(new(int64(c.BytesOut))), fmt.Sprintf("%.1f%%", c.ServerPercent), limited)
	}
	users, clients := [][]string{append([]string{"USER"}, figures...)}, [][]string{append([]string{"NAME OR HOST", "USER"}, figures...)}
	limits := [][]string{{"USER", "AVG CONNS WAITING", "LIMITED BY"}}
	for i, c := range l.Users {
		if c.Throttled > 0 {
			limits = append(limits, []string{printable(c.User), rate(c.Throttled), cmp.Or(c.Limit, "user-max-requests or user-max-connections")})
		}
		if i < topRows || c.Throttled > 0 {
			users = append(users, row(c, printable(c.User)))
		}
	}
	for _, c := range first(l.Clients, 2*topRows) {
		clients = append(clients, row(c, printable(cmp.Or(c.Client, "(others)")), printable(c.User)))
	}
	var total float64
	for _, slot := range l.Slots {
		total += slot.PerSecond
	}
	share := func(n float64) string { return fmt.Sprintf("%.0f%%", 100*n/max(total, n)) }
	prefixes, slots := [][]string{{"EST. OPS/S", "SHARE", "KEY PREFIX"}}, [][]string{{"EST. OPS/S", "SHARE", "SLOT", "GROUP"}}
	for _, p := range first(l.Prefixes, topRows) {
		prefixes = append(prefixes, []string{rate(p.PerSecond), share(p.PerSecond), printable(p.Key)})
	}
	for _, slot := range first(l.Slots, topRows) {
		slots = append(slots, []string{rate(slot.PerSecond), share(slot.PerSecond), fmt.Sprint(slot.Slot), fmt.Sprint(slot.Group)})
	}
	return [][][]string{blockerTable(l.Blockers), users, limits, clients, prefixes, slots}
}

func rate(n float64) string {
	if n > 0 && n < 10 {
		return fmt.Sprintf("%.1f", n)
	}
	return rounded(&n)
}

func perMinute(n *int64) string { return optional(n) + "/min" }

func micros(n int64) string { return (time.Duration(n) * time.Microsecond).String() }
