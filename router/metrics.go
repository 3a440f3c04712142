package router

import (
	"context"
	"runtime"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"codis/router/command"
)

// The labels of metrics are bounded: families, codes and states are lists in the
// source, servers are those of the table, loops are few.
var (
	byFamily = []string{"family"}
	byServer = []string{"server"}
)

func describe(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("codis_"+name, help, labels, nil)
}

// Requests of clients.
var (
	requestsDesc = describe("requests_total", "Client requests, by command family.", byFamily...)
	errorsDesc   = describe("request_errors_total",
		"Client requests that returned an error, by command family and error code.", "family", "code")
	latencyDesc = describe("request_seconds",
		"Request latency, including time spent waiting for paused slots, by command family.", byFamily...)
	protocolDesc  = describe("protocol_errors_total", "Client connections closed because of a protocol error.")
	leaseLostDesc = describe("lease_lost_requests_total", "Requests that failed because the node's lease expired before the reply arrived.")
	hotReadsDesc  = describe("hot_key_reads_total", "Reads served from the hot-key cache. Each key of an MGET counts as one read.")
	hotDropsDesc  = describe("hot_key_changes_total", "Invalidations of keys in the hot-key cache.")
	hotKeysDesc   = describe("hot_keys", "Current hot keys, counted once per event loop.")
	slowLogDesc   = describe("slowlog_entries", "Entries in this node's slow log (SLOWLOG GET).")
)

// Clients.
var (
	clientsDesc = describe("clients",
		"Connected clients, by state: idle, waiting (for a server), held (paused by a migration or failover) or unread (not reading replies).", "state")
	maxClientsDesc = describe("maxclients", "Maximum number of client connections on this node.")
	acceptedDesc   = describe("client_connections_total", "Client connections accepted.")
	rejectedDesc   = describe("client_connections_rejected_total", "Client connections rejected because of maxclients.")
	bytesDesc      = describe("client_bytes_total", "Bytes received from (in) and sent to (out) clients.", "direction")
)

// Servers, as this node's event loops use them.
var (
	backendsDesc       = describe("backend_connections", "Connections to servers, by server and state.", "server", "state")
	inflightDesc       = describe("backend_inflight", "Requests awaiting a reply, by server.", byServer...)
	dialsDesc          = describe("backend_dials_total", "Connection attempts, by server.", byServer...)
	dialErrorsDesc     = describe("backend_dial_errors_total", "Failed connection attempts, by server.", byServer...)
	backendBytesDesc   = describe("backend_bytes_total", "Bytes received from (in) and sent to (out) servers.", "server", "direction")
	backendLatencyDesc = describe("backend_request_seconds",
		"Time from dispatch to the server's reply, by server. Each part of a split request counts separately.", byServer...)
	backendErrorsDesc = describe("backend_request_errors_total", "Error replies from servers, by server and error code.", "server", "code")
	lostDesc          = describe("backend_lost_requests_total",
		"Requests that got no reply from their server, by reason: closed, timeout, garbage (invalid reply) or unsent.", "server", "reason")
	unsettledDesc = describe("backend_unsettled_connections",
		"Abandoned connections whose requests the server may still execute. They block migration of the affected slots.", byServer...)
)

// Holds and moving slots.
var (
	heldDesc        = describe("held_requests_total", "Requests that waited because their slot was paused.")
	heldNowDesc     = describe("held_requests", "Requests currently waiting for a pause to end or for a newer slot table.")
	holdRefusedDesc = describe("hold_refused_requests_total", "Requests for paused slots that were rejected with TRYAGAIN, by reason.", "reason")
	waitDesc        = describe("request_wait_seconds", "Wait time of requests that could not be dispatched immediately.")
	holdsDesc       = describe("holds", "Slot and group pauses currently in effect on this node.")
	holdDesc        = describe("hold_seconds", "Duration of completed slot and group pauses.")
)

// What only the first release had: there, requests brought keys of moving slots to their new group. Dashboards and alerts
// that ask for it still find it.
var (
	formerDescs = []*prometheus.Desc{
		describe("big_key_reads_total", "Deprecated, always 0. Storage format 4 counted reads of large keys from a migration's source group."),
		describe("big_key_waits_total", "Deprecated, always 0. Storage format 4 counted requests that waited for a large key to migrate."),
		describe("moved_on_access_total", "Deprecated, always 0. Storage format 4 counted keys migrated on client access."),
	}
	formerGauge     = describe("keys_moving_on_access", "Deprecated, always 0. See codis_moved_on_access_total.")
	formerHistogram = describe("move_on_access_seconds", "Deprecated, always empty. See codis_moved_on_access_total.")
)

// The node.
var (
	buildDesc       = describe("build_info", "Always 1, labeled with the Codis and Go versions.", "version", "go_version")
	readyDesc       = describe("ready", "1 if /readyz reports that this node is ready, otherwise 0.")
	leaseDesc       = describe("lease_seconds", "Time remaining on this node's lease, 0 without a lease.")
	buffersDesc     = describe("buffer_bytes", "Bytes held in buffers for clients and servers.")
	memoryLimitDesc = describe("buffer_limit_bytes", "The memory budget in effect, see node-memory-limit.")
	delayDesc       = describe("loop_delay_seconds", "Scheduling delay of an event loop, sampled ten times per second.", "loop")
	roundDesc       = describe("loop_round_seconds", "Duration of event loop iterations. One in seven is sampled.", "loop")
	epochDesc       = describe("table_epoch", "Epoch of the slot table in use.")
	slotsDesc       = describe("slots_served", "Slots that are assigned to a group and not paused, out of 1024.")
)

// scrapeTimeout bounds how long a scrape waits for the loops' figures.
const scrapeTimeout = 2 * time.Second

// Collector returns the router's metrics. A scrape asks each loop for a copy of its
// figures, so requests are counted without locks or atomics.
func (r *Router) Collector() prometheus.Collector { return collector{r} }

type collector struct{ r *Router }

// Describe sends no descriptor: which families and servers there are is only
// known at scrape time.
func (c collector) Describe(chan<- *prometheus.Desc) {}

// view is a copy of the figures of all loops, and of their present state.
type view struct {
	total   loopStats
	servers map[string]*serverView
	// loops are the figures that are shown loop by loop.
	loops []loopView
	// clients are connections by state.
	clients [numClientStates]int
	// held counts the requests that wait for the end of a hold.
	held int
	// hotKeys counts those of hot-key-cache.
	hotKeys int
}

// serverView is one server over all loops.
type serverView struct {
	serverStats
	opening, ready int
	// inflight is how many replies it owes, unsettled how many connections were given
	// up whose requests it may still run.
	inflight, unsettled int
}

type loopView struct{ delays, rounds latencies }

// clientState is what a client's connection is doing, for the figures.
type clientState uint8

const (
	clientIdle    clientState = iota // owed nothing
	clientWaiting                    // waits for replies of servers
	clientHeld                       // its next request waits for the end of a hold or for a key to move
	clientUnread                     // does not take its replies
	numClientStates
)

func (c clientState) String() string {
	switch c {
	case clientIdle:
		return "idle"
	case clientWaiting:
		return "waiting"
	case clientHeld:
		return "held"
	case clientUnread:
		return "unread"
	}
	return "unknown"
}

func (s *session) state() clientState {
	switch {
	case s.pause&pauseHeld != 0:
		return clientHeld
	case s.unsent > 0:
		return clientUnread
	case s.head != nil:
		return clientWaiting
	}
	return clientIdle
}

// gather asks all loops, one after the other.
func (r *Router) gather(ctx context.Context) (*view, error) {
	v := &view{servers: make(map[string]*serverView)}
	err := r.eachLoop(ctx, v.take)
	return v, err
}

// take adds the figures of one loop, and is called in that loop.
func (v *view) take(l *loop) {
	v.total.add(&l.stats)
	v.loops = append(v.loops, loopView{l.stats.delays, l.stats.rounds})
	for addr, counted := range l.serverStats {
		seen := v.servers[addr]
		if seen == nil {
			seen = new(serverView)
			v.servers[addr] = seen
		}
		seen.add(counted)
	}
	for _, s := range l.servers {
		v.servers[s.addr].connections(s)
	}
	for _, s := range l.sessions {
		v.clients[s.state()]++
	}
	v.held += len(l.waiting)
	if l.hot != nil {
		v.hotKeys += len(l.hot.keys)
	}
}

func (v *serverView) connections(s *server) {
	v.unsettled += len(s.unsettled)
	for _, b := range s.allConns() {
		if b.state != backendReady {
			v.opening++
		} else {
			v.ready++
		}
		v.inflight += b.fifo.len()
	}
}

// metrics is where a scrape sends its metrics.
type metrics chan<- prometheus.Metric

func (out metrics) counter(d *prometheus.Desc, v uint64, labels ...string) {
	out <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(v), labels...)
}

func (out metrics) gauge(d *prometheus.Desc, v float64, labels ...string) {
	out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
}

// errors sends a counter for each error code that has occurred.
func (out metrics) errors(d *prometheus.Desc, counts *[numErrorCodes]uint64, label string) {
	for code, n := range counts {
		if n > 0 {
			out.counter(d, n, label, errorCodes[code])
		}
	}
}

// histogram shows latencies in Prometheus's cumulative buckets, whose bounds are
// powers of two.
func (out metrics) histogram(d *prometheus.Desc, h *latencies, labels ...string) {
	buckets := make(map[float64]uint64, latencyBounds)
	var sum uint64
	for i := range latencyBounds {
		for _, n := range h.steps[i*stepsPerBound : (i+1)*stepsPerBound] {
			sum += n
		}
		buckets[float64(uint64(1)<<(firstBoundBits+i))/1e9] = sum
	}
	out <- prometheus.MustNewConstHistogram(d, h.count, float64(h.nanos)/1e9, buckets, labels...)
}

// Collect implements prometheus.Collector.
func (c collector) Collect(ch chan<- prometheus.Metric) {
	ctx, cancel := context.WithTimeout(context.Background(), scrapeTimeout)
	defer cancel()
	v, err := c.r.gather(ctx)
	if err != nil {
		return // the loops have ended
	}
	out := metrics(ch)
	out.requests(&v.total)
	out.clients(v, c.r)
	for addr, s := range v.servers {
		out.server(addr, s)
	}
	out.gauge(hotKeysDesc, float64(v.hotKeys))
	out.moves(v, c.r)
	for i := range v.loops {
		out.histogram(delayDesc, &v.loops[i].delays, strconv.Itoa(i))
		out.histogram(roundDesc, &v.loops[i].rounds, strconv.Itoa(i))
	}
	out.node(c.r)
}

func (out metrics) requests(total *loopStats) {
	for i := range total.family {
		f := &total.family[i]
		if f.count == 0 {
			continue
		}
		name := command.Family(i).String()
		out.counter(requestsDesc, f.count, name)
		out.errors(errorsDesc, &f.errors, name)
		out.histogram(latencyDesc, &f.latencies, name)
	}
	out.counter(protocolDesc, total.protocolErrors)
	out.counter(leaseLostDesc, total.leaseLost)
	out.counter(hotReadsDesc, total.hotReads)
	out.counter(hotDropsDesc, total.hotDrops)
}

func (out metrics) clients(v *view, r *Router) {
	for state, n := range v.clients {
		out.gauge(clientsDesc, float64(n), clientState(state).String())
	}
	out.gauge(maxClientsDesc, float64(r.maxClients()))
	out.counter(acceptedDesc, v.total.accepted)
	out.counter(rejectedDesc, uint64(r.rejected.Load()))
	out.counter(bytesDesc, v.total.bytesIn, "in")
	out.counter(bytesDesc, v.total.bytesOut, "out")
	out.gauge(slowLogDesc, float64(r.slowLog.len()))
}

func (out metrics) server(addr string, s *serverView) {
	out.gauge(backendsDesc, float64(s.opening), addr, backendOpening.String())
	out.gauge(backendsDesc, float64(s.ready), addr, backendReady.String())
	out.gauge(inflightDesc, float64(s.inflight), addr)
	out.gauge(unsettledDesc, float64(s.unsettled), addr)
	out.counter(dialsDesc, s.dials, addr)
	out.counter(dialErrorsDesc, s.dialErrors, addr)
	out.counter(backendBytesDesc, s.bytesIn, addr, "in")
	out.counter(backendBytesDesc, s.bytesOut, addr, "out")
	for why, n := range s.lost {
		out.counter(lostDesc, n, addr, loss(why).String())
	}
	out.errors(backendErrorsDesc, &s.errors, addr)
	out.histogram(backendLatencyDesc, &s.latencies, addr)
}

// moves sends the figures of holds and moving slots.
func (out metrics) moves(v *view, r *Router) {
	out.counter(heldDesc, v.total.held)
	out.gauge(heldNowDesc, float64(v.held))
	for why, n := range v.total.holdRefused {
		out.counter(holdRefusedDesc, n, holdRefusal(why).String())
	}
	out.histogram(waitDesc, &v.total.waits)
	for _, d := range formerDescs {
		out.counter(d, 0)
	}
	out.gauge(formerGauge, 0)
	out.histogram(formerHistogram, &latencies{})
	r.mu.Lock()
	holds, lasted := len(r.holds.since), r.holds.lasted
	r.mu.Unlock()
	out.gauge(holdsDesc, float64(holds))
	out.histogram(holdDesc, &lasted)
}

// node sends the figures of the node as a whole.
func (out metrics) node(r *Router) {
	out.gauge(buildDesc, 1, r.cfg.Version, runtime.Version())
	out.gauge(leaseDesc, max(0, float64(r.cfg.LeaseUntil()-r.cfg.Clock())/1e9))
	ready, _ := r.Ready()
	out.gauge(readyDesc, map[bool]float64{true: 1}[ready])
	var buffers int64
	for i := range r.buffered {
		buffers += r.buffered[i].Load()
	}
	t := r.table.Load()
	out.gauge(buffersDesc, float64(buffers))
	out.gauge(memoryLimitDesc, float64(t.limits.nodeMemory))
	served := 0
	for _, route := range t.slots {
		if route != nil {
			served++
		}
	}
	out.gauge(epochDesc, float64(t.epoch))
	out.gauge(slotsDesc, float64(served))
}
