package failover

import (
	"cmp"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
)

// Alarm is a problem of a group that needs an operator's attention.
type Alarm struct {
	Group int
	// Server is the address of the affected server; empty if the alarm concerns the whole group.
	Server string
	// Code is a stable identifier. Text states the cause, without naming the group.
	Code, Text string
	// Advice describes manual steps other than admin commands. It may be empty.
	Advice string
	// Notice marks an alarm that reports only reduced safety. It is not recorded in the history.
	Notice bool
	// details is a pointer so that alarms are comparable.
	details *details
}

type details struct {
	evidence []string
	choices  []Choice
}

// Choice is an admin command that resolves a problem.
type Choice struct {
	// Condition is a clause such as "if the master is permanently lost"; empty if the command is always safe.
	Condition string
	Command   []string
}

// Evidence returns the observations behind the alarm, such as the key count of each copy.
func (a Alarm) Evidence() []string { return cmp.Or(a.details, &details{}).evidence }

// Choices returns the commands that resolve the problem, the preferred one first.
func (a Alarm) Choices() []Choice { return cmp.Or(a.details, &details{}).choices }

// WithEvidence returns the alarm with more observations.
func (a Alarm) WithEvidence(lines ...string) Alarm {
	a.details = &details{slices.Concat(a.Evidence(), lines), a.Choices()}
	return a
}

// WithChoice returns the alarm with another command.
func (a Alarm) WithChoice(condition string, command []string) Alarm {
	a.details = &details{a.Evidence(), append(slices.Clip(a.Choices()), Choice{condition, command})}
	return a
}

// String returns the cause and the remedy as one line.
func (a Alarm) String() string {
	parts := []string{a.Text}
	if a.Advice != "" {
		parts = append(parts, a.Advice)
	}
	for _, c := range a.Choices() {
		parts = append(parts, strings.TrimPrefix(c.Condition+", run ", ", ")+strings.Join(c.Command, " "))
	}
	return strings.Join(parts, "; ")
}

// raise reports an alarm, and plans its history entry unless it is a notice.
func (d *decision) raise(a Alarm) {
	a.Group = d.g.ID
	d.alarms = append(d.alarms, a)
	if !a.Notice {
		d.add(action{step: stepNote, addr: a.Code + a.Server, reason: a.String(), level: slog.LevelWarn})
	}
}

func (d *decision) notice(code, server, format string, args ...any) {
	d.raise(Alarm{Code: code, Server: server, Text: fmt.Sprintf(format, args...), Notice: true})
}

func groupCommand(sub string, group int, addr string) []string {
	return []string{"CODIS.GROUP", sub, strconv.Itoa(group), addr}
}

func forceCommand(sub string, group int, addr string) []string {
	return append(groupCommand(sub, group, addr), "FORCE")
}
