package colocate

import (
	"context"
	"slices"
	"time"

	"codis/raftstore/topology"
)

// Suspend waits for the jobs of automatic rules that are making progress. No other one starts until resume is called.
func (c *Controller) Suspend(ctx context.Context) (resume func()) {
	count := func(n int) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.operators += n
	}
	count(1)
	c.awaitState(ctx, func(s *topology.State) bool {
		return !slices.ContainsFunc(s.RuleJobs(), func(j topology.Job) bool {
			hopeless := j.State == topology.JobPaused || j.Reason != "" && time.Since(time.UnixMilli(j.CreatedAt)) > c.cfg.JobTimeout
			return s.IsAutomatic(j) && !hopeless
		})
	})
	return func() { count(-1) }
}

func (c *Controller) operatorActive() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.operators > 0
}

// AwaitTurn waits for the jobs that are in the way of a rule and making progress, so that a script can change several rules in a row.
func (c *Controller) AwaitTurn(ctx context.Context, rule topology.Rule) *topology.State {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.JobTimeout)
	defer cancel()
	s, _ := c.awaitState(ctx, func(s *topology.State) bool {
		return !slices.ContainsFunc(s.RuleJobs(), func(j topology.Job) bool {
			other, _ := s.Rule(j.Rule)
			inTheWay := s.Format < topology.RuleKindsFormat || other.Name == rule.Name || other.Overlaps(rule)
			return inTheWay && !isHindered(j) && j.Progress.ETA <= int64(c.cfg.JobTimeout.Seconds())
		})
	})
	return s
}

// AwaitRule returns the first state in which the named rule has no job, or the latest state once ctx is done.
func (c *Controller) AwaitRule(ctx context.Context, name string) *topology.State {
	s, _ := c.awaitState(ctx, func(s *topology.State) bool {
		_, running := s.JobFor(name)
		return !running
	})
	return s
}

// awaitState returns the first state that satisfies a condition. Once ctx is done, it returns the latest one and false.
func (c *Controller) awaitState(ctx context.Context, condition func(*topology.State) bool) (*topology.State, bool) {
	changed, end := c.cfg.Store.Subscribe()
	defer end()
	for {
		s := c.cfg.Store.State()
		if condition(s) {
			return s, true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return s, false
		}
	}
}

// isHindered reports whether a job is paused or blocked.
func isHindered(j topology.Job) bool { return j.State == topology.JobPaused || j.Reason != "" }
