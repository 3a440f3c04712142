package stats

import (
	"runtime"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/internal/routing"
)

// Label cardinality is bounded: families, codes and states are fixed lists, servers and users come from the routing table, and there are few
// loops.
var (
	byFamily = []string{"family"}
	byServer = []string{"server"}
)

// Describe returns the descriptor of a Codis metric.
func Describe(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("codis_"+name, help, labels, nil)
}

// Metrics of client requests.
var (
	requestsDesc = Describe("requests_total", "Client requests, by command family.", byFamily...)
	errorsDesc   = Describe("request_errors_total",
		"Client requests that returned an error, by command family and error code.", "family", "code")
	latencyDesc = Describe("request_seconds",
		"Request latency, including time spent waiting for paused slots, by command family.", byFamily...)
	protocolDesc  = Describe("protocol_errors_total", "Client connections closed because of a protocol error.")
	leaseLostDesc = Describe("lease_lost_requests_total", "Requests that failed because the node's lease expired before the reply arrived.")
	hotReadsDesc  = Describe("hot_key_reads_total", "Reads served from the hot-key cache. Each key of an MGET counts as one read.")
	hotDropsDesc  = Describe("hot_key_changes_total", "Invalidations of keys in the hot-key cache.")
	hotKeysDesc   = Describe("hot_keys", "Current hot keys, counted once per event loop.")
	slowLogDesc   = Describe("slowlog_entries", "Entries in this node's slow log (SLOWLOG GET).")
)

// Metrics of client connections.
var (
	clientsDesc = Describe("clients",
		"Connected clients, by state: idle, waiting (for a server), held (paused by a migration or failover) or unread (not reading replies).", "state")
	maxClientsDesc = Describe("maxclients", "Maximum number of client connections on this node.")
	acceptedDesc   = Describe("client_connections_total", "Client connections accepted.")
	rejectedDesc   = Describe("client_connections_rejected_total", "Client connections rejected because of maxclients.")
	bytesDesc      = Describe("client_bytes_total", "Bytes received from (in) and sent to (out) clients.", "direction")
)

// Metrics by user.
var (
	userRequestsDesc  = Describe("user_requests_total", "Client requests, by user.", "user")
	userBytesDesc     = Describe("user_bytes_total", "Bytes received from (in) and sent to (out) clients, by user.", "user", "direction")
	userServerDesc    = Describe("user_server_seconds_total", "Time that servers have spent on requests, by user. It is estimated from samples.", "user")
	userThrottledDesc = Describe("user_throttled_seconds_total", "Time that connections have waited for user-max-requests or user-max-connections, by user.", "user")
	userClientsDesc   = Describe("user_clients", "Connected clients, by user.", "user")
)

// Metrics of connections to servers.
var (
	backendsDesc       = Describe("backend_connections", "Connections to servers, by server and state.", "server", "state")
	inflightDesc       = Describe("backend_inflight", "Requests awaiting a reply, by server.", byServer...)
	dialsDesc          = Describe("backend_dials_total", "Connection attempts, by server.", byServer...)
	dialErrorsDesc     = Describe("backend_dial_errors_total", "Failed connection attempts, by server.", byServer...)
	backendBytesDesc   = Describe("backend_bytes_total", "Bytes received from (in) and sent to (out) servers.", "server", "direction")
	backendLatencyDesc = Describe("backend_request_seconds",
		"Time from dispatch to the server's reply, by server. Each part of a split request counts separately.", byServer...)
	backendErrorsDesc = Describe("backend_request_errors_total", "Error replies from servers, by server and error code.", "server", "code")
	lostDesc          = Describe("backend_lost_requests_total",
		"Requests that got no reply from their server, by reason: closed, timeout, garbage (invalid reply) or unsent.", "server", "reason")
	unsettledDesc = Describe("backend_unsettled_connections",
		"Abandoned connections whose requests the server may still execute. They block migration of the affected slots.", byServer...)
)

// Metrics of paused slots and groups.
var (
	heldDesc        = Describe("held_requests_total", "Requests that waited because their slot was paused.")
	heldNowDesc     = Describe("held_requests", "Requests currently waiting for a pause to end or for a newer slot table.")
	holdRefusedDesc = Describe("hold_refused_requests_total", "Requests for paused slots that were rejected with TRYAGAIN, by reason.", "reason")
	waitDesc        = Describe("request_wait_seconds", "Wait time of requests that could not be dispatched immediately.")
	holdsDesc       = Describe("holds", "Slot and group pauses currently in effect on this node.")
	holdDesc        = Describe("hold_seconds", "Duration of completed slot and group pauses.")
)

// Metrics of the node.
var (
	buildDesc       = Describe("build_info", "Always 1, labeled with the Codis and Go versions.", "version", "go_version")
	readyDesc       = Describe("ready", "1 if /readyz reports that this node is ready, otherwise 0.")
	leaseDesc       = Describe("lease_seconds", "Time remaining on this node's lease, 0 without a lease.")
	buffersDesc     = Describe("buffer_bytes", "Bytes held in buffers for clients and servers.")
	memoryLimitDesc = Describe("buffer_limit_bytes", "The memory budget in effect, see node-memory-limit.")
	delayDesc       = Describe("loop_delay_seconds", "Scheduling delay of an event loop, sampled ten times per second.", "loop")
	roundDesc       = Describe("loop_round_seconds", "Duration of event loop iterations. One in seven is sampled.", "loop")
	epochDesc       = Describe("table_epoch", "Epoch of the slot table in use.")
	slotsDesc       = Describe("slots_served", "Slots that are assigned to a group and not paused, out of 1024.")
)

// Snapshot is a copy of the counters and gauges of all loops.
type Snapshot struct {
	Total   Loop
	Servers map[string]*ServerSnapshot
	loops   []loopTimings
	// Clients counts connections by state.
	Clients [numClientStates]int
	// Users and UserConnections are keyed by user name.
	Users           map[string]Use
	UserConnections map[string]int
	// Held counts the requests that wait for the end of a pause.
	Held int
	// HotKeys is the number of keys in the hot-key cache.
	HotKeys int

	Blocked, BlockedWithTimeout, Tracking, Subscribed, Watching int // numbers of clients
	// WatchedKeys counts a key once per client.
	WatchedKeys int
	// BlockingKeys counts the keys that clients wait for, once per loop.
	BlockingKeys int
	// MaxInput and MaxOutput are the largest buffers of any client, in bytes.
	MaxInput, MaxOutput int
}

// ServerSnapshot holds one server's counters, summed over all loops.
type ServerSnapshot struct {
	Server
	Opening, Ready int
	// Inflight counts outstanding replies, Unsettled the abandoned connections whose requests may still run.
	Inflight, Unsettled int
}

// Node is the node-wide state at the time of a scrape.
type Node struct {
	Version                string
	Table                  *routing.Table
	Lease                  time.Duration // remaining lease time
	Ready                  bool
	MaxClients, SlowLogLen int
	Rejected, BufferBytes  int64
	Holds                  HoldLog
}

type loopTimings struct{ delays, rounds Histogram }

// ClientState is the state label of codis_clients.
type ClientState uint8

const (
	ClientIdle    ClientState = iota // no request in flight
	ClientWaiting                    // waiting for a server's reply
	ClientHeld                       // the next request is for a paused slot
	ClientUnread                     // not reading its replies
	numClientStates
)

func (c ClientState) String() string { return [...]string{"idle", "waiting", "held", "unread"}[c] }

// Add adds the counters of one loop. It must run on that loop.
func (v *Snapshot) Add(l *Loop, servers map[string]*Server) {
	v.Total.Add(l)
	v.loops = append(v.loops, loopTimings{l.Delays, l.Rounds})
	for addr, counted := range servers {
		seen := v.Servers[addr]
		if seen == nil {
			seen = new(ServerSnapshot)
			v.Servers[addr] = seen
		}
		seen.Add(counted)
	}
}

// Emitter sends the metrics of one scrape.
type Emitter chan<- prometheus.Metric

// Counter sends a counter.
func (out Emitter) Counter(d *prometheus.Desc, v uint64, labels ...string) {
	out <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(v), labels...)
}

// Gauge sends a gauge.
func (out Emitter) Gauge(d *prometheus.Desc, v float64, labels ...string) {
	out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
}

// errors sends a counter for each error code that has occurred.
func (out Emitter) errors(d *prometheus.Desc, counts *[numErrorCodes]uint64, label string) {
	for code, n := range counts {
		if n > 0 {
			out.Counter(d, n, label, ErrorCodes[code])
		}
	}
}

// Histogram sends a latency histogram as cumulative Prometheus buckets whose bounds are powers of two.
func (out Emitter) Histogram(d *prometheus.Desc, h *Histogram, labels ...string) {
	buckets := make(map[float64]uint64, latencyBounds)
	var sum uint64
	for i := range latencyBounds {
		for _, n := range h.steps[i*stepsPerBound : (i+1)*stepsPerBound] {
			sum += n
		}
		buckets[float64(uint64(1)<<(firstBoundBits+i))/1e9] = sum
	}
	out <- prometheus.MustNewConstHistogram(d, h.Count, float64(h.nanos)/1e9, buckets, labels...)
}

// Emit sends all metrics.
func (out Emitter) Emit(v *Snapshot, n *Node) {
	out.requests(&v.Total)
	out.clients(v, n)
	for addr, s := range v.Servers {
		out.server(addr, s)
	}
	out.Gauge(hotKeysDesc, float64(v.HotKeys))
	out.holds(v, n)
	for i := range v.loops {
		out.Histogram(delayDesc, &v.loops[i].delays, strconv.Itoa(i))
		out.Histogram(roundDesc, &v.loops[i].rounds, strconv.Itoa(i))
	}
	out.node(n)
}

func (out Emitter) requests(total *Loop) {
	for i := range total.Family {
		f := &total.Family[i]
		if f.Count == 0 {
			continue
		}
		name := command.Family(i).String()
		out.Counter(requestsDesc, f.Count, name)
		out.errors(errorsDesc, &f.Errors, name)
		out.Histogram(latencyDesc, &f.Histogram, name)
	}
	out.Counter(protocolDesc, total.ProtocolErrors)
	out.Counter(leaseLostDesc, total.LeaseLost)
	out.Counter(hotReadsDesc, total.HotReads)
	out.Counter(hotDropsDesc, total.HotDrops)
}

func (out Emitter) clients(v *Snapshot, n *Node) {
	for state, n := range v.Clients {
		out.Gauge(clientsDesc, float64(n), ClientState(state).String())
	}
	out.Gauge(maxClientsDesc, float64(n.MaxClients))
	out.Counter(acceptedDesc, v.Total.Accepted)
	out.Counter(rejectedDesc, uint64(n.Rejected))
	out.Counter(bytesDesc, v.Total.BytesIn, "in")
	out.Counter(bytesDesc, v.Total.BytesOut, "out")
	out.Gauge(slowLogDesc, float64(n.SlowLogLen))
	for name, use := range v.Users {
		out.Counter(userRequestsDesc, uint64(use.Requests), name)
		out.Counter(userBytesDesc, uint64(use.BytesIn), name, "in")
		out.Counter(userBytesDesc, uint64(use.BytesOut), name, "out")
		out <- prometheus.MustNewConstMetric(userServerDesc, prometheus.CounterValue, time.Duration(use.ServerNanos).Seconds(), name)
		out <- prometheus.MustNewConstMetric(userThrottledDesc, prometheus.CounterValue, time.Duration(use.ThrottledNanos).Seconds(), name)
		out.Gauge(userClientsDesc, float64(v.UserConnections[name]), name)
	}
}

func (out Emitter) server(addr string, s *ServerSnapshot) {
	out.Gauge(backendsDesc, float64(s.Opening), addr, "opening")
	out.Gauge(backendsDesc, float64(s.Ready), addr, "ready")
	out.Gauge(inflightDesc, float64(s.Inflight), addr)
	out.Gauge(unsettledDesc, float64(s.Unsettled), addr)
	out.Counter(dialsDesc, s.Dials, addr)
	out.Counter(dialErrorsDesc, s.DialErrors, addr)
	out.Counter(backendBytesDesc, s.BytesIn, addr, "in")
	out.Counter(backendBytesDesc, s.BytesOut, addr, "out")
	for why, n := range s.Lost {
		out.Counter(lostDesc, n, addr, Loss(why).String())
	}
	out.errors(backendErrorsDesc, &s.Errors, addr)
	out.Histogram(backendLatencyDesc, &s.Histogram, addr)
}

func (out Emitter) holds(v *Snapshot, n *Node) {
	out.Counter(heldDesc, v.Total.Held)
	out.Gauge(heldNowDesc, float64(v.Held))
	for why, n := range v.Total.HoldRefused {
		out.Counter(holdRefusedDesc, n, holdRefusal(why).String())
	}
	out.Histogram(waitDesc, &v.Total.Waits)
	out.Gauge(holdsDesc, float64(len(n.Holds.since)))
	out.Histogram(holdDesc, &n.Holds.lasted)
}

func (out Emitter) node(n *Node) {
	out.Gauge(buildDesc, 1, n.Version, runtime.Version())
	out.Gauge(leaseDesc, max(0, n.Lease.Seconds()))
	out.Gauge(readyDesc, map[bool]float64{true: 1}[n.Ready])
	t := n.Table
	out.Gauge(buffersDesc, float64(n.BufferBytes))
	out.Gauge(memoryLimitDesc, float64(t.Limits.NodeMemory))
	served := 0
	for _, route := range t.Slots[:topology.SlotCount] {
		if route != nil {
			served++
		}
	}
	out.Gauge(epochDesc, float64(t.Epoch))
	out.Gauge(slotsDesc, float64(served))
}
