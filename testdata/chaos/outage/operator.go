package outage

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"codis/testdata/lab"
)

// reactionTime is how long a remedy must be on display before the operator runs it.
const reactionTime = 3 * time.Second

// attitude determines which remedies the operator runs. Each level includes the remedies of the previous one.
type attitude int

const (
	absent    attitude = iota // runs no remedies
	impatient                 // runs all remedies, including FORCE, but waits for servers and nodes that are down
	hasty                     // also detaches servers that are down
	reckless                  // also removes nodes that are down
)

func (a attitude) String() string { return [...]string{"absent", "impatient", "hasty", "reckless"}[a] }

// operator runs the commands that CODIS.INFO suggests, FORCE included, without any checks.
type operator struct {
	cluster *cluster

	// working is held while the operator reads the warnings and acts. Locking it pauses the operator.
	working  sync.Mutex
	attitude attitude

	mu       sync.Mutex
	executed []string // the commands that succeeded
}

// problem is a warning of CODIS.INFO.
type problem struct {
	Code   string `json:"code"`
	Text   string `json:"text"`
	Remedy *struct {
		steps
		// Alternatives depend on a condition, such as that a machine is permanently lost.
		Alternatives []steps `json:"alternatives"`
	} `json:"remedy"`
}

// steps is a sequence of commands.
type steps struct {
	Commands [][]string `json:"commands"`
}

// textCommand matches the complete commands in a warning of a release without structured remedies.
var textCommand = regexp.MustCompile(`CODIS\.(GROUP (PROMOTE|REPLACE|DETACH) \d+ [\d.]+:\d+|GROUP ACK \d+|SERVER RECREATE \d+|NODE REMOVE [\w-]+)( FORCE)?`)

// choose returns the commands of the first remedy that the operator accepts, or nil.
func (a attitude) choose(p problem) [][]string {
	var options []steps
	if p.Remedy != nil {
		options = append([]steps{p.Remedy.steps}, p.Remedy.Alternatives...)
	} else {
		for _, text := range textCommand.FindAllString(p.Text, -1) {
			options = append(options, steps{[][]string{strings.Fields(text)}})
		}
	}
	for _, s := range options {
		if len(s.Commands) > 0 && !slices.ContainsFunc(s.Commands, func(c []string) bool { return !a.accepts(p.Code, strings.Join(c, " ")) }) {
			return s.Commands
		}
	}
	return nil
}

// accepts reports whether the operator runs a command that a warning with this code suggests.
func (a attitude) accepts(code, command string) bool {
	switch {
	case strings.HasPrefix(command, "CODIS.KEPT"):
		return false // the checker needs the kept copies
	case strings.HasPrefix(command, "CODIS.NODE REMOVE"):
		return a >= reckless
	case strings.HasPrefix(command, "CODIS.GROUP DETACH") && code == "server-down":
		return a >= hasty
	}
	return a >= impatient
}

// set changes the attitude. It waits for a command that is in progress.
func (o *operator) set(a attitude) {
	o.working.Lock()
	defer o.working.Unlock()
	o.attitude = a
}

// run watches the warnings until ctx is cancelled.
func (o *operator) run(ctx context.Context) {
	var shown map[string]time.Time
	for lab.Sleep(ctx, 500*time.Millisecond) {
		shown = o.react(ctx, shown)
	}
}

// react runs the remedies that have been shown for at least reactionTime. It takes and returns a map of the time at which each
// remedy first appeared.
func (o *operator) react(ctx context.Context, before map[string]time.Time) map[string]time.Time {
	o.working.Lock()
	defer o.working.Unlock()
	var info struct {
		Warnings []problem `json:"warnings"`
	}
	if o.attitude == absent || o.cluster.query(ctx, &info, "CODIS.INFO") != nil {
		return nil
	}
	shown := map[string]time.Time{}
	for _, p := range info.Warnings {
		commands := o.attitude.choose(p)
		if commands == nil {
			continue
		}
		remedy := fmt.Sprint(p.Code, commands)
		since, known := before[remedy]
		if !known {
			since = time.Now()
		}
		if shown[remedy] = since; time.Since(since) < reactionTime {
			continue
		}
		o.cluster.log.Printf("operator: follows %s: %s", p.Code, p.Text)
		for _, command := range commands {
			if o.execute(ctx, command...) != nil {
				break
			}
		}
		// The other warnings may be out of date now, so the operator reads them again.
		delete(before, remedy)
		return before
	}
	return shown
}

// execute sends a command, and records it if it succeeds.
func (o *operator) execute(ctx context.Context, command ...string) error {
	_, err := o.cluster.send(ctx, command...)
	text := strings.Join(command, " ")
	if err != nil {
		o.cluster.log.Printf("operator: %s failed: %v", text, err)
		return err
	}
	o.cluster.log.Print("operator: ", text)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.executed = append(o.executed, text)
	return nil
}

var (
	// anyForce matches every forced command.
	anyForce = regexp.MustCompile(` FORCE$`)
	// anyChoice matches the commands that choose one copy of a group over the others.
	anyChoice = regexp.MustCompile(`^CODIS\.(GROUP (PROMOTE|REPLACE)|SERVER RECREATE) .* FORCE$`)
)

// choiceFor is like anyChoice, for one group of external servers.
func choiceFor(group int) *regexp.Regexp {
	return regexp.MustCompile(fmt.Sprintf(`^CODIS\.GROUP (PROMOTE|REPLACE) %d .* FORCE$`, group))
}

// count returns the number of successful commands that match pattern.
func (o *operator) count(pattern *regexp.Regexp) (n int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, command := range o.executed {
		if pattern.MatchString(command) {
			n++
		}
	}
	return n
}
