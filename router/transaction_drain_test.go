package router

import (
	"context"
	"sync"
	"testing"

	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/resp/resptest"
)

// watchAcross runs one transaction whose WATCH precedes a change, and one whose WATCH arrives during it.
func watchAcross(t *testing.T, r *Router, key string, begin, finish func()) {
	t.Helper()
	r.watchGrace = resptest.Patience
	commit := func(w *wire, want string) {
		w.wantPart(":", "EXISTS", key)
		w.wantPart("OK", "MULTI")
		w.wantPart("QUEUED", "INCR", key)
		w.wantPart(want, "EXEC")
	}
	awaitGates := func(want int, count func(*watchGate) int) {
		resptest.WaitFor(t, "the gates", func() bool {
			n := 0
			_ = r.eachLoop(t.Context(), func(l *loop) { n += count(&l.watchGate) })
			return n == want
		})
	}
	early, late := dialWire(t, r), dialWire(t, r)
	early.wantPart("OK", "WATCH", key)
	var change sync.WaitGroup
	defer change.Wait()
	change.Go(begin)
	awaitGates(len(r.loops), func(g *watchGate) int { return g.closers })
	late.send("WATCH " + key + "\r\n")
	awaitGates(1, func(g *watchGate) int { return len(g.waiting) })
	early.wantPart("OK", "WATCH", key)
	commit(early, "*1\r\n:1")
	change.Wait()
	finish()
	late.wantNext("+OK\r\n")
	commit(late, "*1\r\n:")
}

// TestWatchesFinishBeforePause covers COMMANDS T13.
func TestWatchesFinishBeforePause(t *testing.T) {
	t.Parallel()
	t.Run("cutover", func(t *testing.T) {
		m := newMover(t, Config{}, "hold-deadline", "1m")
		watchAcross(t, m.r, m.keys(1, "k")[0], m.hold, func() { m.apply(topology.SlotsSwitch{Job: m.job, Epoch: m.epoch}) })
	})
	t.Run("switchover", func(t *testing.T) {
		n := newPromoter(t, Config{}, "hold-deadline", "1m")
		watchAcross(t, n.r, keysOf(n.r, 1, 1, "k")[0], func() { n.begin(topology.PromotionSwitchover) }, n.done)
	})
	t.Run("rule", func(t *testing.T) {
		r, _ := newCluster(t, 1, Config{})
		watchAcross(t, r, "q:a", func() { setRules(r, jobsRule) }, func() {})
	})
}

// TestHeldSessionKeepsItsWatch moves a watched key while its session waits for another slot, as consecutive cutovers of a rule do.
func TestHeldSessionKeepsItsWatch(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]string{"unchanged": "*1\r\n:1", "changed": "*-1"} {
		t.Run(name, func(t *testing.T) {
			m := newMover(t, Config{Colocate: func(context.Context, affinity.Demand) error { return nil }}, "hold-deadline", "1m")
			m.r.watchGrace = resptest.Patience
			m.hold()
			w := dialWire(t, m.r)
			w.wantPart("OK", "WATCH q:a")
			w.send("EXISTS " + m.keys(1, "k")[0] + "\r\n")
			resptest.WaitFor(t, "the request to wait", func() bool {
				v, err := m.r.snapshot(t.Context())
				return err == nil && v.Held == 1
			})
			if name == "changed" {
				m.servers[1].Do(t, "SET", "q:a", "5")
			}
			next := apply(t, m.state, topology.SlotsSwitch{Job: m.job, Epoch: m.epoch})
			next.Rules = []topology.Rule{jobsRule}
			m.r.SetState(next)
			w.wantNext(":0\r\n")
			w.wantPart("OK", "MULTI")
			w.wantPart("QUEUED", "INCR q:a")
			w.wantPart(want, "EXEC")
		})
	}
}
