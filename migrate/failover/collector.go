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

// Per-server metrics, from this node's probes.
var (
	serverUpDesc     = describe("server_up", "1 if the server responds to this node and can serve requests in its role.", ofServer)
	serverDownDesc   = describe("server_down", "1 if this node considers the server down after several failed probes.", ofServer)
	serverMasterDesc = describe("server_master", "1 if the server is the configured master of its group.", ofServer)
	roleWrongDesc    = describe("server_role_wrong", "1 if the server responds with a role other than its configured one.", ofServer)
	downtimeDesc     = describe("server_silent_seconds", "Time for which the server has been unreachable from this node; 0 while it responds, absent before its first response.", ofServer)
	probeDesc        = describe("server_probe_seconds", "Latency of the last successful probe.", ofServer)
	linkDesc         = describe("server_link_up", "1 if the replica is connected to its master and has finished synchronizing.", ofServer)
	keysDesc         = describe("server_keys", "Number of client keys on the server, in all databases; absent if unknown.", ofServer)
	memoryDesc       = describe("server_memory_bytes", "Memory used by the server; absent if unknown.", ofServer)
	maxMemoryDesc    = describe("server_memory_limit_bytes", "The server's maxmemory; 0 if unlimited.", ofServer)
	evictedDesc      = describe("server_evicted_keys_total", "Total keys evicted since the server started.", ofServer)
	opsDesc          = describe("server_ops_per_second", "Commands per second as reported by the server, including the cluster's own commands; absent if unknown.", ofServer)
	connectionsDesc  = describe("server_clients", "Number of client connections to the server; absent if unknown.", ofServer)
	hitsDesc         = describe("server_keyspace_hits_total", "Total keyspace hits since the server started.", ofServer)
	missesDesc       = describe("server_keyspace_misses_total", "Total keyspace misses since the server started.", ofServer)
	cpuDesc          = describe("server_cpu_seconds_total", "Total CPU time since the server started.", ofServer)
	persistentDesc   = describe("server_persistent", "1 if AOF or RDB persistence is enabled, 0 if the server restarts empty; absent if unknown.", ofServer)
	divergedDesc     = describe("server_diverged", "1 if the replica has rejected replicated commands and needs a full resynchronization.", ofServer)
	unfitDesc        = describe("server_unfit", "1 if the server is not fit to be a master, because of its disk, its clock or repeated crashes.", ofServer)
	certificateDesc  = describe("server_certificate_expires_timestamp_seconds", "Expiry time of the TLS certificate that the server presents, in Unix seconds; 0 without TLS.", ofServer)
	lagDesc          = describe("server_lag_bytes", "Replication lag in bytes; absent if unknown.", ofServer)
)

// Per-group metrics, from the topology and the probes.
var (
	groupMasterDesc    = describe("group_master_up", "1 if the group's master responds to this node.", ofGroup)
	groupReplicasDesc  = describe("group_replicas_in_sync", "Number of reachable replicas that are connected to the group's master, other than those at another site.", ofGroup)
	groupPossibleDesc  = describe("group_failover_possible", "1 if this node expects an automatic failover to succeed should the group's master fail now.", ofGroup)
	groupSlotsDesc     = describe("group_slots", "Number of slots that the group owns.", ofGroup)
	groupPromotionDesc = describe("group_turn_seconds", "Elapsed time of the failover or switchover in progress; 0 if there is none.", ofGroup)
	groupPromotedDesc  = describe("group_turned_epoch", "Epoch of the group's last failover or switchover; 0 if there was none.", ofGroup)
	groupFailedDesc    = describe("group_last_failover_timestamp_seconds", "Time at which the group's last automatic failover completed; 0 if there was none.", ofGroup)
	groupRollbackDesc  = describe("group_rollback", "1 while a detected rollback of the group's data has not been acknowledged.", ofGroup)
	groupForksDesc     = describe("group_unmeasured_losses", "Number of former masters whose write loss is unknown because they have not returned.", ofGroup)
)

// NewCollector returns a Prometheus collector for the server and group metrics. state returns the current topology and must not
// block.
func NewCollector(p *probe.Prober, state func() *topology.State) prometheus.Collector {
	return collector{p, state}
}

type collector struct {
	prober *probe.Prober
	state  func() *topology.State
}

// Describe sends no descriptors, because the set of servers is known only at scrape time.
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
			if keys := h.Keys; keys >= 0 && h.State.Measured() {
				out.gauge(keysDesc, float64(keys), server.Addr, label)
			}
			out.gauge(unfitDesc, number(h.Unfit() != ""), server.Addr, label)
			out.gauge(divergedDesc, number(h.Diverged(g)), server.Addr, label)
			if !isMaster && !g.Remote(server.Addr) && !h.Diverged(g) && h.State == probe.StateUp && h.LinkUp && h.Follows == g.Master {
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
		out.gauge(downtimeDesc, h.Silence(now).Seconds(), labels...)
		out.gauge(certificateDesc, float64(max(0, h.CertificateExpiry.Unix())), labels...)
		out.gauge(probeDesc, h.RTT.Seconds(), labels...)
	}
	if !isMaster {
		out.gauge(linkDesc, number(h.LinkUp && h.State.Measured()), labels...)
	}
	if !h.State.Measured() {
		return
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
	if !isMaster && h.LagBytes != probe.LagUnknown {
		out.gauge(lagDesc, float64(h.LagBytes), labels...)
	}
}

// promotion emits the failover and switchover metrics of a group.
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
