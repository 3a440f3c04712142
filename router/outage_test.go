package router

import (
	"strings"
	"sync/atomic"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// waitTaking waits until n pops are in flight.
func waitTaking(t *testing.T, r *Router, n int) {
	t.Helper()
	resptest.WaitFor(t, "the pops", func() bool {
		found := 0
		_ = r.eachLoop(t.Context(), func(l *loop) {
			for _, s := range l.sessions {
				if w := s.blocked; w != nil && w.taking && w.slot != noSlot {
					found++
				}
			}
		})
		return found == n
	})
}

func TestLatePopIsPutBack(t *testing.T) {
	resptest.EveryServer(t)
	resptest.Needs(t, 7, 0)
	for _, c := range []struct{ protocol, fill, pop, read string }{
		{"2", "RPUSH K a b c", "BRPOP", "LRANGE K 0 -1"},
		{"3", "RPUSH K a b c", "BLPOP", "LRANGE K 0 -1"},
		{"2", "ZADD K 1 a 2 b 3.25 c", "BZPOPMAX", "ZRANGE K 0 -1 WITHSCORES"},
		{"3", "ZADD K 0.1 a 2 b 3 c", "BZPOPMIN", "ZRANGE K 0 -1 WITHSCORES"},
	} {
		t.Run(c.pop, func(t *testing.T) {
			t.Parallel()
			r, servers := newCluster(t, 2, Config{Loops: 1}, "backend-timeout", "2s")
			near, far := keysOf(r, 1, 1, "a")[0], keysOf(r, 2, 1, "b")[0]
			worker, w := dialWire(t, r), dialWire(t, r)
			run := func(line, key string) string { return w.do(strings.Fields(strings.Replace(line, " K", " "+key, 1))...) }
			run(c.fill, near)
			run(c.fill, far)
			before := run(c.read, near)
			worker.do("HELLO", c.protocol)
			worker.do(c.pop, "{"+near+"}empty", "0.01")
			servers[0].Do(t, "CLIENT", "PAUSE", "60000", "WRITE") // EXISTS passes, and the pop does not
			worker.send(c.pop + " " + near + " " + far + " 0\r\n")
			waitTaking(t, r, 1)
			servers[0].Pause(t)
			worker.wantNextPart(far)
			servers[0].Continue(t)
			servers[0].Do(t, "CLIENT", "UNPAUSE")
			resptest.WaitFor(t, "the element", func() bool { return inflightOf(r) == 0 && run(c.read, near) == before })
			worker.wantPart(near, c.pop, near, "0")
		})
	}
}

func TestStallKeepsTheElementOfAClientThatGaveUp(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 1, Config{Loops: 1}, "backend-timeout", "2s")
	worker, w := dialWire(t, r), dialWire(t, r)
	w.wantPart(":2", "RPUSH q a b")
	worker.wantPart("a", "BLPOP q 0")
	servers[0].Pause(t)
	worker.send("BLPOP q 0\r\n")
	waitTaking(t, r, 1)
	worker.conn.Close()
	w.wantPart("outcome unknown", "GET k")
	w.wantPart(errBackendHung.Error(), "KEYS *")
	muted := dialWire(t, r)
	muted.send("CLIENT REPLY OFF\r\nSET k v\r\n")
	muted.wantClosed()
	servers[0].Continue(t)
	w.wantPart("b", "BLPOP q 0")

	servers[0].Pause(t)
	w.send("BLPOP q 0\r\n")
	waitTaking(t, r, 1)
	servers[0].Kill()
	w.wantClosed() // the pop may have reached a replica
}

func TestSubscriptionStartsBeforeItsConfirmation(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 2, Config{Loops: 1}, "backend-timeout", "1h")
	channels, sub, w := keysOf(r, 2, 3, "c"), dialWire(t, r), dialWire(t, r)
	sub.wantPart("subscribe", "SUBSCRIBE", channels[0])
	servers[0].Pause(t)
	sub.send("SUBSCRIBE " + channels[1] + "\r\nSUBSCRIBE " + channels[2] + "\r\n")
	resptest.WaitFor(t, "the subscription", func() bool { return w.do("PUBLISH", channels[2], "result") == ":1\r\n" })
	for _, part := range []string{":2", ":3", "result"} {
		sub.wantNextPart(part)
	}
	servers[0].Continue(t)
	sub.wantClosed() // a script could have published there first
}

func TestSubscribeDuringSwitchover(t *testing.T) {
	for _, earlier := range []string{"PING", "SUBSCRIBE"} {
		n := newPromoter(t, Config{Loops: 1, Clock: func() int64 { return 1 }}) // the handover never times out
		one, two := keysOf(n.r, 1, 1, "a")[0], keysOf(n.r, 2, 1, "b")[0]
		sub, w := dialWire(t, n.r), dialWire(t, n.r)
		dialWire(t, n.r).do(earlier, "other")
		n.waitCaughtUp()
		n.begin(topology.PromotionSwitchover)
		n.waitAcked()
		sub.wantPart(":1", "SUBSCRIBE", one)
		sub.wantPart(":2", "SUBSCRIBE", two)
		w.do("PUBLISH", two, "during")
		sub.wantNextPart("during")
		n.done()
		w.do("PUBLISH", one, "after")
		sub.wantNextPart("after")
	}
}

func TestConfirmedWritesCountOnlyForMoreReplicas(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{Loops: 1})
	master := n.state.Groups[2].Master
	replica := resptest.StartRedis(t, "--replicaof", "127.0.0.1", master[strings.Index(master, ":")+1:])
	replica.WaitLinked(t)
	n.apply(topology.ServerAttach{Group: 2, Server: topology.Server{Addr: replica.Addr, Version: "7.0.15"}})
	one, two, w := keysOf(n.r, 1, 1, "a")[0], keysOf(n.r, 2, 1, "b")[0], dialWire(t, n.r)
	w.do("INCR", two)
	w.wantPart(":1", "WAIT 1 0")
	replica.Kill()
	w.do("INCR", one)
	w.wantPart(":1", "WAIT 1 0")
	w.wantPart(":1", "WAIT 1 0")
	w.wantPart(":0", "WAIT 2 50")
	w.do("INCR", two)
	w.wantPart(":0", "WAIT 1 50")
	w.do("INCR", one)
	w.wantPart(":0", "WAIT 1 50") // the write before it is still unconfirmed
}

func TestWaitingConnectionsLockOutNoOtherUser(t *testing.T) {
	t.Parallel()
	state := apply(t, newState(t, resptest.StartRedis(t).Addr), topology.UserSet{Name: "batch", Rules: unrestricted})
	r := newRouter(t, Config{}, withSettings(t, state, "maxclients", "10", "user-max-connections", "batch=5"))
	for range 60 {
		w := dialWire(t, r)
		w.wantPart("OK", "AUTH batch x")
		w.send("GET k\r\n")
	}
	for range 5 {
		dialWire(t, r).wantPart("OK", "SET k v")
	}
	dialWire(t, r).wantReply(maxClientsText, "GET", "k")
}

func TestRenameToAStalledGroupHoldsNoDedicatedConnection(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 2, Config{Loops: 1}, "backend-timeout", "1h", "private-connections", "1")
	setRules(r, topology.Rule{Name: "s", Kind: topology.RuleSplit, Prefixes: []string{"s:"}})
	near, far, renamer := keysOf(r, 1, 1, "s:")[0], keysOf(r, 2, 1, "s:")[0], dialWire(t, r)
	renamer.wantReply(okText, "SET", near, "v")
	servers[1].Pause(t)
	renamer.send("RENAME " + near + " " + far + "\r\n")
	renamer.wantNoReply()
	w := dialWire(t, r)
	w.wantReply(okText, "WATCH", near)
	w.do("UNWATCH")
	servers[1].Continue(t)
	renamer.wantNext(okText)
}

func TestLeaseLossDisconnectsAWaitingClient(t *testing.T) {
	t.Parallel()
	var until atomic.Int64
	until.Store(1 << 60)
	r, servers := newCluster(t, 1, Config{LeaseUntil: until.Load}, "lease", "10m")
	w := dialWire(t, r)
	w.send("WAIT 1 0\r\n")
	resptest.WaitFor(t, "the WAIT", func() bool { return strings.Contains(servers[0].Do(t, "CLIENT", "LIST"), "cmd=wait") })
	until.Store(1)
	w.wantClosed()
}
