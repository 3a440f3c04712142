// Package probe watches all redis-servers from one node (Prober), and judges from what all voters see whether a server is
// down (Poll). Reads from replicas, failovers, and what people are shown of servers are based on it. It changes nothing at
// servers.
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
)

// lagMaxIntervals is how many probe intervals the observations of a replica and its
// master may be apart. If they are further apart, no lag is computed.
const lagMaxIntervals = 3

// Prober watches servers. One goroutine and one connection per server do the probes,
// and one goroutine publishes the results as immutable snapshots. Its methods may be
// called from any goroutine.
type Prober struct {
	cfg      Config
	log      *slog.Logger
	ctx      context.Context
	stop     context.CancelFunc
	wg       sync.WaitGroup
	snapshot atomic.Pointer[map[string]Health]
	// interval and timeout are those of cfg, or shorter ones (see SetPace), in
	// nanoseconds.
	interval, timeout atomic.Int64
	// changed is one-slot: there is something to publish soon. What is not urgent waits for
	// some more.
	changed chan struct{}

	mu     sync.Mutex // guards what follows
	closed bool
	// timeouts is zero while nobody has set it. Then a server is down after DownFailures.
	timeouts Patience
	// often says which servers are asked often, see SetPace. shown is when people last looked.
	often   func(addr string) bool
	shown   time.Time
	watches map[string]*watch
	subs    map[chan struct{}]struct{}
}

// New starts a prober that watches nothing yet. The caller must call Close.
func New(cfg Config) (*Prober, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	p := &Prober{
		cfg: cfg, log: cfg.Logger,
		changed: make(chan struct{}, 1),
		watches: map[string]*watch{},
		subs:    map[chan struct{}]struct{}{},
	}
	if p.log == nil {
		p.log = slog.New(slog.DiscardHandler)
	}
	p.interval.Store(int64(cfg.Interval))
	p.timeout.Store(int64(cfg.Timeout))
	p.ctx, p.stop = context.WithCancel(context.Background())
	p.snapshot.Store(&map[string]Health{})
	p.wg.Go(p.publish)
	return p, nil
}

// SetServers sets which servers to watch, by address. If an address is there twice,
// the last target counts. A server that stays keeps its connection, or gets a new
// one if its credentials have changed. What is known of it is kept in both cases.
// SetServers does not wait for probes.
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

// seldom is how many intervals pass between two probes of a server that this node only shows to people, and shownFor is
// for how long after that it is asked as often as the others.
const (
	seldom   = 10
	shownFor = 10 * time.Second
)

// SetPace says when a server is down, and which servers have to be asked often: nil for all. Probes are then frequent enough
// to find that out: there are three of them in Patience.Down, of which two may have failed. The others are asked seldom, so
// that the load of the servers does not grow with the number of nodes.
func (p *Prober) SetPace(timeouts Patience, often func(addr string) bool) {
	p.interval.Store(int64(min(p.cfg.Interval, timeouts.Down/3)))
	p.timeout.Store(int64(min(p.cfg.Timeout, timeouts.Down/3)))
	p.mu.Lock()
	defer p.mu.Unlock()
	p.timeouts, p.often = timeouts, often
	for addr, w := range p.watches {
		was := w.often
		if w.often = p.oftenLocked(addr); w.often && !was {
			notify(w.look)
		}
	}
}

func (p *Prober) oftenLocked(addr string) bool { return p.often == nil || p.often(addr) }

// intervalOf returns the time between two probes of a server.
func (p *Prober) intervalOf(w *watch) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.intervalLocked(w, time.Now())
}

func (p *Prober) intervalLocked(w *watch, now time.Time) time.Duration {
	interval, _ := p.pace()
	if w.often || w.health.State == StateSuspect || now.Sub(p.shown) < shownFor {
		return interval
	}
	return seldom * interval
}

// Show is Snapshot for people. While they look, all servers are asked often.
func (p *Prober) Show() map[string]Health {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	if now.Sub(p.shown) >= shownFor {
		for _, w := range p.watches {
			if !w.often {
				notify(w.look)
			}
		}
	}
	p.shown = now
	return p.Snapshot()
}

// Look has servers probed at once. If a probe is under way, another one follows it.
func (p *Prober) Look(addrs ...string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, addr := range addrs {
		if w, ok := p.watches[addr]; ok {
			notify(w.look)
		}
	}
}

func (p *Prober) pace() (interval, timeout time.Duration) {
	return time.Duration(p.interval.Load()), time.Duration(p.timeout.Load())
}

func (p *Prober) startLocked(t redis.Target, h Health, tr track) {
	w := &watch{prober: p, target: t, health: h, track: tr, backoff: p.cfg.Interval, look: make(chan struct{}, 1), often: p.oftenLocked(t.Addr)}
	ctx, cancel := context.WithCancel(p.ctx)
	w.cancel = cancel
	p.watches[t.Addr] = w
	p.wg.Go(func() { w.run(ctx) })
}

// Snapshot returns what is known of each watched server, by address. It must not be
// modified.
func (p *Prober) Snapshot() map[string]Health { return *p.snapshot.Load() }

// Subscribe returns a channel that holds a value when there is a newer snapshot than
// the last one read, and a function that ends the subscription.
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

// Close ends all probes and returns after the last goroutine. The last snapshot can
// still be read. Close may be called more than once.
func (p *Prober) Close() {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	p.stop()
	p.wg.Wait()
}

// report takes in the outcome of a probe and returns the new health. Outcomes of a
// watch that was replaced are dropped.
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

// publish makes snapshots: at most one per PublishEvery when a server has changed, and one in
// ten times as long in any case, for offsets and other figures.
func (p *Prober) publish() {
	figures := time.NewTicker(10 * p.cfg.PublishEvery)
	defer figures.Stop()
	pause := time.NewTimer(0)
	defer pause.Stop()
	for {
		select {
		case <-p.ctx.Done():
			return
		case <-pause.C:
		}
		select {
		case <-p.ctx.Done():
			return
		case <-p.changed:
		case <-figures.C:
		}
		p.publishOnce()
		pause.Reset(p.cfg.PublishEvery)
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

	relate(healths, tracks, lagMaxIntervals*max(interval, p.cfg.Interval))
	p.snapshot.Store(&healths)
	for ch := range subs {
		notify(ch)
	}
}

// notify fills a one-slot channel without ever waiting for its reader.
func notify(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// Config says how servers are watched.
type Config struct {
	// Name is the name of the connections in CLIENT LIST.
	Name string
	// Interval is the time between two probes of one server, Timeout the longest
	// that a dial or a probe may take.
	Interval, Timeout time.Duration
	// DownFailures is how many probes in a row must get no answer before a server
	// counts as down.
	DownFailures int
	// MaxBackoff is the longest time between two attempts to connect to a server that
	// is down or denies access. The first attempts are Interval apart; then the time
	// doubles.
	MaxBackoff time.Duration
	// PublishEvery is the shortest time between two snapshots: changes of hundreds of
	// servers share one, instead of each making its own.
	PublishEvery time.Duration
	// Acknowledged returns how many writes a server has answered to this node. The
	// server has carried out all of them. It is nil if nobody counts. Several
	// goroutines call it at the same time, and it must not block.
	Acknowledged func(addr string) uint64
	// Logger gets one line for each change of a server's state; nil means none.
	Logger *slog.Logger
}

// DefaultConfig probes each server each second.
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

// Validate returns what is wrong, and changes nothing.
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
