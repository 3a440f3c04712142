package failover

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"strings"
	"sync"
	"time"

	"codis/migrate/position"
	"codis/migrate/probe"
	"codis/migrate/tasks"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// reconciler manages one group during one leadership term. It calls decide whenever the group's inputs change, and executes the
// resulting actions. Groups share no mutable state, so a slow step in one does not delay the others.
type reconciler struct {
	c     *Controller
	group int
	tasks *tasks.Runner[key]
	// heartbeats is used only by stepHeartbeat.
	heartbeats heartbeatWriter

	mu      sync.Mutex // guards the fields below
	current groupState
	// noted holds when each message was last recorded in the history; see noteOnce.
	noted map[string]time.Time
}

// groupState holds the outcomes of this leader's steps for a group, which are not replicated. A new leader
// starts with the zero value. It is copied by value, and its map and slices are never modified.
type groupState struct {
	// epoch is the group's epoch, and since is when this leader first saw it. Earlier probes are ignored.
	epoch uint64
	since time.Time
	// alarms were raised by the last decision.
	alarms []Alarm
	// result is the outcome of the promotion with the epoch resultEpoch.
	result      Result
	resultEpoch uint64
	// failure is the reason why the last promotion failed or could not start.
	failure string
	// failing holds the steps, other than promotions, whose last attempt failed.
	failing map[key]failing
	// relievedAt is when the last attempt to replace an unfit master ended.
	relievedAt time.Time
	waiting    waiting
	guard      guard
	saves      saveCount
	// written is the last heartbeat that was written after client writes.
	written position.Heartbeat
	// servers is keyed by address.
	servers map[string]serverState
}

// serverState is the part of groupState that concerns one server.
type serverState struct {
	rewrite  rewrite
	repair   repair
	rejoin   rejoin
	foreign  foreignProcess
	compared comparison
	lock     lock
	syncs    syncSeries
}

func newReconciler(c *Controller, group int) *reconciler {
	return &reconciler{
		c: c, group: group, noted: map[string]time.Time{},
		heartbeats: heartbeatWriter{conns: map[string]*resp.Client{}, deficits: map[string]deficit{}},
		tasks:      tasks.New[key](tasks.Config{Tick: c.cfg.Tick, Backoff: c.cfg.Backoff, MaxBackoff: c.cfg.MaxBackoff}),
	}
}

func (r *reconciler) state() groupState {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.current
}

// update modifies the state atomically and returns the result. change must not block or have other effects.
func (r *reconciler) update(change func(*groupState)) groupState {
	r.mu.Lock()
	defer r.mu.Unlock()
	change(&r.current)
	return r.current
}

func (r *reconciler) server(addr string) serverState { return r.state().servers[addr] }

func (r *reconciler) updateServer(addr string, change func(*serverState)) {
	r.update(func(st *groupState) { st.setServer(addr, change) })
}

func (st *groupState) setServer(addr string, change func(*serverState)) {
	server, servers := st.servers[addr], map[string]serverState{}
	change(&server)
	maps.Copy(servers, st.servers)
	servers[addr], st.servers = server, servers
}

// observe records a change of the group's epoch, and drops the state of completed rejoins and detached servers.
func (st *groupState) observe(g topology.Group, seen map[string]probe.Health, now time.Time) {
	if st.epoch != g.Epoch {
		st.epoch, st.since, st.servers = g.Epoch, now, maps.Clone(st.servers)
		maps.DeleteFunc(st.servers, func(addr string, _ serverState) bool { return indexOf(g, addr) < 0 })
	}
	for addr, server := range st.servers {
		if j, h := server.rejoin, seen[addr]; j.cleared && h.LinkUp && h.Follows == j.master.addr && h.At.After(j.at) {
			st.setServer(addr, func(s *serverState) { s.rejoin = rejoin{} })
		}
	}
}

// run reconciles the group until it is deleted or ctx is done.
func (r *reconciler) run(ctx context.Context) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	r.tasks.Run(ctx, func(ctx context.Context) {
		if s := r.c.store.State(); s.Groups[r.group].ID == r.group {
			r.reconcile(ctx, s)
		} else {
			stop()
		}
	})
	r.heartbeats.close()
	r.c.mu.Lock()
	defer r.c.mu.Unlock()
	delete(r.c.groups, r.group)
	return nil
}

// reconcile makes one decision, and starts the actions that are neither running nor delayed.
func (r *reconciler) reconcile(ctx context.Context, s *topology.State) {
	g, o := s.Groups[r.group], view{seen: r.c.cfg.Watcher.Snapshot(), reports: *r.c.reports.Load(), now: time.Now()}
	o.groupState = r.update(func(st *groupState) { st.observe(g, o.seen, o.now); st.countSyncs(s, g, o.seen, o.now) })
	actions, alarms := decide(s, g, o)
	r.update(func(st *groupState) { st.alarms = alarms })
	for _, a := range actions {
		r.tasks.Start(ctx, tasks.Task[key]{Key: a.key(), Input: a.input, Rest: a.step.rest(r.c.cfg), Do: func(ctx context.Context) error { return r.execute(ctx, a) }})
	}
}

// execute runs one action, and remembers why a promotion failed.
func (r *reconciler) execute(ctx context.Context, a action) error {
	err := steps[a.step].do(r, ctx, a)
	if errors.Is(err, errHeld) {
		err = nil // reported by an alarm
	}
	failure := ""
	if err != nil && ctx.Err() == nil && !errors.Is(err, tasks.ErrStale) {
		failure = err.Error()
		r.c.log.Warn("group maintenance step failed; retrying", "group", r.group, "step", steps[a.step].name, "server", a.addr, "error", err)
	}
	r.update(func(st *groupState) {
		if st.noteOutcome(a, failure, time.Now()); a.key() == promotionKey {
			st.failure = failure
		}
	})
	return err
}

// stale wraps an error in tasks.ErrStale if it was caused by a concurrent state change.
func stale(err error) error {
	if errors.Is(err, &topology.Error{Code: topology.CodeStale}) || errors.Is(err, &topology.Error{Code: topology.CodeBusy}) {
		return errors.Join(tasks.ErrStale, err)
	}
	return err
}

// noteOnce records a message about a subject in the history, unless it was recorded in the last ten minutes. Messages that differ
// only in digits count as equal.
func (r *reconciler) noteOnce(ctx context.Context, subject string, level slog.Level, text string) {
	key := subject + " " + strings.Map(func(c rune) rune {
		if c >= '0' && c <= '9' {
			return -1
		}
		return c
	}, text)
	r.mu.Lock()
	maps.DeleteFunc(r.noted, func(_ string, at time.Time) bool { return time.Since(at) >= 10*time.Minute })
	_, recent := r.noted[key]
	if !recent {
		r.noted[key] = time.Now()
	}
	r.mu.Unlock()
	if !recent {
		r.c.note(ctx, r.group, level, text)
	}
}
