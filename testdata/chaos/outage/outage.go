// Package outage takes a cluster of real processes through one seeded outage: a power loss, a
// restart, a failing node disk, or a change of addresses. It then checks that the cluster recovered,
// still has every acknowledged write that a surviving copy had, and reported what it lost. It uses
// the product only through its commands. Package trial covers migrations and partitions.
package outage

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"sync"
	"time"

	"codis/testdata/chaos/driver"
	"codis/testdata/lab"
)

// External returns the scenario "outage", in which the servers are external.
func External() driver.Scenario {
	plan := func(o driver.Options) string { return fmt.Sprintf("outage seed=%d %v", o.Seed, newPlan(o)) }
	return driver.Scenario{Name: "outage", Plan: plan, Play: playExternal}
}

// Managed returns the scenario "managed", in which the nodes run the servers and faults interrupt scaling and restarts.
func Managed() driver.Scenario {
	plan := func(o driver.Options) string { return fmt.Sprintf("managed seed=%d %q", o.Seed, managedPlan(o)) }
	return driver.Scenario{Name: "managed", Plan: plan, Play: playManaged}
}

// tally holds the findings of a run and its counts of writes.
type tally struct {
	findings []driver.Finding
	// lost includes unavoidable losses, and kept counts the lost writes that are in a kept copy.
	acknowledged, lost, kept int
}

func (t *tally) count(acknowledged, lost, kept writes) {
	t.acknowledged, t.lost, t.kept = t.acknowledged+len(acknowledged), t.lost+len(lost), t.kept+len(lost.within(kept))
}

func (c *cluster) report(title string, t tally) driver.Report {
	forced := c.operator.count(anyForce)
	return driver.Report{Findings: t.findings, Counts: map[string]int{"kept": t.kept, "forced": forced},
		Summary: fmt.Sprintf("%s time=%v acknowledged=%d lost=%d kept=%d forced=%d violations=%d",
			title, time.Since(c.began).Round(time.Second), t.acknowledged, t.lost, t.kept, forced, len(t.findings))}
}

func newCluster(l *lab.Lab, o driver.Options) *cluster {
	c := &cluster{plan: newPlan(o), lab: l, began: time.Now(), alerts: map[string]time.Time{}}
	c.log = log.New(o.Out, fmt.Sprintf("seed %d ", o.Seed), log.Lmicroseconds)
	c.operator.cluster, c.kept.cluster, c.kept.programs = c, c, []string{o.RedisServer}
	if o.NewerServer != "" {
		c.kept.programs = append(c.kept.programs, o.NewerServer)
	}
	return c
}

func playExternal(ctx context.Context, l *lab.Lab, o driver.Options) (driver.Report, error) {
	c := newCluster(l, o)
	if err := c.start(ctx, o); err != nil {
		return driver.Report{}, fmt.Errorf("start the cluster: %w", err)
	}
	if err := c.run(ctx); err != nil {
		return driver.Report{}, err
	}
	var t tally
	for _, g := range c.groups {
		t.findings = append(t.findings, g.findings...)
		t.count(g.ledger.acknowledged(), g.evidence.lost(), g.evidence.kept)
	}
	return c.report(fmt.Sprintf("outage seed=%d %s", o.Seed, c.plan.title()), t), nil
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
		if err := check(); err == nil || time.Now().After(deadline) || !lab.Sleep(ctx, 200*time.Millisecond) {
			return err
		}
	}
}
