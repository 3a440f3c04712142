// Package warning derives operator warnings and cluster health from an Observation. It does no I/O.
// Every code is listed in the Catalog, from which the manual's reference is generated.
package warning

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"codis/router/affinity"
)

// Level is a warning's severity.
type Level string

const (
	// LevelNotice means that all keys are served, but safety could be improved.
	LevelNotice Level = "notice"
	// LevelDegraded means that all keys are served, but redundancy is reduced or changes are impossible.
	LevelDegraded Level = "degraded"
	// LevelCritical means that some keys are unavailable, or data is at risk.
	LevelCritical Level = "critical"
	// LevelDown means that no key is served.
	LevelDown Level = "down"
)

// rank orders levels by severity. A level from a newer version counts as degraded.
func (l Level) rank() int {
	switch l {
	case LevelNotice:
		return 0
	case LevelCritical:
		return 2
	case LevelDown:
		return 3
	}
	return 1
}

// Warning is a problem and its remedy. A warning from an older version has only Level, Code, Text and Machine. Evidence and Remedy
// are pointers so that Warning stays comparable with ==, as it is in released versions.
type Warning struct {
	Level Level  `json:"level" enum:"notice,degraded,critical,down" doc:"Severity. degraded: changes are impossible or redundancy is reduced; critical: some keys are unavailable; down: all keys are unavailable"`
	Code  string `json:"code" doc:"Stable identifier"`
	Text  string `json:"text" doc:"The problem and how to fix it"`
	// Machine lets the CLI and the dashboard show one alert per failed machine.
	Machine string `json:"machine,omitempty" doc:"Node ID or host of the unreachable machine that causes the warning"`
	Host    string `json:"host,omitempty" doc:"Host of that machine, if machine is a node ID"`

	Subject  Subject   `json:"subject,omitzero" doc:"What has the problem; absent, like the following fields, if an older leader reports it"`
	Group    int       `json:"group,omitempty" doc:"The affected group"`
	Cause    string    `json:"cause,omitempty" doc:"What is wrong"`
	Evidence *[]string `json:"evidence,omitempty" doc:"Supporting observations, such as the key count of each copy"`
	Remedy   *Remedy   `json:"remedy,omitempty"`
	CausedBy Ref       `json:"caused_by,omitzero" doc:"The problem that this one is an effect of"`
}

// Subject is the object that has a problem.
type Subject struct {
	Kind string `json:"kind" enum:"cluster,node,group,server,job"`
	ID   string `json:"id" doc:"Node ID, group ID, server address or job ID; empty for the cluster"`
}

// Remedy describes how to resolve a problem.
type Remedy struct {
	Advice       string        `json:"advice" doc:"What to do, including any action on a machine"`
	Commands     []Command     `json:"commands,omitempty" doc:"Admin commands that are safe to run now, in order; each is a list of arguments"`
	Alternatives []Alternative `json:"alternatives,omitempty" doc:"Commands that depend on a fact or a decision that only the operator has"`
}

// Alternative is a remedy that applies only under a condition that the cluster cannot check.
type Alternative struct {
	Condition string    `json:"condition" doc:"When the commands apply, and what they lose"`
	Commands  []Command `json:"commands" doc:"Admin commands to run in order"`
}

// Command is the complete argument list of an admin command.
type Command = []string

// Cmd formats each value as one argument.
func Cmd(values ...any) (c Command) {
	for _, v := range values {
		c = append(c, fmt.Sprint(v))
	}
	return c
}

// Advise returns a remedy without commands.
func Advise(format string, args ...any) Remedy { return Remedy{Advice: fmt.Sprintf(format, args...)} }

// Run returns a copy of r with commands added that are safe to run unconditionally.
func (r Remedy) Run(commands ...Command) Remedy {
	r.Commands = slices.Concat(r.Commands, commands)
	return r
}

// Or returns the remedy with an alternative. The condition is a clause such as "if the machine is permanently lost".
func (r Remedy) Or(condition string, commands ...Command) Remedy {
	r.Alternatives = append(slices.Clip(r.Alternatives), Alternative{Condition: condition, Commands: commands})
	return r
}

// String returns the remedy as part of a sentence.
func (r Remedy) String() string {
	parts := []string{joinNonEmpty(": ", r.Advice, runText(r.Commands))}
	for _, a := range r.Alternatives {
		parts = append(parts, a.Condition+", "+runText(a.Commands))
	}
	return joinNonEmpty("; ", parts...)
}

func runText(commands []Command) string {
	if len(commands) == 0 {
		return ""
	}
	return "run " + strings.Join(affinity.QuoteCommands(commands), " and then ")
}

func joinNonEmpty(separator string, parts ...string) string {
	return strings.Join(slices.DeleteFunc(slices.Clone(parts), func(p string) bool { return p == "" }), separator)
}

// Problem is the input from which a Warning is built.
type Problem struct {
	Level   Level
	Code    string
	Subject Subject
	Group   int
	Cause   string
	// Evidence may contain empty strings, which are dropped.
	Evidence []string
	Remedy   Remedy
}

// Cluster is the subject of problems that concern no single object.
func Cluster() Subject { return Subject{Kind: "cluster"} }

// Node returns the subject for a node ID.
func Node(id string) Subject { return Subject{Kind: "node", ID: id} }

// Group returns the subject for a group ID.
func Group(id int) Subject { return Subject{Kind: "group", ID: strconv.Itoa(id)} }

// Server returns the subject for a server address.
func Server(addr string) Subject { return Subject{Kind: "server", ID: addr} }

// Job returns the subject for a job ID.
func Job(id uint64) Subject { return Subject{Kind: "job", ID: strconv.FormatUint(id, 10)} }

// Warning builds the Warning for a problem, including its text.
func (p Problem) Warning() Warning {
	evidence := slices.DeleteFunc(append([]string{}, p.Evidence...), func(e string) bool { return e == "" })
	return Warning{Level: p.Level, Code: p.Code, Subject: p.Subject, Group: p.Group, Cause: p.Cause, Evidence: &evidence}.withRemedy(p.Remedy)
}

func (w Warning) withRemedy(r Remedy) Warning {
	w.Remedy, w.Text = &r, joinNonEmpty("; ", w.Cause, strings.Join(w.Observations(), "; "), r.String())
	return w
}

// Observations returns the evidence, if there is any.
func (w Warning) Observations() []string {
	if w.Evidence == nil {
		return nil
	}
	return *w.Evidence
}

// Brief returns only the problem and its fix.
func (w Warning) Brief() string {
	if w.Remedy == nil {
		return w.Text
	}
	return joinNonEmpty("; ", w.Cause, w.Remedy.String())
}

// Health summarizes sorted warnings as ok, degraded, critical or down.
func Health(warnings []Warning) string {
	if len(warnings) == 0 || warnings[0].Level == LevelNotice {
		return "ok"
	}
	return string(warnings[0].Level)
}
