package router

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestL4QueuedRequestIsDroppedAfterLeaseLapse checks that a node that loses and regains its lease does not send requests that were
// queued on an opening connection, since their slots may have migrated.
func TestL4QueuedRequestIsDroppedAfterLeaseLapse(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	var now, until atomic.Int64
	now.Store(1)
	until.Store(1 << 60)
	m := newMover(t, Config{Clock: now.Load, LeaseUntil: until.Load})
	waitInflight(t, m.r, 0)
	key := m.keys(1, "k")[0]
	m.servers[0].Pause(t)
	w := dialWire(t, m.r)
	w.send("SET " + key + " 1\r\n")
	waitInflight(t, m.r, 1)
	until.Store(1)
	resptest.WaitFor(t, "the loop sees the lapse", func() bool {
		var lapses uint64
		_ = m.r.eachLoop(t.Context(), func(l *loop) { lapses = l.lapses })
		return lapses > 1
	})
	// The leader proceeds without this node, which never sees the pause.
	m.state = apply(t, m.state, topology.SlotsCopy{Job: m.job, Moves: m.moves})
	m.epoch = m.state.Epoch
	m.state = apply(t, m.state, topology.SlotsCut{Job: m.job, Epoch: m.epoch})
	m.apply(topology.SlotsSwitch{Job: m.job, Epoch: m.epoch})
	until.Store(1 << 60)
	time.Sleep(2 * tickInterval) // allow time for an incorrect send
	m.servers[0].Continue(t)
	if got := w.read(); !strings.HasPrefix(got, "-") {
		t.Errorf("got %q for a write at the old group", got)
	}
	if got := m.servers[0].Do(t, "GET", key); got != "" {
		t.Errorf("the old group was written after the slot had left: %q", got)
	}
}

// TestL3PauseWaitsForFlush checks that every pause waits for a pending FLUSHALL, which could delete newly migrated keys.
func TestL3PauseWaitsForFlush(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	for _, at := range []int{0, 1} {
		for _, name := range []string{"FLUSHALL", "FLUSHDB"} {
			t.Run(fmt.Sprint(name, " at group ", at+1), func(t *testing.T) {
				t.Parallel()
				m := newMover(t, Config{Loops: 2})
				w := dialWire(t, m.r)
				w.wantReply(":0\r\n", "DBSIZE") // open the connections
				m.servers[at].Pause(t)
				w.send(name + "\r\n")
				w.wantNoReply()
				m.hold()
				m.wantUnacked("a " + name + " is in flight")
				m.servers[at].Continue(t)
				w.wantNext("+OK\r\n")
				m.waitAcked()
			})
		}
	}
}

// TestL2NoServiceBeforeTheFirstLease checks that a restarted node does not trust its stored table, regardless of on-quorum-loss.
// Requests wait for the first lease until hold-deadline.
func TestL2NoServiceBeforeTheFirstLease(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	for _, mode := range []string{"reads", "serve"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			var now, until atomic.Int64
			now.Store(1)
			server := resptest.StartRedis(t)
			r := newRouter(t, Config{Clock: now.Load, LeaseUntil: until.Load},
				withSettings(t, newState(t, server.Addr), "on-quorum-loss", mode))
			w := dialWire(t, r)
			w.send("SET k 0\r\n")
			w.wantNoReply()
			now.Add(int64(time.Minute))
			if got := w.read(); got != noLeaseText {
				t.Errorf("past hold-deadline: got %q", got)
			}
			if ok, _ := r.Ready(); ok {
				t.Error("ready without ever having had a lease")
			}
			w.send("SET k 1\r\n")
			w.wantNoReply()
			until.Store(1 << 60)
			if got := w.read(); got != "+OK\r\n" {
				t.Errorf("with the first lease: got %q", got)
			}
			until.Store(1)
			w.wantReply("$1\r\n1\r\n", "GET", "k")
			w.wantReply("+OK\r\n", "SELECT", "3")
			w.wantReply("$-1\r\n", "GET", "k") // uses a new connection
			if ok, reason := r.Ready(); !ok {
				t.Errorf("not ready: %s", reason)
			}
		})
	}
}

// TestL3PauseWaitsForFlushOfPreviousProcess covers a FLUSHALL that a killed process left pending on the migration's target.
func TestL3PauseWaitsForFlushOfPreviousProcess(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	server, target := resptest.StartRedis(t), resptest.StartRedis(t)
	state := newState(t, server.Addr, target.Addr)
	first := newRouter(t, Config{NodeID: "n"}, state)
	w := dialWire(t, first)
	w.wantReply(":0\r\n", "DBSIZE")
	waitInflight(t, first, 0)
	target.Pause(t)
	w.send("FLUSHALL\r\n")
	waitInflight(t, first, 1)
	m := startMover(t, Config{NodeID: "n"}, state, []*resptest.Server{server, target})
	m.hold()
	m.wantUnacked("a FLUSHALL is on its way")
	target.Continue(t)
	m.waitAcked()
}

// TestL3TimedOutReadsDoNotDelayPause checks that a dead replica cannot block a migration: a late read changes nothing.
func TestL3TimedOutReadsDoNotDelayPause(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	master, replica, target := resptest.StartRedis(t), resptest.StartRedis(t), resptest.StartRedis(t)
	state := newState(t)
	state = apply(t, state, topology.GroupAdd{ID: 1, Servers: []topology.Server{{Addr: master.Addr}, {Addr: replica.Addr}}})
	state = apply(t, state, topology.GroupAdd{ID: 2, Servers: []topology.Server{{Addr: target.Addr}}})
	state = apply(t, state, topology.SlotsAssign{Ranges: []topology.SlotRange{{Start: 0, End: topology.SlotCount - 1, Group: 1}}})
	m := startMover(t, Config{}, state, []*resptest.Server{master, target})
	m.r.SetHealth(map[string]Health{master.Addr: {Usable: true}, replica.Addr: {Usable: true}})
	key := m.keys(1, "k")[0]
	w := dialWire(t, m.r)
	w.wantReply("+OK\r\n", "READONLY")
	w.wantReply("$-1\r\n", "GET", key)
	replica.Pause(t)
	m.apply(topology.SettingSet{Name: "backend-timeout", Value: "2s"})
	w.send("GET " + key + "\r\nMGET " + key + " " + key + "2\r\n")
	w.wantNextPart("$-1\r\n") // from the master
	w.wantNextPart("*2\r\n")
	m.hold()
	m.waitAcked()
}

// TestL3TimedOutFlushDelaysOnlyItsServer checks that migrations between other servers proceed.
func TestL3TimedOutFlushDelaysOnlyItsServer(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	for hung := 1; hung <= 3; hung++ {
		t.Run(fmt.Sprint("at group ", hung), func(t *testing.T) {
			t.Parallel()
			servers := []*resptest.Server{resptest.StartRedis(t), resptest.StartRedis(t), resptest.StartRedis(t)}
			state := newState(t, servers[0].Addr, servers[1].Addr, servers[2].Addr)
			m := startMover(t, Config{}, state, servers)
			w := dialWire(t, m.r)
			w.wantReply(":0\r\n", "DBSIZE")
			m.waitAcked()
			waitInflight(t, m.r, 0)
			servers[hung-1].Pause(t)
			m.apply(topology.SettingSet{Name: "backend-timeout", Value: "150ms"})
			w.wantPart("outcome unknown", "FLUSHALL")
			m.hold()
			if hung == 3 {
				m.waitAcked()
				return
			}
			m.wantUnacked("the server may still run the FLUSHALL")
			servers[hung-1].Continue(t)
			m.waitAcked()
		})
	}
}
