package failover

import (
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

var (
	ofServer = []string{"server", "group"}
	ofGroup  = []string{"group"}
)

func describe(name, help string, labels []string) *prometheus.Desc {
	return prometheus.NewDesc("codis_"+name, help, labels, nil)
}

// Servers, as this node's probes see them.
var (
	serverUpDesc     = describe("server_up", "1 when the server answers this node and serves what its role lets it serve.", ofServer)
	serverDownDesc   = describe("server_down", "1 when this node holds the server for down: no answer for several probes.", ofServer)
	serverMasterDesc = describe("server_master", "1 when the table names the server as its group's master.", ofServer)
	roleWrongDesc    = describe("server_role_wrong", "1 when the server answers and its role is not what the table says.", ofServer)
	silentDesc       = describe("server_silent_seconds", "For how long the server has given this node no answer; 0 while it answers, none before the first answer.", ofServer)
	probeDesc        = describe("server_probe_seconds", "How long the last answered probe took.", ofServer)
	linkDesc         = describe("server_link_up", "1 when the replica is connected to its master and past its sync.", ofServer)
	keysDesc         = describe("server_keys", "Keys that clients have at the server, in all databases; none while not known.", ofServer)
	memoryDesc       = describe("server_memory_bytes", "What the server uses; none while not known.", ofServer)
	maxMemoryDesc    = describe("server_memory_limit_bytes", "The server's maxmemory; 0 without a limit.", ofServer)
	evictedDesc      = describe("server_evicted_keys_total", "Keys that the server has evicted since its start.", ofServer)
	opsDesc          = describe("server_ops_per_second", "Commands a second by the server's own count, which has those of this cluster's nodes, too.", ofServer)
	connectionsDesc  = describe("server_clients", "Connections that the server has.", ofServer)
	hitsDesc         = describe("server_keyspace_hits_total", "Reads that found their key, since the server's start.", ofServer)
	missesDesc       = describe("server_keyspace_misses_total", "Reads that did not find their key, since the server's start.", ofServer)
	cpuDesc          = describe("server_cpu_seconds_total", "CPU time of the server, since its start.", ofServer)
	persistentDesc   = describe("server_persistent", "1 when the server writes a log or snapshots to its disk, 0 when it starts empty after a crash; none while not known.", ofServer)
	divergedDesc     = describe("server_diverged", "1 when the replica has rejected replicated commands and needs a full resynchronization.", ofServer)
	lagDesc          = describe("server_lag_bytes", "How far the replica is behind its master, in bytes of the replication stream; none while that can't be told.", ofServer)
)

// Groups, by the table and the probes.
var (
	groupMasterDesc    = describe("group_master_up", "1 when the group's master answers this node.", ofGroup)
	groupReplicasDesc  = describe("group_replicas_in_sync", "Replicas that answer and are connected to the group's master.", ofGroup)
	groupPossibleDesc  = describe("group_failover_possible", "1 when a replica would be promoted if the group's master died now, as this node sees it.", ofGroup)
	groupSlotsDesc     = describe("group_slots", "Slots that the group owns.", ofGroup)
	groupPromotionDesc = describe("group_turn_seconds", "How long a change of the group's master has been under way; 0 when there is none.", ofGroup)
	groupPromotedDesc  = describe("group_turned_epoch", "Epoch of the last change of the group's master; 0 for never.", ofGroup)
	groupFailedDesc    = describe("group_last_failover_timestamp_seconds", "When the group's last failover ended that nobody asked for; 0 for never.", ofGroup)
	groupRollbackDesc  = describe("group_rollback", "1 while a detected rollback of the group's data has not been acknowledged.", ofGroup)
	groupForksDesc     = describe("group_unmeasured_losses", "Former masters whose write loss is not known yet: they have not come back.", ofGroup)
)

// NewCollector returns the metrics of servers and groups, for a registry. state
// returns the table; it must not block.
func NewCollector(p *probe.Prober, state func() *topology.State) prometheus.Collector {
	return collector{p, state}
}

type collector struct {
	prober *probe.Prober
	state  func() *topology.State
}

// Describe sends no descriptor: which servers there are is only known at scrape time.
func (c collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c collector) Collect(ch chan<- prometheus.Metric) {
	out, s, seen, now := metrics(ch), c.state(), c.prober.Snapshot(), time.Now()
	prospects := Prospects(s, seen, now)
	owned := map[int]int{}
	for i := range s.Slots {
		owned[s.Slots[i].Group]++
	}
	for id, g := range s.Groups {
		label := strconv.Itoa(id)
		inSync := 0
		for _, server := range g.Servers {
			h, known := seen[server.Addr]
			if !known {
				h = probe.Health{Addr: server.Addr, LagBytes: probe.LagUnknown, Load: probe.Load{Keys: -1, Memory: -1}}
			}
			isMaster := server.Addr == g.Master
			out.server(h, isMaster, now, server.Addr, label)
			if keys := h.Keys; keys >= 0 {
				out.gauge(keysDesc, float64(keys), server.Addr, label)
			}
			out.gauge(divergedDesc, number(h.Diverged(g)), server.Addr, label)
			if !isMaster && !h.Diverged(g) && h.State == probe.StateUp && h.LinkUp && h.Follows == g.Master {
				inSync++
			}
		}
		out.gauge(groupMasterDesc, number(seen[g.Master].State == probe.StateUp), label)
		out.gauge(groupReplicasDesc, float64(inSync), label)
		out.gauge(groupPossibleDesc, number(prospects[id].Possible), label)
		out.gauge(groupSlotsDesc, float64(owned[id]), label)
		out.gauge(groupRollbackDesc, number(g.Rollback != nil), label)
		out.promotion(g, now, label)
	}
}

type metrics chan<- prometheus.Metric

func (out metrics) counter(desc *prometheus.Desc, value float64, labels ...string) {
	out <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, value, labels...)
}

func (out metrics) gauge(d *prometheus.Desc, v float64, labels ...string) {
	out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
}

func (out metrics) server(h probe.Health, isMaster bool, now time.Time, labels ...string) {
	out.gauge(serverUpDesc, number(h.State == probe.StateUp), labels...)
	out.gauge(serverDownDesc, number(h.State == probe.StateDown), labels...)
	out.gauge(serverMasterDesc, number(isMaster), labels...)
	wrong := h.State.Alive() && (isMaster && h.Role == redis.RoleReplica || !isMaster && h.Role == redis.RoleMaster)
	out.gauge(roleWrongDesc, number(wrong), labels...)
	if !h.AliveAt.IsZero() {
		out.gauge(silentDesc, h.Silence(now).Seconds(), labels...)
		out.gauge(probeDesc, h.RTT.Seconds(), labels...)
	}
	if h.Memory >= 0 {
		out.gauge(memoryDesc, float64(h.Memory), labels...)
		out.gauge(maxMemoryDesc, float64(h.MaxMemory), labels...)
		out.gauge(opsDesc, float64(h.OpsPerSecond), labels...)
		out.gauge(connectionsDesc, float64(h.Clients), labels...)
		out.counter(evictedDesc, float64(h.Evicted), labels...)
		out.counter(hitsDesc, float64(h.Hits), labels...)
		out.counter(missesDesc, float64(h.Misses), labels...)
		out.counter(cpuDesc, h.CPU.Seconds(), labels...)
	}
	if h.Durable != redis.DurableUnknown {
		out.gauge(persistentDesc, number(h.Durable == redis.DurableYes), labels...)
	}
	if !isMaster {
		out.gauge(linkDesc, number(h.LinkUp), labels...)
		if h.LagBytes != probe.LagUnknown {
			out.gauge(lagDesc, float64(h.LagBytes), labels...)
		}
	}
}

// promotion writes the metrics about changes of a group's master.
func (out metrics) promotion(g topology.Group, now time.Time, label string) {
	promoting := 0.0
	if g.Promotion != nil {
		promoting = max(0, now.Sub(time.UnixMilli(g.Promotion.At)).Seconds())
	}
	out.gauge(groupPromotionDesc, promoting, label)
	out.gauge(groupPromotedDesc, float64(g.Promoted), label)
	out.gauge(groupFailedDesc, float64(g.FailoverAt)/1000, label)
	out.gauge(groupForksDesc, float64(len(g.Forks)), label)
}

func number(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}
