package router

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestL3HoldParksNewRequests checks that requests for paused slots wait in order while other slots are served.
func TestL3HoldParksNewRequests(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	m := newMover(t, Config{})
	key, other := m.keys(1, "k")[0], keysOf(m.r, 2, 1, "other")[0]
	w, bystander := dialWire(t, m.r), dialWire(t, m.r)
	w.wantReply("+OK\r\n", "SET", key, "0")
	m.hold()
	m.waitAcked()
	w.send("INCR " + key + "\r\nPING\r\nMGET " + key + " " + other + "\r\nINCR " + key + "\r\n")
	bystander.wantReply("+OK\r\n", "SET", other, "x")
	bystander.send("MGET " + other + " " + key + "\r\n") // one of its keys is paused
	w.wantNoReply()
	bystander.wantNoReply()
	m.apply(topology.SlotsRelease{Job: m.job, Epoch: m.epoch})
	for _, want := range []string{":1\r\n", "+PONG\r\n", "*2\r\n$1\r\n1\r\n$1\r\nx\r\n", ":2\r\n"} {
		if got := w.read(); got != want {
			t.Fatalf("after the pause: got %q, want %q", got, want)
		}
	}
	if got := bystander.read(); !strings.HasPrefix(got, "*2\r\n$1\r\nx\r\n") {
		t.Fatalf("after the pause: got %q", got)
	}
}

// TestL3HoldWaitsForRequestsInFlight checks that a pause is not acknowledged while a request for its slots is in flight.
func TestL3HoldWaitsForRequestsInFlight(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	m := newMover(t, Config{Loops: 2})
	key := m.keys(1, "k")[0]
	w := dialWire(t, m.r)
	w.wantReply("+OK\r\n", "SET", key, "0")
	m.servers[0].Pause(t)
	w.send("INCR " + key + "\r\n")
	waitInflight(t, m.r, 1)
	m.hold()
	m.wantUnacked("a request is in flight")
	m.servers[0].Continue(t)
	w.wantNext(":1\r\n")
	m.waitAcked()
}

// waitInflight waits until the in-flight counts of all slots add up to want.
func waitInflight(tb testing.TB, r *Router, want int32) {
	tb.Helper()
	resptest.WaitFor(tb, "requests in flight", func() bool { return inflightOf(r) == want })
}

// TestL3TimedOutRequestsAreInFlight checks that a timed-out write, which may still run, delays a pause until its connection is
// killed.
func TestL3TimedOutRequestsAreInFlight(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	m := newMover(t, Config{})
	key := m.timeOut()
	m.hold()
	m.wantUnacked("the server may still run the request")
	m.servers[0].Continue(t)
	m.waitAcked()
	m.wantNoLateWrite(key)
}

// TestL3RestartedServerRunsNothingOld checks that once a server has a new run ID, requests sent to its previous process stop
// counting as in flight.
func TestL3RestartedServerRunsNothingOld(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	m := newMover(t, Config{})
	m.timeOut()
	m.servers[0].Kill()
	m.hold()
	m.wantUnacked("the server has not restarted yet")
	m.servers[0].Restart(t)
	m.waitAcked()
}

// TestL5HoldDeadline checks that paused requests get TRYAGAIN after hold-deadline.
func TestL5HoldDeadline(t *testing.T) {
	t.Parallel()
	m := newMover(t, Config{}, "hold-deadline", "150ms")
	key := m.keys(1, "k")[0]
	w := dialWire(t, m.r)
	start := time.Now()
	m.hold()
	w.send("SET " + key + " 1\r\nPING\r\n")
	w.wantNextPrefix("-TRYAGAIN slot 3 ")
	if waited := time.Since(start); waited < 100*time.Millisecond {
		t.Errorf("only %v later", waited)
	}
	w.wantNext("+PONG\r\n")
	m.apply(topology.SlotsRelease{Job: m.job, Epoch: m.epoch})
	w.wantReply("$-1\r\n", "GET", key)
}

// TestL5HoldQueueIsBounded checks that requests beyond hold-max-requests fail immediately.
func TestL5HoldQueueIsBounded(t *testing.T) {
	t.Parallel()
	m := newMover(t, Config{}, "hold-max-requests", "2")
	key := m.keys(1, "k")[0]
	m.hold()
	var waiting []*wire
	for range 2 {
		w := dialWire(t, m.r)
		w.send("PING\r\nGET " + key + "\r\n")
		w.read()
		waiting = append(waiting, w)
	}
	late := dialWire(t, m.r)
	late.wantPrefix("-TRYAGAIN ", "GET", key)
	m.apply(topology.SlotsRelease{Job: m.job, Epoch: m.epoch})
	for _, w := range waiting {
		w.wantNext("$-1\r\n")
	}
}

// TestLeases checks each on-quorum-loss mode (SAFETY L1 and L2).
func TestLeases(t *testing.T) {
	t.Parallel()
	for mode, want := range map[string]struct{ read, write string }{
		"stop":  {noLeaseText, noLeaseText},
		"reads": {"$1\r\n1\r\n", noLeaseText},
		"serve": {"$1\r\n1\r\n", "+OK\r\n"},
	} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			var now, until atomic.Int64
			now.Store(1)
			until.Store(1 << 60)
			server := resptest.StartRedis(t)
			r := newRouter(t, Config{Clock: now.Load, LeaseUntil: until.Load},
				withSettings(t, newState(t, server.Addr), "on-quorum-loss", mode))
			w := dialWire(t, r)
			w.wantReply("+OK\r\n", "SET", "k", "1")
			until.Store(1)
			w.wantReply(want.read, "GET", "k")
			w.wantReply(want.write, "SET", "k", "2")
			w.wantReply("+PONG\r\n", "PING")
			if ok, reason := r.Ready(); ok != (mode != "stop") {
				t.Errorf("ready: %v, %s", ok, reason)
			}
			until.Store(1 << 60)
			w.wantReply("+OK\r\n", "SET", "k", "3")
		})
	}
}

// TestL2LeaseIsCheckedAgainAtReply checks that a lease expiring during a request yields "outcome unknown" and closes the client.
func TestL2LeaseIsCheckedAgainAtReply(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	var now, until atomic.Int64
	now.Store(1)
	until.Store(1 << 60)
	servers := []*resptest.Server{resptest.StartRedis(t), resptest.StartRedis(t)}
	r := newRouter(t, Config{Clock: now.Load, LeaseUntil: until.Load},
		newState(t, servers[0].Addr, servers[1].Addr))
	waitInflight(t, r, 0)
	mine, theirs := keysOf(r, 1, 1, "a")[0], keysOf(r, 2, 1, "b")[0]
	for name, args := range map[string][]string{
		"whole": {"SET", mine, "1"},
		"split": {"MSET", mine, "1", theirs, "2"},
	} {
		w := dialWire(t, r)
		w.wantReply("+OK\r\n", args...)
		servers[0].Pause(t)
		w.send(string(resp.AppendCommandStrings(nil, args...)))
		waitInflight(t, r, int32(len(args)-1)/2)
		until.Store(1)
		servers[0].Continue(t)
		if got := w.read(); got != leaseLostText {
			t.Errorf("%s: got %q, want %q", name, got, leaseLostText)
		}
		w.wantClosed()
		until.Store(1 << 60)
	}
}

// TestL4NewConnectionsNeedTheLease checks that queued requests are not sent on a connection that opens after the lease has expired.
// By then the leader has fenced the node's other connections.
func TestL4NewConnectionsNeedTheLease(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	var now, until atomic.Int64
	now.Store(1)
	until.Store(1 << 60)
	server := resptest.StartRedis(t)
	r := newRouter(t, Config{Clock: now.Load, LeaseUntil: until.Load},
		newState(t, server.Addr))
	waitInflight(t, r, 0) // wait for the startup cleanup of old connections
	server.Pause(t)       // the dial succeeds, but the handshake stalls
	w := dialWire(t, r)
	w.send("SET k 1\r\n")
	waitInflight(t, r, 1)
	until.Store(1)
	server.Continue(t)
	w.wantNext(leaseLostText)
	until.Store(1 << 60)
	if got := dialWire(t, r).do("EXISTS", "k"); got != ":0\r\n" {
		t.Errorf("the request was sent without a lease: EXISTS answers %q", got)
	}
}

// TestL3FormerProcessIsDrained checks that a new process does not acknowledge a pause while a hung server may still run its
// predecessor's requests.
func TestL3FormerProcessIsDrained(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	server, other := resptest.StartRedis(t), resptest.StartRedis(t)
	state := newState(t, server.Addr, other.Addr)
	first := newRouter(t, Config{NodeID: "n"}, state)
	w := dialWire(t, first)
	key := fmt.Sprintf("k{%s}", resptest.Tag(3))
	w.wantReply("+OK\r\n", "SET", key, "0")
	waitInflight(t, first, 0)
	server.Pause(t)
	w.send("INCR " + key + "\r\n")
	waitInflight(t, first, 1)
	// Start a second process of the same node while the first one's connection is open.
	m := startMover(t, Config{NodeID: "n"}, state, []*resptest.Server{server, other})
	m.waitAcked() // nothing is paused yet
	m.hold()
	m.wantUnacked("the server may run what the first process sent")
	server.Continue(t)
	m.waitAcked()
	m.wantNoLateWrite(key)
}

// TestOnlyServedKeysCount checks that a migration's copies and leftovers are invisible, and that reserved keys are rejected.
func TestOnlyServedKeysCount(t *testing.T) {
	t.Parallel()
	m := newMover(t, Config{})
	w := dialWire(t, m.r)
	for _, key := range append(m.keys(20, "k"), keysOf(m.r, 1, 5, "stay")...) {
		w.wantReply("+OK\r\n", "SET", key, "1")
		m.servers[1].Do(t, "SET", key, "copy")
	}
	check := func(when string) {
		t.Helper()
		w.wantReply(":25\r\n", "DBSIZE")
		w.wantReply("*1\r\n*2\r\n:3\r\n:20\r\n", "SLOTSINFO", "3", "1")
		seen := make(map[string]bool)
		for cursor, first := "0", true; first || cursor != "0"; first = false {
			reply := resptest.Parse(t, w.do("SLOTSSCAN", "3", cursor, "COUNT", "3"))
			cursor = reply.Array[0].Text()
			for _, key := range reply.Array[1].Strings() {
				seen[key] = true
			}
		}
		if len(seen) != 20 {
			t.Errorf("%s: SLOTSSCAN saw %d keys, want 20: %v", when, len(seen), seen)
		}
	}
	m.apply(topology.SlotsCopy{Job: m.job, Moves: m.moves})
	m.epoch = m.state.Epoch
	check("copying")
	reserved := string(fence.AppendFenceKey(nil, 3))
	for _, args := range [][]string{{"GET", reserved}, {"MGET", "a", reserved}} {
		w.wantPrefix("-ERR keys that begin with ", args...)
	}
	m.apply(topology.SlotsCut{Job: m.job, Epoch: m.epoch})
	check("paused")
	w.send("FLUSHALL\r\n")
	w.wantNoReply()
	m.apply(topology.SlotsSwitch{Job: m.job, Epoch: m.epoch})
	w.wantNext("+OK\r\n")
	w.wantReply(":0\r\n", "DBSIZE")
}
