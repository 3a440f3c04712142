// Package migrate migrates slots between groups of stock redis-servers while clients keep reading and writing. It runs on the
// leader, where it drives each job through its steps, copies the keys and reports progress. It has no persistent state of its own,
// so a new leader resumes from the replicated state.
//
// The source is the group that slots leave, and the target is the group that receives them. DESIGN.md describes the steps of a
// migration, and SAFETY.md the failure that each rule prevents.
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

// Config configures a Controller.
type Config struct {
	Store tasks.Store
	// Name is this node's ID.
	Name string
	// Dir holds temporary files with key names. The default is the system's temporary directory.
	Dir string
	// StoredAt reports whether a takeover by a site would find the table of an epoch. It is required if the cluster has a standby.
	StoredAt func(ctx context.Context, site string, epoch uint64) bool
	// ChangeDelay, if set, estimates how long a change takes to reach every node. A cutover waits while that exceeds its timeout.
	ChangeDelay func() time.Duration
	// Stale, if set, reports whether a replica is far behind although its link is up. A migration does not wait for such a replica.
	Stale func(addr string) bool
	// Logger may be nil.
	Logger *slog.Logger
	// ReportEvery is the interval at which progress is written to the replicated state.
	ReportEvery time.Duration
	// Backoff is the delay after a step's first failure. It doubles up to MaxBackoff.
	Backoff, MaxBackoff time.Duration
	// DialTimeout bounds connecting to a server. CallTimeout bounds one pipeline of requests and replies, which may include a 512
	// MB value.
	DialTimeout, CallTimeout time.Duration
}

// DefaultConfig returns the default settings. The caller must set Store and Name.
func DefaultConfig() Config {
	return Config{
		ReportEvery: 3 * time.Second, Backoff: 200 * time.Millisecond, MaxBackoff: 15 * time.Second,
		DialTimeout: 3 * time.Second, CallTimeout: 60 * time.Second,
	}
}

// Validate returns an error that lists every invalid field, or nil.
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

// Controller migrates slots while this node is the leader.
type Controller struct {
	cfg   Config
	store tasks.Store
	log   *slog.Logger

	moved   moved
	yield   yield
	awaited awaited

	mu       sync.Mutex
	progress map[uint64]*jobProgress // by job
}

// New validates cfg and returns a Controller. Call Run to start it.
func New(cfg Config) (*Controller, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("migrate: %w", err)
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	return &Controller{
		cfg: cfg, store: cfg.Store, log: cfg.Logger.With("component", "migrate"), progress: map[uint64]*jobProgress{}, yield: yield{ended: make(chan struct{}, 1)},
	}, nil
}

// Run executes the jobs in the replicated state until ctx is done, and returns after all its goroutines have exited. It should run
// only on the leader, but is harmless on a node that has lost leadership without noticing.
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
	r.tasks.Run(ctx, r.start, changed, c.yield.ended)
}

// propose submits a state change and returns its epoch. A rejected command is returned as an error.
func (c *Controller) propose(ctx context.Context, body topology.Body) (uint64, error) {
	return c.proposeAt(ctx, time.Now().UnixMilli(), body)
}

func (c *Controller) proposeAt(ctx context.Context, at int64, body topology.Body) (uint64, error) {
	outcome, err := c.store.Propose(ctx, topology.Command{Who: "mover of " + c.cfg.Name, Body: body, At: at})
	if err == nil {
		err = outcome.Err()
	}
	return outcome.Epoch, err
}
