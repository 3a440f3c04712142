package cli

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"codis/admin"
)

// maxSlow limits the slow requests shown, so that the preceding tables stay on the screen.
const maxSlow = 10

// printRequests prints tables of commands, hot keys and slow requests, omitting empty ones.
func (s *session) printRequests(r admin.Requests) error {
	if len(r.Commands)+len(r.Keys)+len(r.Slow) == 0 {
		return s.printLines("no recent requests")
	}
	rate := func(n float64) string {
		if n > 0 && n < 10 {
			return fmt.Sprintf("%.1f", n)
		}
		return rounded(&n)
	}
	micros := func(n int64) string { return (time.Duration(n) * time.Microsecond).String() }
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
	var errs []error
	for _, table := range [][][]string{commands, keys, slow} {
		if len(table) == 1 {
			continue
		}
		if errs != nil {
			errs = append(errs, s.printLines(""))
		}
		errs = append(errs, s.printTable(table, "REPLY", "QUEUED", "CLIENT", "BY"))
	}
	if c := r.Cache; c.Keys > 0 {
		errs = append(errs, s.printLines("", fmt.Sprintf("hot-key-cache serves %s reads per second (hot keys: %d, changes per second: %s)", rate(c.ReadsPerSecond), c.Keys, rate(c.ChangesPerSecond))))
	}
	return errors.Join(errs...)
}
