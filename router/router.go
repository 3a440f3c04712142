// Package router is the data plane. It accepts clients, reads their requests on event loops, forwards each request to the Redis
// server that owns its slot, and returns the replies in order. Each loop has its own clients and server connections and needs no
// locks.
//
// The router sees the cluster only as an immutable topology (SetState), and passes CODIS.* commands to an Admin. Raft, health
// probes and topology changes belong to other packages.
package router

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"hash/maphash"
	"iter"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"net"
	"net/netip"
	"reflect"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"codis/migrate/fence"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/acl"
	"codis/router/affinity"
	"codis/router/command"
	"codis/router/door"
	"codis/router/internal/catalog"
	"codis/router/internal/masterinfo"
	"codis/router/internal/monitor"
	"codis/router/internal/routing"
	"codis/router/internal/scripts"
	"codis/router/internal/slowlog"
	"codis/router/internal/stats"
	"codis/router/internal/users"
	"codis/router/password"
	"codis/router/secure"
)

const (
	// tickInterval is how often a loop checks timeouts.
	tickInterval = 100 * time.Millisecond
	// trimTicks is the interval between trims of the buffer pools, in ticks.
	trimTicks = 50
	// rateTicks is the sampling interval for Figures, in ticks.
	rateTicks = 10
)

// ErrStopped is returned by calls on a router that has been stopped.
var ErrStopped = errors.New("the router has been stopped")

// Admin handles CODIS.* commands. Its methods are called concurrently, may block until ctx is done, and return one complete RESP
// reply. caller names the client in the change history.
type Admin interface {
	ServeRESP(ctx context.Context, caller string, args [][]byte) []byte
	// ServeAs is like ServeRESP, but enforces the caller's role.
	ServeAs(ctx context.Context, who acl.Caller, args [][]byte) []byte
}

// Config holds a router's settings and its hooks into the node.
type Config struct {
	// NodeID identifies the node in INFO and in the names of server connections (codis:<id>@<token>).
	NodeID string
	// Addr is the host:port to listen on. Port 0 selects a free port.
	Addr string
	// Listener, if non-nil, is used instead of listening on Addr. The router closes it.
	Listener net.Listener
	// ClusterListener, SentinelListener and TLSListener are optional listeners for cluster-mode, Sentinel and TLS clients. The
	// router closes them.
	ClusterListener, SentinelListener, TLSListener net.Listener
	// TLS applies to TLSListener, or to all TCP listeners if OnlyTLS is set.
	TLS     *tls.Config
	OnlyTLS bool
	// ProxyProtocolFrom lists the networks whose connections may start with a PROXY protocol header.
	ProxyProtocolFrom []netip.Prefix
	// Unix is the path of an optional Unix socket.
	Unix string
	// UnixListener, if non-nil, is used instead of calling ListenUnix.
	UnixListener net.Listener
	// Host and Zone locate the node for reads from the nearest replica. Host is compared with the servers' addresses.
	Host, Zone string
	// Password is the default user's password. If it is empty, clients need not authenticate.
	Password string
	// AdminPassword is the admin user's password. If it is empty, the default user may change the cluster.
	AdminPassword string
	// Version is the Codis version reported by INFO.
	Version string
	// Loops is the number of event loops. The default is half of GOMAXPROCS, and at least one.
	Loops int
	// Clock returns the time in nanoseconds for leases. It should advance while the machine is suspended. The default is Go's
	// monotonic clock.
	Clock func() int64
	// LeaseUntil returns the lease's expiry time on Clock (SAFETY L1). It is called in every round and must not block. If it is
	// nil, the lease never expires.
	LeaseUntil func() int64
	// Acked is called when all loops have adopted the given epoch or a newer one, and have no request in flight for the slots
	// paused in that epoch (SAFETY L3). It must not block, and may be nil.
	Acked func(epoch uint64)
	// WatchReplicas, if non-nil, is called before the first READONLY is answered. From then on, SetHealth must report a replica that falls
	// behind as promptly as with the setting read-from. It may be called more than once.
	WatchReplicas func()
	// State, if non-nil, returns the node's latest topology, which may not have reached SetState yet.
	State func() *topology.State
	// Propose changes the replicated state, to record flushes and which keys are used together. It may be nil.
	Propose func(context.Context, topology.Command) (topology.Outcome, error)
	// Colocate returns once the leader has put the keys of a demand in one slot, or with the reason why it will not. It returns
	// context.DeadlineExceeded if that takes long. If it is nil, cross-slot requests are refused.
	Colocate func(context.Context, affinity.Demand) error
	// AskNodes sends a query to the Answer method of all other nodes' routers, except those that are Lapsed, and yields the replies
	// as they arrive. It must be safe for concurrent use. It is nil if there are no other nodes.
	AskNodes func(ctx context.Context, query ...string) iter.Seq[[]byte]
	// PollNodes is like AskNodes for frequent queries that may be delivered twice. It defaults to AskNodes.
	PollNodes func(ctx context.Context, query ...string) iter.Seq[[]byte]
	// Lapsed, if non-nil, returns the IDs of the nodes that are known to have lost their lease.
	Lapsed func() []string
	// PinHosts, if non-nil, is called with each new value of this node's door.Node.Hosts, which all nodes need. It must not block.
	PinHosts func(hosts string)
	// ScriptFile, if set, is the file that keeps the script cache from Stop to the next Start.
	ScriptFile string
	// TraceSample selects on average one in this many forwarded requests for Trace. Zero disables tracing. Trace runs on the loops
	// and must not block.
	TraceSample int
	Trace       func(Trace)
	// Logger defaults to slog.Default.
	Logger *slog.Logger
}

// Validate returns an error if the configuration is invalid.
func (c Config) Validate() error {
	if _, _, err := net.SplitHostPort(c.Addr); err != nil {
		return fmt.Errorf("client address %q: %w", c.Addr, err)
	}
	if c.Loops < 0 {
		return fmt.Errorf("loops: %d is negative", c.Loops)
	}
	return nil
}

// Router serves the client ports of one node.
type Router struct {
	cfg     Config
	admin   Admin
	log     *slog.Logger
	started time.Time
	// passwords is initialized from cfg and replaced by SetPasswords.
	passwords passwordState
	loops     []*loop
	// table is the newest table, which all loops adopt. It is never nil.
	table atomic.Pointer[routing.Table]
	// nodes lists the serving nodes for cluster-mode and Sentinel clients.
	nodes       atomic.Pointer[nodes]
	masterNames masterNames
	// clients counts the open connections, and nextLoop distributes them. nextID numbers the queries to other nodes.
	clients         atomic.Int64
	clientIDs       clientIDs
	nextLoop        atomic.Int64
	nextID          atomic.Int64
	scripts         scripts.Cache
	functionChanges functionChanges
	samples         masterinfo.Sampler
	commands        catalog.Learner
	monitors        monitor.Feed

	// affinities records which keys of different slots are used together.
	affinities *affinity.Recorder
	flushes    flushLog
	watchGrace time.Duration
	// files is the number of file descriptors available for clients. warnedOf is the last maxclients value that triggered a warning
	// about too few descriptors.
	files, warnedOf int
	reserve         reserve
	// rejected counts the refused connections.
	rejected atomic.Int64
	// buffered[i] is how many bytes loop i holds in buffers, as of its last tick.
	buffered []atomic.Int64
	budget   budget
	// pubsubQueries is a semaphore, see maxPubSubQueries.
	pubsubQueries chan struct{}
	// served[i] holds loop i's latest totals for Figures.
	served  []atomic.Pointer[stats.Totals]
	rates   stats.Window
	slowLog slowlog.Log
	// investigating is set while a goroutine looks for the blockers among the slow requests.
	investigating atomic.Bool
	quotas        users.Quotas
	writes        stats.AckedWrites
	draining      atomic.Bool
	failures      password.Failures
	// unsettledRename is set when a rename of this node has been interrupted. sweepRenames clears it.
	unsettledRename atomic.Bool
	// hadLease is set once this process has acquired a lease.
	hadLease atomic.Bool
	// watchesReplicas is set once Config.WatchReplicas has returned.
	watchesReplicas atomic.Bool
	// newLease is signaled each time that it acquires one.
	newLease chan struct{}
	// token distinguishes this process's server connections from those of the node's earlier processes.
	token string

	ackMu sync.Mutex
	// drainedEpochs[i] is the epoch that loop i has drained. acked is their minimum, as last passed to Config.Acked.
	drainedEpochs []uint64
	acked         uint64

	mu        sync.Mutex
	state     *topology.State
	tables    uint64 // the number of tables built
	holds     stats.HoldLog
	health    map[string]Health
	stopped   bool
	listeners []listener

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
	// handshakes is the context of TLS handshakes. It is canceled when the listeners close.
	handshakes       context.Context
	cancelHandshakes context.CancelFunc
	handshakeLimit   *secure.Handshakes
	// accepting tracks the goroutines that accept clients or run TLS handshakes. They are stopped first.
	accepting sync.WaitGroup
	// running counts the loops' goroutines, which stop last.
	running      sync.WaitGroup
	startedLoops bool
}

// New returns a router. Call Start to run it.
func New(cfg Config, admin Admin) (*Router, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if cfg.Loops == 0 {
		cfg.Loops = max(1, runtime.GOMAXPROCS(0)/2)
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.Default()
	}
	r := &Router{
		cfg: cfg, admin: admin, log: cfg.Logger.With("component", "router"),
		started: time.Now(), state: new(topology.State), pubsubQueries: make(chan struct{}, maxPubSubQueries),
		buffered: make([]atomic.Int64, cfg.Loops), files: clientFiles(), served: make([]atomic.Pointer[stats.Totals], cfg.Loops),
	}
	r.passwords.seed = maphash.MakeSeed()
	r.SetPasswords(Passwords{Client: cfg.Password, Admin: cfg.AdminPassword})
	if r.cfg.Clock == nil {
		r.cfg.Clock = func() int64 { return int64(time.Since(r.started)) }
	}
	if r.cfg.LeaseUntil == nil {
		r.cfg.LeaseUntil = func() int64 { return math.MaxInt64 }
	}
	if r.cfg.PollNodes == nil {
		r.cfg.PollNodes = cfg.AskNodes
	}
	if r.cfg.Acked == nil {
		r.cfg.Acked = func(uint64) {}
	}
	r.samples.Dial, r.samples.Spawn, r.commands.Dial = r.dialTool, r.spawn, r.dialTool
	r.samples.OwnChannels = []string{queryChannel, ownerChannel}
	r.token = strconv.FormatUint(rand.Uint64(), 36)
	r.affinities, r.flushes.wake = affinity.NewRecorder(), make(chan struct{}, 1)
	r.scripts.Unsent, r.newLease = make(chan struct{}, 1), make(chan struct{}, 1)
	r.watchGrace = defaultWatchGrace
	r.drainedEpochs = make([]uint64, cfg.Loops)
	r.ctx, r.cancel = context.WithCancel(context.Background())
	r.handshakes, r.cancelHandshakes = context.WithCancel(r.ctx)
	r.handshakeLimit = secure.NewHandshakes(max(1, runtime.GOMAXPROCS(0)/3))
	r.table.Store(routing.NewTable(r.state, nil, r.location()))
	r.nodes.Store(&nodes{Nodes: door.NewNodes(nil)})
	for i := range cfg.Loops {
		l, err := newLoop(r, i)
		if err != nil {
			return nil, fmt.Errorf("event loop: %w", err)
		}
		r.loops = append(r.loops, l)
	}
	return r, nil
}

// connName returns the client name of this process's server connections.
func (r *Router) connName() string {
	return fence.Owner{Node: r.cfg.NodeID, Token: r.token}.Name()
}

func (r *Router) location() routing.Location {
	return routing.Location{Host: r.cfg.Host, Zone: r.cfg.Zone, Site: r.state.Nodes[r.cfg.NodeID].Site}
}

// Start opens the listeners and runs the loops. A listen error names the flag that set the address.
func (r *Router) Start(ctx context.Context) error {
	r.startedLoops = true
	r.restoreScripts()
	if r.cfg.State != nil { // clients may connect before the first SetState
		r.clientIDs.setRank(r.cfg.State().Nodes, r.cfg.NodeID)
	}
	for _, l := range r.loops {
		r.running.Add(1)
		go r.run(l)
	}
	var lc net.ListenConfig
	ln := r.cfg.Listener
	if ln == nil {
		var err error
		if ln, err = lc.Listen(ctx, "tcp", r.cfg.Addr); err != nil {
			r.abandon()
			return fmt.Errorf("listen for clients on %s (--addr): %w", r.cfg.Addr, err)
		}
	}
	var everywhere *tls.Config
	if r.cfg.OnlyTLS {
		everywhere = r.cfg.TLS
	}
	for _, ln := range []listener{
		{ln, clientPort, everywhere}, {r.cfg.TLSListener, clientPort, r.cfg.TLS},
		{r.cfg.ClusterListener, clusterPort, everywhere}, {r.cfg.SentinelListener, sentinelPort, everywhere},
	} {
		if ln.Listener != nil {
			r.listeners = append(r.listeners, ln)
		}
	}
	if r.cfg.Unix != "" {
		ln := r.cfg.UnixListener
		if ln == nil {
			var err error
			if ln, err = ListenUnix(ctx, r.cfg.Unix); err != nil {
				r.abandon()
				return err
			}
		}
		r.listeners = append(r.listeners, listener{Listener: ln})
	}
	for _, ln := range r.listeners {
		r.accepting.Add(1)
		r.spawn(func(ctx context.Context) {
			defer r.accepting.Done()
			r.accept(ctx, ln)
		})
	}
	r.spawn(r.tick)
	r.spawn(r.releaseMemory)
	r.spawn(r.shareScripts)
	r.spawn(r.sweepRenames)
	if r.cfg.Propose != nil {
		r.spawn(func(ctx context.Context) { r.affinities.Save(ctx, r.cfg.Propose) })
		r.spawn(r.recordFlushes)
	}
	return nil
}

// abandon cleans up after a failed Start.
func (r *Router) abandon() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = r.Stop(ctx)
}

// Addr returns the bound client address, or "" before Start.
func (r *Router) Addr() string {
	if len(r.listeners) == 0 {
		return ""
	}
	return r.listeners[0].Addr().String()
}

// SetState installs a newer topology and ignores an older one. It may wait briefly for open transactions.
func (r *Router) SetState(s *topology.State) {
	resume := r.drainWatches(s)
	defer resume()
	r.mu.Lock()
	defer r.mu.Unlock()
	if s.Epoch < r.state.Epoch {
		return
	}
	same := routing.SameRoutes(r.state, s) && r.state.Nodes[r.cfg.NodeID].Site == s.Nodes[r.cfg.NodeID].Site
	r.state = s
	r.clientIDs.setRank(s.Nodes, r.cfg.NodeID)
	r.affinities.SetState(s)
	r.checkFiles(s)
	r.holds.Update(time.Now(), s)
	if same {
		r.sendLocked(r.table.Load().WithEpoch(s.Epoch))
		return
	}
	r.publishLocked()
}

// Health is the probed state of a server, see SetHealth.
type Health = routing.Health

// SetHealth updates the servers' health by address, which determines the replicas that serve reads.
func (r *Router) SetHealth(health map[string]Health) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if maps.Equal(r.health, health) {
		return
	}
	r.health = health
	r.publishLocked()
}

func (r *Router) publishLocked() {
	t := routing.NewTable(r.state, r.health, r.location())
	if t.Users = r.table.Load().Users; !maps.Equal(t.Users.Texts, r.state.Users) {
		t.Users = routing.ParseUsers(r.state.Users, t.Users, r.log)
	}
	if was := r.table.Load().Placement; reflect.DeepEqual(was, t.Placement) {
		t.Placement = was
	}
	r.tables++
	t.Generation = r.tables
	was := r.table.Load()
	r.sendLocked(t)
	newProcess := func(i int) bool {
		return t.RunIDs[i] != "" && !slices.ContainsFunc(was.Masters, func(j int) bool { return was.RunIDs[j] == t.RunIDs[i] })
	}
	if !r.stopped && slices.ContainsFunc(t.Masters, newProcess) {
		r.spawn(func(ctx context.Context) { r.commands.LearnNew(ctx, r.table.Load()) })
	}
}

// Commands refreshes the command catalog from the masters and returns it.
func (r *Router) Commands(ctx context.Context) *command.Catalog {
	return r.commands.Refresh(ctx, r.table.Load())
}

func (r *Router) sendLocked(t *routing.Table) {
	r.table.Store(t)
	for _, l := range r.loops {
		l.post(func() { l.adopt(t) })
	}
}

// Ready reports whether the node serves, and if not, why.
func (r *Router) Ready() (ok bool, reason string) {
	switch {
	case r.draining.Load():
		return false, "the node is shutting down"
	case r.Addr() == "":
		return false, "the node is starting"
	case !r.UsersConfirmed():
		return false, "the node has no lease: it cannot reach the leader, or cannot apply the slot table"
	case r.table.Load().Epoch == 0:
		return false, "the node has no slot table yet: it has not joined a cluster"
	}
	return true, ""
}

// run is a loop's goroutine. A failed loop is not replaced: its clients are closed and the node stops being ready.
func (r *Router) run(l *loop) {
	defer r.running.Done()
	l.adopt(r.table.Load())
	if err := l.poll.Run(); err != nil {
		r.log.Error("an event loop has failed, restart the node", "loop", l.index, "error", err)
		r.draining.Store(true)
	}
}

// spawn runs f on a goroutine. Stop cancels its context and waits for it.
func (r *Router) spawn(f func(ctx context.Context)) { r.wg.Go(func() { f(r.ctx) }) }

// eachLoop runs f on each loop sequentially, so f may write to the caller's variables without a lock.
func (r *Router) eachLoop(ctx context.Context, f func(l *loop)) error {
	for _, l := range r.loops {
		done := make(chan struct{})
		l.post(func() {
			f(l)
			close(done)
		})
		select {
		case <-done:
		case <-ctx.Done():
			return ctx.Err()
		case <-r.ctx.Done():
			return ErrStopped
		}
	}
	return nil
}

// tick posts ticks to the loops.
func (r *Router) tick(ctx context.Context) {
	for ticks := 1; r.sleep(ctx, period.Left(time.Now(), tickInterval)); ticks++ {
		now := time.Now()
		for _, l := range r.loops {
			l.post(func() { l.tick(now) })
		}
		if ticks%rateTicks == rateTicks/2 { // half-way between two samples of the loops
			r.rates.Sample(now, r.served)
			if servers := r.slowLog.Suspected(); len(servers) > 0 && !r.investigating.Swap(true) {
				r.spawn(func(ctx context.Context) {
					defer r.investigating.Store(false)
					r.findBlockers(ctx, servers)
				})
			}
		}
	}
}

// OwnProcessors tells a started router that GOMAXPROCS includes an extra processor for each event loop.
func (r *Router) OwnProcessors() {
	for _, l := range r.loops {
		l.poll.OwnProcessor()
	}
}
