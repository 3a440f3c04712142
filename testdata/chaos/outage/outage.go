// Package outage takes a cluster of real processes through one seeded outage: a power loss, a
// restart, a failing node disk, or a change of addresses. It then checks that the cluster recovered,
// still has every acknowledged write that a surviving copy had, and reported what it lost. It uses
// the product only through its commands. Package trial covers migrations and partitions.
package outage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"sync"
	"time"

	"codis/testdata/lab"
)

// Options configure a run.
type Options struct {
	// Seed decides the fault, the servers' configuration and the restart order.
	Seed uint64
	// Codis is the binary under test. If it is empty, the current module is built.
	Codis string
	// RedisServer is the default server. NewerServer is Redis 8 or later; without it, no group
	// has mixed versions.
	RedisServer, NewerServer string
	// Managed selects the managed scenario, in which the nodes run the servers and faults interrupt scaling and restarts.
	Managed bool
	// Keep keeps the logs of a run without findings.
	Keep bool
	// Out receives events as they happen.
	Out io.Writer
}

// Plan describes what a run with these options does.
func (o Options) Plan() string {
	if o.Managed {
		return fmt.Sprintf("managed seed=%d %q", o.Seed, managedPlan(o))
	}
	return fmt.Sprintf("outage seed=%d %v", o.Seed, newPlan(o))
}

// servers returns the Redis executables of the run.
func (o Options) servers() []string {
	if o.NewerServer == "" {
		return []string{o.RedisServer}
	}
	return []string{o.RedisServer, o.NewerServer}
}

// Report is the result of a run.
type Report struct {
	Findings []Finding
	// Acknowledged and Lost count writes. Lost includes unavoidable losses.
	Acknowledged, Lost int
	// Kept counts the lost writes that are in a kept copy.
	Kept int
	// Forced counts the operator's successful commands with FORCE.
	Forced int
	// Dir holds the logs. It is empty if they were removed.
	Dir string

	title string
}

func (r Report) String() string {
	text := fmt.Sprintf("%s acknowledged=%d lost=%d kept=%d forced=%d violations=%d", r.title, r.Acknowledged, r.Lost, r.Kept, r.Forced, len(r.Findings))
	for _, f := range r.Findings {
		text += fmt.Sprintf("\n  %s: %s", f.Kind, f.Text)
	}
	if r.Dir != "" {
		text += "\n  logs: " + r.Dir
	}
	return text
}

// Run carries out one outage. Violations are in the report; an error means that the run
// could not be completed.
func Run(ctx context.Context, o Options) (report Report, err error) {
	l, err := lab.New(fmt.Sprint("outage-", o.Seed))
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
	logger := log.New(io.MultiWriter(events, o.Out), fmt.Sprintf("seed %d ", o.Seed), log.Lmicroseconds)
	c := &cluster{plan: newPlan(o), lab: l, log: logger, alerts: map[string]time.Time{}}
	c.operator.cluster, c.kept.cluster, c.kept.programs = c, c, o.servers()
	logger.Print(o.Plan())
	if o.Managed {
		return runManaged(ctx, c, o)
	}
	began := time.Now()
	if err := c.start(ctx, o); err != nil {
		return report, fmt.Errorf("start the cluster: %w", err)
	}
	if err := c.run(ctx); err != nil {
		return report, err
	}
	report.title = fmt.Sprintf("outage seed=%d %s time=%v", o.Seed, c.plan.title(), time.Since(began).Round(time.Second))
	for _, g := range c.groups {
		report.Findings = append(report.Findings, g.findings...)
		report.Acknowledged += len(g.ledger.acknowledged())
		report.Lost += len(g.evidence.lost())
		report.Kept += len(g.evidence.lost().within(g.evidence.kept))
	}
	report.Forced = c.operator.count(anyForce)
	logger.Print(report)
	return report, nil
}

// run takes the cluster through all phases. Clients keep writing during the outage.
func (c *cluster) run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	var background sync.WaitGroup
	defer background.Wait()
	defer cancel()
	defer c.logHistory(ctx)
	background.Go(func() { c.watchAlerts(ctx) })
	for _, g := range c.groups {
		background.Go(func() { g.ledger.run(ctx, c.addrs) })
		if c.plan.fault.movesData() {
			background.Go(func() { g.watchOrigin(ctx) })
		}
	}
	if err := each(c.groups, func(g *group) error { return g.runPrelude(ctx) }); err != nil {
		return fmt.Errorf("before the outage: %w", err)
	}
	background.Go(func() { c.operator.run(ctx) })
	if err := c.inject(ctx); err != nil {
		return fmt.Errorf("inject %s: %w", c.plan.fault, err)
	}
	return each(c.groups, func(g *group) error { return g.verify(ctx) })
}

// each calls f for all items concurrently, waits for the calls and returns the first error.
func each[T any](items []T, f func(T) error) error {
	errs := make([]error, len(items))
	var calls sync.WaitGroup
	for i, item := range items {
		calls.Go(func() { errs[i] = f(item) })
	}
	calls.Wait()
	return cmp.Or(errs...)
}

// waitTimeout bounds every wait for the cluster. It allows for a heavily loaded machine.
const waitTimeout = 40 * time.Second

// eventually polls until check returns nil. After waitTimeout it returns the last error.
func eventually(ctx context.Context, check func() error) error { return poll(ctx, waitTimeout, check) }

// poll is like eventually, with another timeout.
func poll(ctx context.Context, timeout time.Duration, check func() error) error {
	deadline := time.Now().Add(timeout)
	for {
		if err := check(); err == nil || time.Now().After(deadline) || !sleep(ctx, 200*time.Millisecond) {
			return err
		}
	}
}

// sleep returns false if ctx is cancelled first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}
