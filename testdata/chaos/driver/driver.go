// Package driver runs chaos scenarios. It prepares the directory, binary and event log of each run, and defines the report that all
// scenarios share. The packages trial and outage provide the scenarios.
package driver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"codis/testdata/lab"
)

// Options are the options that all scenarios share.
type Options struct {
	// Seed determines the plan of a run, but not its timing.
	Seed uint64
	// Codis is the binary under test. If it is empty, the current module is built.
	Codis string
	// RedisServer is the default server. NewerServer is Redis 8 or later; without it, no group has mixed versions.
	RedisServer, NewerServer string
	// Keep keeps the logs of a run without findings.
	Keep bool
	// Out receives events as they happen. It must not be nil.
	Out io.Writer
}

// Scenario is a kind of chaos run.
type Scenario struct {
	Name string
	// Plan describes what a run with the given options does.
	Plan func(Options) string
	// Play starts a cluster in the lab, injects faults and checks the result.
	Play func(context.Context, *lab.Lab, Options) (Report, error)
}

// Kind is a class of violations. Each scenario defines its own.
type Kind string

// Finding is one violation.
type Finding struct {
	Kind Kind
	Text string
	// History holds the operations or the cluster state that demonstrate the violation, if any.
	History []string
}

// Findingf returns a Finding with a formatted text.
func Findingf(kind Kind, format string, args ...any) Finding {
	return Finding{Kind: kind, Text: fmt.Sprintf(format, args...)}
}

// Report is the result of a run.
type Report struct {
	// Summary is a single line.
	Summary  string
	Findings []Finding
	// Counts holds the scenario's counters by name.
	Counts map[string]int
	// Dir holds the logs. It is empty if they were removed.
	Dir string
}

// MaxPrinted is the number of findings that are printed in full.
const MaxPrinted = 20

func (r Report) String() string {
	lines := []string{r.Summary}
	for _, f := range r.Findings[:min(len(r.Findings), MaxPrinted)] {
		lines = append(lines, strings.Join(append([]string{fmt.Sprintf("%s: %s", f.Kind, f.Text)}, f.History...), "\n    "))
	}
	if r.Dir != "" {
		lines = append(lines, "logs: "+r.Dir)
	}
	return strings.Join(lines, "\n  ")
}

// Run runs one seed. Violations are in the report; an error means that the run could not be completed. In both cases the
// directory with the logs is kept.
func (s Scenario) Run(ctx context.Context, o Options) (report Report, err error) {
	if err := lab.RaiseFileLimit(); err != nil {
		return report, err
	}
	l, err := lab.New(fmt.Sprint(s.Name, "-", o.Seed))
	if err != nil {
		return report, err
	}
	defer func() {
		if ctx.Err() != nil {
			report, err = Report{}, context.Cause(ctx)
		} else if err != nil {
			report.Dir, err = l.Dir, fmt.Errorf("%w (logs: %s)", err, l.Dir)
		}
		if o.Keep || len(report.Findings) > 0 {
			report.Dir = l.Dir
		}
		err = errors.Join(err, l.Close(report.Dir != ""))
	}()
	events, err := os.Create(filepath.Join(l.Dir, "events.log"))
	if err != nil {
		return report, err
	}
	defer events.Close()
	if o.Codis == "" {
		if o.Codis, err = l.BuildCodis(ctx); err != nil {
			return report, err
		}
	}
	o.Out = io.MultiWriter(events, o.Out)
	fmt.Fprintln(o.Out, s.Plan(o))
	if report, err = s.Play(ctx, l, o); err == nil {
		fmt.Fprintln(events, report)
	}
	return report, err
}
