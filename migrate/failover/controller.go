// Package failover provides high availability for groups. On the leader, a Controller promotes a replica when a master fails or an
// operator requests it, and keeps all other servers in their configured roles. Admin operations use CheckAttach and BeginFollow to
// add servers to groups. Failure detection is left to package probe.
package failover

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"codis/migrate/position"
	"codis/migrate/probe"
	"codis/migrate/tasks"
	"codis/raftstore/topology"
)

// Watcher provides this node's probe results; *probe.Prober implements it. Its methods are called concurrently and must not block.
type Watcher interface {
	Snapshot() map[string]probe.Health
	Subscribe() (<-chan struct{}, func())
	// Look requests an immediate probe of the servers.
	Look(addrs ...string)
}

// Config holds the dependencies and timeouts of a Controller.
type Config struct {
	Store   tasks.Store
	Watcher Watcher
	// Poll returns the voters' current reports. It must not block.
	Poll func() probe.Poll
	// Accounts returns the nodes' write counts for former masters, by node ID. It may be nil, and must not block.
	Accounts func() map[string]Accounts
	// Keep stores a copy of a server's data and returns its location. It may take long. If it is nil, no copies are kept.
	Keep func(context.Context, Overwrite) (location string, err error)
	// Name is this node's ID.
	Name string
	// Logger may be nil.
	Logger *slog.Logger
	// Tick is the interval at which groups are checked when nothing changes. VotesEvery is the interval at which Poll is checked
	// for unreachable servers.
	Tick, VotesEvery time.Duration
	// StepTimeout bounds one exchange with a server while clients may be waiting.
	StepTimeout time.Duration
	// Backoff is the delay after a first failure. It doubles up to MaxBackoff.
	Backoff, MaxBackoff time.Duration
	// CareEvery is the minimum interval between two automatic role changes of one server process.
	CareEvery time.Duration
}

// DefaultConfig returns the default timeouts. The caller must set Store, Watcher, Poll and Name.
func DefaultConfig() Config {
	return Config{
		Tick: time.Second, VotesEvery: 100 * time.Millisecond, StepTimeout: 2 * time.Second,
		Backoff: 200 * time.Millisecond, MaxBackoff: 10 * time.Second, CareEvery: 10 * time.Second,
	}
}

func (c Config) accounts() map[string]Accounts {
	if c.Accounts == nil {
		return nil
	}
	return c.Accounts()
}

// Validate returns all problems of the configuration as one error.
func (c Config) Validate() error {
	var errs []error
	for what, missing := range map[string]bool{"store": c.Store == nil, "watcher": c.Watcher == nil, "poll": c.Poll == nil, "name": c.Name == ""} {
		if missing {
			errs = append(errs, errors.New("no "+what))
		}
	}
	for name, d := range map[string]time.Duration{
		"Tick": c.Tick, "VotesEvery": c.VotesEvery, "StepTimeout": c.StepTimeout, "Backoff": c.Backoff, "MaxBackoff": c.MaxBackoff, "CareEvery": c.CareEvery,
	} {
		if d <= 0 {
			errs = append(errs, fmt.Errorf("%s is %s", name, d))
		}
	}
	return errors.Join(errs...)
}

// Controller performs failovers and switchovers, and keeps servers in their configured roles. It holds no state that the next
// leader would need.
type Controller struct {
	cfg   Config
	store tasks.Store
	log   *slog.Logger

	mu     sync.Mutex    // guards the fields below
	run    *run          // nil unless this node is the leader
	begun  chan struct{} // closed while run is set
	alarms []Alarm
}

// New returns a Controller, which is idle until Run is called.
func New(cfg Config) (*Controller, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("failover: %w", err)
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	return &Controller{begun: make(chan struct{}), cfg: cfg, store: cfg.Store, log: cfg.Logger.With("component", "failover")}, nil
}

// Run reconciles the groups until ctx is done, and waits for its steps to finish. Call it on the leader. It is safe on a deposed
// leader, because all role changes are fenced.
func (c *Controller) Run(ctx context.Context) {
	r := newRun(c)
	c.mu.Lock()
	c.run = r
	close(c.begun)
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		c.run, c.alarms, c.begun = nil, nil, make(chan struct{})
		c.mu.Unlock()
	}()
	changed, endChanged := c.store.Subscribe()
	defer endChanged()
	seen, endSeen := c.cfg.Watcher.Subscribe()
	defer endSeen()
	var votes sync.WaitGroup
	votes.Go(func() { r.watchVotes(ctx) })
	r.tasks.Run(ctx, r.start, changed, seen)
	votes.Wait()
	for _, m := range r.markers {
		m.close()
	}
}

// watchVotes wakes the runner while any voter reports an unreachable server.
func (r *run) watchVotes(ctx context.Context) {
	ticker := time.NewTicker(r.c.cfg.VotesEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		if slices.ContainsFunc(r.c.cfg.Poll().Votes, func(v probe.Vote) bool { return len(v.Down) > 0 }) {
			r.tasks.Wake()
		}
	}
}

// Alarms returns the problems that need an operator. It returns nil on followers.
func (c *Controller) Alarms() []Alarm {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.alarms
}

// Held reports whether a server is kept from replicating until an operator acts.
func (c *Controller) Held(addr string) bool {
	return slices.ContainsFunc(c.Alarms(), func(a Alarm) bool {
		return a.Server == addr && slices.Contains([]string{"foreign-data", "resync-blocked", "replica-incompatible"}, a.Code)
	})
}

// propose commits a command and returns its epoch. A rejected command is returned as an error.
func (c *Controller) propose(ctx context.Context, command topology.Command) (uint64, error) {
	if command.Who == "" {
		command.Who = "leader " + c.cfg.Name
	}
	command.At = time.Now().UnixMilli()
	outcome, err := c.store.Propose(ctx, command)
	if err == nil {
		err = outcome.Err()
	}
	return outcome.Epoch, err
}

// note logs a message and records it in the history.
func (c *Controller) note(ctx context.Context, group int, level slog.Level, text string) {
	c.log.Log(ctx, level, "group event", "group", group, "note", text)
	if _, err := c.propose(ctx, topology.Command{Body: topology.GroupNote{Group: group, Text: text}}); err != nil && ctx.Err() == nil {
		c.log.Warn("cannot write a history entry", "group", group, "error", err)
	}
}

// run is the state of a Controller during one leadership term.
type run struct {
	c     *Controller
	tasks *tasks.Runner[key]

	mu sync.Mutex // guards what follows
	// since is when each group was first seen with its present epoch. What was
	// observed before that does not count.
	since map[int]firstSeen
	// results are the results of promotions, by epoch, for those who wait for them.
	results map[uint64]Result
	// failed says why the last promotion of a group failed, or could not begin.
	failed map[int]string
	// noted is when a line was last written into the history; see noteOnce.
	noted map[string]time.Time
	// markers write the heartbeats. written has the last one that followed writes.
	markers map[int]*heartbeatWriter
	written map[int]position.Heartbeat
	// waiting says why a restarted master is not used.
	waiting map[int]waiting
	// The next four are by server address.
	rewrites map[string]rewrite
	repairs  map[string]repair
	rejoins  map[string]rejoin
	foreign  map[string]foreignProcess
	// compared has the last comparison of a replica's contents with its master's, by address.
	compared map[string]comparison
	// guards are what has been done for the replicas of each group.
	guards map[int]guard
	// saves has how often each group's master has written its users to a file.
	saves map[int]saveCount
}

// key names a sequence of actions of which only one runs at a time: a group's promotion, or
// the care for one server.
type key struct {
	group int
	addr  string
	// process is set for role changes, so that CareEvery does not delay one after a restart or promotion.
	process process
}

type firstSeen struct {
	epoch uint64
	at    time.Time
}

func newRun(c *Controller) *run {
	return &run{
		c: c, tasks: tasks.New[key](tasks.Config{Tick: c.cfg.Tick, Backoff: c.cfg.Backoff, MaxBackoff: c.cfg.MaxBackoff}), since: map[int]firstSeen{},
		results: map[uint64]Result{}, noted: map[string]time.Time{}, failed: map[int]string{}, guards: map[int]guard{},
		markers: map[int]*heartbeatWriter{}, written: map[int]position.Heartbeat{}, waiting: map[int]waiting{}, rewrites: map[string]rewrite{}, repairs: map[string]repair{},
		compared: map[string]comparison{}, rejoins: map[string]rejoin{}, foreign: map[string]foreignProcess{}, saves: map[int]saveCount{},
	}
}

// start starts all actions that are due and not under way yet.
func (r *run) start(ctx context.Context) {
	s := r.c.store.State()
	o := view{masters: masters(s), seen: r.c.cfg.Watcher.Snapshot(), poll: r.c.cfg.Poll(), accounts: r.c.cfg.accounts(), now: time.Now()}
	var alarms []Alarm
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.rejoins, func(addr string, j rejoin) bool {
		h, listed := o.seen[addr]
		return !listed || j.cleared && h.LinkUp && h.Follows == j.master.addr && h.At.After(j.at)
	})
	for _, id := range slices.Sorted(maps.Keys(s.Groups)) {
		g := s.Groups[id]
		if r.since[id].epoch != g.Epoch {
			r.since[id] = firstSeen{g.Epoch, o.now}
		}
		o.since, o.unguarded = r.since[id].at, r.guards[id].whyNot(g)
		o.waiting, o.rewrites, o.rejoins, o.foreign = r.waiting[id], r.rewrites, r.rejoins, r.foreign
		actions, found := decide(s, g, o)
		for _, a := range actions {
			if text := r.failed[id]; text != "" && a.key() == (key{group: id}) {
				found = append(found, Alarm{Group: id, Code: "failover-failed", Text: text})
			}
			r.startAction(ctx, a)
		}
		for _, alarm := range found {
			if alarm.Notice {
				continue
			}
			r.startAction(ctx, action{step: stepNote, group: id, addr: alarm.Code + alarm.Server, reason: alarm.String(), level: slog.LevelWarn})
		}
		alarms = append(alarms, found...)
	}
	r.forgetLocked(s)
	r.c.mu.Lock()
	r.c.alarms = alarms
	r.c.mu.Unlock()
}

func (r *run) startAction(ctx context.Context, a action) {
	r.tasks.Start(ctx, tasks.Task[key]{Key: a.key(), Rest: a.pause(r.c.cfg), Do: func(ctx context.Context) error { return r.work(ctx, a) }})
}

// forgetLocked drops what belongs to deleted groups.
func (r *run) forgetLocked(s *topology.State) {
	gone := func(id int) bool { _, ok := s.Groups[id]; return !ok }
	maps.DeleteFunc(r.since, func(id int, _ firstSeen) bool { return gone(id) })
	for id, m := range r.markers {
		if gone(id) && !r.tasks.Active()[action{step: stepHeartbeat, group: id}.key()] {
			m.close()
			delete(r.markers, id)
			delete(r.written, id)
		}
	}
	maps.DeleteFunc(r.waiting, func(id int, _ waiting) bool { return gone(id) })
	maps.DeleteFunc(r.guards, func(id int, _ guard) bool { return gone(id) })
	maps.DeleteFunc(r.saves, func(id int, _ saveCount) bool { return gone(id) })
}

// work does one action. It keeps the reason why a promotion failed, for the alarms.
func (r *run) work(ctx context.Context, a action) error {
	err := r.do(ctx, a)
	if errors.Is(err, errHeld) {
		return nil // reported by an alarm
	}
	failed := err != nil && ctx.Err() == nil && !errors.Is(err, tasks.ErrStale)
	if a.key() == (key{group: a.group}) {
		r.mu.Lock()
		delete(r.failed, a.group)
		if failed {
			r.failed[a.group] = err.Error()
		}
		r.mu.Unlock()
	}
	if failed {
		r.c.log.Warn("group maintenance step failed; retrying", "group", a.group, "step", a.step.String(), "server", a.addr, "error", err)
	}
	return err
}

func (r *run) do(ctx context.Context, a action) error {
	switch a.step {
	case stepPromote:
		return r.promotion(ctx, a.group)
	case stepBegin:
		return r.begin(ctx, a)
	case stepRecord:
		_, err := r.c.propose(ctx, topology.Command{ExpectGroupEpoch: a.epoch, Body: topology.ServerUpdate{Group: a.group, Server: a.server}})
		if err == nil && a.reason != "" {
			r.c.note(ctx, a.group, slog.LevelWarn, a.reason)
		}
		return stale(err)
	case stepMaster:
		return r.restoreMaster(ctx, a)
	case stepFollow:
		return r.makeFollow(ctx, a)
	case stepNote:
		r.noteOnce(ctx, key{group: a.group, addr: a.addr}, a.level, a.reason)
		return nil
	case stepBound:
		return r.commitBound(ctx, a)
	case stepForget:
		_, err := r.c.propose(ctx, topology.Command{Body: topology.ForkMeasured{Group: a.group, Epoch: a.fork.Epoch, LostBytes: -1, Note: a.reason}})
		return stale(err)
	case stepGuard:
		err := r.keepGuard(ctx, a)
		if err == nil {
			r.persistRoles(ctx, a)
		}
		return err
	case stepRecover:
		return r.recoverGroup(ctx, a)
	case stepIdentify:
		r.inspectIdentity(ctx, a)
		return nil
	case stepSuspend:
		r.suspend(ctx, a)
		return nil
	case stepDiverged:
		_, err := r.c.propose(ctx, topology.Command{Body: topology.ReplicaDiverged{Group: a.group, Addr: a.addr}})
		return stale(err)
	case stepRepair:
		return r.resync(ctx, a)
	}
	return r.writeHeartbeat(ctx, a)
}

// stale wraps an error in tasks.ErrStale if it was caused by a concurrent state change.
func stale(err error) error {
	if errors.Is(err, &topology.Error{Code: topology.CodeStale}) || errors.Is(err, &topology.Error{Code: topology.CodeBusy}) {
		return errors.Join(tasks.ErrStale, err)
	}
	return err
}

// noteOnce records a message in the history unless it was recorded in the last ten minutes. Messages that differ only in digits
// count as equal.
func (r *run) noteOnce(ctx context.Context, about key, level slog.Level, text string) {
	key := strings.Map(func(c rune) rune {
		if c >= '0' && c <= '9' {
			return -1
		}
		return c
	}, text) + " " + strconv.Itoa(about.group) + " " + about.addr
	r.mu.Lock()
	last, ok := r.noted[key]
	fresh := ok && time.Since(last) < 10*time.Minute
	if !fresh {
		if len(r.noted) > 1000 {
			clear(r.noted)
		}
		r.noted[key] = time.Now()
	}
	r.mu.Unlock()
	if !fresh {
		r.c.note(ctx, about.group, level, text)
	}
}
