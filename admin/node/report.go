package node

import (
	"bytes"
	"context"
	"encoding/json"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"codis/admin"
	"codis/admin/api"
	"codis/admin/config"
	"codis/admin/fleet/supervisor"
	"codis/admin/internal/journal"
	"codis/admin/internal/warning"
	"codis/migrate/failover"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router"
	"codis/router/affinity"
)

// report is the status that a node sends to the leader with each lease renewal.
type report struct {
	Stats *admin.Figures `json:"stats,omitempty"`
	Down  []probe.Down   `json:"down,omitempty"`
	// Accounts holds this node's counts of acknowledged writes. It is set only while the leader needs them to bound the write loss
	// of a failover.
	Accounts *failover.Accounts `json:"accounts,omitempty"`
	// LastReply is the result of lastReply.
	LastReply *time.Duration `json:"last_reply,omitempty"`
	// Servers is nil unless the node runs managed servers.
	Servers *supervisor.Report `json:"servers,omitempty"`
	admin.NodeReport
	// At is the node's time in Unix milliseconds.
	At int64 `json:"at,omitempty"`
	// clocks has the node's clock minus the leader's, as of its last few reports. A delay can only lower a value.
	clocks []time.Duration
}

// reportCache caches decoded reports. The leader reads them several times per second, but each changes only once per second.
type reportCache struct {
	mu   sync.Mutex // guards last
	last map[string]cachedReport
}

type cachedReport struct {
	text []byte
	report
}

// clockSamples is the number of reports from which a node's clock is estimated.
const clockSamples = 5

// read decodes the reports by node ID, omitting any that this version cannot decode.
func (r *reportCache) read(texts map[string][]byte) map[string]report {
	r.mu.Lock()
	defer r.mu.Unlock()
	next, all := make(map[string]cachedReport, len(texts)), make(map[string]report, len(texts))
	for id, text := range texts {
		one, known := r.last[id]
		if !known || !bytes.Equal(one.text, text) {
			earlier := one.clocks
			one = cachedReport{text: text}
			if err := json.Unmarshal(text, &one.report); err != nil {
				continue
			}
			if one.At != 0 {
				one.clocks = append([]time.Duration{time.Until(time.UnixMilli(one.At))}, earlier[:min(len(earlier), clockSamples-1)]...)
			}
		}
		next[id], all[id] = one, one.report
	}
	r.last = next
	return all
}

// report returns this node's report as JSON.
func (n *Node) report() []byte {
	stats := n.Stats()
	text, err := json.Marshal(report{
		Stats: &stats, Down: n.unreachableServers(), Accounts: n.accounts(), LastReply: n.lastReply(), Servers: n.serverReport(), NodeReport: n.problems(),
		At: time.Now().UnixMilli(),
	})
	if err != nil {
		n.log.Error("cannot encode the status report", "error", err) // not expected: the report holds only plain values
		return nil
	}
	return text
}

// problems returns what only this node can see. To report another problem, add a field here and in package warning.
func (n *Node) problems() admin.NodeReport {
	r := admin.NodeReport{TLSError: n.tlsError(), ReloadError: n.reloadError(), Outdated: n.outdatedOptions()}
	if proxy := n.proxy(); proxy != nil {
		if p, ok := proxy.(interface{ CrossSlotTraffic() []affinity.Traffic }); ok { // Proxy is a released interface
			r.CrossSlot = p.CrossSlotTraffic()
		}
		if limit, files, rejecting := proxy.ClientLimit(); rejecting {
			r.Clients = &warning.ClientLimit{Max: limit, Files: files}
		}
	}
	if n.serving.Load() { // the store and the journal are open
		j, status := n.journal.Load().Status(), n.store.Status()
		r.Kept, r.Journal = j.Copies, journal.Status{Problem: j.Problem, Shortened: j.Shortened, Needed: j.Needed, Bytes: j.Bytes}
		r.Cloned, r.DiskSlow = status.Cloned, status.DiskSlow
	}
	return r
}

// nodeReports returns the problems of this node and of the nodes that report to it, by node ID.
func (n *Node) nodeReports() map[string]admin.NodeReport {
	all := map[string]admin.NodeReport{}
	for id, r := range n.received.read(n.store.Reports()) {
		all[id] = r.NodeReport
	}
	all[n.store.ID()] = n.problems()
	clocks := n.probeReports().Clocks
	common := probe.CommonClock(n.prober.Snapshot(), clocks)
	for id, clock := range clocks {
		r := all[id]
		r.Skew = clock - common
		all[id] = r
	}
	return all
}

// probeReports returns what the nodes with a lease know about their clocks and managed servers. It is empty on a follower.
func (n *Node) probeReports() probe.Reports {
	reports := n.received.read(n.store.Reports())
	if len(reports) == 0 {
		return probe.Reports{}
	}
	all, s := probe.Reports{Servers: map[string]probe.Reported{}, Clocks: map[string]time.Duration{}}, n.store.State()
	leases, limit := n.store.Status().Nodes, s.Settings.Duration("lease")
	for id, r := range reports {
		if len(r.clocks) == clockSamples && leases[id].Age <= limit {
			all.Clocks[id] = slices.Max(r.clocks)
		}
	}
	for _, m := range s.Fleet.Servers {
		if r := reports[m.Node].Servers; m.Active() {
			one := probe.Reported{}
			if r != nil && leases[m.Node].Age <= limit {
				one = r.Servers[m.ID].Symptoms
				one.DiskFull = r.DiskFull
			}
			all.Servers[m.Addr] = one
		}
	}
	return all
}

// disks returns the disks of the nodes with managed servers. The journal's history counts as free space.
func (n *Node) disks() map[string]supervisor.Disk {
	all := map[string]supervisor.Disk{}
	for id, r := range n.received.read(n.store.Reports()) {
		if r.Servers != nil {
			all[id] = supervisor.Disk{Size: r.Servers.Disk.Size, Free: min(r.Servers.Disk.Size, r.Servers.Disk.Free+r.Journal.Bytes)}
		}
	}
	return all
}

// accounts returns this node's counts of the writes that replaced masters acknowledged.
func (n *Node) accounts() *failover.Accounts {
	r := n.proxy()
	if r == nil {
		return nil
	}
	drained := r.AckedEpoch() // read before the counts, so that they are final for every master replaced up to this epoch
	return failover.AccountsOf(n.store.State(), drained, n.prober.Snapshot(), r.Acknowledged)
}

// accountsOfAll returns the write counts that the nodes have reported to the leader, by node ID.
func (n *Node) accountsOfAll() map[string]failover.Accounts {
	all := map[string]failover.Accounts{}
	for id, r := range n.received.read(n.store.Reports()) {
		if r.Accounts != nil {
			all[id] = *r.Accounts
		}
	}
	return all
}

// Acknowledged returns how many writes the server at addr has acknowledged to this node.
func (n *Node) Acknowledged(addr string) uint64 {
	if r := n.proxy(); r != nil {
		return r.Acknowledged(addr)
	}
	return 0
}

// Stats returns this node's statistics. Only Ready is set until the router is running.
func (n *Node) Stats() admin.Figures {
	ready, _ := n.Ready()
	r := n.proxy()
	if r == nil {
		return admin.Figures{Ready: &ready}
	}
	f := r.Figures()
	number := func(v float64) *float64 { return &v }
	micros := func(d time.Duration) *float64 {
		if d == 0 { // without requests, the latency is unknown rather than 0
			return nil
		}
		return number(float64(d.Microseconds()))
	}
	errors := n.errorRates(f.Errors)
	var expires *int64
	if n.certificate != nil {
		at := n.certificate.Expires().UnixMilli()
		expires = &at
	}
	return admin.Figures{
		Errors: &errors, CertificateExpiresAt: expires,
		Ready: &ready, OpsPerSecond: &f.OpsPerSecond, ErrorsPerSecond: &f.ErrorsPerSecond,
		P50Micros: micros(f.P50), P99Micros: micros(f.P99), Clients: number(float64(f.Clients)),
		MemoryBytes: number(float64(f.MemoryBytes)), UptimeSeconds: number(f.Uptime.Round(time.Second).Seconds()),
	}
}

// usage returns command usage statistics, which are empty until the router is running.
func (n *Node) usage(ctx context.Context) router.Usage {
	if r := n.proxy(); r != nil {
		return r.Usage(ctx)
	}
	return router.Usage{}
}

func (n *Node) affinities(ctx context.Context) affinity.Record {
	if r := n.proxy(); r != nil {
		return r.Affinities(ctx)
	}
	return nil
}

func (n *Node) forgetAffinities(ctx context.Context) {
	if r := n.proxy(); r != nil {
		r.ForgetAffinities(ctx)
	}
}

// errorRates sums the router's per-server error rates by error code and group.
func (n *Node) errorRates(rates []router.ErrorRate) admin.List[admin.ErrorRate] {
	state, list := n.store.State(), []admin.ErrorRate(nil)
	for _, r := range rates {
		e := admin.ErrorRate{Code: r.Code, PerSecond: r.PerSecond}
		if id, _, known := state.FindServer(r.Server); known {
			if r.Code == "MISCONF" && r.Server != state.Groups[id].Master {
				continue // the error is not from the current master, which the warning would wrongly blame
			}
			group := int64(id)
			e.Group = &group
		}
		list = append(list, e)
	}
	return admin.SumErrors(list)
}

// reports returns the statistics that the nodes have reported to the leader, by node ID.
func (n *Node) reports() map[string]admin.Figures {
	stats := map[string]admin.Figures{}
	for id, r := range n.received.read(n.store.Reports()) {
		if r.Stats != nil {
			stats[id] = *r.Stats
		}
	}
	return stats
}

// serverStats returns the latest probed statistics of each server, for the dashboard charts.
func (n *Node) serverStats() (list []api.ServerFigures) {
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
			if h.State.Measured() && h.Memory >= 0 {
				f.At, f.Ops, f.Clients, f.Memory, f.MaxMemory = h.Told, float64(h.OpsPerSecond), float64(h.Clients), float64(h.Memory), float64(h.MaxMemory)
				f.Evicted, f.Hits, f.Misses, f.CPU = float64(h.Evicted), float64(h.Hits), float64(h.Misses), h.CPU
			}
			if h.State.Measured() && h.LagBytes != probe.LagUnknown {
				f.Lag = float64(h.LagBytes)
			}
			list = append(list, f)
		}
	}
	return list
}

// startFailover creates the failover controller and registers all leader-only work.
func (n *Node) startFailover(context.Context, *config.Ports) error {
	c := failover.DefaultConfig()
	c.Store, c.Watcher, c.Poll, c.Accounts = n.store, n.prober, n.poll, n.accountsOfAll
	c.Reported, c.VotesEvery, c.Reconfigured = n.reported, c.Tick, n.prober.Reconfigured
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
		work.Go(func() { n.rotator.Run(ctx) })
		work.Go(func() { n.pruneScriptUsers(ctx) })
		work.Go(func() { n.recordSiteOutages(ctx) })
		n.resignIfIsolated(ctx)
		work.Wait()
	})
	// Report a down server to the leader immediately instead of at the next lease renewal.
	ctx, cancel := context.WithCancel(n.ctx)
	var watch sync.WaitGroup
	watch.Go(func() { repeat(ctx, func() { n.checkSuccessor(ctx) }) })
	watch.Go(func() { n.prober.WatchDown(ctx, n.probeTimeouts, n.store.RenewNow) })
	n.onStop("the server monitor", func(context.Context) error {
		cancel()
		watch.Wait()
		return nil
	})
	return nil
}

func (n *Node) probeTimeouts() probe.Patience { return probe.PatienceOf(n.store.State().Settings) }

// unreachableServers returns the servers that have not replied to this node for half of down-after. The leader uses this list to
// recognize a voter that has lost contact with most masters, and ignores that voter's votes.
func (n *Node) unreachableServers() []probe.Down {
	if n.proxy() == nil {
		return nil // the prober may not exist yet
	}
	return probe.Silent(n.prober.Snapshot(), time.Now(), n.probeTimeouts().Down/2)
}

// poll returns, for each voter with a valid lease, the servers that it has reported to the leader as unreachable.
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

// masterDates records when each group's master last changed. A role that a server reported before that time is stale.
type masterDates struct {
	mu sync.Mutex // guards the fields below
	// masters maps each group ID to the address of its master.
	masters map[int]string
	// since maps each server address to the time of its group's last master change. The map is replaced rather than modified,
	// because dates returns it to callers.
	since map[string]time.Time
}

// record sets the date of every group whose master differs from the previous state.
func (m *masterDates) record(s *topology.State, now time.Time) {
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

// dates returns the time of each group's last master change, by server address. Servers that joined their group later are omitted.
// The caller must not modify the map.
func (m *masterDates) dates() map[string]time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.since
}

// health returns the latest probe results by server address. A role observed before the group's last master change is reported as
// unknown.
func (n *Node) health() map[string]probe.Health {
	n.masters.record(n.store.State(), time.Now()) // the caller may have read a topology that adopt has not seen yet
	health, since := maps.Clone(n.prober.Show()), n.masters.dates()
	for addr, h := range health {
		if !h.At.After(since[addr]) {
			h.Role = redis.RoleUnknown
			health[addr] = h
		}
	}
	return health
}
