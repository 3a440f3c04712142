// Package admin implements the operations that inspect and change a cluster. Each [Operation] is defined once, by its request type,
// result type, handler and help text. All interfaces are derived from these definitions: the CODIS.* commands over RESP
// (ServeRESP), JSON over HTTP (admin/api) and the command line (admin/cli). The package also serves health checks and metrics.
//
// The router calls ServeRESP for clients, and raftstore calls ServeForwarded for commands that other nodes forward to the leader.
package admin

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"

	"codis/admin/fleet"
	"codis/admin/fleet/supervisor"
	"codis/admin/internal/colocate"
	"codis/admin/internal/headroom"
	"codis/admin/internal/operation"
	"codis/admin/internal/warning"
	"codis/migrate"
	"codis/migrate/audit"
	"codis/migrate/failover"
	"codis/migrate/keyspace"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/migrate/writefence"
	"codis/raftstore"
	"codis/raftstore/topology"
	"codis/router"
	"codis/router/acl"
	"codis/router/affinity"
	"codis/router/command"
)

// Config holds the dependencies and timeouts of Ops. Store, Mover and Promoter are required.
type Config struct {
	Store    Store
	Mover    Mover
	Promoter Promoter
	Redis    Redis
	Safety   Safety
	Secrets  SecretSources
	// TakeOver is required if the cluster has sites.
	TakeOver TakeOver
	// Fleet controls the managed servers. It may be nil.
	Fleet *fleet.Controller
	// Health returns the local probe results by server address. A server's role is unknown if it was observed before the group's
	// latest promotion.
	Health func() map[string]probe.Health
	// Figures returns this node's metrics. Reports returns the metrics reported to the leader by node ID, or nil on a follower.
	// Neither may block.
	Figures func() Figures
	Reports func() map[string]Figures
	// NodeReports returns Observation.Nodes without blocking. It may be nil.
	NodeReports func() map[string]NodeReport
	// TLSErrors returns Observation.TLSErrors without blocking. It may be nil.
	TLSErrors func() map[string]string
	// ReloadErrors returns Observation.ReloadErrors without blocking. It may be nil.
	ReloadErrors func() map[string]string
	// Usage collects command statistics from all nodes.
	Usage func(context.Context) router.Usage
	// Affinities returns the multi-key usage that nodes have observed but not yet committed. ForgetAffinities discards it.
	Affinities       func(context.Context) affinity.Record
	ForgetAffinities func(context.Context)
	// PeerSecret reports whether a cluster secret protects the peer port. A warning is raised if it does not.
	PeerSecret bool
	// Timeout limits operations that involve only Codis nodes.
	Timeout time.Duration
	// AttachTimeout limits operations that contact Redis servers, including a new replica's initial sync.
	AttachTimeout time.Duration
	// ScanTimeout limits operations that scan all keys of a server.
	ScanTimeout time.Duration
	// Commands returns the commands that ACL rules may name. If it is nil, the built-in table is used.
	Commands func(ctx context.Context) *command.Catalog
	// PreflightTimeout limits the checks that precede the creation of a job.
	PreflightTimeout time.Duration
	// CountTimeout limits the scan for orphaned keys after a change. CountLimit is the maximum number of keys scanned per server.
	CountTimeout time.Duration
	CountLimit   int64
	Logger       *slog.Logger
}

// DefaultConfig returns the default configuration. The caller must set Store, Mover and Promoter.
func DefaultConfig() Config {
	return Config{
		Redis: Redis{
			Inspect: redis.Inspect, BeginFollow: failover.BeginFollow, AwaitCopy: failover.AwaitCopy, Release: failover.Release,
			Stand: failover.Stand, Succeed: failover.Succeed, Users: redis.AskUsers,
			Sample: audit.Take, CheckReplica: audit.CheckReplica, PrepareFence: writefence.Prepare,
			ForgetPromotion: failover.ForgetPromotion, GiveFunctions: failover.GiveFunctions,
			Measure: keyspace.Measure, InspectKeys: keyspace.Inspect, DropReserved: keyspace.DropReserved, DropOthers: keyspace.DropOthers,
			DeleteForeign: keyspace.DeleteForeign, Bring: keyspace.Bring,
		},
		Health:           func() map[string]probe.Health { return nil },
		Figures:          func() Figures { return Figures{} },
		Usage:            func(context.Context) router.Usage { return router.Usage{} },
		Affinities:       func(context.Context) affinity.Record { return nil },
		ForgetAffinities: func(context.Context) {},
		Reports:          func() map[string]Figures { return nil },
		Timeout:          15 * time.Second,
		AttachTimeout:    60 * time.Second,
		ScanTimeout:      10 * time.Minute,
		PreflightTimeout: 10 * time.Second,
		CountTimeout:     3 * time.Second,
		CountLimit:       1_000_000,
		Logger:           slog.Default(),
	}
}

// Validate reports missing dependencies and invalid limits.
func (c Config) Validate() error {
	switch {
	case c.Store == nil || c.Mover == nil || c.Promoter == nil:
		return errors.New("admin config: Store, Mover or Promoter is missing")
	case c.Logger == nil:
		return errors.New("admin config: Logger is missing")
	case c.Timeout <= 0 || c.AttachTimeout <= 0 || c.ScanTimeout <= 0 || c.PreflightTimeout <= 0 || c.CountTimeout <= 0:
		return errors.New("admin config: timeouts must be positive")
	case c.CountLimit <= 0:
		return errors.New("admin config: CountLimit must be positive")
	}
	return nil
}

// Store is the replicated cluster state, implemented by raftstore.Store and by a fake without Raft in tests. Its methods are safe
// for concurrent use. Methods without a context do not block.
type Store interface {
	State() *topology.State
	Status() raftstore.Status
	IsLeader() bool
	Propose(ctx context.Context, c topology.Command) (topology.Outcome, error)
	Subscribe() (changed <-chan struct{}, end func())
	WaitEpoch(ctx context.Context, epoch uint64) error
	// ForwardAdmin runs a command on the leader at most once, and returns the raw RESP reply.
	ForwardAdmin(ctx context.Context, caller string, args [][]byte) ([]byte, error)
	RemoveNode(ctx context.Context, r raftstore.Removal) error
	TransferLeadership(ctx context.Context, id string) error
	PeerInfo() (clusterID, nodeID, peerAddr string)
	Barrier(ctx context.Context, epoch uint64) (silent []topology.Node, err error)
	Acked(epoch uint64)
}

// Mover runs migration jobs. It is implemented by migrate.Controller and by fakes in tests.
type Mover interface {
	Preflight(ctx context.Context, moves []topology.SlotMove) (migrate.Report, error)
	Live(job uint64) (topology.JobProgress, bool)
}

// Promoter performs switchovers and replaces failed masters. It is implemented by failover.Controller and by fakes in tests.
type Promoter interface {
	Promote(ctx context.Context, r failover.Promote) (failover.Result, error)
	Replace(ctx context.Context, r failover.Replace) (failover.Result, error)
	Alarms() []failover.Alarm
}

// Ops executes admin operations. Its methods are safe for concurrent use, and may block on the network until their context is done.
type Ops struct {
	cfg        Config
	log        *slog.Logger
	operations []*Operation
	// repair serializes repairs. The acks field delays topology acknowledgements while a repair deletes keys, and the holds field
	// tracks how long slots have been paused.
	repair sync.Mutex
	acks   ackGate
	holds  warning.PauseTracker
	// progress keeps the reported progress of jobs monotonic.
	progress progress
	health   healthCache
	stops    stopCache
	headroom headroom.Tracker
	surveys  memorySurveys
	// disks is nil unless TrackHeadroom is running.
	disks atomic.Pointer[func() map[string]supervisor.Disk]
	// colocation adds and deletes the automatic rules.
	colocation *colocate.Controller
}

// New returns an Ops, or an error if cfg is invalid.
func New(cfg Config) (*Ops, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	o := &Ops{cfg: cfg, log: cfg.Logger.With("component", "admin"), operations: Operations()}
	o.colocation = newColocation(o)
	o.acks.pass = cfg.Store.Acked
	return o, nil
}

// Subscribe returns a channel that is signalled after each topology change, and a function that cancels the subscription. It does
// not block.
func (o *Ops) Subscribe() (changed <-chan struct{}, end func()) { return o.cfg.Store.Subscribe() }

// KnownHost reports whether any node of the cluster advertises the host name.
func (o *Ops) KnownHost(name string) bool {
	for _, n := range o.cfg.Store.State().Nodes {
		for _, addr := range []string{n.HTTPAddr, n.Addr} {
			if host, _, err := net.SplitHostPort(addr); err == nil && host == name {
				return true
			}
		}
	}
	return false
}

// Caller identifies the client that issued a command.
type Caller struct {
	// Name is recorded in the change history. It includes the client's address and name, and the node that received the command.
	Name string
	// forwarded is set if another node forwarded the command, which must not be forwarded again.
	forwarded bool
	// role limits the caller's operations.
	role acl.Role
	// user is nil if the client authenticated with a node password, or if an older node forwarded the command.
	user *acl.User
}

// leaderCaller is the author of the changes that no client has requested.
var leaderCaller = newCaller("the leader")

// maxCaller is the maximum length of a caller's name in bytes. Every history entry stores such a name.
const maxCaller = 128

// newCaller returns a Caller for an untrusted name, stripped of unprintable characters and truncated to maxCaller bytes.
func newCaller(name string) Caller {
	name = strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return -1
		}
		return r
	}, name)
	if len(name) > maxCaller {
		name = strings.ToValidUTF8(name[:maxCaller], "")
	}
	return Caller{Name: name, role: acl.RoleAdmin}
}

// propose commits a change. It returns an error if the state machine rejects the change.
func (o *Ops) propose(ctx context.Context, who Caller, body topology.Body) error {
	return o.commit(ctx, topology.Command{Who: who.Name, Body: body})
}

func (o *Ops) commit(ctx context.Context, c topology.Command) error {
	out, err := o.cfg.Store.Propose(ctx, c)
	if err != nil {
		return err
	}
	return out.Err()
}

// maxGroupAttempts is the maximum number of attempts in changeGroup.
const maxGroupAttempts = 10

// changeGroup commits the change that decide computes from a group's current state. The leader may update the group's servers at
// any time, so changeGroup calls decide again if the group changed before the commit. An error from decide is returned immediately.
func (o *Ops) changeGroup(ctx context.Context, who Caller, id int, decide func(*topology.State, topology.Group) (topology.Body, error)) error {
	for attempt := 1; ; attempt++ {
		state := o.cfg.Store.State()
		g, err := groupOf(state, id)
		if err != nil {
			return err
		}
		body, err := decide(state, g)
		if err != nil {
			return err
		}
		err = o.commit(ctx, topology.Command{Who: who.Name, ExpectGroupEpoch: g.Epoch, Body: body})
		if !errors.Is(err, &topology.Error{Code: topology.CodeStale}) || o.cfg.Store.State().Groups[id].Epoch == g.Epoch || attempt == maxGroupAttempts {
			return err
		}
	}
}

// Error codes in addition to those of package topology. This package rejects commands with a *topology.Error, so that users see a
// single set of codes.
const (
	// CodeNoLeader means that the cluster has no leader and cannot accept changes.
	CodeNoLeader topology.Code = "NOLEADER"
	// CodeUnknown means that the change may or may not have been applied.
	CodeUnknown topology.Code = "UNKNOWN"
	// CodeNoPerm means that the caller lacks the required role.
	CodeNoPerm topology.Code = "NOPERM"
	// CodeServer means that a Redis server is unreachable or unsuitable for the operation.
	CodeServer = operation.CodeServer
)

// sortedKeys returns the keys of m in ascending order, which keeps replies and exports deterministic.
func sortedKeys[K cmp.Ordered, V any](m map[K]V) []K { return slices.Sorted(maps.Keys(m)) }

// sorted returns a sorted copy of list.
func sorted(list []string) []string { return slices.Sorted(slices.Values(list)) }

// none is the request type of operations without arguments.
type none struct{}

// Operations returns all operations, in the order of CODIS.HELP.
func Operations() []*Operation {
	var list []*Operation
	for _, topic := range [][]Operation{infoOperations(), slotOperations(), nodeOperations(), drainOperations(), groupOperations(), keptOperations(), journalOperations(), rewindOperations(), scaleOperations(), serverOperations(), assignOperations(),
		migrateOperations(), colocateOperations(), suggestOperations(), jobOperations(), fsckOperations(), settingOperations(), userOperations(), secretOperations(), siteOperations(), historyOperations(), requestOperations(), importOperations(), backupOperations(), restoreOperations(), helpOperations()} {
		for _, op := range topic {
			op.Args = operation.ArgsOf(op.Do.Request, nil)
			list = append(list, &op)
		}
	}
	return list
}
