package router

import (
	"strconv"
	"testing"
	"time"

	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestWaitCoversOwnWrites checks that WAIT counts only the groups that its client has written to, and blocks no other client
// (COMMANDS W1).
func TestWaitCoversOwnWrites(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{Loops: 1})
	one, two := keysOf(n.r, 1, 1, "a")[0], keysOf(n.r, 2, 1, "b")[0]
	w, other := dialWire(t, n.r), dialWire(t, n.r)
	w.wantReply(":0\r\n", "WAIT", "1", "10") // group 2 has no replica (COMMANDS W2)
	w.wantReply("+OK\r\n", "SET", one, "1")
	w.wantReply(":1\r\n", "WAIT", "1", "0")
	n.replica.Pause(t)
	w.wantReply(":0\r\n", "WAIT", "1", "50")
	w.wantReply(":0\r\n", "WAIT", "0", "50")
	w.send("SET " + one + " 2\r\nWAIT 1 0\r\nGET " + one + "\r\n")
	w.wantNext("+OK\r\n")
	other.wantReply("$1\r\n2\r\n", "GET", one)
	w.wantNoReply()
	n.replica.Continue(t)
	w.wantNext(":1\r\n")
	w.wantNext("$1\r\n2\r\n")
	w.wantReply("+OK\r\n", "SET", two, "1")
	w.wantReply(":0\r\n", "WAIT", "1", "10")
	for _, c := range []struct{ want, replicas, timeout string }{
		{notIntText, "x", "1"}, {notIntTimeoutText, "1", "x"}, {negativeText, "1", "-1"},
	} {
		w.wantReply(c.want, "WAIT", c.replicas, c.timeout)
	}
}

// TestWaitDoubtsWritesBeforeFailover checks that WAIT returns 0 for earlier writes, even if the new master has replicas (COMMANDS
// W1).
func TestWaitDoubtsWritesBeforeFailover(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{Loops: 1})
	last := resptest.StartRedis(t, "--replicaof", "127.0.0.1", strconv.Itoa(n.replica.Port))
	last.WaitLinked(t)
	key := keysOf(n.r, 1, 1, "a")[0]
	w := dialWire(t, n.r)
	w.wantReply("+OK\r\n", "SET", key, "1")
	w.wantReply(":1\r\n", "WAIT", "1", "0")
	n.begin(topology.PromotionFailover)
	n.waitAcked()
	n.done()
	n.apply(topology.ServerAttach{Group: 1, Server: topology.Server{Addr: last.Addr, Version: "7.0.15"}})
	w.wantReply(":0\r\n", "WAIT", "1", "0")
	w.wantReply("+OK\r\n", "SET", key, "2")
	w.wantReply(":1\r\n", "WAIT", "1", "0")
}

// TestWAITAOF compares the replies with a redis-server's.
func TestWAITAOF(t *testing.T) {
	resptest.EveryServer(t)
	resptest.Needs(t, 7, 2)
	t.Parallel()
	p, _ := newPair(t, 1)
	p.same("WAITAOF", "0", "0", "10")
	p.same("WAITAOF", "0", "1", "10")
	p.same("WAITAOF", "1", "0", "10")
	p.same("WAITAOF", "2", "0", "10")

	// A replica outside the group, such as one at a site that is cut off, stays online without acknowledging.
	n := newPromoter(t, Config{Loops: 1})
	n.replica.Do(t, "CONFIG", "SET", "appendonly", "yes", "appendfsync", "always")
	other, w := n.master.StartReplica(t), dialWire(t, n.r)
	w.wantReply("+OK\r\n", "SET", keysOf(n.r, 1, 1, "a")[0], "1")
	resptest.WaitFor(t, "both replicas to acknowledge", func() bool { return len(redis.Followers(resp.ParseInfo(n.master.Do(t, "INFO")))) == 2 })
	other.Pause(t)
	w.wantReply("*2\r\n:0\r\n:1\r\n", "WAITAOF", "0", "1", "20000")
}

// TestWaitTimeoutAtAnyUptime checks the overflow test of the timeout, which mixes milliseconds with the loop's nanoseconds.
func TestWaitTimeoutAtAnyUptime(t *testing.T) {
	t.Parallel()
	const year = int64(365 * 24 * time.Hour)
	for timeout, want := range map[string]string{"0": "", "86400000": "", "9223372036854": notIntTimeoutText} {
		if got := new(wait).parse([][]byte{[]byte("WAIT"), []byte("1"), []byte(timeout)}, year); got != want {
			t.Errorf("timeout %s: got %q, want %q", timeout, got, want)
		}
	}
}
