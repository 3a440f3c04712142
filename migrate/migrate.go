// Package migrate moves slots from one group of stock redis-servers to another while
// clients go on reading and writing. It runs on the leader: it takes each job of the
// replicated state through its steps, copies the keys, and reports the progress. It stores
// nothing of its own, so a new leader goes on from the replicated state.
//
// DESIGN.md has the steps of a move, and SAFETY.md the failure that each rule guards against.
// In comments the source is the group that slots leave, and the target the group that they go
// to. Main gives the package the replicated state as a tasks.Store, and runs it while this node leads.
package migrate

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"codis/migrate/tasks"
	"codis/raftstore/topology"
)

// Config is what a Controller needs.
type Config struct {
	Store tasks.Store
	// Name is this node's ID.
	Name string
	// Dir holds temporary files with key names. The default is the system's temporary directory.
	Dir string
	// Logger may be nil.
	Logger *slog.Logger
	// ReportEvery is how often progress is put into the replicated state.
	ReportEvery time.Duration
	// Backoff is the wait after a step's first failure; it doubles up to MaxBackoff.
	Backoff, MaxBackoff time.Duration
	// DialTimeout bounds the making of a connection. CallTimeout bounds the exchange of one
	// batch of requests and replies, in which a single value may have 512 MB.
	DialTimeout, CallTimeout time.Duration
}

// DefaultConfig returns a Config that lacks only Store and Name.
func DefaultConfig() Config {
	return Config{
		ReportEvery: 3 * time.Second, Backoff: 200 * time.Millisecond, MaxBackoff: 15 * time.Second,
		DialTimeout: 3 * time.Second, CallTimeout: 60 * time.Second,
	}
}

// Validate returns an error that lists everything that is wrong with c, or nil.
func (c Config) Validate() error {
	var errs []error
	if c.Store == nil {
		errs = append(errs, errors.New("no store"))
	}
	if c.Name == "" {
		errs = append(errs, errors.New("no name"))
	}
	for name, d := range map[string]time.Duration{
		"ReportEvery": c.ReportEvery, "Backoff": c.Backoff, "MaxBackoff": c.MaxBackoff,
		"DialTimeout": c.DialTimeout, "CallTimeout": c.CallTimeout,
	} {
		if d <= 0 {
			errs = append(errs, fmt.Errorf("%s is %s", name, d))
		}
	}
	return errors.Join(errs...)
}

// Controller moves slots while this node leads.
type Controller struct {
	cfg   Config
	store tasks.Store
	log   *slog.Logger

	moved moved

	mu       sync.Mutex
	progress map[uint64]*jobProgress // by job
}

// New checks cfg and returns a Controller, which does nothing before Run.
func New(cfg Config) (*Controller, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("migrate: %w", err)
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	return &Controller{
		cfg: cfg, store: cfg.Store, log: cfg.Logger.With("component", "migrate"), progress: map[uint64]*jobProgress{},
	}, nil
}

// Run works on the jobs of the replicated state until ctx ends. It returns when everything
// that it has started has ended. It is meant for the leader. A node that has lost the
// leadership and does not know it yet may still run it: that does no harm.
func (c *Controller) Run(ctx context.Context) {
	r := newRun(c)
	defer r.indexes.prune(&topology.State{})
	c.mu.Lock()
	c.progress = map[uint64]*jobProgress{}
	c.mu.Unlock()
	changed, unsubscribe := c.store.Subscribe()
	defer unsubscribe()
	var report sync.WaitGroup
	defer report.Wait()
	report.Go(func() { r.report(ctx) })
	r.tasks.Run(ctx, r.start, changed)
}

// propose proposes a change of the replicated state and returns its epoch. A refusal is
// returned as an error.
func (c *Controller) propose(ctx context.Context, body topology.Body) (uint64, error) {
	outcome, err := c.store.Propose(ctx, topology.Command{Who: "mover of " + c.cfg.Name, Body: body, At: time.Now().UnixMilli()})
	if err == nil {
		err = outcome.Err()
	}
	return outcome.Epoch, err
}
