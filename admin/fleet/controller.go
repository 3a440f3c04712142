// Package fleet reconciles the managed servers with the desired layout, on the leader. Package plan chooses the steps,
// package supervisor runs the processes, and package failover assigns all roles. Package admin submits requests.
package fleet

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"codis/admin/fleet/plan"
	"codis/admin/fleet/supervisor"
	"codis/migrate/probe"
	"codis/migrate/tasks"
	"codis/raftstore"
	"codis/raftstore/topology"
)

const (
	// Author is the author of the controller's changes and jobs.
	Author = "server automation"

	busyInterval = 100 * time.Millisecond
	idleInterval = time.Second
	stepTimeout  = time.Minute
	// A failed step is retried after retryAfter. If it keeps failing, it is reported as blocked after blockedAfter, and its task
	// fails after failAfter.
	blockedAfter = 5 * time.Second
	retryAfter   = time.Second
	failAfter    = 30 * time.Second
	// stallAfter is how long a full sync may delay the syncs of other groups.
	stallAfter = time.Hour
)

// Operations are the admin operations that the controller uses, with their usual checks.
type Operations struct {
	AddGroup func(ctx context.Context, master topology.ManagedServer) error
	// Promote performs a switchover to m, and records the reason in the history.
	Promote func(ctx context.Context, m topology.ManagedServer, reason string) error
	// Replace makes an empty server the master of its group.
	Replace func(context.Context, topology.ManagedServer) error
	// Rebalance assigns the slots or starts a job, and reports whether they were already distributed.
	Rebalance func(context.Context, topology.Task) (balanced bool, err error)
}

// Config holds the dependencies of a Controller.
type Config struct {
	Store *raftstore.Store
	// Reports returns the last reports of the nodes that have a lease, without blocking. Survey requests new ones.
	Reports func() map[string]supervisor.Report
	Survey  func(context.Context) map[string]supervisor.Report
	Health  func() map[string]probe.Health
	// Held reports whether the failover controller is deliberately keeping a server from replicating. It may be nil, and must not
	// block.
	Held func(addr string) bool
	// Probe requests an immediate probe of servers.
	Probe  func(addrs ...string)
	Logger *slog.Logger
}

// Controller manages the fleet of servers. It accepts layout requests at any time, and carries them out while Run is running.
type Controller struct {
	cfg Config
	log *slog.Logger
	// trial is held while SetConfig tests a setting.
	trial    sync.Mutex
	progress atomic.Pointer[Progress]
	// attended is the time of the last AttendRestore.
	attended atomic.Pointer[time.Time]
}

// Progress is the outcome of the last reconciliation round.
type Progress struct {
	// Activity lists the steps in progress and the pending conditions. Blocked lists the problems that need an operator.
	Activity, Blocked []string
	gone              map[string]bool
}

// New returns a Controller.
func New(cfg Config) *Controller {
	return &Controller{cfg: cfg, log: cfg.Logger.With("component", "fleet")}
}

// Progress returns the outcome of the last reconciliation round, or the zero value on a follower.
func (c *Controller) Progress() Progress {
	if p := c.progress.Load(); p != nil {
		return *p
	}
	return Progress{}
}

// View returns the current view. Only the leader has reports.
func (c *Controller) View() View {
	return View{State: c.cfg.Store.State(), Reports: c.cfg.Reports(), Health: c.cfg.Health(), gone: c.Progress().gone, held: c.cfg.Held}
}

// term is the controller's state during one leadership term. It need not survive a leader change, which merely restarts its timers.
type term struct {
	*Controller
	ops   Operations
	began time.Time
	// The down and unready maps record since when each server has been down or not ready, by server ID.
	down, unready map[string]time.Time
	// awaited holds the time at which the wait for each node started, by node ID.
	awaited map[string]time.Time
	// failedStarts records failed server starts by address, so that the next attempt uses another port.
	failedStarts map[string]failedStart
	// primaryIdle is since when the running task has had work only at other sites, or zero.
	primaryIdle time.Time

	tasks *tasks.Runner[task]
	// active holds the tasks that were running just before the current view was taken.
	active map[task]bool

	mu       sync.Mutex // guards failures
	failures map[task]failure
}

type failedStart struct {
	node, reason string
	task         uint64
	at           time.Time
}

// Run reconciles until ctx is done. The caller must cancel ctx when leadership is lost.
func (c *Controller) Run(ctx context.Context, ops Operations) {
	changed, unsubscribe := c.cfg.Store.Subscribe()
	defer unsubscribe()
	defer c.progress.Store(nil)
	t := &term{Controller: c, ops: ops, began: time.Now(), failedStarts: map[string]failedStart{}, failures: map[task]failure{},
		tasks: tasks.New[task](tasks.Config{Tick: idleInterval, Backoff: retryAfter, MaxBackoff: retryAfter})}
	soon := time.AfterFunc(busyInterval, t.tasks.Wake) // poll, because new reports and probe results trigger no notification
	defer soon.Stop()
	t.tasks.Run(ctx, func(ctx context.Context) {
		if c.cfg.Store.State().Fleet.Revision == 0 {
			return
		}
		t.active = t.tasks.Active()
		v := t.observe(c.View(), time.Now())
		p := t.round(ctx, v)
		p.gone = v.gone
		c.progress.Store(&p)
		if len(p.Activity) > 0 {
			soon.Reset(busyInterval)
		}
	}, changed)
}

// observe updates the per-server timers, and returns v with the servers marked that have been down or syncing for too long.
func (t *term) observe(v View, now time.Time) View {
	v.gone, v.stalled, v.failures = map[string]bool{}, map[string]bool{}, map[string]string{}
	down, unready := map[string]time.Time{}, map[string]time.Time{}
	grace, away := v.State.Settings.Duration("server-replace-after"), v.away()
	for _, m := range v.State.Fleet.Servers {
		h, status := v.Health[m.Addr], v.Status(m)
		if m.Phase != topology.ServerMember || v.Condition(m) == plan.Ready || away[v.siteOf(m)] {
			continue
		}
		unready[m.ID] = cmp.Or(t.unready[m.ID], now)
		diskFull := v.Reports[m.Node].DiskFull // the server may run, but cannot finish a sync
		v.stalled[m.ID] = diskFull || now.Sub(unready[m.ID]) > stallAfter
		// A crash loop does not reset the timer, but a running process is never replaced for being slow or loading.
		failed := diskFull || !h.State.Alive() && status.PID == 0
		if failed || status.Error != "" {
			down[m.ID] = cmp.Or(t.down[m.ID], now)
			v.gone[m.ID] = failed && grace > 0 && now.Sub(down[m.ID]) > grace
		}
		if h.State.Alive() && now.Sub(unready[m.ID]) < 5*time.Second {
			t.cfg.Probe(m.Addr, v.State.Groups[m.Group].Master)
		}
	}
	t.down, t.unready = down, unready
	for addr, f := range t.failedStarts {
		if age := now.Sub(f.at); age > 10*failAfter {
			delete(t.failedStarts, addr)
		} else if age < failAfter && f.task == v.State.Fleet.Task.ID {
			v.failures[f.node] = f.reason
		}
	}
	return v
}

// round runs one reconciliation round: it records completed work, and then starts the steps that are safe now. The steps are
// cancelled when leadership ends.
func (t *term) round(leading context.Context, v View) (p Progress) {
	ctx, cancel := context.WithTimeout(leading, stepTimeout)
	defer cancel()
	s := v.State
	if time.Since(t.began) < s.Settings.Duration("lease") && len(v.Reports) < len(s.Nodes) {
		return Progress{Activity: []string{"the new leader is collecting reports"}}
	}
	if moved, err := t.adopt(ctx, v); moved || err != nil {
		return Progress{Activity: []string{updating(err)}}
	}
	if err := t.track(ctx, v); err != nil || t.cfg.Store.State().Fleet.Revision != s.Fleet.Revision {
		return Progress{Activity: []string{updating(err)}}
	}
	if !s.Settings.Bool("server-automation") {
		return Progress{Blocked: []string{errPaused.Message + "; " + errPaused.Hint}}
	}
	p.Activity = t.expireAwaited(ctx, s, time.Now())
	if err := t.dispose(leading, v); err != nil {
		p.Activity = append(p.Activity, err.Error())
	}
	if !slices.Equal(t.cfg.Store.State().Fleet.Servers, s.Fleet.Servers) {
		return Progress{Activity: []string{updating(nil)}}
	}
	if s.Fleet.Task.Restoring() {
		return Progress{Activity: t.restore(ctx, v)}
	}
	c := v.cluster()
	if s.Fleet.Task.Running() && s.Fleet.Task.Kind == topology.TaskRecreate {
		f := t.start(leading, task{chore: "recreate"}, func(ctx context.Context) error { return t.recreate(ctx, v, c) })
		return Progress{Activity: []string{updating(f.err)}}
	}
	next, steps := t.plan(c)
	t.takeSteps(leading, v, c, steps, &p)
	p.Activity = append(p.Activity, next.Waiting...)
	for _, id := range slices.Sorted(maps.Keys(s.Fleet.Drains)) {
		if site := v.siteOfNode(id); c.Away[site] && !v.Drained(id) {
			p.Blocked = append(p.Blocked, fmt.Sprintf("the drain of node %s waits for site %s, which is unreachable", id, site))
		}
	}
	if len(next.NoRoom) > 0 && len(steps) == 0 && !slices.ContainsFunc(c.Machines, func(m plan.Machine) bool { return m.Stopping > 0 && m.Problem == "" }) {
		p.Blocked = append(p.Blocked, c.Shortage(next.NoRoom))
	}
	if t.outlastsStandby(v, c, steps, time.Now()) || next.Converged() && len(steps) == 0 && (s.Fleet.Task.Running() || s.Fleet.Spread) {
		p.Activity = append(p.Activity, updating(t.endTask(ctx, s.Fleet.Layout, topology.JobDone, "")))
	}
	return p
}

// Updating is the activity text shown between two steps.
const Updating = "updating the layout"

func updating(err error) string {
	if err == nil {
		return Updating
	}
	return err.Error()
}

func (c *Controller) commit(ctx context.Context, command topology.Command) error {
	command.Who = cmp.Or(command.Who, Author)
	outcome, err := c.cfg.Store.Propose(ctx, command)
	if err != nil {
		return err
	}
	return outcome.Err()
}

func (t *term) setLayout(ctx context.Context, l topology.Layout, note string) error {
	return t.commit(ctx, topology.Command{Body: topology.LayoutSet{Layout: l, Note: note}})
}

func (t *term) endTask(ctx context.Context, l topology.Layout, state topology.JobState, reason string) error {
	note := ""
	if l.Spread = false; l.Task.Running() {
		l.Task = l.Task.Ended(state, reason)
		note = strings.TrimSuffix(fmt.Sprintf("%s %s: %s", l.Task.Kind, state, reason), ": ")
		t.log.Info("task ended", "result", note)
	}
	return t.setLayout(ctx, l, note)
}
