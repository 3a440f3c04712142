package probe

import (
	"context"
	"fmt"
	"strings"
	"time"

	"codis/router/resp"
)

// Blocked describes a command that made a server unresponsive.
type Blocked struct {
	// Command is the start of the command, quoted.
	Command string
	// Took is how long the command ran, or has run so far.
	Took time.Duration
	// Seen is when this node detected the command.
	Seen time.Time
}

func (b Blocked) String() string {
	return fmt.Sprintf("%s, which took %s", b.Command, b.Took.Round(10*time.Millisecond))
}

// slowest is the number of slow log entries to read. commandArgs and commandBytes limit how much of a command is shown, because the
// rest may be user data.
const (
	slowest      = "32"
	commandArgs  = 2
	commandBytes = 64
)

// minBlocked is the duration up to which a command cannot explain a failed probe.
const minBlocked = 50 * time.Millisecond

// slowLog asks for the slowest command that a server has finished since it became unresponsive.
func slowLog(since time.Time) query {
	return query{[]string{"SLOWLOG", "GET", slowest}, func(o *observation, _ string, r resp.Reply) { o.blocked = slowestSince(r, since) }}
}

func slowestSince(r resp.Reply, since time.Time) (found Blocked) {
	for _, entry := range r.Array { // ID, start time, microseconds, arguments
		if len(entry.Array) < 4 {
			continue
		}
		ended := time.Unix(entry.Array[1].Int, 0).Add(time.Second) // by the server's clock
		took := time.Duration(entry.Array[2].Int) * time.Microsecond
		if took > max(found.Took, minBlocked) && ended.Add(took).After(since) {
			found = Blocked{Command: commandText(entry.Array[3].Strings()), Took: took, Seen: time.Now()}
		}
	}
	return found
}

// queryRunningFunction returns the function that is blocking a server. Redis 7.0 and later report this for functions, but not for
// scripts.
func (w *watch) queryRunningFunction(ctx context.Context) Blocked {
	r, err := w.conn.Do(ctx, "FUNCTION", "STATS")
	if err != nil || len(r.Array) < 2 {
		return Blocked{}
	}
	var found Blocked
	running := r.Array[1].Array
	for i := 0; i+1 < len(running); i += 2 {
		switch running[i].Text() {
		case "command":
			found.Command = commandText(running[i+1].Strings())
		case "duration_ms":
			found.Took = time.Duration(running[i+1].Int) * time.Millisecond
		}
	}
	if found.Command != "" {
		found.Seen = time.Now()
	}
	return found
}

func commandText(args []string) string {
	text := strings.Join(args[:min(len(args), commandArgs)], " ")
	if len(text) > commandBytes || len(args) > commandArgs {
		text = text[:min(len(text), commandBytes)] + " ..."
	}
	return fmt.Sprintf("%q", text)
}
