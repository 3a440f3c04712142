package node

import (
	"bytes"
	"context"
	"encoding/json"
	"maps"
	"math"
	"sync"
	"time"

	"codis/admin"
	"codis/admin/api"
	"codis/admin/config"
	"codis/admin/fleet/supervisor"
	"codis/migrate/failover"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router"
	"codis/router/affinity"
)

// report is what a node tells the leader with each renewal of its lease.
type report struct {
	Stats *admin.Figures `json:"stats,omitempty"`
	Down  []probe.Down   `json:"down,omitempty"`
	// Accounts is nil unless there was a failover for which the most that it can have lost
	// is not known yet.
	Accounts *failover.Accounts `json:"accounts,omitempty"`
	// TLSError and LastReply are the results of tlsError and lastReply.
	TLSError  string         `json:"tls_error,omitempty"`
	LastReply *time.Duration `json:"last_reply,omitempty"`
	// Servers is nil unless the node runs managed servers.
	Servers *supervisor.Report `json:"servers,omitempty"`
	// Kept is the number of its kept copies.
	Kept int `json:"kept,omitempty"`
}

// received keeps the reports that the leader has read, since it asks for them several times a second, and each changes
// once a second.
type received struct {
	mu   sync.Mutex // guards last
	last map[string]receivedReport
}

type receivedReport struct {
	text []byte
	report
}

// read returns the reports by node ID. It leaves out those that this version can't read.
func (r *received) read(texts map[string][]byte) map[string]report {
	r.mu.Lock()
	defer r.mu.Unlock()
	next, all := make(map[string]receivedReport, len(texts)), make(map[string]report, len(texts))
	for id, text := range texts {
		one, known := r.last[id]
		if !known || !bytes.Equal(one.text, text) {
			one = receivedReport{text: text}
			if err := json.Unmarshal(text, &one.report); err != nil {
				continue
			}
		}
		next[id], all[id] = one, one.report
	}
	r.last = next
	return all
}

// report returns this node's report as JSON.
func (n *Node) report() []byte {
	figures := n.figures()
	text, err := json.Marshal(report{Stats: &figures, Down: n.silent(), Accounts: n.accounts(), TLSError: n.tlsError(), LastReply: n.lastReply(), Servers: n.serverReport(), Kept: n.keptCount()})
	if err != nil {
		n.log.Error("cannot encode the status report", "error", err) // numbers always have one
		return nil
	}
	return text
}

// accounts returns what this node knows of the writes that replaced masters have
// acknowledged.
func (n *Node) accounts() *failover.Accounts {
	r := n.serving.Load()
	if r == nil {
		return nil
	}
	drained := r.AckedEpoch() // read first: the counts are then final for masters replaced up to this epoch
	return failover.AccountsOf(n.store.State(), drained, n.prober.Snapshot(), r.Acknowledged)
}

// accountsOfAll returns the accounts that the nodes have sent to this one, the leader, by
// node ID.
func (n *Node) accountsOfAll() map[string]failover.Accounts {
	all := map[string]failover.Accounts{}
	for id, r := range n.received.read(n.store.Reports()) {
		if r.Accounts != nil {
			all[id] = *r.Accounts
		}
	}
	return all
}

// acknowledged returns how many writes the server at addr has acknowledged to this node.
func (n *Node) acknowledged(addr string) uint64 {
	if r := n.serving.Load(); r != nil {
		return r.Acknowledged(addr)
	}
	return 0
}

// figures returns the figures of this node. Before its router runs there is only Ready.
func (n *Node) figures() admin.Figures {
	ready, _ := n.ready()
	r := n.serving.Load()
	if r == nil {
		return admin.Figures{Ready: &ready}
	}
	f := r.Figures()
	number := func(v float64) *float64 { return &v }
	micros := func(d time.Duration) *float64 {
		if d == 0 { // nothing was answered, so the latency is unknown and not 0
			return nil
		}
		return number(float64(d.Microseconds()))
	}
	errors := n.errorRates(f.Errors)
	return admin.Figures{
		Errors: &errors,
		Ready:  &ready, OpsPerSecond: &f.OpsPerSecond, ErrorsPerSecond: &f.ErrorsPerSecond,
		P50Micros: micros(f.P50), P99Micros: micros(f.P99), Clients: number(float64(f.Clients)),
		MemoryBytes: number(float64(f.MemoryBytes)), UptimeSeconds: number(f.Uptime.Round(time.Second).Seconds()),
	}
}

// usage returns what clients ask for; nothing before the router runs.
func (n *Node) usage(ctx context.Context) router.Usage {
	if r := n.serving.Load(); r != nil {
		return r.Usage(ctx)
	}
	return router.Usage{}
}

func (n *Node) affinities(ctx context.Context) affinity.Record {
	if r := n.serving.Load(); r != nil {
		return r.Affinities(ctx)
	}
	return nil
}

func (n *Node) forgetAffinities(ctx context.Context) {
	if r := n.serving.Load(); r != nil {
		r.ForgetAffinities(ctx)
	}
}

// errorRates names the groups of the servers that have answered errors.
func (n *Node) errorRates(rates []router.ErrorRate) admin.List[admin.ErrorRate] {
	state, list := n.store.State(), []admin.ErrorRate(nil)
	for _, r := range rates {
		e := admin.ErrorRate{Code: r.Code, PerSecond: r.PerSecond}
		if id, _, known := state.FindServer(r.Server); known {
			if r.Code == "MISCONF" && r.Server != state.Groups[id].Master {
				continue // the warning would blame its successor
			}
			group := int64(id)
			e.Group = &group
		}
		list = append(list, e)
	}
	return admin.SumErrors(list)
}

// reports returns the figures that the nodes have sent to this one, the leader, by node
// ID.
func (n *Node) reports() map[string]admin.Figures {
	figures := map[string]admin.Figures{}
	for id, r := range n.received.read(n.store.Reports()) {
		if r.Stats != nil {
			figures[id] = *r.Stats
		}
	}
	return figures
}

// serverFigures returns what the redis-servers have said to this node, for its charts.
func (n *Node) serverFigures() (list []api.ServerFigures) {
	state, seen := n.store.State(), n.prober.Snapshot()
	moving := map[int]int{}
	for _, slot := range state.Shown() {
		if slot.Target != 0 {
			moving[slot.Group]++
		}
	}
	for id, g := range state.Groups {
		for _, server := range g.Servers {
			h := seen[server.Addr]
			f := api.ServerFigures{Addr: server.Addr, Group: id, Master: server.Addr == g.Master, Moving: moving[id], Lag: math.NaN()}
			if h.State.Alive() && h.Memory >= 0 {
				f.At, f.Ops, f.Clients, f.Memory, f.MaxMemory = h.Told, float64(h.OpsPerSecond), float64(h.Clients), float64(h.Memory), float64(h.MaxMemory)
				f.Evicted, f.Hits, f.Misses, f.CPU = float64(h.Evicted), float64(h.Hits), float64(h.Misses), h.CPU
			}
			if h.LagBytes != probe.LagUnknown {
				f.Lag = float64(h.LagBytes)
			}
			list = append(list, f)
		}
	}
	return list
}

// startFailover creates the controller that changes masters. That controller and the
// mover run while this node leads.
func (n *Node) startFailover(context.Context, *config.Ports) error {
	c := failover.DefaultConfig()
	c.Store, c.Watcher, c.Poll, c.Accounts = n.store, n.prober, n.poll, n.accountsOfAll
	c.Keep, c.Name, c.Logger = n.keep, n.store.ID(), n.log
	promoter, err := failover.New(c)
	if err != nil {
		return err
	}
	n.promoter = promoter
	n.store.SetLeaderWork(func(ctx context.Context) {
		n.leads.Store(true)
		n.setPace()
		defer func() {
			n.leads.Store(false)
			n.setPace()
		}()
		var work sync.WaitGroup
		work.Go(func() { n.mover.Run(ctx) })
		work.Go(func() { promoter.Run(ctx) })
		work.Go(func() { n.reconcile(ctx) })
		work.Go(func() { n.pruneScriptUsers(ctx) })
		n.resignIfIsolated(ctx)
		work.Wait()
	})
	// The leader must learn at once that this node finds a server down, and not only with
	// the next renewal of the lease.
	ctx, cancel := context.WithCancel(context.Background())
	var watch sync.WaitGroup
	watch.Go(func() { n.prober.WatchDown(ctx, n.patience, n.store.RenewNow) })
	n.onStop("the server monitor", func(context.Context) error {
		cancel()
		watch.Wait()
		return nil
	})
	return nil
}

func (n *Node) patience() probe.Patience { return probe.PatienceOf(n.store.State().Settings) }

// silent returns the servers that have not answered this node for half of down-after, for
// its report to the leader. From these the leader recognizes a voter that has lost most
// masters at once, and does not count its votes.
func (n *Node) silent() []probe.Down {
	if n.serving.Load() == nil {
		return nil // the prober may not be there yet
	}
	return probe.Silent(n.prober.Snapshot(), time.Now(), n.patience().Down/2)
}

// poll returns what the voters under a lease have reported to this node, the leader,
// about silent servers.
func (n *Node) poll() probe.Poll {
	status := n.store.Status()
	reports := n.received.read(n.store.Reports())
	p := probe.Poll{Voters: len(status.Voters)}
	for _, id := range status.Voters {
		if r, ok := reports[id]; ok && status.Nodes[id].Left > 0 {
			p.Votes = append(p.Votes, probe.Vote{Node: id, Down: r.Down})
		}
	}
	return p
}

// masterDates remembers when each group got the master that this node's table names. A
// role that a server reported before that time is out of date.
type masterDates struct {
	mu sync.Mutex // guards what follows
	// masters has the master of each group, by the group's ID.
	masters map[int]string
	// since has, by the address of each server, the time at which its group got that master.
	// The map is replaced and never modified, since dates hands it out.
	since map[string]time.Time
}

// note looks for groups whose master is another one than in the previous state.
func (m *masterDates) note(s *topology.State, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	masters, since := make(map[int]string, len(s.Groups)), make(map[string]time.Time, len(m.since))
	for id, g := range s.Groups {
		masters[id] = g.Master
		for _, server := range g.Servers {
			switch date, known := m.since[server.Addr]; {
			case m.masters[id] != g.Master:
				since[server.Addr] = now
			case known:
				since[server.Addr] = date
			}
		}
	}
	m.masters, m.since = masters, since
}

// dates returns the time at which each server's group got its present master, by the
// server's address. Servers that joined the group later are missing. The caller must not
// modify the map.
func (m *masterDates) dates() map[string]time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.since
}

// health returns what the prober saw of the redis-servers. A role that dates from before
// the group got its present master is unknown.
func (n *Node) health() map[string]probe.Health {
	n.masters.note(n.store.State(), time.Now()) // the caller has read the table, which the node may not have adopted yet
	health, since := maps.Clone(n.prober.Show()), n.masters.dates()
	for addr, h := range health {
		if !h.At.After(since[addr]) {
			h.Role = redis.RoleUnknown
			health[addr] = h
		}
	}
	return health
}
