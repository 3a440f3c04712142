// Package admin is the one set of operations with which people and programs look at a
// cluster and change it. Each is defined once (Operation): its request, its answer, the
// method of Ops that carries it out, and a few words for people. The ways in follow from
// the definitions: CODIS.* over RESP (ServeRESP), JSON over HTTP (admin/api) and the
// command line (admin/cli, a RESP client of any node). The package also serves health
// checks and metrics.
//
// The router calls ServeRESP for clients, and raftstore calls ServeForwarded for commands
// that other nodes passed on to the leader.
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
	"time"
	"unicode"

	"codis/admin/fleet"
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

// Config holds what Ops stands on. Store, Mover and Promoter are required.
type Config struct {
	Store    Store
	Mover    Mover
	Promoter Promoter
	Redis    Redis
	Safety   Safety
	// Fleet controls the managed servers. It may be nil.
	Fleet *fleet.Controller
	// Health returns what the local prober saw of the redis-servers, by address. The role is
	// unknown where it dates from before the group got its present master.
	Health func() map[string]probe.Health
	// Figures returns what this node reports of itself. Reports returns what the nodes have
	// reported to this one, by ID, and nil when it does not lead. None of them may block.
	Figures func() Figures
	Reports func() map[string]Figures
	// TLSErrors returns Observation.TLSErrors without blocking. It may be nil.
	TLSErrors func() map[string]string
	// Usage returns what clients ask for. It asks the other nodes.
	Usage func(context.Context) router.Usage
	// Affinities returns the uses of keys that nodes have observed but not yet saved. ForgetAffinities drops them.
	Affinities       func(context.Context) affinity.Record
	ForgetAffinities func(context.Context)
	// PeerSecret says that the peer port is protected by a cluster secret; a
	// warning stands until it is.
	PeerSecret bool
	// Timeout bounds an operation that only the nodes take part in.
	Timeout time.Duration
	// AttachTimeout bounds an operation that talks to redis-servers, the first
	// synchronization of a new replica included.
	AttachTimeout time.Duration
	// ScanTimeout bounds an operation that reads all keys of redis-servers.
	ScanTimeout time.Duration
	// Commands returns the commands that ACL rules may name. It may be nil, for the built-in ones.
	Commands func(ctx context.Context) *command.Catalog
	// PreflightTimeout bounds the checks before a job is made.
	PreflightTimeout time.Duration
	// CountTimeout bounds the search for foreign keys after a change, and
	// CountLimit how many keys of a server are looked at.
	CountTimeout time.Duration
	CountLimit   int64
	Logger       *slog.Logger
}

// DefaultConfig returns a Config that lacks only Store, Mover and Promoter.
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

// Validate checks c across its fields and changes nothing.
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

// Store is the replicated state: a raftstore.Store, or in tests the tables of several nodes
// without Raft. Any goroutine may call the methods, and calls may overlap. Those without a
// context do not block.
type Store interface {
	State() *topology.State
	Status() raftstore.Status
	IsLeader() bool
	Propose(ctx context.Context, c topology.Command) (topology.Outcome, error)
	Subscribe() (changed <-chan struct{}, end func())
	WaitEpoch(ctx context.Context, epoch uint64) error
	// ForwardAdmin has the leader run args, at most once, and returns its raw RESP reply.
	ForwardAdmin(ctx context.Context, caller string, args [][]byte) ([]byte, error)
	RemoveNode(ctx context.Context, r raftstore.Removal) error
	TransferLeadership(ctx context.Context, id string) error
	PeerInfo() (clusterID, nodeID, peerAddr string)
	Barrier(ctx context.Context, epoch uint64) (silent []topology.Node, err error)
	Acked(epoch uint64)
}

// Mover carries out the jobs of the state: a migrate.Controller, or a fault of a test.
type Mover interface {
	Preflight(ctx context.Context, moves []topology.SlotMove) (migrate.Report, error)
	Live(job uint64) (topology.JobProgress, bool)
}

// Promoter changes the masters of groups: a failover.Controller, or a fault of a test.
type Promoter interface {
	Promote(ctx context.Context, r failover.Promote) (failover.Result, error)
	Replace(ctx context.Context, r failover.Replace) (failover.Result, error)
	Alarms() []failover.Alarm
}

// Ops is the set of operations. Its methods may be called by any goroutine, any
// number at a time, and may block on the network until their context ends.
type Ops struct {
	cfg        Config
	log        *slog.Logger
	operations []*Operation
	// repair is locked while a repair runs. acks holds back acknowledgements while a repair
	// deletes keys. holds remembers since when slots have been on hold.
	repair sync.Mutex
	acks   ackGate
	holds  warning.PauseTracker
	// progress is what was told of jobs.
	progress progress
	health   lastHealth
}

// New returns the operations over cfg, or an error that says what cfg lacks.
func New(cfg Config) (*Ops, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	o := &Ops{cfg: cfg, log: cfg.Logger.With("component", "admin"), operations: Operations()}
	o.acks.pass = cfg.Store.Acked
	return o, nil
}

// Subscribe returns a channel that gets a value after the table has changed, and a
// function that ends the subscription. It does not block.
func (o *Ops) Subscribe() (changed <-chan struct{}, end func()) { return o.cfg.Store.Subscribe() }

// KnownHost says whether a node of the cluster advertises this host name.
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

// Caller is who asks.
type Caller struct {
	// Name is for the history: the client's address and name, and the node that took the
	// command.
	Name string
	// forwarded says that another node passed the command on: it is never passed on again.
	forwarded bool
	// role limits the caller's operations.
	role acl.Role
	// user is nil for a node password, and for a command that an older node has forwarded.
	user *acl.User
}

// maxCaller bounds a caller's name in bytes, since each entry of the history holds one.
const maxCaller = 128

// newCaller makes a Caller of text from outside. It keeps printable characters only, and
// at most maxCaller bytes.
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

// propose commits one change and returns topology's refusal as an error.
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

// maxLooks bounds how often changeGroup decides.
const maxLooks = 10

// changeGroup commits a change that decide makes from the present state of a group. The
// leader may record news about a group's servers at any time. If the group has changed
// between the decision and the commit, changeGroup calls decide again with the new state.
// An error of decide ends it.
func (o *Ops) changeGroup(ctx context.Context, who Caller, id int, decide func(*topology.State, topology.Group) (topology.Body, error)) error {
	for look := 1; ; look++ {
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
		if !errors.Is(err, &topology.Error{Code: topology.CodeStale}) || o.cfg.Store.State().Groups[id].Epoch == g.Epoch || look == maxLooks {
			return err
		}
	}
}

// Codes that start an error reply, beside those of topology. Every refusal of
// this package is a *topology.Error, so that one set of codes is known to users.
const (
	// CodeNoLeader: the cluster has no leader, so nothing can be changed.
	CodeNoLeader topology.Code = "NOLEADER"
	// CodeUnknown: the change may have been made or not.
	CodeUnknown topology.Code = "UNKNOWN"
	// CodeNoPerm: the caller is not the operator.
	CodeNoPerm topology.Code = "NOPERM"
	// CodeServer: a redis-server is not fit for what was asked.
	CodeServer = operation.CodeServer
)

// sortedKeys returns the keys of m in ascending order, so that every reply and
// every export lists things in the same order.
func sortedKeys[K cmp.Ordered, V any](m map[K]V) []K { return slices.Sorted(maps.Keys(m)) }

// sorted returns a sorted copy of list.
func sorted(list []string) []string { return slices.Sorted(slices.Values(list)) }

// none is the request of an operation without arguments.
type none struct{}

// Operations returns all operations, in the order of CODIS.HELP.
func Operations() []*Operation {
	var list []*Operation
	for _, topic := range [][]Operation{infoOperations(), slotOperations(), nodeOperations(), drainOperations(), groupOperations(), keptOperations(), scaleOperations(), serverOperations(), assignOperations(),
		moveOperations(), colocateOperations(), suggestOperations(), jobOperations(), fsckOperations(), settingOperations(), userOperations(), historyOperations(), requestOperations(), importOperations(), backupOperations(), helpOperations()} {
		for _, op := range topic {
			op.Args = operation.ArgsOf(op.Do.Request, nil)
			list = append(list, &op)
		}
	}
	return list
}
