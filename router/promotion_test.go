package router

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// promoter simulates the leader during a promotion in group 1, which has a real master and replica. Group 2 has one server.
type promoter struct {
	*live
	master, replica, other *resptest.Server
}

func newPromoter(tb testing.TB, cfg Config, settings ...string) *promoter {
	tb.Helper()
	n := &promoter{master: resptest.StartRedis(tb), other: resptest.StartRedis(tb)}
	n.replica = resptest.StartRedis(tb, "--replicaof", "127.0.0.1", strconv.Itoa(n.master.Port))
	n.replica.WaitLinked(tb)
	s := withSettings(tb, newState(tb, n.master.Addr, n.other.Addr), settings...)
	s = apply(tb, s, topology.ServerAttach{Group: 1, Server: topology.Server{Addr: n.replica.Addr, Version: "7.0.15"}})
	n.live = startLive(tb, cfg, s)
	waitInflight(tb, n.r, 0) // wait for the startup cleanup of old connections
	return n
}

// begin starts a promotion of group 1.
func (n *promoter) begin(kind topology.PromotionKind) {
	n.tb.Helper()
	n.apply(topology.PromotionBegin{Group: 1, Kind: kind, From: n.master.Addr, To: n.replica.Addr, Reason: "test"})
}

func (n *promoter) epoch() uint64 { return n.state.Groups[1].Promotion.Epoch }

// done promotes the replica and completes the promotion.
func (n *promoter) done() {
	n.tb.Helper()
	n.replica.Do(n.tb, "REPLICAOF", "NO", "ONE")
	n.apply(topology.PromotionDone{Group: 1, Epoch: n.epoch(), Server: topology.Server{Addr: n.replica.Addr, Version: "7.0.15"}})
}

// waitCaughtUp waits until the replica has reached the master's offset.
func (n *promoter) waitCaughtUp() {
	n.tb.Helper()
	want := resp.ParseInfo(n.master.Do(n.tb, "INFO", "replication"))["master_repl_offset"]
	resptest.WaitFor(n.tb, "the replica has everything", func() bool {
		at, _ := strconv.Atoi(resp.ParseInfo(n.replica.Do(n.tb, "INFO", "replication"))["slave_repl_offset"])
		all, _ := strconv.Atoi(want)
		return at >= all
	})
}

// connections returns the CLIENT LIST lines of this router's data connections to a server.
func (n *promoter) connections(server *resptest.Server) []string {
	n.tb.Helper()
	lines := strings.Split(server.Do(n.tb, "CLIENT", "LIST"), "\n")
	return slices.DeleteFunc(lines, func(line string) bool { return !strings.Contains(line, "name="+n.r.connName()) })
}

// TestF3PromotionPausesGroup checks that every request that needs the group waits and is then served by the new master, while other
// requests proceed.
func TestF3PromotionPausesGroup(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	n := newPromoter(t, Config{Loops: 2})
	key, other := keysOf(n.r, 1, 1, "k")[0], keysOf(n.r, 2, 1, "o")[0]
	slot := topology.SlotOf([]byte(key))
	w := dialWire(t, n.r)
	w.wantReply("+OK\r\n", "SET", key, "0")
	w.wantReply("+OK\r\n", "SET", other, "0")
	resptest.WaitFor(t, "the write is on the replica", func() bool { return n.replica.Do(t, "GET", key) == "0" })
	n.begin(topology.PromotionSwitchover)
	n.waitAcked()
	held := []struct {
		command, want string
		w             *wire
	}{
		{command: "GET " + key, want: "$1\r\n0\r\n"},
		{command: "SET " + key + " 0", want: "+OK\r\n"},
		{command: "MGET " + key + " " + other, want: "*2\r\n$1\r\n0\r\n$1\r\n0\r\n"},
		{command: "MSET " + key + " 0 " + other + " 0", want: "+OK\r\n"},
		{command: "EVAL return(redis.call('get',KEYS[1])) 1 " + key, want: "$1\r\n0\r\n"},
		{command: "DBSIZE", want: ":2\r\n"},
		{command: "SCRIPT FLUSH", want: "+OK\r\n"},
		{command: fmt.Sprintf("SLOTSINFO %d 1", slot), want: fmt.Sprintf("*1\r\n*2\r\n:%d\r\n:1\r\n", slot)},
		{command: fmt.Sprintf("SLOTSSCAN %d 0", slot), want: fmt.Sprintf("*2\r\n$1\r\n0\r\n*1\r\n$%d\r\n%s\r\n", len(key), key)},
	}
	for i := range held {
		held[i].w = dialWire(t, n.r)
		held[i].w.send(string(resp.AppendCommandStrings(nil, strings.Fields(held[i].command)...)))
	}
	w.wantReply("$1\r\n0\r\n", "GET", other)
	w.wantReply(":7\r\n", "EVAL", "return 7", "0") // any master can serve it
	for _, p := range held {
		p.w.wantNoReply()
	}
	n.done()
	for _, p := range held {
		if got := p.w.read(); got != p.want {
			t.Errorf("%s: got %q, want %q", p.command, got, p.want)
		}
	}
	w.wantReply("+OK\r\n", "SET", key, "new")
	n.replica.Want(t, "new", "GET", key)
	n.master.Want(t, "0", "GET", key)
}

// TestF3SwitchoverDrains checks that a switchover waits for the requests in flight on the old master.
func TestF3SwitchoverDrains(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	n := newPromoter(t, Config{Loops: 2})
	key := keysOf(n.r, 1, 1, "k")[0]
	w := dialWire(t, n.r)
	w.wantReply("+OK\r\n", "SET", key, "0")
	n.master.Pause(t)
	w.send("INCR " + key + "\r\nGET " + key + "\r\n")
	waitInflight(t, n.r, 2)
	n.begin(topology.PromotionSwitchover)
	n.wantUnacked("requests are in flight")
	n.master.Continue(t)
	w.wantNext(":1\r\n")
	w.wantNext("$1\r\n1\r\n")
	n.waitAcked()
}

// TestF3FailoverAbandonsTheOldMaster checks that a failover does not wait for a hung master. Pending requests fail immediately,
// timed-out ones stop counting, and the old master gets no more requests even if it recovers.
func TestF3FailoverAbandonsTheOldMaster(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	n := newPromoter(t, Config{Loops: 2})
	keys := keysOf(n.r, 1, 2, "k")
	late, w, held := dialWire(t, n.r), dialWire(t, n.r), dialWire(t, n.r)
	for _, c := range []*wire{late, w} { // one client on each loop
		c.wantReply("+OK\r\n", "SET", keys[0], "0")
	}
	resptest.WaitFor(t, "the writes are on the replica", func() bool {
		return resp.ParseInfo(n.master.Do(t, "INFO", "replication"))["master_repl_offset"] ==
			resp.ParseInfo(n.replica.Do(t, "INFO", "replication"))["slave_repl_offset"]
	})
	n.master.Pause(t)
	n.set("backend-timeout", "300ms")
	late.wantPart("outcome unknown", "INCR", keys[0])
	resptest.WaitFor(t, "the unsettled connection counts", func() bool { return inflightOf(n.r) == 1 })
	n.set("backend-timeout", "1h")
	late.wantPart(errBackendHung.Error(), "INCR", keys[0])
	dialing := dialWire(t, n.r) // on the same loop as w
	dialing.wantReply(okText, "SELECT", "1")
	for _, c := range []*wire{dialing, w} {
		c.send("INCR " + keys[0] + "\r\nMGET " + keys[0] + " " + keys[1] + "\r\n")
	}
	waitInflight(t, n.r, 1+3+3)
	n.begin(topology.PromotionFailover)
	for c, want := range map[*wire]error{dialing: errBackendAbandoned, w: errBackendReplaced} {
		for range 2 {
			c.wantNextPart(want.Error())
		}
	}
	n.waitAcked()
	held.send("INCRBY " + keys[0] + " 10\r\n")
	held.wantNoReply()
	n.done()
	held.wantNext(":10\r\n")
	w.wantReply("$2\r\n10\r\n", "GET", keys[0])
	n.master.Continue(t)
	// The loop that saw the timeout pings the server, which can serve reads again as a replica.
	onlyProbed := func() bool {
		conns := n.connections(n.master)
		return len(conns) == 1 && strings.Contains(conns[0], " cmd=ping ")
	}
	resptest.WaitFor(t, "what was being opened is closed", onlyProbed)
	w.wantReply(":11\r\n", "INCR", keys[0])
	late.wantReply("$2\r\n11\r\n", "GET", keys[0])
	if !onlyProbed() {
		t.Errorf("this node still uses the old master: %q", n.connections(n.master))
	}
	n.waitAcked()
	waitInflight(t, n.r, 0)
}

// inflightOf returns the sum of the in-flight counts over all slots and loops.
func inflightOf(r *Router) (sum int32) {
	_ = r.eachLoop(context.Background(), func(l *loop) {
		for _, n := range l.inflight {
			sum += n
		}
	})
	return sum
}

// TestF3CanceledFailoverCountsRequestsAgain checks that if the master stays, its unsettled requests block migrations again.
func TestF3CanceledFailoverCountsRequestsAgain(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	n := newPromoter(t, Config{})
	key := fmt.Sprintf("k{%s}", resptest.Tag(3))
	w := dialWire(t, n.r)
	w.wantReply("+OK\r\n", "SET", key, "0")
	n.master.Pause(t)
	w.send("INCR " + key + "\r\n")
	waitInflight(t, n.r, 1)
	n.begin(topology.PromotionFailover)
	w.wantNextPart("outcome unknown")
	n.waitAcked()
	n.apply(topology.PromotionAbandon{Group: 1, Epoch: n.epoch(), Reason: "test"})
	moves := []topology.SlotMove{{Start: 0, End: 9, From: 1, To: 2}}
	n.apply(topology.JobCreate{Kind: topology.JobMigrate, Moves: moves})
	n.pauseSlots(moves)
	n.wantUnacked("the master may still run the request")
	n.master.Continue(t)
	n.waitAcked()
}

// TestL3LatePartHoldsItsOwnSlots checks that a timed-out part of a split command blocks only its own slots.
func TestL3LatePartHoldsItsOwnSlots(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	n := newPromoter(t, Config{})
	key, other := keysOf(n.r, 1, 1, "k")[0], keysOf(n.r, 2, 1, "o")[0]
	w := dialWire(t, n.r)
	w.wantReply("+OK\r\n", "MSET", key, "0", other, "0")
	n.other.Pause(t)
	n.set("backend-timeout", "300ms")
	w.send("MSET " + key + " 1 " + other + " 1\r\nDEL " + other + " " + key + "\r\n")
	for range 2 {
		w.wantNextPart("outcome unknown")
	}
	n.begin(topology.PromotionSwitchover)
	n.waitAcked()
	n.apply(topology.PromotionAbandon{Group: 1, Epoch: n.epoch(), Reason: "test"})
	slot := topology.SlotOf([]byte(other))
	moves := []topology.SlotMove{{Start: slot, End: slot, From: 2, To: 1}}
	n.apply(topology.JobCreate{Kind: topology.JobMigrate, Moves: moves})
	n.pauseSlots(moves)
	n.wantUnacked("the server may still run its part")
	n.other.Continue(t)
	n.waitAcked()
}

// TestF3ReplacedUnderItsAddress checks that an empty replacement at the dead master's address receives none of the old requests.
func TestF3ReplacedUnderItsAddress(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	n := newPromoter(t, Config{})
	key := keysOf(n.r, 1, 1, "k")[0]
	w := dialWire(t, n.r)
	w.wantReply("+OK\r\n", "SET", key, "0")
	n.master.Pause(t)
	w.send("INCR " + key + "\r\n")
	waitInflight(t, n.r, 1)
	n.apply(topology.PromotionBegin{Group: 1, Kind: topology.PromotionReplace, From: n.master.Addr, To: n.master.Addr, Reason: "test"})
	w.wantNextPart("outcome unknown")
	w.send("INCR " + key + "\r\n")
	w.wantNoReply()
	n.waitAcked()
	n.master.Kill()
	n.master.Restart(t)
	n.apply(topology.PromotionDone{Group: 1, Epoch: n.epoch(), Server: topology.Server{Addr: n.master.Addr, Version: "7.0.15"}})
	w.wantNext(":1\r\n")
	waitInflight(t, n.r, 0)
}

// swapRoles performs a switchover and makes the old master a replica.
func (n *promoter) swapRoles() {
	n.tb.Helper()
	n.begin(topology.PromotionSwitchover)
	n.waitAcked()
	n.waitCaughtUp()
	n.done()
	n.master.Do(n.tb, "REPLICAOF", "127.0.0.1", fmt.Sprint(n.replica.Port))
	n.master.WaitLinked(n.tb)
	n.master, n.replica = n.replica, n.master
}

// disturb repeats a switchover, a connection failure and a migration. It calls load before each and at the end.
func (n *promoter) disturb(rounds int, load func()) {
	n.tb.Helper()
	for round := range rounds {
		load()
		n.swapRoles()
		load()
		n.other.Do(n.tb, "CLIENT", "KILL", "TYPE", "normal")
		load()
		moveSlots(n.live, []*resptest.Server{n.master, n.other}, topology.SlotMove{Start: 0, End: 511, From: 1 + round%2, To: 2 - round%2}, n.waitAcked)
	}
	load()
}

// pauseSlots advances the newly created job to its cutover.
func (n *promoter) pauseSlots(moves []topology.SlotMove) {
	n.tb.Helper()
	job := n.state.Epoch
	n.apply(topology.SlotsCopy{Job: job, Moves: moves})
	n.apply(topology.SlotsCut{Job: job, Epoch: n.state.Epoch})
}
