package router

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestBlockingMatchesRedis compares immediate replies, timeouts and errors with a redis-server's.
func TestBlockingMatchesRedis(t *testing.T) {
	inBothProtocols(t, func(t *testing.T, p *pair, _ *Router) {
		for _, line := range []string{
			"RPUSH {a}l a b c d e f g", "ZADD {a}z 1 a 2.5 b 3 c 4 d", "XADD {a}x 1-1 f v", "XGROUP CREATE {a}x g 0", "SET {a}s x",
			"BLPOP {a}l 0", "BLPOP {a}none {a}l 1", "BRPOP {a}l 1.5", "BLMOVE {a}l {a}m LEFT RIGHT 1", "BRPOPLPUSH {a}l {a}m 0",
			"BLMPOP 1 2 {a}none {a}l LEFT COUNT 2", "BZPOPMIN {a}z 1", "BZPOPMAX {a}none {a}z 1", "BZMPOP 1 1 {a}z MIN",
			"XREAD BLOCK 10 STREAMS {a}x 0", "XREAD COUNT 1 BLOCK 10 STREAMS {a}x 1-1", "XREAD BLOCK 10 STREAMS {a}x $",
			"XREADGROUP GROUP g c BLOCK 10 STREAMS {a}x >", "XREADGROUP GROUP g c BLOCK 10 STREAMS {a}x >", "XREADGROUP GROUP no c BLOCK 10 STREAMS {a}x >", "XREAD BLOCK 0 STREAMS {a}x {a}y $",
			"BLPOP {a}none 0.01", "BLMOVE {a}none {a}m LEFT RIGHT 0.01", "BRPOPLPUSH {a}none {a}m 0.01", "BLMPOP 0.01 1 {a}none LEFT", "BZPOPMIN {a}none 0.01",
			"BLPOP {a}l x", "BLPOP {a}l -1", "BLPOP {a}l", "BLMOVE {a}l {a}m UP DOWN 1", "XREAD BLOCK x STREAMS {a}x 0", "XREAD BLOCK -1 STREAMS {a}x 0",
			"BLPOP {a}s 1", "BLPOP {a}s {a}l 1", "BZPOPMIN {a}s 1", "XREAD BLOCK 10 STREAMS {a}s $",
			"MULTI", "BLPOP {a}none 0", "RPUSH {a}l x", "BLPOP {a}l 0", "XREAD BLOCK 0 STREAMS {a}x $", "EXEC",
			"CLIENT UNBLOCK 99999", "CLIENT UNBLOCK x", "CLIENT UNBLOCK 1 WHAT",
		} {
			p.same(strings.Fields(line)...)
		}
	})
}

// TestWakeupsMatchRedis checks that other clients' writes wake a blocked client exactly when they would in Redis.
func TestWakeupsMatchRedis(t *testing.T) {
	resptest.Needs(t, 7, 0)
	t.Parallel()
	p, r := newPair(t, 2)
	others := [2]*wire{dialWire(t, r), dialAddr(t, p.plain.conn.RemoteAddr().String())}
	for _, c := range []struct{ waits, others string }{
		{"XREAD BLOCK 0 STREAMS {a}s $", "MULTI;XADD {a}s 1-1 f old;DEL {a}s;LPUSH {a}s x;EXEC;DEL {a}s;XADD {a}s 2-2 f new"},
		{"XREAD BLOCK 0 STREAMS {a}y 5-5", "XADD {a}y 1-1 f old;XADD {a}y 6-6 f new"},
		{"BLPOP {a}l 0", "MULTI;LPUSH {a}l x;DEL {a}l;SET {a}l x;EXEC;DEL {a}l;LPUSH {a}l y"},
		{"BLPOP {a}l 0", "MULTI;LPUSH {a}l a;LPUSH {a}l b c;EXEC"},
		{"BRPOPLPUSH {a}m {a}wrong 0", "SET {a}wrong x;RPUSH {a}m y"},
		{"BLMOVE {a}src {a}dst LEFT LEFT 0", "SET {a}src x;PING;DEL {a}src;RPUSH {a}src y"},
		{"BZPOPMIN {a}z 0", "ZADD {a}q 1 a;RENAME {a}q {a}z"},
	} {
		for i, w := range []*wire{p.routed, p.plain} {
			w.send(c.waits + "\r\n")
			resptest.WaitFor(t, c.waits, func() bool { return strings.Contains(others[i].do("INFO", "clients"), "\r\nblocked_clients:1\r\n") })
			if i == 0 {
				waitBlocked(t, r, 1)
			}
			for line := range strings.SplitSeq(c.others, ";") {
				others[i].do(strings.Fields(line)...)
			}
		}
		if got, want := p.routed.read(), p.plain.read(); got != want {
			t.Errorf("%s, then %s:\nrouted %q\nplain  %q", c.waits, c.others, got, want)
		}
	}
	others[0].do("XGROUP", "CREATE", "g", "g", "$", "MKSTREAM")
	p.routed.send("XREADGROUP GROUP g c BLOCK 0 STREAMS g >\r\n")
	waitBlocked(t, r, 1)
	others[0].do("DEL", "g")
	p.routed.wantNext(noGroupText)
}

// TestBlockedClientsAreServedInOrder covers COMMANDS B3: the longest-waiting client is served first, one push can serve many, and a
// client's next request waits.
func TestBlockedClientsAreServedInOrder(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 2, Config{Loops: 1})
	one, two := keysOf(r, 1, 1, "a")[0], keysOf(r, 2, 1, "b")[0]
	var ws []*wire
	for i := range 4 {
		w := dialWire(t, r)
		w.send(fmt.Sprintf("BRPOP %s %s 0\r\nPING\r\n", two, one))
		waitBlocked(t, r, i+1)
		ws = append(ws, w)
	}
	ws[0].wantNoReply()
	pusher := dialWire(t, r)
	pusher.wantReply(":3\r\n", "LPUSH", one, "x", "y", "z")
	for i, want := range []string{"x", "y", "z"} {
		ws[i].wantNext("*2\r\n" + bulk(one) + bulk(want))
		ws[i].wantNext("+PONG\r\n")
	}
	ws[3].wantNoReply()
	_ = ws[3].conn.Close()
	waitBlocked(t, r, 0)
	pusher.wantReply(":1\r\n", "LPUSH", one, "w")
	pusher.wantReply("$1\r\nw\r\n", "LPOP", one)
}

// waitBlocked waits until n clients are blocked and have no requests in flight.
func waitBlocked(tb testing.TB, r *Router, n int) {
	tb.Helper()
	resptest.WaitFor(tb, fmt.Sprint(n, " clients wait"), func() bool {
		waiting := 0
		_ = r.eachLoop(context.Background(), func(l *loop) {
			for _, s := range l.sessions {
				if s.blocked != nil && !s.blocked.taking {
					waiting++
				}
			}
			for q := range l.blocker.all {
				if q.changed || q.probing || q.retry {
					waiting = -1
				}
			}
		})
		return waiting == n
	})
}

// TestEntryWakesStreamReaders checks that an entry wakes all XREAD clients and one consumer per group (COMMANDS B7).
func TestEntryWakesStreamReaders(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 1, Config{})
	w := dialWire(t, r)
	w.wantReply("+OK\r\n", "XGROUP", "CREATE", "x", "g", "$", "MKSTREAM")
	readers := []*wire{dialWire(t, r), dialWire(t, r), dialWire(t, r)}
	for i, line := range []string{"XREAD BLOCK 0 STREAMS x $\r\n", "XREAD BLOCK 0 STREAMS x $\r\n", "XREADGROUP GROUP g c BLOCK 0 STREAMS x >\r\n"} {
		readers[i].send(line)
	}
	waitBlocked(t, r, 3)
	w.wantReply("$3\r\n1-1\r\n", "XADD", "x", "1-1", "f", "v")
	for _, reader := range readers {
		reader.wantNext("*1\r\n*2\r\n$1\r\nx\r\n*1\r\n*2\r\n$3\r\n1-1\r\n*2\r\n$1\r\nf\r\n$1\r\nv\r\n")
	}
}

// TestBlockedClientSurvivesPause checks that a client stays blocked through a switchover and a server restart (COMMANDS B8).
func TestBlockedClientSurvivesPause(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{}, "hold-deadline", "50ms")
	key := keysOf(n.r, 1, 1, "k")[0]
	w, pusher := dialWire(t, n.r), dialWire(t, n.r)
	w.send("BLPOP " + key + " 0\r\n")
	waitBlocked(t, n.r, 1)
	n.begin(topology.PromotionSwitchover)
	n.waitAcked()
	w.wantNoReply()
	n.done()
	waitBlocked(t, n.r, 1)
	pusher.wantReply(":1\r\n", "RPUSH", key, "behind")
	w.wantNext("*2\r\n" + bulk(key) + bulk("behind"))

	key = keysOf(n.r, 2, 1, "k")[0]
	w.send("BLPOP " + key + " 0\r\n")
	waitBlocked(t, n.r, 1)
	n.other.Kill()
	w.wantNoReply()
	n.other.Restart(t)
	resptest.WaitFor(t, "the server is back", func() bool { return pusher.do("RPUSH", key, "again")[0] == ':' })
	w.wantNext("*2\r\n" + bulk(key) + bulk("again"))
}

// TestElementInFlightOutlivesTimeout checks that a popped element is delivered even if the timeout has expired (COMMANDS B5).
func TestElementInFlightOutlivesTimeout(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 1, Config{})
	w := dialWire(t, r)
	for _, line := range []string{"BLPOP k 0.001\r\n", "BLPOP none k 0.001\r\n"} {
		w.wantReply(":1\r\n", "RPUSH", "k", "x")
		servers[0].Pause(t)
		w.send(line)
		w.wantNoReply()
		servers[0].Continue(t)
		w.wantNext("*2\r\n" + bulk("k") + bulk("x"))
	}
}

// TestHungGroupDelaysNoOtherWaiter blocks a key's first waiter on another group's hung server (COMMANDS B3).
func TestHungGroupDelaysNoOtherWaiter(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{Loops: 1}, "backend-timeout", "10m")
	healthy, hung := keysOf(n.r, 1, 1, "a")[0], keysOf(n.r, 2, 1, "b")[0]
	first, second := dialWire(t, n.r), dialWire(t, n.r)
	first.do("GET", hung)
	n.other.Pause(t)
	defer n.other.Continue(t)
	first.send("BLPOP " + hung + " " + healthy + " 0\r\n")
	first.wantNoReply()
	second.send("BLPOP " + healthy + " 0\r\n")
	second.wantNoReply()
	n.master.Do(t, "RPUSH", healthy, "x")
	second.wantNext("*2\r\n" + bulk(healthy) + bulk("x"))
}

// TestBlockedClientSeesUnreportedChanges covers changes for which servers send no invalidation (COMMANDS B13).
func TestBlockedClientSeesUnreportedChanges(t *testing.T) {
	resptest.EveryServer(t)
	t.Parallel()
	r, _ := newCluster(t, 1, Config{})
	w, other := dialWire(t, r), dialWire(t, r)
	other.do("XGROUP", "CREATE", "s", "g", "$", "MKSTREAM")
	t.Run("CLAIM", func(t *testing.T) {
		if v := resptest.ServerVersion(t); v.Product != "Redis" || !v.AtLeast(8, 4) {
			t.Skipf("needs Redis 8.4, found %s", v)
		}
		other.do("XADD", "s", "1-1", "f", "v")
		other.do("XREADGROUP", "GROUP", "g", "dead", "STREAMS", "s", ">")
		w.wantPart("1-1", "XREADGROUP", "GROUP", "g", "c", "BLOCK", "9000", "CLAIM", "300", "STREAMS", "s", ">")
	})
	w.send("XREADGROUP GROUP g c BLOCK 9000 STREAMS s >\r\n")
	waitBlocked(t, r, 1)
	other.do("XGROUP", "DESTROY", "s", "g")
	w.wantNext(noGroupText)
}

// TestRepeatedKeyWaitsOnce checks that repeating a key does not increase the cost of a blocked client.
func TestRepeatedKeyWaitsOnce(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 1, Config{Loops: 1})
	args := append(append([]string{"BLPOP"}, strings.Fields(strings.Repeat("k ", 200_000))...), "0.001")
	dialWire(t, r).wantReply("*-1\r\n", args...)
	if stats := servers[0].Do(t, "INFO", "commandstats"); !strings.Contains(stats, "cmdstat_exists:calls=1,") {
		t.Errorf("the key was not checked exactly once:\n%s", stats)
	}
}

// TestReadOfNewEntriesWaitsForPause checks that XREAD with $ waits for a pause to end (COMMANDS B10).
func TestReadOfNewEntriesWaitsForPause(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{})
	key := keysOf(n.r, 1, 1, "k")[0]
	n.begin(topology.PromotionSwitchover)
	n.waitAcked()
	w := dialWire(t, n.r)
	w.send("XREAD BLOCK 0 STREAMS " + key + " $\r\n")
	w.wantNoReply()
	n.done()
	waitBlocked(t, n.r, 1)
	dialWire(t, n.r).wantReply("$3\r\n1-1\r\n", "XADD", key, "1-1", "f", "v")
	w.wantNextPart("1-1")
}

// TestKeysArePolledWithoutTracking denies CLIENT TRACKING to the proxy's user (COMMANDS B12).
func TestKeysArePolledWithoutTracking(t *testing.T) {
	resptest.Needs(t, 6, 0)
	t.Parallel()
	server := resptest.StartRedis(t)
	server.Do(t, "ACL", "SETUSER", "proxy", "on", ">secret", "~*", "&*", "+@all", "-client|tracking")
	r := newRouter(t, Config{}, withSettings(t, newState(t, server.Addr), "backend-user", "proxy", "backend-password", "secret"))
	w := dialWire(t, r)
	w.send("BLPOP k 0\r\n")
	w.wantNoReply()
	dialWire(t, r).wantReply(":1\r\n", "RPUSH", "k", "x")
	w.wantNext("*2\r\n$1\r\nk\r\n$1\r\nx\r\n")
}

// TestUnblock checks the TIMEOUT and ERROR forms of CLIENT UNBLOCK.
func TestUnblock(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 1, Config{Loops: 2})
	w, other := dialWire(t, r), dialWire(t, r)
	id := w.id()
	for reason, want := range map[string]string{"TIMEOUT": "*-1\r\n", "ERROR": unblockedText} {
		w.send("BLPOP k 0\r\n")
		waitBlocked(t, r, 1)
		other.wantPart("\r\nblocked_clients:1\r\n", "INFO", "clients")
		other.wantReply(":1\r\n", "CLIENT", "UNBLOCK", id, reason)
		w.wantNext(want)
	}
	other.wantReply(":0\r\n", "CLIENT", "UNBLOCK", id)
}

// TestShutdownClosesBlockedClients checks that shutdown closes blocked clients without popping an element for them.
func TestShutdownClosesBlockedClients(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 1, Config{})
	w := dialWire(t, r)
	w.send("BLPOP k 0\r\n")
	waitBlocked(t, r, 1)
	r.Drain(t.Context())
	w.wantClosed()
	if reply, err := servers[0].Client(t).Do(t.Context(), "RPUSH", "k", "x"); err != nil || reply.Int != 1 {
		t.Errorf("%v, %v", reply, err)
	}
}

// TestEachElementIsDeliveredOnce runs consumers on several loops and key subsets during switchovers. No element may be duplicated
// or left behind.
func TestEachElementIsDeliveredOnce(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{Loops: 2})
	keys := append(keysOf(n.r, 1, 3, "q"), keysOf(n.r, 2, 3, "p")...)
	const workers, elements = 40, 3000
	var got [elements]atomic.Int32
	var count atomic.Int64
	var wg sync.WaitGroup
	for i := range workers {
		c := dialClient(t, n.r)
		rng := rand.New(rand.NewPCG(1, uint64(i)))
		wg.Go(func() {
			for {
				args := []string{"BLPOP"}
				for _, k := range rng.Perm(len(keys))[:1+rng.IntN(4)] {
					args = append(args, keys[k])
				}
				reply, err := c.Do(context.Background(), append(args, "0.5")...)
				switch {
				case err != nil:
					t.Error(err)
					return
				case reply.IsNil() && count.Load() >= elements:
					return
				case !reply.IsNil():
					var e int
					_, _ = fmt.Sscan(reply.Array[1].Text(), &e)
					got[e].Add(1)
					count.Add(1)
				}
			}
		})
	}
	producer := dialClient(t, n.r)
	for e := 0; e < elements; e += 3 {
		if _, err := producer.Pipeline(t.Context(), []string{"RPUSH", keys[e/3%len(keys)], fmt.Sprint(e), fmt.Sprint(e + 1)}, []string{"RPUSH", keys[(e/3+1)%len(keys)], fmt.Sprint(e + 2)}); err != nil {
			t.Fatal(err)
		}
		if e == elements/3-1 || e == 2*elements/3-2 {
			n.swapRoles()
		}
	}
	done := make(chan struct{})
	go func() { wg.Wait(); close(done) }()
	select {
	case <-done:
	case <-time.After(resptest.Patience):
		t.Fatalf("%d of %d elements came", count.Load(), elements)
	}
	for e := range got {
		if times := got[e].Load(); times != 1 {
			t.Errorf("element %d came %d times", e, times)
		}
	}
}

// TestWrongTypeHidesNoEntries checks that a reader of two streams does not stay blocked when one key changes its type.
func TestWrongTypeHidesNoEntries(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 1, Config{})
	w, other := dialWire(t, r), dialWire(t, r)
	w.send("XREAD BLOCK 0 STREAMS {a}s {a}t $ $\r\n")
	waitBlocked(t, r, 1)
	other.do("SET", "{a}s", "1")
	other.do("XADD", "{a}t", "1", "f", "v")
	w.wantNextPrefix("-WRONGTYPE")
}

// TestFirstAttemptIsRepeatedAfterPause pauses the keys' slots after a blocking command has looked them up, but before it pops.
func TestFirstAttemptIsRepeatedAfterPause(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{Loops: 1})
	keys := keysOf(n.r, 1, 8, "k")
	missing, text, lists := keys[0], keys[1], keys[2:]
	wrong, ordered := dialWire(t, n.r), dialWire(t, n.r)
	wrong.wantReply("+OK\r\n", "SET", text, "v")
	for _, key := range lists {
		ordered.wantReply(":1\r\n", "RPUSH", key, "v")
	}
	n.waitCaughtUp()
	n.master.Pause(t)
	wrong.send("BLPOP " + missing + " " + text + " 0\r\n")
	ordered.send("BLPOP " + strings.Join(lists, " ") + " 0\r\n")
	waitInflight(t, n.r, int32(len(keys)))
	n.begin(topology.PromotionSwitchover)
	n.master.Continue(t)
	waitInflight(t, n.r, 0)
	n.done()
	wrong.wantNextPrefix("-WRONGTYPE")
	ordered.wantNext(string(resp.AppendCommandStrings(nil, lists[0], "v")))
}
