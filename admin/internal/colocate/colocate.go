// Package colocate adds and deletes automatic co-location rules on the leader. Package affinity plans the possible rules; this package
// measures their keys, checks the limits and starts the jobs. Package admin calls it, and uses the same measurements and checks for
// the rules of operators. See router/affinity/DESIGN.md.
package colocate

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"codis/admin/internal/warning"
	"codis/migrate"
	"codis/migrate/keyspace"
	"codis/migrate/probe"
	"codis/raftstore/topology"
	"codis/router"
)

// Config holds the dependencies and limits of a Controller. All fields are required.
type Config struct {
	Store Store
	// Mover runs the jobs. The methods of ruleChecker and scheduler are used if it has them, as migrate.Controller does.
	Mover any
	// Measure surveys the keys of a server.
	Measure func(context.Context, keyspace.Survey) (keyspace.Load, error)
	// Health returns the local probe results by server address.
	Health func() map[string]probe.Health
	// Usage collects command statistics from all nodes.
	Usage func(context.Context) router.Usage
	// Forward sends a client's command to the leader, and returns the reply once this node has applied its changes.
	Forward func(ctx context.Context, client string, args [][]byte) ([]byte, error)
	// ProposeAsLeader commits a change that no client has requested.
	ProposeAsLeader func(context.Context, topology.Body) error
	// JobTimeout limits the wait for a job.
	JobTimeout time.Duration
	// PreflightTimeout limits the checks that precede a job.
	PreflightTimeout time.Duration
	// CountTimeout limits a measurement.
	CountTimeout time.Duration
	// CountLimit is the maximum number of keys measured per server.
	CountLimit int64
}

// Store is the replicated cluster state. Its methods are safe for concurrent use, and only Propose blocks.
type Store interface {
	State() *topology.State
	IsLeader() bool
	Propose(ctx context.Context, c topology.Command) (topology.Outcome, error)
	Subscribe() (changed <-chan struct{}, end func())
}

type ruleChecker interface {
	PreflightRule(ctx context.Context, planned *topology.State) (migrate.Report, error)
}

// scheduler gives priority to the keys and jobs that clients are waiting for.
type scheduler interface {
	Expedite(db int, key []byte) (end func())
	Yield() (end func())
}

var _ scheduler = (*migrate.Controller)(nil)

// Controller holds a node's state of automatic co-location. Its methods are safe for concurrent use.
type Controller struct {
	cfg      Config
	remedies remedyChecks
	// skew is the latest result of Watch.
	skew atomic.Pointer[warning.Skew]

	// turn has capacity one, and is full while a rule is being planned. It guards jobs.
	turn chan struct{}
	// jobs holds the start time of each job in the last hour that has counted against colocate-max-jobs.
	jobs []time.Time

	// mu guards the fields below, and is held while a rule is proposed.
	mu sync.Mutex
	// operators counts the commands in progress that a rule job would get in the way of.
	operators int
	// refusals is indexed by refusalKey.
	refusals map[string]autoRefusal
}

// New returns a Controller. It starts no goroutine.
func New(cfg Config) *Controller {
	return &Controller{
		cfg: cfg, turn: make(chan struct{}, 1), refusals: map[string]autoRefusal{},
		remedies: remedyChecks{wake: make(chan struct{}, 1), byCommand: map[string]remedyCheck{}},
	}
}
