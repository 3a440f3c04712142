package router

import (
	"reflect"
	"slices"
	"time"

	"codis/raftstore/topology"
	"codis/router/internal/routing"
)

// A WATCH does not survive a cutover, a switchover or a layout change, and not every client retries: the arq job queue treats a nil
// reply to EXEC as a duplicate and drops the job. A node therefore lets active WATCHes finish before it adopts such a state
// (COMMANDS T13). This is as safe as receiving the state later.

// defaultWatchGrace limits the wait for active WATCHes, because waiting prolongs the pause on the other nodes.
const defaultWatchGrace = 100 * time.Millisecond

// drainWatches waits for active WATCHes that the next state would invalidate. New WATCH commands are delayed until resume is
// called.
func (r *Router) drainWatches(next *topology.State) (resume func()) {
	if r.Addr() == "" || !breaksWatches(r.table.Load(), next) {
		return func() {}
	}
	drained := make(chan struct{}, len(r.loops))
	for _, l := range r.loops {
		l.post(func() { l.watchGate.close(drained) })
	}
	resume = func() {
		for _, l := range r.loops {
			l.post(l.watchGate.open)
		}
	}
	timeout := time.After(r.watchGrace)
	for range r.loops {
		select {
		case <-drained:
		case <-timeout:
			return resume
		}
	}
	return resume
}

// breaksWatches reports whether the next state starts a planned pause or changes the layout. Failovers are excluded, because they
// must not be delayed.
func breaksWatches(t *routing.Table, next *topology.State) bool {
	if next.Epoch <= t.Epoch {
		return false
	}
	for _, g := range next.Groups {
		if g.Promotion != nil && g.Promotion.Kind.Abandons() {
			return false
		}
	}
	for slot := range topology.SlotCount {
		if t.Slots[slot] != nil && next.HeldBy(slot) != 0 {
			return true
		}
	}
	return t.OneGroup != (next.SoleGroup() != 0) || !reflect.DeepEqual(t.Placement, next.Placement())
}

// watchGate delays a loop's new WATCH commands while the active ones finish.
type watchGate struct {
	l *loop
	// closers counts the drainWatches calls whose resume function has not been called yet.
	closers int
	drained []chan<- struct{}
	waiting []func()
}

func (g *watchGate) close(drained chan<- struct{}) {
	g.closers++
	g.drained = append(g.drained, drained)
}

func (g *watchGate) open() {
	if g.closers--; g.closers > 0 {
		return
	}
	for _, resume := range g.waiting {
		resume()
	}
	g.drained, g.waiting = nil, nil
}

// admits reports whether a session may start a watch. If not, the session is paused.
func (g *watchGate) admits(s *session) bool {
	if g.closers > 0 {
		g.waiting = append(g.waiting, s.awaitStep("WATCH"))
	}
	return g.closers == 0
}

// check notifies the waiting drainWatches calls once no recent WATCH is active. Older WATCHes are ignored, since they are unlikely
// to finish in time.
func (g *watchGate) check() {
	if len(g.drained) == 0 {
		return
	}
	g.parkHeld()
	recent := func(b *backend) bool {
		return b.owner != nil && b.owner.txn.watching() && g.l.now-b.owner.txn.watch.since < int64(10*g.l.r.watchGrace)
	}
	if slices.ContainsFunc(g.l.servers, func(s *server) bool { return slices.ContainsFunc(s.dedicated, recent) }) {
		return
	}
	for _, drained := range g.drained {
		drained <- struct{}{}
	}
	g.drained = nil
}

// parkHeld parks the WATCH of each session whose request is waiting for a paused slot, so that the gate does not wait for that session.
// The session could not finish in time: its slot resumes only with a new cluster state, which the gate is delaying.
func (g *watchGate) parkHeld() {
	for _, srv := range g.l.servers {
		for _, b := range srv.dedicated {
			if s := b.owner; s != nil && s.isPausedFor(pauseHeld) {
				s.txn.park(s)
			}
		}
	}
	g.l.flush()
}
