// Package router is the data plane: it accepts clients, reads their requests on event
// loops, sends each request to the redis-server whose group owns the slot of its keys,
// and gives the replies back in order. Each loop has its own clients and server
// connections, and works without locks. The router knows the cluster only as an immutable
// topology (SetState). It passes CODIS.* commands to an Admin. Raft, health probes and
// changes of the cluster are the work of others. main is its only caller.
package router

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"net"
	"reflect"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"codis/migrate/fence"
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
	"codis/router/password"
)

const (
	// tickInterval is how often a loop checks timeouts.
	tickInterval = 100 * time.Millisecond
	// trimTicks is how many ticks pass between two trims of the buffer pools.
	trimTicks = 50
	// figuresTicks is how many ticks pass between two samples for Figures.
	figuresTicks = 10
)

// ErrStopped is returned by calls on a router that has been stopped.
var ErrStopped = errors.New("the router has been stopped")

// Admin handles CODIS.* commands. The router calls its methods from many goroutines at
// the same time. They may block until ctx ends, and return one complete RESP reply.
// caller names the client for the history.
type Admin interface {
	ServeRESP(ctx context.Context, caller string, args [][]byte) []byte
	// ServeAs refuses what the client's role does not allow.
	ServeAs(ctx context.Context, who acl.Caller, args [][]byte) []byte
}

// Config is what a router needs to know of its node.
type Config struct {
	// NodeID names the node to servers (CLIENT SETNAME codis:<id>@<token>) and in INFO.
	NodeID string
	// Addr is the host:port to listen on; port 0 takes a free one.
	Addr string
	// Listener is used instead of listening on Addr, for a caller that has already bound
	// the address. nil: Start listens on Addr. The router closes it.
	Listener net.Listener
	// ClusterListener and SentinelListener take clients in these modes, TLSListener those that
	// use TLS; nil for none. The router closes them.
	ClusterListener, SentinelListener, TLSListener net.Listener
	// TLS is for those of TLSListener, and with OnlyTLS for all but those of a Unix socket.
	TLS     *tls.Config
	OnlyTLS bool
	// Unix is the path of a Unix socket to listen on as well; empty for none.
	Unix string
	// UnixListener is the listener that ListenUnix returned for Unix. nil: Start calls
	// ListenUnix itself.
	UnixListener net.Listener
	// Host and Zone say where the node runs, for reads from the nearest replica.
	// Host is compared with the hosts of the servers' addresses.
	Host, Zone string
	// Password is what clients must give to AUTH; empty for none.
	Password string
	// AdminPassword is the password of the user admin. When it is set, only this user may
	// change the cluster; when it is empty, every authenticated client may.
	AdminPassword string
	// Version of this binary, for INFO.
	Version string
	// Loops is the number of event loops; 0 takes half of the cores, at least one.
	Loops int
	// Clock returns the node's time in nanoseconds. Leases are measured with the same
	// clock, which should also count the time that the machine is suspended. nil takes a
	// monotonic clock.
	Clock func() int64
	// LeaseUntil returns until when the node may serve, by Clock (SAFETY L1). Each loop
	// calls it once a round, so it must not block. nil is a lease without end.
	LeaseUntil func() int64
	// Acked is called when all loops use the table of epoch or a newer one, and have no request in flight for the slots
	// that it pauses (SAFETY L3). It must not block, and may be nil.
	Acked func(epoch uint64)
	// State returns the newest table that this node has. nil: SetState gives all there are.
	State func() *topology.State
	// Propose changes the replicated state, to record which keys are used together. It may be nil.
	Propose func(context.Context, topology.Command) (topology.Outcome, error)
	// AskNodes puts a question to the routers of all other nodes, which Answer it, and yields
	// the answers as they come. It may be called from every goroutine. nil: there are none.
	AskNodes func(ctx context.Context, question ...string) iter.Seq[[]byte]
	// PollNodes is AskNodes for frequent queries that may be delivered twice. It defaults to AskNodes.
	PollNodes func(ctx context.Context, question ...string) iter.Seq[[]byte]
	// TraceSample is how many requests there are for each one that Trace is given, on average; 0 for no traces. Only
	// requests that need a server count. Loops call Trace, so it must not block.
	TraceSample int
	Trace       func(Trace)
	// Logger takes what operators should see; nil takes slog's default.
	Logger *slog.Logger
}

// Validate says what is wrong with the configuration; it changes nothing.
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
	// passwords begin as those of cfg.
	passwords atomic.Pointer[Passwords]
	loops     []*loop
	// table is the newest table, which all loops adopt. It is never nil.
	table atomic.Pointer[routing.Table]
	// nodes are those that serve clients, for clients in cluster mode and those that ask a Sentinel.
	nodes       atomic.Pointer[nodes]
	masterNames masterNames
	// clients counts connections, nextID numbers them.
	clients          atomic.Int64
	nextID           atomic.Int64
	scripts          scripts.Cache
	samples          masterinfo.Sampler
	commands         catalog.Learner
	monitors         monitor.Feed
	functionMonitors functionMonitors
	// affinities records which keys of different slots are used together.
	affinities *affinity.Recorder
	watchGrace time.Duration
	// files is how many clients the process has file descriptors for. warnedOf is the
	// value of maxclients that was above files when a warning was last logged.
	files, warnedOf int
	// rejected counts the clients that were turned away.
	rejected atomic.Int64
	// buffered[i] is how many bytes loop i holds in buffers, as of its last tick.
	buffered []atomic.Int64
	budget   budget
	// pubsubQueries is a semaphore, see maxPubSubQueries.
	pubsubQueries chan struct{}
	// served[i] is what loop i has served, as of its last sample; see Figures.
	served   []atomic.Pointer[stats.Totals]
	figures  stats.Window
	slowLog  slowlog.Log
	writes   stats.AckedWrites
	draining atomic.Bool
	failures password.Failures
	// hadLease is set when this process had a lease once.
	hadLease atomic.Bool
	// token distinguishes this process's server connections from those of the node's earlier processes.
	token string

	ackMu sync.Mutex
	// drainedEpochs[i] is the epoch up to which loop i has drained. acked is the least of
	// them, as last passed to Config.Acked.
	drainedEpochs []uint64
	acked         uint64

	mu        sync.Mutex
	state     *topology.State
	tables    uint64 // how many were built
	holds     stats.HoldLog
	health    map[string]Health
	stopped   bool
	listeners []listener

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
	// handshakes ends with the listeners, and the handshakes with it.
	handshakes       context.Context
	cancelHandshakes context.CancelFunc
	// accepting counts the acceptors and handshakes, which end first.
	accepting sync.WaitGroup
	// running counts the loops' goroutines, which end last.
	running      sync.WaitGroup
	startedLoops bool
}

// New makes a router; Start runs it.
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
	r.token = strconv.FormatUint(rand.Uint64(), 36)
	r.affinities = affinity.NewRecorder()
	r.watchGrace = defaultWatchGrace
	r.drainedEpochs = make([]uint64, cfg.Loops)
	r.ctx, r.cancel = context.WithCancel(context.Background())
	r.handshakes, r.cancelHandshakes = context.WithCancel(r.ctx)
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

// connName is the name that this process gives its connections to servers (CLIENT
// SETNAME).
func (r *Router) connName() string {
	return fence.Owner{Node: r.cfg.NodeID, Token: r.token}.Name()
}

func (r *Router) location() routing.Location {
	return routing.Location{Host: r.cfg.Host, Zone: r.cfg.Zone}
}

// Start opens the listeners and runs the loops. Errors name the flag that set
// the address in question.
func (r *Router) Start(ctx context.Context) error {
	r.startedLoops = true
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
	if r.cfg.Propose != nil {
		r.spawn(func(ctx context.Context) { r.affinities.Save(ctx, r.cfg.Propose) })
	}
	return nil
}

// abandon cleans up after a Start that has failed half-way.
func (r *Router) abandon() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = r.Stop(ctx)
}

// Addr is the address that clients connect to, with the real port. It is empty
// before Start.
func (r *Router) Addr() string {
	if len(r.listeners) == 0 {
		return ""
	}
	return r.listeners[0].Addr().String()
}

// SetState gives the router a newer topology; an older one is ignored. It may wait briefly for open transactions.
func (r *Router) SetState(s *topology.State) {
	resume := r.drainWatches(s)
	defer resume()
	r.mu.Lock()
	defer r.mu.Unlock()
	if s.Epoch < r.state.Epoch {
		return
	}
	same := routing.SameRoutes(r.state, s)
	r.state = s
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

// SetHealth gives the router the health of the servers, by address. It decides which
// replicas get reads.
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
		t.Users = routing.ParseUsers(r.state.Users, r.log)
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
		r.spawn(func(ctx context.Context) { r.Commands(ctx) })
	}
}

// Commands returns the commands that the node knows, after asking the masters for theirs.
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

// run is the goroutine of one loop. A loop that fails can't be replaced: its clients are
// closed, and the node logs an error and is no longer ready.
func (r *Router) run(l *loop) {
	defer r.running.Done()
	l.adopt(r.table.Load())
	if err := l.poll.Run(); err != nil {
		r.log.Error("an event loop has failed, restart the node", "loop", l.index, "error", err)
		r.draining.Store(true)
	}
}

// spawn runs f on a goroutine that Stop waits for; its context ends with Stop.
func (r *Router) spawn(f func(ctx context.Context)) { r.wg.Go(func() { f(r.ctx) }) }

// eachLoop runs f once in every loop, one loop after the other, so f may write to
// variables of its caller without a lock.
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
	for ticks := 1; r.sleep(ctx, tickInterval); ticks++ {
		now := time.Now()
		for _, l := range r.loops {
			l.post(func() { l.tick(now) })
		}
		if ticks%figuresTicks == figuresTicks/2 { // half-way between two samples of the loops
			r.figures.Sample(now, r.served)
		}
	}
}

// Queries between nodes, see Config.AskNodes.
const (
	questionScript     = "SCRIPT"  // and its SHA1: the text, or nothing
	questionForget     = "FORGET"  // all scripts
	questionMonitor    = "MONITOR" // and a subscription: its new lines
	questionEndMonitor = "ENDMONITOR"
	// questionTimeout bounds how long a client waits for a node that does not answer.
	questionTimeout = time.Second
)

// Answer answers a question of another node. It may be called from every goroutine.
func (r *Router) Answer(question [][]byte) []byte {
	switch {
	case len(question) == 2 && string(question[0]) == questionScript:
		return r.scripts.Text(string(question[1]))
	case len(question) == 2 && string(question[0]) == questionMonitor:
		return r.monitors.Poll(string(question[1]))
	case len(question) == 2 && string(question[0]) == questionEndMonitor:
		r.monitors.End(string(question[1]))
	case string(question[0]) == questionForget:
		r.scripts.Flush()
	case string(question[0]) == questionAffinities:
		answer, _ := json.Marshal(r.localAffinities(len(question) > 1))
		return answer
	case string(question[0]) == questionForgetAffinities:
		r.affinities.Forget()
	case string(question[0]) == questionUsage:
		ctx, cancel := context.WithTimeout(r.ctx, questionTimeout)
		defer cancel()
		answer, _ := json.Marshal(r.usage(ctx)) // it has nothing that JSON lacks
		return answer
	}
	return nil
}
