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
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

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
	// Reconfigured is probe.Prober.Reconfigured. It may be nil.
	Reconfigured func(addrs ...string)
	// Poll returns the voters' current reports. It must not block.
	Poll func() probe.Poll
	// Accounts returns the nodes' write counts for former masters, by node ID. It may be nil, and must not block.
	Accounts func() map[string]Accounts
	// Keep stores a copy of a server's data and returns its location, which is empty if it finds that the master has all of that
	// data. It may be slow. If Keep is nil, no copies are stored.
	Keep func(context.Context, Overwrite) (location string, err error)
	// Name is this node's ID.
	Name string
	// Logger may be nil.
	Logger *slog.Logger
	// Reported, if not nil, is signaled when the result of Poll or Accounts may have changed.
	Reported <-chan struct{}

	// Tick is the maximum interval between two decisions for a group. VotesEvery is the maximum interval between two calls of Poll.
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

	mu     sync.Mutex          // guards the fields below
	groups map[int]*reconciler // nil unless this node is the leader
	begun  chan struct{}       // closed while groups is non-nil

	reports atomic.Pointer[reports]
	// turn holds a value while a remote replica is in a full synchronization.
	turn chan struct{}
	// handOvers holds a value for each switchover to the primary site that is in progress.
	handOvers chan struct{}
}

// reports holds the information that the nodes send with their lease renewals. All groups share one snapshot.
type reports struct {
	poll probe.Poll
	// leader is this node's ID.
	leader string
	// masters are the masters of the groups that own slots.
	masters []string
	// accounts holds the nodes' write counts for former masters, by node ID.
	accounts map[string]Accounts
}

// New returns a Controller, which is idle until Run is called.
func New(cfg Config) (*Controller, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("failover: %w", err)
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	return &Controller{
		begun: make(chan struct{}), turn: make(chan struct{}, 1), handOvers: make(chan struct{}, maxHandOvers),
		cfg: cfg, store: cfg.Store, log: cfg.Logger.With("component", "failover"),
	}, nil
}

// Run reconciles the groups until ctx is done, and waits for its steps to finish. Call it on the leader. It is safe on a deposed
// leader, because all role changes are fenced.
func (c *Controller) Run(ctx context.Context) {
	c.mu.Lock()
	c.groups = map[int]*reconciler{}
	close(c.begun)
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		c.groups, c.begun = nil, make(chan struct{})
		c.mu.Unlock()
	}()
	changed, endChanged := c.store.Subscribe()
	defer endChanged()
	probed, endProbed := c.cfg.Watcher.Subscribe()
	defer endProbed()
	runner := tasks.New[int](tasks.Config{Tick: c.cfg.VotesEvery, Backoff: c.cfg.Backoff, MaxBackoff: c.cfg.MaxBackoff})
	last := inputs{state: topology.NewState(), reports: &reports{}}
	runner.Run(ctx, func(ctx context.Context) {
		now := c.readInputs(last)
		c.reports.Store(now.reports)
		for id := range now.state.Groups {
			r := c.reconcilerOf(id)
			runner.Start(ctx, tasks.Task[int]{Key: id, Do: r.run})
			if now.changed(last, id) {
				r.tasks.Wake()
			}
		}
		last = now
	}, changed, probed, c.cfg.Reported)
}

// inputs is a snapshot of everything outside the controller that its decisions depend on.
type inputs struct {
	state *topology.State
	seen  map[string]probe.Health
	*reports
}

func (c *Controller) readInputs(last inputs) inputs {
	now := inputs{c.store.State(), c.cfg.Watcher.Snapshot(), &reports{poll: c.cfg.Poll(), leader: c.cfg.Name, masters: last.masters}}
	if now.state != last.state {
		now.masters = masters(now.state)
	}
	if c.cfg.Accounts != nil {
		now.accounts = c.cfg.Accounts()
	}
	return now
}

// changed reports whether a group needs a new decision: its record, the settings or a probe of its servers has changed, or the
// nodes are reporting on its current or former master.
func (now inputs) changed(last inputs, group int) bool {
	g := now.state.Groups[group]
	if now.state != last.state && !(reflect.DeepEqual(g, last.state.Groups[group]) && maps.Equal(now.state.Settings, last.state.Settings)) {
		return true
	}
	for _, server := range g.Servers {
		if !now.seen[server.Addr].AliveAt.Equal(last.seen[server.Addr].AliveAt) || now.seen[server.Addr].Failures != last.seen[server.Addr].Failures {
			return true
		}
	}
	return now.poll.Mentions(g.Master) || slices.ContainsFunc(g.Forks, func(f topology.Fork) bool { return f.AtMost == nil })
}

// reconcilerOf returns a group's reconciler, creating it if necessary. It returns nil on followers.
func (c *Controller) reconcilerOf(group int) *reconciler {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.groups != nil && c.groups[group] == nil {
		c.groups[group] = newReconciler(c, group)
	}
	return c.groups[group]
}

// Alarms returns the problems that need an operator, ordered by group. It returns nil on followers.
func (c *Controller) Alarms() (alarms []Alarm) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(c.store.State().Groups)) {
		if r := c.groups[id]; r != nil {
			alarms = append(alarms, r.state().alarms...)
		}
	}
	return alarms
}

// Held reports whether a server is blocked from replicating until an operator acts.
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
