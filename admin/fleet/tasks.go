package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"codis/admin/fleet/plan"
	"codis/migrate/tasks"
	"codis/raftstore/topology"
)

// task identifies work that contacts servers, and therefore runs in the background: a planned step, or a chore such as retiring
// a server.
type task struct {
	plan.Step
	// text describes a planned step. chore names any other work.
	text, chore string
}

// failure describes the consecutive failed attempts of a task.
type failure struct {
	// first is zero if the task is only postponed.
	first, last time.Time
	err         error
}

// postponed wraps an error that makes a step wait indefinitely instead of failing.
type postponed struct{ error }

// start starts a task unless it is running or waiting for a retry, and returns the outcome of its earlier attempts.
func (t *term) start(ctx context.Context, id task, do func(context.Context) error) failure {
	if !t.active[id] { // a task that was active when the view was taken may have just finished, and must not be repeated based on that stale view
		t.tasks.Start(ctx, tasks.Task[task]{Key: id, Rest: busyInterval, Do: func(ctx context.Context) error { return t.attempt(ctx, id, do) }})
	}
	return t.failed()[id]
}

// attempt runs a task once and records the outcome.
func (t *term) attempt(ctx context.Context, id task, do func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	err := do(ctx)
	f := failure{last: time.Now(), err: err}
	t.mu.Lock()
	defer t.mu.Unlock()
	if err != nil && !errors.As(err, new(postponed)) && !errors.Is(err, context.Canceled) && !errors.Is(err, &topology.Error{Code: topology.CodeStale}) {
		if f.first = cmp.Or(t.failures[id].first, f.last); f.first == f.last {
			t.log.Warn("step failed; retrying", "step", cmp.Or(id.text, id.chore), "error", err)
		}
	}
	if t.failures[id] = f; err == nil {
		delete(t.failures, id)
	}
	return err
}

// failed returns the tasks whose last attempt failed, and forgets those that are no longer retried.
func (t *term) failed() map[task]failure {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.failures, func(id task, f failure) bool { return !t.active[id] && time.Since(f.last) > 3*retryAfter })
	return maps.Clone(t.failures)
}

// plan returns the planner's next round, and a list of the new steps and those still running. Groups with a running step are marked
// as busy in c.
func (t *term) plan(c plan.Cluster) (next plan.Round, steps []task) {
	running := slices.DeleteFunc(slices.Collect(maps.Keys(t.active)), func(id task) bool { return id.chore != "" })
	slices.SortFunc(running, func(a, b task) int { return a.Group - b.Group })
	for i, g := range c.Groups {
		c.Groups[i].Busy = slices.ContainsFunc(running, func(id task) bool { return id.Group == g.ID })
	}
	next = plan.Next(c)
	for _, step := range next.Steps {
		if id := (task{Step: step, text: c.Describe(step)}); !t.active[id] {
			steps = append(steps, id)
		}
	}
	return next, append(running, steps...)
}

// takeSteps starts the steps and describes them in p. A slow or failing step does not delay other groups.
func (t *term) takeSteps(ctx context.Context, v View, c plan.Cluster, steps []task, p *Progress) {
	for _, id := range steps {
		if s := t.cfg.Store.State(); s.Fleet.Revision != v.State.Fleet.Revision || !s.Settings.Bool("server-automation") {
			p.Activity = append(p.Activity, Updating)
			return
		}
		do := func(ctx context.Context) error { return t.execute(ctx, v, c, id.Step) }
		if id.Action != plan.Create && id.Action != plan.Restart {
			t.start(ctx, id, do)
		} else if time.Since(t.failed()[id].last) >= retryAfter {
			// Create and Restart only commit a change, so run them synchronously. The next plan must see the capacity that they
			// use, and that a full sync has begun.
			_ = t.attempt(ctx, id, do)
		}
		text, f := id.text, t.failed()[id]
		if f.err != nil {
			text = fmt.Sprintf("%s: %v", text, f.err)
		}
		if f.first.IsZero() || f.last.Sub(f.first) < blockedAfter {
			p.Activity = append(p.Activity, text)
			continue
		}
		p.Blocked = append(p.Blocked, text)
		if v.failsTask(c.SiteOf(id.Step)) && f.last.Sub(f.first) > failAfter {
			_ = t.endTask(ctx, v.State.Fleet.Layout, topology.JobFailed, text) // the next round retries
		}
	}
}
