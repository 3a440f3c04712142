// Package traffic is `codis check-traffic`: it reads the commands of an application, as MONITOR or SLOWLOG GET of a redis-server
// has shown them, and lists those that would fail at this cluster. It asks no node and no server.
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

	"codis/internal/usertext"
)

var (
	// ErrUsage is returned when the command line is wrong.
	ErrUsage = errors.New("invalid usage")
	// ErrNoCommands is returned for a text in which there are none.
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

// Report is what would become of the commands.
type Report struct {
	// Commands is how many were read.
	Commands int
	failures map[failure]*found
	// Suggested are the commands that make the cross-slot traffic work.
	Suggested []string
}

// failure is one kind of error.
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

// Check reads commands until the end.
func Check(in io.Reader) (*Report, error) {
	r := &Report{failures: map[failure]*found{}}
	j := judge{clients: map[string]*client{}}
	a := advisor{open: map[string]*transaction{}}
	err := read(in, func(c call) {
		if internal(c.args[0]) {
			return
		}
		if c.client != fromScript {
			r.Commands++
		}
		a.observe(c)
		if command, why := j.judge(c); why != "" {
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

// exampleOf returns the beginning of a command, in one line.
func exampleOf(args [][]byte) string {
	const most = 60
	var words []string
	for _, arg := range args {
		word := string(arg)
		if word == "" || strings.ContainsFunc(word, func(r rune) bool { return r <= ' ' || r > '~' }) {
			word = fmt.Sprintf("%q", word)
		}
		words = append(words, word)
	}
	if text := strings.Join(words, " "); len(text) > most {
		return text[:most] + "..."
	} else {
		return text
	}
}

// Print writes a table, what is most frequent first.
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
		fmt.Fprintf(table, "\nCross-slot commands work while one group owns all slots. For more groups, run:\n\n%s\n", strings.Join(r.Suggested, "\n"))
	}
	return table.Flush()
}
