package router

import (
	"sync/atomic"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// live is a router whose state a test can change.
type live struct {
	tb    testing.TB
	r     *Router
	state *topology.State
	acked atomic.Uint64 // set only by startLive
}

// startLive starts a router with the given state.
func startLive(tb testing.TB, cfg Config, state *topology.State) *live {
	tb.Helper()
	v := &live{tb: tb, state: state}
	cfg.Acked = v.acked.Store
	v.r = newRouter(tb, cfg, state)
	return v
}

// newLive starts n redis-servers and a router, with alternating setting names and values.
func newLive(tb testing.TB, n int, cfg Config, settings ...string) *live {
	tb.Helper()
	r, servers := newCluster(tb, n, cfg)
	var addrs []string
	for _, s := range servers {
		addrs = append(addrs, s.Addr)
	}
	v := &live{tb: tb, r: r, state: newState(tb, addrs...)}
	v.set(settings...)
	return v
}

// set changes settings and waits until every loop has adopted them.
func (v *live) set(settings ...string) {
	v.tb.Helper()
	v.use(withSettings(v.tb, v.state, settings...))
}

// use installs a state and waits until every loop has adopted it.
func (v *live) use(s *topology.State) {
	v.tb.Helper()
	v.state = s
	v.r.SetState(s)
	if err := v.r.eachLoop(v.tb.Context(), func(*loop) {}); err != nil {
		v.tb.Fatal(err)
	}
}

func (v *live) apply(body topology.Body) {
	v.tb.Helper()
	v.use(apply(v.tb, v.state, body))
}

// waitAcked waits until the node has acknowledged the current table.
func (v *live) waitAcked() {
	v.tb.Helper()
	resptest.WaitFor(v.tb, "acknowledgement", func() bool { return v.acked.Load() >= v.state.Epoch })
}

// wantUnacked fails if the current table is acknowledged within about 200 ms.
func (v *live) wantUnacked(why string) {
	v.tb.Helper()
	if v.acksAnyway() {
		v.tb.Fatalf("acknowledged %d though %s", v.acked.Load(), why)
	}
}

// acksAnyway reports whether the current table is acknowledged within about 200 ms. It counts polls, so a stalled machine does not
// shorten the wait.
func (v *live) acksAnyway() bool {
	for range 40 {
		if v.acked.Load() >= v.state.Epoch {
			return true
		}
		time.Sleep(5 * time.Millisecond) // there is no event for the absence of an acknowledgement
	}
	return v.acked.Load() >= v.state.Epoch
}
