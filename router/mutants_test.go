package router

import (
	"fmt"
	"maps"
	"math"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/internal/hotkeys"
	"codis/router/internal/routing"
	"codis/router/resp/resptest"
)

// mutant makes a router violate one safety rule. Its rule function runs in the LeaseUntil hook, and corrupts the loop's state at
// the start of each round. The zero mutant changes nothing.
type mutant struct {
	rule func(l *loop)
	r    atomic.Pointer[Router]
}

// config installs the mutant's hook.
func (x *mutant) config(cfg Config) Config {
	lease := cfg.LeaseUntil
	if lease == nil {
		lease = func() int64 { return math.MaxInt64 }
	}
	if x.rule != nil {
		cfg.Loops = 1
	}
	cfg.LeaseUntil = func() int64 {
		if r := x.r.Load(); r != nil && x.rule != nil {
			x.rule(r.loops[0])
		}
		return lease()
	}
	return cfg
}

// activate starts violating the rule.
func (x *mutant) activate(r *Router) { x.r.Store(r) }

// TestMutants checks that each rule's scenario passes on the real router and fails on its mutant. SAFETY.md defines the L and F
// rules, and DESIGN.md the H rules.
func TestMutants(t *testing.T) {
	t.Parallel()
	for name, m := range map[string]struct {
		rule     func(l *loop)
		scenario func(t *testing.T, x *mutant) (wrong string)
	}{
		"L2 no check of the lease at the reply":               {replyUnleased, leaseLossScenario},
		"L3 the drain ignores requests that timed out":        {forgetTimeouts, timeoutScenario},
		"L3 the hold is counted after the route":              {countWhenSent, openingScenario},
		"L4 a connection older than its lease is used":        {trustOpened, oldConnectionScenario},
		"F4 a master that has restarted is trusted":           {trustRestarted, restartScenario},
		"F3 the old master is used after a switchover":        {keepMaster(), promotionScenario},
		"H1 cached replies outlive their key":                 {missExpiry, expiryScenario},
		"H2 cached replies outlive a switchover":              {keepReplies(), newMasterScenario},
		"H2 cached replies outlive a migration of their slot": {keepReplies(), migrationScenario},
		"H3 cached replies outlive a write":                   {missWrites, writeScenario},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if wrong := m.scenario(t, new(mutant)); wrong != "" {
				t.Errorf("without the mutant: %s", wrong)
			}
			if wrong := m.scenario(t, &mutant{rule: m.rule}); wrong == "" {
				t.Error("the mutant was not caught")
			}
		})
	}
}

func replyUnleased(l *loop) {
	for _, s := range l.sessions {
		for q := s.head; q != nil; q = q.next {
			q.needsLease = false
		}
	}
}

func forgetTimeouts(l *loop) {
	for _, s := range l.servers {
		s.forgetUnsettled(s.role)
	}
}

func countWhenSent(l *loop) {
	eachQueued(l, backendOpening, func(_ *backend, q *request) { l.leave(q) })
}

func trustOpened(l *loop) {
	eachQueued(l, backendOpening, func(b *backend, _ *request) { b.lapses = l.lapses })
}

func trustRestarted(l *loop) {
	for _, s := range l.servers {
		s.recordedID = ""
	}
}

func keepMaster() func(l *loop) {
	first := ""
	return func(l *loop) {
		for _, s := range l.servers {
			if s.role != routing.RoleMaster {
				continue
			}
			if first == "" {
				first = s.Addr
			}
			s.Addr = first
		}
	}
}

// eachQueued visits the pending requests of all connections in the given state.
func eachQueued(l *loop, state backendState, visit func(b *backend, q *request)) {
	for _, s := range l.servers {
		for _, b := range s.allConns() {
			if b.state != state {
				continue
			}
			for q := range b.fifo.all() {
				visit(b, q)
			}
		}
	}
}

// leased is a lease that a test can expire and renew.
type leased struct{ until atomic.Int64 }

func (c *leased) config() Config {
	c.until.Store(2)
	return Config{Clock: func() int64 { return 1 }, LeaseUntil: c.until.Load}
}

// lapse expires the lease, and renews it once the loops have noticed.
func (c *leased) lapse(tb testing.TB, r *Router) {
	tb.Helper()
	c.until.Store(0)
	resptest.WaitFor(tb, "the loops have seen the lapse", func() bool {
		seen := true
		_ = r.eachLoop(tb.Context(), func(l *loop) { seen = seen && l.lapses > 1 })
		return seen
	})
	c.until.Store(2)
}

func leaseLossScenario(t *testing.T, x *mutant) (wrong string) {
	var lease leased
	server := resptest.StartRedis(t)
	r := newRouter(t, x.config(lease.config()), newState(t, server.Addr))
	x.activate(r)
	w := dialWire(t, r)
	w.wantReply("+OK\r\n", "SET", "k", "1")
	waitInflight(t, r, 0)
	server.Pause(t)
	w.send("INCR k\r\n")
	waitInflight(t, r, 1)
	lease.until.Store(0)
	server.Continue(t)
	if got := w.read(); got != leaseLostText {
		return fmt.Sprintf("a reply that came without a lease was given: %q", got)
	}
	return ""
}

func oldConnectionScenario(t *testing.T, x *mutant) (wrong string) {
	var lease leased
	server := resptest.StartRedis(t)
	r := newRouter(t, x.config(lease.config()), newState(t, server.Addr))
	x.activate(r)
	waitInflight(t, r, 0)
	server.Pause(t) // the dial succeeds, but the handshake stalls
	w := dialWire(t, r)
	w.send("SET k 1\r\n")
	waitInflight(t, r, 1)
	lease.lapse(t, r)
	server.Continue(t)
	w.read()
	if got := dialWire(t, r).do("EXISTS", "k"); got != ":0\r\n" {
		return "what queued before the lease lapsed was sent after it"
	}
	return ""
}

func openingScenario(t *testing.T, x *mutant) (wrong string) {
	m := newMover(t, x.config(Config{}))
	x.activate(m.r)
	m.servers[0].Pause(t)
	w := dialWire(t, m.r)
	w.send("SET " + m.keys(1, "k")[0] + " 1\r\n")
	resptest.WaitFor(t, "a request waits for a connection", func() (waits bool) {
		_ = m.r.eachLoop(t.Context(), func(l *loop) { eachQueued(l, backendOpening, func(*backend, *request) { waits = true }) })
		return waits
	})
	m.hold()
	if m.acksAnyway() {
		return "a pause was acknowledged while a request waited to be sent"
	}
	m.servers[0].Continue(t)
	m.waitAcked()
	w.wantNext("+OK\r\n")
	return ""
}

func timeoutScenario(t *testing.T, x *mutant) (wrong string) {
	m := newMover(t, x.config(Config{}))
	x.activate(m.r)
	m.timeOut()
	m.hold()
	if m.acksAnyway() {
		return "a pause was acknowledged though a server may run a request of the slot"
	}
	m.servers[0].Continue(t)
	m.waitAcked()
	return ""
}

func promotionScenario(t *testing.T, x *mutant) (wrong string) {
	n := newPromoter(t, x.config(Config{}))
	x.activate(n.r)
	key := keysOf(n.r, 1, 1, "k")[0]
	w := dialWire(t, n.r)
	w.wantReply("+OK\r\n", "SET", key, "0")
	n.begin(topology.PromotionSwitchover)
	n.waitAcked()
	n.done()
	w.do("SET", key, "new")
	if got := n.replica.Do(t, "GET", key); got != "new" {
		return fmt.Sprintf("the new master has %q", got)
	}
	return ""
}

func restartScenario(t *testing.T, x *mutant) (wrong string) {
	v, server := newRecorded(t, x.config(Config{}), "hold-deadline", "50ms")
	x.activate(v.r)
	w := dialWire(t, v.r)
	w.wantReply("+OK\r\n", "SET", "k", "1")
	server.Kill()
	server.Restart(t)
	var got string
	resptest.WaitFor(t, "a value or an error", func() bool {
		got = w.do("GET", "k")
		return got[0] == '$' || strings.Contains(got, errBackendUnrecorded.Error())
	})
	if got[0] == '$' {
		return fmt.Sprintf("a master that has restarted was asked before it was recorded: %q", got)
	}
	return ""
}

func missExpiry(l *loop) {
	if l.hot != nil {
		for _, k := range l.hot.Keys {
			k.Expires = math.MaxInt64
		}
	}
}

// keepReplies restores the cache entries that a new table has dropped.
func keepReplies() func(l *loop) {
	var number uint64
	before := make(map[uint64]*hotkeys.Key)
	return func(l *loop) {
		if l.hot == nil {
			return
		}
		if number != 0 && l.table.Generation != number {
			maps.Copy(l.hot.Keys, before)
		}
		number = l.table.Generation
		clear(before)
		for id, k := range l.hot.Keys {
			kept := *k
			kept.Replies = maps.Clone(k.Replies)
			before[id] = &kept
		}
	}
}

func missWrites(l *loop) {
	if l.hot != nil {
		for _, k := range l.hot.Keys {
			k.Written, _ = l.r.written(k.Slot)
		}
	}
}

// newCached returns a client of a router that has cached the value "old" for key k, and a direct client of the server. The router
// does not read invalidations, which simulates their delay.
func newCached(t *testing.T, x *mutant, clock func() int64) (w, server *wire) {
	t.Helper()
	addr := resptest.StartRedis(t).Addr
	r := newRouter(t, x.config(Config{Loops: 1, Clock: clock}), withSettings(t, newState(t, addr), hotSettings...))
	x.activate(r)
	w = dialWire(t, r)
	w.do("SET", "k", "old", "PX", "100000")
	untilCached(t, r, w, "GET", "k")
	_ = r.eachLoop(t.Context(), func(l *loop) {
		for _, b := range l.servers[0].allConns() {
			if b.key.tracked() {
				b.conn.PauseReading()
			}
		}
		for _, k := range l.hot.Keys {
			k.ValidUntil = math.MaxInt64
		}
	})
	return w, dialAddr(t, addr)
}

func expiryScenario(t *testing.T, x *mutant) (wrong string) {
	var now atomic.Int64
	now.Store(1)
	w, server := newCached(t, x, now.Load)
	server.do("DEL", "k") // simulate the expiry
	now.Add(int64(100 * time.Second))
	if got := w.do("GET", "k"); got != "$-1\r\n" {
		return fmt.Sprintf("got %q when it had expired", got)
	}
	return ""
}

// stoppedClock keeps a cached reply valid and its key hot, however slowly a test runs.
func stoppedClock() int64 { return 1 }

func writeScenario(t *testing.T, x *mutant) (wrong string) {
	w, _ := newCached(t, x, stoppedClock)
	w.do("SET", "k", "new")
	if got := w.do("GET", "k"); got != bulk("new") {
		return fmt.Sprintf("got %q after a write through the same node", got)
	}
	return ""
}

// migrationScenario reads a key whose new value exists only on the migration's target.
func migrationScenario(t *testing.T, x *mutant) (wrong string) {
	m := newMover(t, x.config(Config{Loops: 1, Clock: stoppedClock}), hotSettings...)
	x.activate(m.r) // it must see the cached reply in a round before the table changes
	key := m.keys(1, "k")[0]
	w := dialWire(t, m.r)
	w.do("SET", key, "old")
	untilCached(t, m.r, w, "GET", key)
	m.hold()
	m.waitAcked()
	m.servers[1].Do(t, "SET", key, "new")
	m.apply(topology.SlotsSwitch{Job: m.job, Epoch: m.epoch})
	untilCached(t, m.r, w, "GET", key)
	if got := w.do("GET", key); got != bulk("new") {
		return fmt.Sprintf("got %q, the slot's new group has another value", got)
	}
	return ""
}

func newMasterScenario(t *testing.T, x *mutant) (wrong string) {
	n := newPromoter(t, x.config(Config{Loops: 1, Clock: stoppedClock}), hotSettings...)
	x.activate(n.r)
	key := keysOf(n.r, 1, 1, "k")[0]
	w := dialWire(t, n.r)
	w.do("SET", key, "old")
	untilCached(t, n.r, w, "GET", key)
	n.begin(topology.PromotionSwitchover)
	n.waitAcked()
	n.waitCaughtUp()
	n.done()
	n.replica.Do(t, "SET", key, "new")
	untilCached(t, n.r, w, "GET", key) // the cache serves nothing until the new master tracks the key
	if got := w.do("GET", key); got != bulk("new") {
		return fmt.Sprintf("got %q, the new master has another value", got)
	}
	return ""
}
