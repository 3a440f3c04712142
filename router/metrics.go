package router

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"codis/router/internal/info"
	"codis/router/internal/stats"
)

// scrapeTimeout bounds how long a scrape waits for the loops.
const scrapeTimeout = 2 * time.Second

// Collector returns the router's Prometheus metrics.
func (r *Router) Collector() prometheus.Collector { return collector{r} }

type collector struct{ r *Router }

// Describe sends no descriptors, because the command families and servers are known only at scrape time.
func (c collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c collector) Collect(ch chan<- prometheus.Metric) {
	ctx, cancel := context.WithTimeout(context.Background(), scrapeTimeout)
	defer cancel()
	r := c.r
	v, err := r.snapshot(ctx)
	if err != nil {
		return // the loops have stopped
	}
	n := r.nodeStats()
	n.Ready, _ = r.Ready()
	r.mu.Lock()
	n.Holds = r.holds
	r.mu.Unlock()
	stats.Emitter(ch).Emit(v, &n)
	emitFormat4Metrics(ch)
}

func (r *Router) nodeStats() stats.Node {
	return stats.Node{
		Version: r.cfg.Version, Table: r.table.Load(), Lease: time.Duration(r.cfg.LeaseUntil() - r.cfg.Clock()),
		MaxClients: r.maxClients(), Rejected: r.rejected.Load(), SlowLogLen: r.slowLog.Len(), BufferBytes: r.bufferBytes(),
	}
}

func (r *Router) bufferBytes() (sum int64) {
	for i := range r.buffered {
		sum += r.buffered[i].Load()
	}
	return sum
}

// snapshot copies the statistics of all loops.
func (r *Router) snapshot(ctx context.Context) (*stats.Snapshot, error) {
	v := &stats.Snapshot{Servers: make(map[string]*stats.ServerSnapshot), Users: map[string]stats.Use{}, UserConnections: map[string]int{}}
	return v, r.eachLoop(ctx, func(l *loop) {
		v.Add(&l.stats, l.serverStats)
		for _, s := range l.servers {
			s.countConns(v.Servers[s.Addr])
		}
		for _, s := range l.sessions {
			s.count(v)
		}
		for name, use := range l.clients.Users {
			v.Users[name] = v.Users[name].Plus(use)
		}
		v.BlockingKeys += len(l.blocker.queues)
		v.Tracking += l.tracker.clients
		v.Held += len(l.pauses.waiting)
		v.HotKeys += l.hot.len()
	})
}

func (s *server) countConns(v *stats.ServerSnapshot) {
	v.Unsettled += len(s.unsettled)
	for _, b := range s.allConns() {
		if b.state != backendReady {
			v.Opening++
		} else {
			v.Ready++
		}
		v.Inflight += b.depth()
	}
}

func (s *session) count(v *stats.Snapshot) {
	v.Clients[s.state()]++
	if s.report(); s.quota.user != nil {
		v.UserConnections[s.quota.user.Name]++
	}
	io := s.io()
	v.MaxInput, v.MaxOutput = max(v.MaxInput, io.inputCap), max(v.MaxOutput, io.queued)
	if s.blocked != nil && s.blocked.waiting { // a client's first attempt does not count as blocked
		if v.Blocked++; s.blocked.timer != nil {
			v.BlockedWithTimeout++
		}
	}
	if s.subs.active() {
		v.Subscribed++
	}
	if _, watched := s.txn.counts(); watched > 0 {
		v.Watching++
		v.WatchedKeys += watched
	}
}

func (s *session) state() stats.ClientState {
	switch {
	case s.isPausedFor(pauseHeld):
		return stats.ClientHeld
	case s.io().queued > 0:
		return stats.ClientUnread
	case s.pending > 0:
		return stats.ClientWaiting
	}
	return stats.ClientIdle
}

// Figures holds a node's rates and latencies over the last five seconds.
type Figures struct {
	// OpsPerSecond counts all requests, and ErrorsPerSecond the error replies.
	OpsPerSecond, ErrorsPerSecond float64
	// Errors lists the error rates by code, highest first.
	Errors []ErrorRate
	// P50 and P99 are latency quantiles of data commands, including time spent paused. They are accurate to 10%, and 0 if there
	// were no commands.
	P50, P99 time.Duration
	// Clients is the current number of client connections.
	Clients int64
	// MemoryBytes is the process's resident memory, or 0 if unavailable.
	MemoryBytes int64
	// Uptime is the time since New.
	Uptime time.Duration
}

// ErrorRate is the rate of error replies with one code.
type ErrorRate struct {
	Code string
	// Server is the address of the server that returned the error, or empty if this node generated it.
	Server    string
	PerSecond float64
}

// Figures returns the node's recent rates. It is safe for concurrent use and waits for no loop.
func (r *Router) Figures() Figures {
	f := Figures{Clients: r.clients.Load(), MemoryBytes: info.ResidentBytes(), Uptime: time.Since(r.started)}
	recent, over := r.rates.Recent()
	if over <= 0 {
		return f
	}
	f.OpsPerSecond = float64(recent.Requests) / over.Seconds()
	recent.EachError(func(code string, n uint64, addr string) {
		rate := float64(n) / over.Seconds()
		f.Errors = append(f.Errors, ErrorRate{Code: code, Server: addr, PerSecond: rate})
		f.ErrorsPerSecond += rate
	})
	slices.SortFunc(f.Errors, func(a, b ErrorRate) int { return cmp.Compare(b.PerSecond, a.PerSecond) })
	f.P50, f.P99 = recent.Data.Quantile(0.5), recent.Data.Quantile(0.99)
	return f
}
