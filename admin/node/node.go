// Package node wires the components of a node together: the replicated state (raftstore), server probes, failover and slot
// migration (migrate), the admin operations (admin) and the proxy (router). It starts them in dependency order and stops them in
// reverse. The command `codis start` calls Serve; tests call Start to run several nodes in one process.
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
	"path/filepath"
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
	"codis/admin/internal/journal"
	"codis/admin/internal/rotation"
	"codis/admin/internal/scratch"
	"codis/admin/internal/warning"
	"codis/admin/web"
	"codis/migrate"
	"codis/migrate/failover"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore"
	"codis/raftstore/topology"
	"codis/router"
	"codis/router/command"
	"codis/router/resp"
	"codis/router/secure"
)

// closeTimeout bounds a graceful shutdown, and handOverTimeout the leadership transfer within it.
const (
	closeTimeout    = 20 * time.Second
	handOverTimeout = 2 * time.Second
	// readyInterval is how often a starting node checks its readiness.
	readyInterval = 100 * time.Millisecond
)

// Node is a running Codis node.
type Node struct {
	// Config is the effective configuration, including the addresses that were actually bound.
	Config config.Config

	platform    Platform
	ctx         context.Context // the parent of background work; it carries the network and is never canceled
	log         *slog.Logger
	metrics     *prometheus.Registry
	store       *raftstore.Store
	router      Proxy
	prober      *probe.Prober
	masters     masterDates
	received    reportCache
	reported    chan struct{} // signaled when the cached node reports may be outdated
	leads       atomic.Bool
	sawReadonly atomic.Bool // a client has sent READONLY
	healthMu    sync.Mutex  // serializes setHealth and setPace, so that the latest input wins
	mover       *migrate.Controller
	promoter    *failover.Controller
	fleet       *fleet.Controller
	rotator     *rotation.Rotator
	configured  atomic.Pointer[config.Config] // as of the last reload
	serving     atomic.Bool                   // set once the router is running
	// withdrawn is set once the node has announced its shutdown to the others.
	withdrawn atomic.Bool
	// certificate is nil if no TLS certificate is configured.
	certificate *secure.Certificate
	badTLS      atomic.Pointer[error] // the last error of checkTLS
	badReload   atomic.Pointer[error] // nil unless the last reload failed
	http        *api.API
	api         lateHandler // forwards requests to the http field
	ops         atomic.Pointer[admin.Ops]
	supervisor  atomic.Pointer[supervisor.Supervisor]
	journal     atomic.Pointer[journal.Store]
	scratch     *scratch.Host
	closing     sync.Once
	closed      error
	stops       []stopStep
}

// stopStep undoes one startup step.
type stopStep struct {
	name string
	do   func(context.Context) error
}

func (n *Node) onStop(name string, do func(context.Context) error) {
	n.stops = append(n.stops, stopStep{name: name, do: do})
}

// Start starts a node. It returns once the node accepts clients, which may be before it has joined its cluster. If Start succeeds,
// the caller must call Close. The node uses the network of ctx.
func Start(ctx context.Context, cfg config.Config, log *slog.Logger) (*Node, error) {
	on := system
	on.Network = resp.NetworkOf(ctx)
	return on.Start(ctx, cfg, log)
}

// Start is like the function Start, on this platform.
func (on Platform) Start(ctx context.Context, cfg config.Config, log *slog.Logger) (node *Node, err error) {
	ctx = resp.WithNetwork(ctx, on.Network)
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
	if cfg.Unix != "" { // fail before bootstrapping or joining a cluster
		if p.Unix, err = router.ListenUnix(ctx, cfg.Unix); err != nil {
			return nil, err
		}
	}
	n := &Node{Config: cfg, platform: on, ctx: context.WithoutCancel(ctx), log: log, metrics: prometheus.NewRegistry(), certificate: certificate, reported: make(chan struct{}, 1)}
	n.configured.Store(&cfg)
	defer func() {
		if err != nil {
			closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
			defer cancel()
			_ = n.Close(closing) // the startup error takes precedence
		}
	}()
	for _, step := range []func(context.Context, *config.Ports) error{n.checkExecutable, n.startHTTP, n.startStore, n.startProber, n.startMover, n.startJournal, n.startFleet, n.registerBackupMetrics, n.registerReloadMetric, n.registerSiteMetrics, n.startFailover, n.startSelfChecks, n.startRouter, n.startBackups} {
		if err := step(ctx, p); err != nil {
			return nil, err
		}
	}
	return n, nil
}

// drainDelay returns the time that load balancers get to notice a shutdown.
func (n *Node) drainDelay() time.Duration { return n.store.State().Settings.Duration("drain-delay") }

// Close marks the node unready, transfers leadership, drains requests in flight and waits for every component to stop. Later calls
// return the result of the first.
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

// Ready reports whether clients should use this node, and the reason if not. A node that cannot write its Raft log becomes unready
// immediately, so that clients leave before its lease expires.
func (n *Node) Ready() (bool, string) {
	r := n.proxy()
	if r == nil {
		return false, "the node is starting"
	}
	if err := n.store.DiskError(); err != nil {
		return false, fmt.Sprintf("this node cannot write its Raft log: %v", err)
	}
	ok, reason := r.Ready()
	st := n.store.Status()
	if st.JoinError != nil {
		return false, fmt.Sprintf("the node has not joined a cluster: %v", st.JoinError)
	}
	if !ok && st.LockedOut {
		return false, "another node rejects this node's cluster secret; " + raftstore.SecretAdvice
	}
	if !ok && st.LeaderID == "" && len(st.Voters) > 0 {
		reason += fmt.Sprintf("; an election needs %d of the %d voters running and connected", len(st.Voters)/2+1, len(st.Voters))
		for _, l := range st.Laggards {
			if l.Silent {
				reason += ", and " + l.ID + " is unreachable"
			}
		}
	}
	if !ok && st.LeaderID == "" && len(st.Voters) == 0 {
		reason += "; no leader has contacted this node, so check that the members can reach its peer port " + n.Config.AdvertisePeerAddr
	}
	return ok, reason
}

func (n *Node) startStore(ctx context.Context, p *config.Ports) error {
	c := raftstore.DefaultConfig()
	c.ID, c.Dir, c.Zone, c.Version = n.Config.ID, n.Config.Dir, n.Config.Zone, n.Config.Version
	c.Site = n.Config.Site
	c.PeerAddr, c.PeerAdvertise = n.Config.PeerAddr, n.Config.AdvertisePeerAddr
	c.ClientAdvertise, c.HTTPAdvertise = n.Config.AdvertiseAddr, n.Config.AdvertiseHTTPAddr
	c.Secret, c.ClientPassword, c.Join = n.Config.Secret, n.Config.Password, n.Config.Join
	c.Token, c.SecretFile = n.Config.Token, n.Config.OwnSecret()
	c.Passwords = func() (string, string) {
		cfg := cmp.Or(n.configured.Load(), &n.Config)
		return cfg.Password, cfg.AdminPassword
	}
	c.ClientTLS = secure.Client{Files: n.Config.TLS.Files}
	c.HasServers = supervisor.HasServers(n.Config.Dir)
	c.BootstrapExpect, c.Protection = n.Config.BootstrapExpect, n.protection(n.Config)
	c.Logger, c.Report, c.Reported = n.log, n.report, n.reported
	c.Network, c.Clock, c.BeforeWrite = n.platform.Network, n.platform.Clock, n.platform.BeforeWrite
	mayBootstrap := n.Config.CheckBootstrap()
	if mayBootstrap != nil && len(c.Join) == 0 && !raftstore.HasNode(c.Dir) {
		return mayBootstrap
	}
	c.NeverBootstrap = mayBootstrap != nil && n.Config.Generated()
	p.Peer.Close() // raftstore dials this address to detect a copy of the node, and then binds it
	store, err := raftstore.Open(ctx, c)
	if err != nil {
		return err
	}
	n.Config.ForbidBootstrap()
	n.store, n.rotator = store, rotation.New(store)
	n.metrics.MustRegister(store.Collector())
	n.onStop("the replicated state", store.Close)
	return nil
}

func (n *Node) startProber(context.Context, *config.Ports) error {
	c := probe.DefaultConfig()
	c.Name = "codis:" + n.store.ID() + ":probe"
	c.Network, c.Logger, c.Acknowledged, c.Reports = n.platform.Network, n.log, n.Acknowledged, n.probeReports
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

// startMover creates the migration controller. startFailover arranges for it to run on the leader.
func (n *Node) startMover(context.Context, *config.Ports) error {
	c := migrate.DefaultConfig()
	c.Store, c.StoredAt, c.Name, c.Dir, c.Logger = n.store, n.store.StoredAt, n.store.ID(), n.Config.Dir, n.log
	c.ChangeDelay = n.store.ChangeDelay
	c.Stale = func(addr string) bool {
		return n.prober.Snapshot()[addr].Stale(n.store.State().Settings.Duration("replica-max-delay"))
	}
	mover, err := migrate.New(c)
	if err != nil {
		return err
	}
	n.mover = mover
	n.metrics.MustRegister(mover.Collector())
	return nil
}

// startRouter creates the admin operations, the HTTP API and the router, and starts serving clients.
func (n *Node) startRouter(ctx context.Context, p *config.Ports) error {
	a := admin.DefaultConfig()
	a.Store, a.Mover, a.Promoter, a.Fleet = n.store, n.mover, n.promoter, n.fleet
	a.Health, a.Figures, a.Reports, a.Usage = n.health, n.Stats, n.reports, n.usage
	a.Affinities, a.ForgetAffinities = n.affinities, n.forgetAffinities
	a.PeerSecret, a.NodeReports, a.Logger = n.store.HasSecret(), n.nodeReports, n.log
	a.Secrets, a.TakeOver = n.secretSources(), n.store.TakeOver
	a.Safety = admin.Safety{Resync: n.promoter.Resync, Kept: n.keptCopies, DeleteKept: n.deleteKept, Journals: n.journals}
	a.Safety.Locate, a.Safety.Load, a.Safety.CheckDestination = n.locate, n.load, n.checkDestination
	a.Safety.Assess = func(ctx context.Context, group int, step failover.Step) failover.Assessment {
		return failover.Assess(ctx, n.store.State(), group, step, n.prober.Snapshot())
	}
	a.Commands = func(ctx context.Context) *command.Catalog {
		if r := n.proxy(); r != nil {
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
		ClusterListener: p.Cluster, SentinelListener: p.Sentinel, PinHosts: n.announce, ProxyProtocolFrom: n.Config.ProxyProtocolFrom,
		Clock: n.platform.Clock, LeaseUntil: n.store.LeaseUntil, Acked: ops.Acked,
		AskNodes: n.store.AskLeaseholders, PollNodes: n.store.PollNodes, Lapsed: n.store.Lapsed, State: n.store.State, Propose: n.store.Propose,
		TLSListener: p.TLS, OnlyTLS: n.Config.OnlyTLS(), ScriptFile: filepath.Join(n.Config.Dir, "scripts.json"), Colocate: ops.Colocate,
		WatchReplicas: n.watchReplicas,
	}
	if n.Config.TLS.Addr != "" {
		c.TLS = n.certificate.Config(n.Config.TLS.Clients())
	}
	if err := n.startTraces(ctx, &c); err != nil {
		return err
	}
	r, err := n.platform.NewProxy(c, ops)
	if err != nil {
		return err
	}
	n.router = r
	n.SetPasswords(n.Config)
	n.store.SetNodeHandler(n.serveRequest)
	p.Client, p.TLS, p.Unix, p.Cluster, p.Sentinel = nil, nil, nil, nil, nil // the router now owns the listeners
	n.onStop("the router", r.Stop)
	if err := r.Start(ctx); err != nil {
		return err
	}
	n.metrics.MustRegister(r.Collector())
	if err := n.startMetrics(ctx); err != nil {
		return err
	}
	n.startWatcher()
	n.onStop("leadership", n.handOver)
	n.startPresence()
	n.onStop("readiness", func(ctx context.Context) error {
		n.withdrawn.Store(true)
		n.announce("")
		if !errors.Is(n.store.Err(), raftstore.ErrRestart) { // a node without a store serves nothing, so it should return immediately
			r.Drain(ctx)
		}
		return nil
	})
	n.serving.Store(true)
	return nil
}

// startWatcher forwards topology changes to the router and the prober, and probe results to the router.
func (n *Node) startWatcher() {
	ctx, cancel := context.WithCancel(n.ctx)
	done := make(chan struct{})
	// Subscribe to both before the first read, so that no change is missed.
	changed, unsubscribeState := n.store.Subscribe()
	seen, unsubscribeProbes := n.prober.Subscribe()
	n.adopt()
	go func() {
		defer close(done)
		defer unsubscribeState()
		defer unsubscribeProbes()
		for {
			select {
			case <-changed:
				n.adopt()
			case <-seen:
				n.setHealth()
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
	n.masters.record(state, time.Now())
	n.setPace()
	n.prober.SetServers(redis.Targets(state))
	n.setHealth()
}

// setHealth passes the latest probe results to the router.
func (n *Node) setHealth() {
	n.healthMu.Lock()
	defer n.healthMu.Unlock()
	state, seen := n.store.State(), n.prober.Snapshot()
	health := healthForRouter(state, seen)
	if n.sawReadonly.Load() || state.Settings.Text("read-from") != "master" {
		requireCurrent(health, state, seen, time.Now())
	}
	n.router.SetHealth(health)
}

// watchReplicas starts to probe all replicas frequently, because a client has sent READONLY.
func (n *Node) watchReplicas() {
	n.sawReadonly.Store(true)
	n.setPace()
	n.setHealth()
}

// requireCurrent marks the replicas as unusable that are not known to be within replica-max-delay.
func requireCurrent(health map[string]router.Health, s *topology.State, seen map[string]probe.Health, now time.Time) {
	maxDelay := s.Settings.Duration("replica-max-delay")
	for _, g := range s.Groups {
		for _, server := range g.Servers {
			if h := health[server.Addr]; h.Usable && server.Addr != g.Master && !seen[server.Addr].Current(maxDelay, now) {
				h.Usable = false
				health[server.Addr] = h
			}
		}
	}
}

// handOver transfers leadership to a reachable voter, if there is one. It runs before this node rejects clients, so that the
// cluster does not have to wait for an election timeout.
func (n *Node) handOver(ctx context.Context) error {
	status := n.store.Status()
	reachable := func(id string) bool { return id != status.ID && !slices.Contains(status.Unreachable, id) }
	if !n.store.IsLeader() || !slices.ContainsFunc(status.Voters, reachable) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, handOverTimeout)
	defer cancel()
	// The store retries the transfer when it closes, and reports any failure then.
	_ = n.store.TransferLeadership(ctx, "")
	return nil
}

// setPace updates the prober's timeouts and its set of frequently probed servers.
func (n *Node) setPace() {
	n.healthMu.Lock()
	defer n.healthMu.Unlock()
	state := n.store.State()
	n.prober.ReadHeartbeats(state.Sites.Primary != "")
	n.prober.SetPace(probe.PatienceOf(state.Settings), frequentlyProbed(state, n.store.ID(), n.leads.Load() || n.sawReadonly.Load()))
}

// frequentlyProbed returns a predicate for the servers that a node probes frequently, or nil for all servers. The leader needs the
// state of every server, and the other voters need to know whether a master is down. A node that reads from replicas or waits for
// them needs every server too, because it chooses among the replicas. A node at the standby site measures the lag of that site.
func frequentlyProbed(s *topology.State, id string, needsAll bool) func(addr string) bool {
	if needsAll || s.Settings.Text("read-from") != "master" || s.Settings.Int("durability-replicas") > 0 {
		return nil
	}
	frequent := map[string]bool{}
	if node, known := s.Nodes[id]; !known || node.Voter {
		for _, g := range s.Groups {
			frequent[g.Master] = true
		}
	}
	if warning.MeasuresLag(s, id, false) {
		for _, g := range s.Groups {
			for _, server := range g.At(s.Sites.Standby) {
				frequent[server.Addr] = true
			}
		}
	}
	return func(addr string) bool { return frequent[addr] }
}

// healthForRouter derives from probe results which servers can serve reads and which count toward durability. A replica is usable
// only while it replicates from its group's master.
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
				health[server.Addr] = router.Health{Usable: h.State == probe.StateUp, OutputLimit: h.OutputLimit, MaxMemory: h.MaxMemory}
			} else {
				health[server.Addr] = router.Health{Usable: h.FreshReplica(g.Master, maxLag) && h.RunID == server.RunID && !stopping[server.Addr], Diverged: h.Diverged(g), Announced: announced[server.Addr], OutputLimit: h.OutputLimit}
			}
		}
	}
	return health
}

// startHTTP serves health checks, metrics and the dashboard; startAPI adds the API later. The HTTP port opens first and closes
// last, so that startup and shutdown can be monitored.
func (n *Node) startHTTP(_ context.Context, p *config.Ports) error {
	n.metrics.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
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
		Gatherer: n.metrics, Ready: n.Ready, ServersStarted: n.serversStarted, OKToStop: n.okToStop, Health: n.clusterHealth, API: &n.api, Page: http.HandlerFunc(serveDashboard), Pprof: n.Config.Pprof,
	}), n.log)
	p.HTTP = nil // the server now owns the listener
	n.onStop("the HTTP listener", server.Close)
	return nil
}

// dashboardPage is built on first use, because rendering and compressing the manual would delay every start by 0.2 s.
var dashboardPage = sync.OnceValues(web.New)

func serveDashboard(w http.ResponseWriter, r *http.Request) {
	if page, err := dashboardPage(); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	} else {
		page.ServeHTTP(w, r)
	}
}

// clusterHealth returns the cluster's health status, or "down" while the node is starting.
func (n *Node) clusterHealth(ctx context.Context) string {
	if ops := n.ops.Load(); ops != nil {
		return ops.Health(ctx)
	}
	return "down"
}

func (n *Node) okToStop(ctx context.Context, node string) error {
	if ops := n.ops.Load(); ops != nil {
		return ops.OKToStop(ctx, node)
	}
	return errors.New("the node is starting")
}

// startAPI creates the HTTP API and attaches it to the HTTP server.
func (n *Node) startAPI(ops *admin.Ops) error {
	password, _ := dashboardPasswords(n.Config)
	a, err := api.New(api.Config{
		Ops: ops, NodeID: n.store.ID(), Version: n.Config.Version, Password: password, Logger: n.log, Servers: n.serverStats,
		Clients: n.clients, State: n.store.State, SeriesFile: filepath.Join(n.Config.Dir, "charts.gob"),
		UsersConfirmed: func() bool {
			r := n.proxy()
			return r != nil && r.UsersConfirmed()
		},
	})
	if err != nil {
		return err
	}
	n.http = a
	n.ops.Store(ops)
	scheme := "http://"
	if n.Config.TLS.HTTP {
		scheme = "https://"
	}
	n.metrics.MustRegister(ops.HealthCollector(scheme + n.Config.AdvertiseHTTPAddr))
	n.api.serve(a)
	n.onStop("the HTTP API", func(context.Context) error {
		a.Close()
		return nil
	})
	return nil
}

// lateHandler forwards requests to a handler that is set later, and responds with 503 until then.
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
