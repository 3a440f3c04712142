// Package traffic implements `codis check-traffic`. It reads an application's commands from the output of MONITOR or SLOWLOG GET,
// and lists the ones that Codis would reject. It works offline.
package traffic

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"text/tabwriter"

	urfave "github.com/urfave/cli/v2"

	"codis/router/affinity"
	"codis/router/usertext"
)

var (
	// ErrUsage is returned for an invalid command line.
	ErrUsage = errors.New("invalid usage")
	// ErrNoCommands is returned if the input contains no commands.
	ErrNoCommands = errors.New("no commands found: expected redis-cli output of MONITOR or SLOWLOG GET")
)

// Command returns `codis check-traffic`.
func Command() *urfave.Command {
	return &urfave.Command{
		Name:      "check-traffic",
		Usage:     "List the commands in a traffic capture that Codis would reject",
		ArgsUsage: "FILE|-",
		Description: `Capture the file with redis-cli on a Redis server that the application uses, directly or
through Codis 3 proxies:

   timeout 60 redis-cli -h 10.0.0.1 MONITOR > traffic.txt          # all commands for one minute
   redis-cli -h 10.0.0.1 --no-raw SLOWLOG GET 10000 > traffic.txt  # slow commands only, no overhead

MONITOR can halve a busy server's throughput. It also reveals scripts that access
undeclared keys, and transactions that span slots.`,
		Action: func(c *urfave.Context) error {
			if c.NArg() != 1 {
				return fmt.Errorf("%w: codis check-traffic takes one file, or - for standard input", ErrUsage)
			}
			name, in := c.Args().First(), c.App.Reader
			if name != "-" {
				file, err := os.Open(name)
				if err != nil {
					return err
				}
				defer file.Close()
				in = file
			}
			report, err := Check(in)
			if err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
			return report.Print(c.App.Writer)
		},
	}
}

// Report is the result of checking a capture.
type Report struct {
	// Commands is the number of commands read.
	Commands int
	failures map[failure]*found
	// Suggested lists the admin commands that would make the cross-slot traffic work.
	Suggested []string
}

// failure identifies a class of failing commands by name and reason.
type failure struct{ command, why string }

type found struct {
	count   int
	example string
}

// Failures returns how many commands would fail.
func (r *Report) Failures() (n int) {
	for _, f := range r.failures {
		n += f.count
	}
	return n
}

// Check reads a capture until EOF and reports the commands that would fail.
func Check(in io.Reader) (*Report, error) {
	r := &Report{failures: map[failure]*found{}}
	j := checker{clients: map[string]*client{}, scripts: affinity.CapturedScripts{}}
	a := advisor{open: map[string]*transaction{}, scripts: j.scripts}
	err := read(in, func(c call) {
		if isInternal(c.args[0]) {
			return
		}
		if c.client != fromScript {
			r.Commands++
		}
		a.observe(c)
		if command, why := j.check(&c); why != "" {
			r.add(failure{command, why}, c.args)
		}
	})
	r.Suggested = a.commands()
	if err == nil && r.Commands == 0 {
		err = ErrNoCommands
	}
	return r, err
}

func (r *Report) add(f failure, args [][]byte) {
	if r.failures[f] == nil {
		r.failures[f] = &found{example: exampleOf(args)}
	}
	r.failures[f].count++
}

// exampleOf formats the start of a command on one line.
func exampleOf(args [][]byte) string {
	const maxLen = 60
	var parts []string
	for _, arg := range args {
		part := string(arg)
		if part == "" || strings.ContainsFunc(part, func(r rune) bool { return r <= ' ' || r > '~' }) {
			part = fmt.Sprintf("%q", part)
		}
		parts = append(parts, part)
	}
	if text := strings.Join(parts, " "); len(text) > maxLen {
		return text[:maxLen] + "..."
	} else {
		return text
	}
}

// Print writes the failures as a table, most frequent first.
func (r *Report) Print(w io.Writer) error {
	if len(r.failures) == 0 {
		_, err := fmt.Fprintf(w, "%d commands, and none would fail\n", r.Commands)
		return err
	}
	failures := slices.SortedFunc(maps.Keys(r.failures), func(a, b failure) int {
		return cmp.Or(r.failures[b].count-r.failures[a].count, strings.Compare(a.command, b.command), strings.Compare(a.why, b.why))
	})
	fmt.Fprintf(w, "%d commands, of which %d would fail:\n\n", r.Commands, r.Failures())
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "COUNT\tCOMMAND\tREASON\tEXAMPLE")
	for _, f := range failures {
		fmt.Fprintf(table, "%d\t%s\t%s\t%s\n", r.failures[f].count, usertext.Terminal(f.command), usertext.Terminal(f.why), r.failures[f].example)
	}
	if len(r.Suggested) > 0 {
		fmt.Fprintf(table, "\nCross-slot commands fail only without their co-location rules, which are added on first use. With the setting colocate suggest, run:\n\n%s\n", strings.Join(r.Suggested, "\n"))
	}
	return table.Flush()
}
