// Package probe detects server failures. A Prober monitors all Redis servers from one node, and Poll.Judge decides from the reports
// of all voters whether a server is down. Failover, replica reads and status displays use the results. Probes never modify a
// server.
package probe

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"codis/migrate/redis"
	"codis/raftstore/period"
	"codis/router/resp"
)

// lagMaxIntervals is the maximum number of probe intervals between the observations of a replica and its master for which a lag is
// computed.
const lagMaxIntervals = 3

// Prober monitors servers, with one goroutine and one connection each, and publishes the results as immutable snapshots. It is safe
// for concurrent use.
type Prober struct {
	cfg      Config
	log      *slog.Logger
	ctx      context.Context
	stop     context.CancelFunc
	wg       sync.WaitGroup
	snapshot atomic.Pointer[map[string]Health]
	// origin is the start of the probe schedule. It is aligned to share wakeups with other timers, but only to a fraction of the
	// interval, so that the nodes probe at different times.
	origin time.Time
	// interval and timeout are the effective values in nanoseconds. SetPace may make them shorter than those in cfg.
	interval, timeout atomic.Int64
	heartbeats        atomic.Bool
	// changed signals, with capacity one, that a snapshot must be published promptly.
	changed chan struct{}

	mu     sync.Mutex // guards the fields below
	closed bool
	// timeouts is zero until SetPace is called. Until then, only DownFailures decides when a server is down.
	timeouts Patience
	// frequent selects the servers that are probed at the full rate; see SetPace. shown is the time of the last call to Show.
	frequent func(addr string) bool
	shown    time.Time
	watches  map[string]*watch
	subs     map[chan struct{}]struct{}
}

// New starts a Prober without servers. The caller must call Close.
func New(cfg Config) (*Prober, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	now := time.Now()
	p := &Prober{
		cfg: cfg, log: cfg.Logger, origin: now.Add(period.Left(now, cfg.PublishEvery) - cfg.PublishEvery),
		changed: make(chan struct{}, 1),
		watches: map[string]*watch{},
		subs:    map[chan struct{}]struct{}{},
	}
	if p.log == nil {
		p.log = slog.New(slog.DiscardHandler)
	}
	p.interval.Store(int64(cfg.Interval))
	p.timeout.Store(int64(cfg.Timeout))
	p.ctx, p.stop = context.WithCancel(resp.WithNetwork(context.Background(), cfg.Network))
	p.snapshot.Store(&map[string]Health{})
	p.wg.Go(p.publish)
	return p, nil
}

// SetServers sets the servers to probe, without waiting for results. If an address occurs twice, the last target wins. A server
// that remains keeps its health, and also its connection unless its credentials have changed.
func (p *Prober) SetServers(targets []redis.Target) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return
	}
	wanted := make(map[string]redis.Target, len(targets))
	for _, t := range targets {
		wanted[t.Addr] = t
	}
	for addr, w := range p.watches {
		if t, ok := wanted[addr]; !ok || t != w.target {
			w.cancel()
			delete(p.watches, addr)
			if ok {
				p.startLocked(t, w.health, w.track)
			}
		}
	}
	for addr, t := range wanted {
		if _, ok := p.watches[addr]; !ok {
			p.startLocked(t, Health{Addr: addr, LagBytes: LagUnknown, Began: time.Now(), Load: Load{Keys: -1, Memory: -1}}, track{})
		}
	}
	notify(p.changed)
}

// Servers that this node does not depend on are probed only once every slowFactor intervals. A call to Show restores the full rate
// for the duration shownFor.
const (
	slowFactor = 10
	shownFor   = 10 * time.Second
)

// SetPace sets the failure timeouts, and selects the servers to probe at the full rate; nil selects all. That rate is at least
// three probes per Patience.Down. Other servers are probed rarely, so that their load does not grow with the number of nodes.
func (p *Prober) SetPace(timeouts Patience, frequent func(addr string) bool) {
	p.interval.Store(int64(min(p.cfg.Interval, timeouts.Down/3)))
	p.timeout.Store(int64(min(p.cfg.Timeout, timeouts.Down/3)))
	p.mu.Lock()
	defer p.mu.Unlock()
	p.timeouts, p.frequent = timeouts, frequent
	for addr, w := range p.watches {
		was := w.frequent
		if w.frequent = p.frequentLocked(addr); w.frequent && !was {
			notify(w.wake)
		}
	}
}

// ReadHeartbeats sets whether all probes of replicas read Health.Heartbeat, and all probes Health.Promotion.
func (p *Prober) ReadHeartbeats(on bool) { p.heartbeats.Store(on) }

func (p *Prober) frequentLocked(addr string) bool { return p.frequent == nil || p.frequent(addr) }

// intervalOf returns the time between two probes of a server.
func (p *Prober) intervalOf(w *watch) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.intervalLocked(w, time.Now())
}

func (p *Prober) intervalLocked(w *watch, now time.Time) time.Duration {
	interval, _ := p.pace()
	if w.frequent || w.health.State == StateSuspect || now.Sub(p.shown) < shownFor {
		return interval
	}
	return slowFactor * interval
}

// Show is like Snapshot, for status displays. It also probes all servers at the full rate for the next ten seconds.
func (p *Prober) Show() map[string]Health {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	if now.Sub(p.shown) >= shownFor {
		for _, w := range p.watches {
			if !w.frequent {
				notify(w.wake)
			}
		}
	}
	p.shown = now
	return p.Snapshot()
}

// Look requests an immediate probe of the servers. If one is in flight, another follows it.
func (p *Prober) Look(addrs ...string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, addr := range addrs {
		if w, ok := p.watches[addr]; ok {
			notify(w.wake)
		}
	}
}

// Reconfigured makes the next probes of the servers read their capabilities again.
func (p *Prober) Reconfigured(addrs ...string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, addr := range addrs {
		if w, ok := p.watches[addr]; ok {
			w.reconfigured.Store(true)
		}
	}
}

func (p *Prober) pace() (interval, timeout time.Duration) {
	return time.Duration(p.interval.Load()), time.Duration(p.timeout.Load())
}

// batchSize is the number of servers that are probed together. Waking an idle process costs more than a probe, so batches save CPU,
// and their limited size keeps them from delaying clients. Nodes differ in their start time, so their probes do not coincide.
const batchSize = 64

func (p *Prober) startLocked(t redis.Target, h Health, tr track) {
	w := &watch{prober: p, target: t, health: h, track: tr, backoff: p.cfg.Interval, wake: make(chan struct{}, 1), frequent: p.frequentLocked(t.Addr)}
	w.phase = time.Duration(len(p.watches)/batchSize) * p.cfg.Interval / 8
	ctx, cancel := context.WithCancel(p.ctx)
	w.cancel = cancel
	p.watches[t.Addr] = w
	p.wg.Go(func() { w.run(ctx) })
}

// Snapshot returns the health of each server, by address. The map must not be modified.
func (p *Prober) Snapshot() map[string]Health { return *p.snapshot.Load() }

// Subscribe returns a channel that is signaled when a new snapshot is available, and a function that cancels the subscription.
func (p *Prober) Subscribe() (<-chan struct{}, func()) {
	ch := make(chan struct{}, 1)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.subs[ch] = struct{}{}
	return ch, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.subs, ch)
	}
}

// Close stops all probes and waits for their goroutines. The last snapshot remains readable. Close is idempotent.
func (p *Prober) Close() {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	p.stop()
	p.wg.Wait()
}

// report applies the outcome of a probe and returns the new health. It ignores a watch that has been replaced.
func (p *Prober) report(w *watch, o observation) Health {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.watches[w.target.Addr] != w {
		return w.health
	}
	before := w.health
	w.health = w.health.after(o, p.cfg.DownFailures, p.timeouts)
	w.track = w.track.after(o)
	if w.health.differs(before) {
		notify(p.changed)
	}
	return w.health
}

// publish creates snapshots: at most one per PublishEvery for state changes, and a tenth as often if only offsets and metrics have
// changed.
func (p *Prober) publish() {
	every := 10 * p.cfg.PublishEvery
	metrics := time.NewTimer(0)
	defer metrics.Stop()
	for last := (time.Time{}); ; {
		select {
		case <-p.ctx.Done():
			return
		case <-p.changed:
			time.Sleep(time.Until(last.Add(p.cfg.PublishEvery)))
			last = time.Now()
		case <-metrics.C: // shortly after the first batch of probes, so that their results are fresh
			metrics.Reset(every - (time.Since(p.origin)-p.cfg.PublishEvery/2)%every)
		}
		p.publishOnce()
	}
}

func (p *Prober) publishOnce() {
	p.mu.Lock()
	healths := make(map[string]Health, len(p.watches))
	tracks := make(map[string]track, len(p.watches))
	interval, now := time.Duration(0), time.Now()
	for addr, w := range p.watches {
		healths[addr], tracks[addr] = w.health, w.track
		interval = max(interval, p.intervalLocked(w, now))
	}
	subs := maps.Clone(p.subs)
	p.mu.Unlock()

	computeLag(healths, tracks, lagMaxIntervals*max(interval, p.cfg.Interval))
	reports := Reports{}
	if p.cfg.Reports != nil {
		reports = p.cfg.Reports()
	}
	judge(healths, p.Snapshot(), reports, now)
	p.snapshot.Store(&healths)
	for ch := range subs {
		notify(ch)
	}
}

// notify signals a channel of capacity one without blocking.
func notify(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// Config holds the settings of a Prober.
type Config struct {
	// Name is the name of the connections in CLIENT LIST.
	Name string
	// Interval is the time between two probes of one server. Timeout bounds a dial or a probe.
	Interval, Timeout time.Duration
	// DownFailures is the number of consecutive failed probes after which a server is down.
	DownFailures int
	// MaxBackoff is the maximum delay between attempts to connect to a server that is down or denies access. The delay starts at
	// Interval and doubles.
	MaxBackoff time.Duration
	// PublishEvery is the minimum interval between two snapshots, so that simultaneous changes of many servers share one.
	PublishEvery time.Duration
	// Acknowledged returns the number of writes that a server has acknowledged to this node. It may be nil. It is called
	// concurrently and must not block.
	Acknowledged func(addr string) uint64
	// Reports returns what the nodes have told this one. It may be nil, and must not block.
	Reports func() Reports
	// Network opens connections. If it is nil, the operating system's network is used.
	Network resp.Network
	// Logger receives a line for each state change of a server. It may be nil.
	Logger *slog.Logger
}

// DefaultConfig returns a Config that probes each server once per second.
func DefaultConfig() Config {
	return Config{
		Name:         "codis-probe",
		Interval:     time.Second,
		Timeout:      time.Second,
		DownFailures: 2,
		MaxBackoff:   2 * time.Second,
		PublishEvery: 100 * time.Millisecond,
	}
}

// Validate returns all problems of the configuration as one error.
func (c Config) Validate() error {
	var errs []error
	for _, d := range []struct {
		name  string
		value time.Duration
	}{{"Interval", c.Interval}, {"Timeout", c.Timeout}, {"PublishEvery", c.PublishEvery}} {
		if d.value <= 0 {
			errs = append(errs, fmt.Errorf("prober: %s is %v, must be positive", d.name, d.value))
		}
	}
	if c.MaxBackoff < c.Interval {
		errs = append(errs, fmt.Errorf("prober: MaxBackoff %v is below Interval %v", c.MaxBackoff, c.Interval))
	}
	if c.DownFailures < 1 {
		errs = append(errs, fmt.Errorf("prober: DownFailures is %d, must be at least 1", c.DownFailures))
	}
	return errors.Join(errs...)
}
