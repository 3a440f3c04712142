// Package node is one running node: it starts the replicated state (raftstore), the
// watch over the redis-servers and the moving of slots (migrate), the operations (admin)
// and the proxy (router), gives each what it needs of the others, and stops them in the
// reverse order. The command `codis start` calls Run. Tests start several nodes in one
// process.
package node

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"codis/admin"
	"codis/admin/api"
	"codis/admin/config"
	"codis/admin/fleet"
	"codis/admin/fleet/supervisor"
	"codis/admin/internal/kept"
	"codis/admin/web"
	"codis/migrate"
	"codis/migrate/failover"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore"
	"codis/raftstore/topology"
	"codis/router"
	"codis/router/command"
	"codis/router/memory"
	"codis/router/secure"
)

// closeTimeout bounds the graceful stop of a node. handOverTimeout bounds the part of it
// in which another node takes over leadership.
const (
	closeTimeout    = 20 * time.Second
	handOverTimeout = 2 * time.Second
	// readyEvery is how often a node that has just started looks whether it is ready.
	readyEvery = 100 * time.Millisecond
)

// Run runs a node until ctx ends or its store fails. It sets the process up for that, so
// a process runs one such node. What comes through changes takes effect as far as a node
// that runs can change, see SetPasswords.
func Run(ctx context.Context, cfg config.Config, changes <-chan config.Config, log *slog.Logger) error {
	node, err := Start(ctx, cfg, log)
	if err != nil {
		return err
	}
	leaveProcessors(node.Config.Loops)
	defer runtime.KeepAlive(leaveGarbage())
	go memory.Govern(ctx, node.router.MemoryBudget)
	log.Info("serving", "id", node.store.Status().ID, "addr", node.Config.Addr, "peer-addr", node.Config.PeerAddr,
		"http-addr", node.Config.HTTPAddr, "version", cfg.Version)
	manager := newService()
	looks := time.NewTicker(readyEvery)
	defer looks.Stop()
	for running := true; running; {
		select {
		case <-looks.C:
			if manager.look(node.ready()); manager.ready {
				looks.Stop()
			}
		case changed := <-changes:
			manager.reload(func() {
				node.SetPasswords(changed)
				if err := node.certificate.Reload(); err != nil {
					log.Error("failed to reload the TLS certificate", "error", err)
				}
			})
			log.Info("reloaded the passwords; other changes need a restart")
		case <-ctx.Done():
			running = false
		case <-node.store.Failed():
			running, err = false, node.store.Err()
		}
	}
	log.Info("stopping")
	manager.tell("STOPPING=1")
	closing, cancel := context.WithTimeout(context.Background(), closeTimeout+node.drainDelay())
	defer cancel()
	err = errors.Join(err, node.Close(closing))
	log.Info("stopped")
	return err
}

// SetPasswords takes the passwords of a configuration that was read again.
func (n *Node) SetPasswords(cfg config.Config) {
	n.router.SetPasswords(router.Passwords{Client: cfg.Password, Admin: cfg.AdminPassword})
	n.http.SetPassword(pagePassword(cfg))
	n.store.SetProtection(n.protection(cfg))
}

// protection describes this node's listeners with the passwords of cfg.
func (n *Node) protection(cfg config.Config) topology.Protection {
	return topology.Protection{
		Known: true, Password: cfg.Password != "", AdminPassword: cfg.AdminPassword != "", Waived: cfg.AllowUnprotected,
		Certificates: n.Config.OnlyTLS() && n.Config.TLS.Clients() == secure.ClientsNeeded,
	}
}

// pagePassword opens the page and the HTTP API.
func pagePassword(cfg config.Config) string { return cmp.Or(cfg.AdminPassword, cfg.Password) }

// Node is one running node.
type Node struct {
	// Config has the addresses that the node really listens on.
	Config config.Config

	log      *slog.Logger
	metrics  *prometheus.Registry
	store    *raftstore.Store
	router   *router.Router
	prober   *probe.Prober
	masters  masterDates
	received received
	leads    atomic.Bool
	mover    *migrate.Controller
	promoter *failover.Controller
	fleet    *fleet.Controller
	serving  atomic.Pointer[router.Router] // set once router runs
	// certificate is nil without one.
	certificate *secure.Certificate
	badTLS      atomic.Pointer[error] // see checkTLS
	http        *api.API
	api         lateHandler // passes requests to http
	ops         atomic.Pointer[admin.Ops]
	supervisor  atomic.Pointer[supervisor.Supervisor]
	kept        atomic.Pointer[kept.Store]
	closing     sync.Once
	closed      error
	stops       []stopStep
}

// stopStep undoes one step of the start.
type stopStep struct {
	name string
	do   func(context.Context) error
}

func (n *Node) onStop(name string, do func(context.Context) error) {
	n.stops = append(n.stops, stopStep{name: name, do: do})
}

// Start starts a node. It returns once the node answers clients, which may be before the
// node has found its cluster. Unless Start fails, the caller must call Close.
func Start(ctx context.Context, cfg config.Config, log *slog.Logger) (node *Node, err error) {
	cfg, err = cfg.Complete()
	if err != nil {
		return nil, err
	}
	var certificate *secure.Certificate
	if cfg.TLS.Files.Cert != "" {
		if certificate, err = secure.Open(cfg.TLS.Files, log); err != nil {
			return nil, err
		}
	}
	p, err := config.Reserve(ctx, &cfg, log)
	if err != nil {
		return nil, err
	}
	defer p.Release()
	if cfg.Unix != "" { // fail before a cluster is founded or joined
		if p.Unix, err = router.ListenUnix(ctx, cfg.Unix); err != nil {
			return nil, err
		}
	}
	n := &Node{Config: cfg, log: log, metrics: prometheus.NewRegistry(), certificate: certificate}
	defer func() {
		if err != nil {
			closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
			defer cancel()
			_ = n.Close(closing) // the first error counts
		}
	}()
	for _, step := range []func(context.Context, *config.Ports) error{n.checkExecutable, n.startHTTP, n.startStore, n.startProber, n.startMover, n.startKept, n.startFleet, n.registerBackupMetrics, n.startFailover, n.startTLSCheck, n.startRouter} {
		if err := step(ctx, p); err != nil {
			return nil, err
		}
	}
	return n, nil
}

// drainDelay returns how long load balancers have to notice that the node stops.
func (n *Node) drainDelay() time.Duration { return n.store.State().Settings.Duration("drain-delay") }

// Close stops the node: it stops being ready, hands leadership over, lets requests in
// flight finish, and closes its parts. Close returns when all of them have stopped. A
// second call returns the result of the first.
func (n *Node) Close(ctx context.Context) error {
	n.closing.Do(func() {
		var errs []error
		for i := len(n.stops) - 1; i >= 0; i-- {
			s := n.stops[i]
			if err := s.do(ctx); err != nil {
				errs = append(errs, fmt.Errorf("stop %s: %w", s.name, err))
			}
		}
		n.closed = errors.Join(errs...)
	})
	return n.closed
}

// ready says whether clients should use this node, and if not, why. A node that cannot
// write its Raft log turns unready immediately, so that clients leave before its lease expires.
func (n *Node) ready() (bool, string) {
	r := n.serving.Load()
	if r == nil {
		return false, "the node is starting"
	}
	if err := n.store.DiskError(); err != nil {
		return false, fmt.Sprintf("this node cannot write its Raft log: %v", err)
	}
	ok, why := r.Ready()
	st := n.store.Status()
	if st.JoinError != nil {
		return false, fmt.Sprintf("the node has not joined a cluster: %v", st.JoinError)
	}
	if !ok && st.LeaderID == "" && len(st.Voters) > 0 {
		why += fmt.Sprintf("; an election needs %d of the %d voters running and connected", len(st.Voters)/2+1, len(st.Voters))
		for _, l := range st.Laggards {
			if l.Silent {
				why += ", and " + l.ID + " is unreachable"
			}
		}
	}
	return ok, why
}

// startStore opens the node's part of the replicated state.
func (n *Node) startStore(ctx context.Context, p *config.Ports) error {
	c := raftstore.DefaultConfig()
	c.ID, c.Dir, c.Zone, c.Version = n.Config.ID, n.Config.Dir, n.Config.Zone, n.Config.Version
	c.PeerAddr, c.PeerAdvertise = n.Config.PeerAddr, n.Config.AdvertisePeerAddr
	c.ClientAdvertise, c.HTTPAdvertise = n.Config.AdvertiseAddr, n.Config.AdvertiseHTTPAddr
	c.Secret, c.ClientPassword, c.Join = n.Config.Secret, n.Config.Password, n.Config.Join
	c.Token, c.SecretFile = n.Config.Token, n.Config.OwnSecret()
	c.ClientTLS = secure.Client{Files: n.Config.TLS.Files}
	c.HasServers = supervisor.HasServers(n.Config.Dir)
	c.BootstrapExpect, c.Protection = n.Config.BootstrapExpect, n.protection(n.Config)
	c.Logger, c.Report = n.log, n.report
	p.Peer.Close() // raftstore listens on this address from here on
	store, err := raftstore.Open(ctx, c)
	if err != nil {
		return err
	}
	n.store = store
	n.metrics.MustRegister(store.Collector())
	n.onStop("the replicated state", store.Close)
	return nil
}

// startProber watches the redis-servers of the table.
func (n *Node) startProber(context.Context, *config.Ports) error {
	c := probe.DefaultConfig()
	c.Name = "codis:" + n.store.ID() + ":probe"
	c.Logger, c.Acknowledged = n.log, n.acknowledged
	prober, err := probe.New(c)
	if err != nil {
		return err
	}
	n.prober = prober
	n.metrics.MustRegister(failover.NewCollector(prober, n.store.State))
	n.onStop("the probes", func(context.Context) error {
		prober.Close()
		return nil
	})
	return nil
}

// startMover creates the controller that moves slots. startFailover has it run while this
// node leads.
func (n *Node) startMover(context.Context, *config.Ports) error {
	c := migrate.DefaultConfig()
	c.Store, c.Name, c.Dir, c.Logger = n.store, n.store.ID(), n.Config.Dir, n.log
	mover, err := migrate.New(c)
	if err != nil {
		return err
	}
	n.mover = mover
	n.metrics.MustRegister(mover.Collector())
	return nil
}

// startRouter creates the operations, their API and the router, and begins to serve
// clients. startFollowing gives the router each new table.
func (n *Node) startRouter(ctx context.Context, p *config.Ports) error {
	a := admin.DefaultConfig()
	a.Store, a.Mover, a.Promoter, a.Fleet = n.store, n.mover, n.promoter, n.fleet
	a.Health, a.Figures, a.Reports, a.Usage = n.health, n.figures, n.reports, n.usage
	a.Affinities, a.ForgetAffinities = n.affinities, n.forgetAffinities
	a.PeerSecret, a.TLSErrors, a.Logger = n.store.HasSecret(), n.tlsErrors, n.log
	a.Safety = admin.Safety{Resync: n.promoter.Resync, Kept: n.keptCopies, DeleteKept: n.deleteKept, KeptCounts: n.keptCounts}
	a.Safety.Assess = func(ctx context.Context, group int, step failover.Step) failover.Assessment {
		return failover.Assess(ctx, n.store.State(), group, step, n.prober.Snapshot())
	}
	a.Commands = func(ctx context.Context) *command.Catalog {
		if r := n.serving.Load(); r != nil {
			return r.Commands(ctx)
		}
		return nil
	}
	ops, err := admin.New(a)
	if err != nil {
		return err
	}
	n.store.SetAdminHandler(ops.ServeForwarded)
	if err := n.startAPI(ops); err != nil {
		return err
	}
	host, _, err := net.SplitHostPort(n.Config.AdvertiseAddr)
	if err != nil {
		return err
	}
	c := router.Config{
		NodeID: n.store.ID(), Addr: n.Config.Addr, Unix: n.Config.Unix, Host: host, Zone: n.Config.Zone,
		Password: n.Config.Password, AdminPassword: n.Config.AdminPassword, Version: n.Config.Version, Loops: n.Config.Loops, Logger: n.log, Listener: p.Client, UnixListener: p.Unix,
		ClusterListener: p.Cluster, SentinelListener: p.Sentinel,
		Clock: raftstore.Boottime, LeaseUntil: n.store.LeaseUntil, Acked: ops.Acked,
		AskNodes: n.store.AskNodes, State: n.store.State, Propose: n.store.Propose,
		TLSListener: p.TLS, OnlyTLS: n.Config.OnlyTLS(),
	}
	if n.Config.TLS.Addr != "" {
		c.TLS = n.certificate.Config(n.Config.TLS.Clients())
	}
	if err := n.startTraces(ctx, &c); err != nil {
		return err
	}
	r, err := router.New(c, ops)
	if err != nil {
		return err
	}
	n.router = r
	n.store.SetNodeHandler(n.answer)
	p.Client, p.TLS, p.Unix, p.Cluster, p.Sentinel = nil, nil, nil, nil, nil // the router owns them now
	n.onStop("the router", r.Stop)
	if err := r.Start(ctx); err != nil {
		return err
	}
	n.metrics.MustRegister(r.Collector())
	if err := n.startMetrics(ctx); err != nil {
		return err
	}
	n.startFollowing()
	n.onStop("leadership", n.handOver)
	n.startPresence()
	n.onStop("readiness", func(ctx context.Context) error {
		n.store.SetPresence(func() raftstore.Presence { return raftstore.Presence{} })
		r.Drain(ctx)
		return nil
	})
	n.serving.Store(r)
	return nil
}

// startFollowing gives the router and the prober each new table, and the router each new
// result of the probes.
func (n *Node) startFollowing() {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	// Subscribe to both before the first read, so that no change is missed.
	changed, endChanged := n.store.Subscribe()
	seen, endSeen := n.prober.Subscribe()
	n.adopt()
	go func() { // ends with ctx; onStop waits
		defer close(done)
		defer endChanged()
		defer endSeen()
		for {
			select {
			case <-changed:
				n.adopt()
			case <-seen:
				n.router.SetHealth(healthForRouter(n.store.State(), n.prober.Snapshot()))
			case <-ctx.Done():
				return
			}
		}
	}()
	n.onStop("the topology watcher", func(context.Context) error {
		cancel()
		<-done
		return nil
	})
}

func (n *Node) adopt() {
	state := n.store.State()
	n.Config.SetLevel(state.Settings.Text("log-level"))
	n.router.SetState(state)
	n.masters.note(state, time.Now())
	n.setPace()
	n.prober.SetServers(redis.Targets(state))
	n.router.SetHealth(healthForRouter(state, n.prober.Snapshot()))
}

// handOver transfers leadership to another voter, if one can be reached. It runs before
// this node turns clients away: the cluster then has a leader at once, and not only after
// an election timeout.
func (n *Node) handOver(ctx context.Context) error {
	status := n.store.Status()
	reachable := func(id string) bool { return id != status.ID && !slices.Contains(status.Unreachable, id) }
	if !n.store.IsLeader() || !slices.ContainsFunc(status.Voters, reachable) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, handOverTimeout)
	defer cancel()
	// The error is ignored: the store tries again when it closes, and reports a failure.
	_ = n.store.TransferLeadership(ctx, "")
	return nil
}

// setPace has the prober ask often what this node uses, see asksOften.
func (n *Node) setPace() {
	state := n.store.State()
	n.prober.SetPace(probe.PatienceOf(state.Settings), asksOften(state, n.store.ID(), n.leads.Load()))
}

// asksOften says which servers a node asks often; nil for all. The leader has to know all of them, and the other voters
// whether a master is down. A node that reads from replicas, or waits for them, chooses among them itself.
func asksOften(s *topology.State, id string, leads bool) func(addr string) bool {
	if leads || s.Settings.Text("read-from") != "master" || s.Settings.Int("durability-replicas") > 0 {
		return nil
	}
	masters := map[string]bool{}
	if node, known := s.Nodes[id]; !known || node.Voter {
		for _, g := range s.Groups {
			masters[g.Master] = true
		}
	}
	return func(addr string) bool { return masters[addr] }
}

// healthForRouter says which servers can be read from, and which count for durability. A replica is usable only while it
// follows the master that the table names.
func healthForRouter(s *topology.State, seen map[string]probe.Health) map[string]router.Health {
	maxLag := s.Settings.Bytes("replica-max-lag")
	stopping := s.Fleet.AboutToStop()
	health := make(map[string]router.Health, len(seen))
	for _, g := range s.Groups {
		announced := probe.Announced(g, seen)
		for _, server := range g.Servers {
			h, ok := seen[server.Addr]
			if !ok {
				continue
			}
			if server.Addr == g.Master {
				health[server.Addr] = router.Health{Usable: h.State == probe.StateUp, OutputLimit: h.OutputLimit}
			} else {
				health[server.Addr] = router.Health{Usable: h.FreshReplica(g.Master, maxLag) && !stopping[server.Addr], Diverged: h.Diverged(g), Announced: announced[server.Addr], OutputLimit: h.OutputLimit}
			}
		}
	}
	return health
}

// startHTTP serves health, metrics and the page. startAPI adds the API later. The HTTP
// port opens first and closes last, so that the node can be watched while it starts and
// stops.
func (n *Node) startHTTP(_ context.Context, p *config.Ports) error {
	n.metrics.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	page, err := web.New()
	if err != nil {
		return err
	}
	ln := p.HTTP
	if n.Config.TLS.HTTP {
		cfg := n.certificate.Config(secure.ClientsUnasked)
		cfg.NextProtos = []string{"h2", "http/1.1"}
		ln = tls.NewListener(ln, cfg)
	}
	if n.certificate != nil {
		n.metrics.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "codis_certificate_expires_timestamp_seconds", Help: "Expiry time of the --tls-cert-file certificate, in Unix seconds.",
		}, func() float64 { return float64(n.certificate.Expires().Unix()) }))
	}
	server := admin.StartHTTP(ln, admin.NewHTTP(admin.HTTPConfig{
		Gatherer: n.metrics, Ready: n.ready, Health: n.clusterHealth, API: &n.api, Page: page, Pprof: n.Config.Pprof,
	}), n.log)
	p.HTTP = nil // the server owns it now
	n.onStop("the HTTP listener", server.Close)
	return nil
}

// clusterHealth is that of the cluster, or down until the node can tell.
func (n *Node) clusterHealth(ctx context.Context) string {
	if ops := n.ops.Load(); ops != nil {
		return ops.Health(ctx)
	}
	return "down"
}

// startAPI creates the HTTP API on top of ops, and has the HTTP port serve it.
func (n *Node) startAPI(ops *admin.Ops) error {
	a, err := api.New(api.Config{
		Ops: ops, NodeID: n.store.ID(), Version: n.Config.Version, Password: pagePassword(n.Config), Logger: n.log, Servers: n.serverFigures,
		Clients: n.clients, State: n.store.State,
		UsersConfirmed: func() bool {
			r := n.serving.Load()
			return r != nil && r.UsersConfirmed()
		},
	})
	if err != nil {
		return err
	}
	n.http = a
	n.ops.Store(ops)
	n.api.serve(a)
	n.onStop("the HTTP API", func(context.Context) error {
		a.Close()
		return nil
	})
	return nil
}

// lateHandler passes requests to a handler that is set later. Until then it answers 503.
type lateHandler struct{ handler atomic.Pointer[http.Handler] }

func (l *lateHandler) serve(h http.Handler) { l.handler.Store(&h) }

// ServeHTTP implements http.Handler.
func (l *lateHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if h := l.handler.Load(); h != nil {
		(*h).ServeHTTP(w, r)
		return
	}
	w.Header().Set("Content-Type", "application/problem+json")
	w.Header().Set("Retry-After", "1")
	w.WriteHeader(http.StatusServiceUnavailable)
	_, _ = io.WriteString(w, `{"type":"about:blank","title":"Service Unavailable","status":503,"detail":"the node is starting","code":"STARTING"}`+"\n")
}

// leaveProcessors raises GOMAXPROCS by one for each event loop, unless the environment
// sets it. An event loop that returns from its poll needs a free processor of the Go
// runtime. Without the extra ones, other busy goroutines, such as those of a slot move,
// could occupy all processors, and the loop would wait until one of them pauses.
func leaveProcessors(loops int) {
	if os.Getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + loops)
	}
}

// garbage is how many bytes of garbage may pile up before a collection, even when little
// memory is in use.
const garbage = 32 << 20

// leaveGarbage allocates a ballast that the caller must keep alive. The runtime collects
// garbage when the heap has doubled, and the ballast counts as heap. Without it, a small
// heap would be collected many times a second while slots move. Each collection takes
// some milliseconds on every core, and clients wait for that.
//
// The ballast is never touched, so it takes no physical memory. But it counts towards a
// memory limit: where it would be a good part of that limit, leaveGarbage
// returns nil. It also does so when the environment sets GOGC.
func leaveGarbage() []byte {
	if os.Getenv("GOGC") != "" || min(debug.SetMemoryLimit(-1), memory.Available()) < 16*garbage {
		return nil
	}
	return make([]byte, garbage)
}
