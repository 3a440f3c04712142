package router

import (
	"context"
	"iter"
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/internal/scripts"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestScriptsSurviveAFailover checks that a loaded script runs on a promoted replica and on a restarted server.
func TestScriptsSurviveAFailover(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{Loops: 2})
	mine, theirs := keysOf(n.r, 1, 1, "a")[0], keysOf(n.r, 2, 1, "b")[0]
	w := dialWire(t, n.r)
	reply := w.do("SCRIPT", "LOAD", "return ARGV[1]")
	sha := strings.Fields(reply)[1]
	run := func(key string) {
		t.Helper()
		resptest.WaitFor(t, "a reply", func() bool {
			got := w.do("EVALSHA", sha, "1", key, "x")
			if strings.HasPrefix(got, "-NOSCRIPT") {
				t.Fatalf("got %q", got)
			}
			return got == bulk("x")
		})
	}
	run(mine)
	resptest.WaitFor(t, "the replica knows it too", func() bool {
		c := n.replica.Client(t)
		defer c.Close()
		r, err := c.Do(t.Context(), "SCRIPT", "EXISTS", sha)
		return err == nil && r.Array[0].Int == 1
	})
	n.master.Kill()
	n.begin(topology.PromotionFailover)
	n.waitAcked()
	n.replica.Do(t, "SCRIPT", "FLUSH") // as if it had been attached later
	n.done()
	n.replica.Do(t, "CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
	n.r.scripts.AddLoaded([]byte("return 0")) // bump the cache version, so that every server needs a preload
	run(mine)
	n.other.Kill()
	n.other.Restart(t)
	run(theirs)
	w.wantReply("+OK\r\n", "SCRIPT", "FLUSH")
	if got := w.do("EVALSHA", sha, "1", theirs, "x"); !strings.HasPrefix(got, "-NOSCRIPT") {
		t.Errorf("after SCRIPT FLUSH: got %q", got)
	}
}

// TestEvalScriptIsKnownEverywhere checks that EVALSHA finds a script from EVAL on any group, after a restart and in a transaction
// (COMMANDS N1).
func TestEvalScriptIsKnownEverywhere(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 2, Config{})
	one, two := keysOf(r, 1, 1, "a")[0], keysOf(r, 2, 1, "b")[0]
	w := dialWire(t, r)
	const text = "return redis.call('INCR', KEYS[1])"
	sha := scripts.SHA([]byte(text))
	w.wantReply(":1\r\n", "EVAL", text, "1", one)
	w.wantReply(":1\r\n", "EVALSHA", sha, "1", two)
	w.wantReply("+OK\r\n", "MULTI")
	w.wantReply("+QUEUED\r\n", "SET", two, "7")
	w.wantReply("+QUEUED\r\n", "EVALSHA", sha, "1", two)
	servers[1].Kill()
	servers[1].Restart(t)
	resptest.WaitFor(t, "the router has noticed", func() bool { return dialWire(t, r).do("EXISTS", two) == ":0\r\n" })
	w.wantReply("*2\r\n+OK\r\n:8\r\n", "EXEC")
	w.wantReply("+OK\r\n", "SCRIPT", "FLUSH")
	if got := w.do("EVALSHA", sha, "1", one); !strings.HasPrefix(got, "-NOSCRIPT") {
		t.Errorf("after SCRIPT FLUSH: %q", got)
	}
}

// peerQueries returns a Config.AskNodes that queries *other, which may be set later.
func peerQueries(other **Router) func(context.Context, ...string) iter.Seq[[]byte] {
	return func(_ context.Context, query ...string) iter.Seq[[]byte] {
		return func(yield func([]byte) bool) {
			var args [][]byte
			for _, arg := range query {
				args = append(args, []byte(arg))
			}
			yield((*other).Answer(args))
		}
	}
}

// TestScriptIsKnownOnOtherNodes checks that a script sent to one node runs through any node until SCRIPT FLUSH (COMMANDS N1).
func TestScriptIsKnownOnOtherNodes(t *testing.T) {
	t.Parallel()
	var first, second *Router
	first, servers := newCluster(t, 2, Config{AskNodes: peerQueries(&second)})
	second = newRouter(t, Config{AskNodes: peerQueries(&first)}, newState(t, servers[0].Addr, servers[1].Addr))
	one, two := keysOf(first, 1, 1, "a")[0], keysOf(first, 2, 1, "b")[0]
	a, b := dialWire(t, first), dialWire(t, second)
	const text = "return redis.call('INCR', KEYS[1])"
	sha := scripts.SHA([]byte(text))
	a.wantReply(":1\r\n", "EVAL", text, "1", one)
	b.send("SET " + two + " 5\r\nEVALSHA " + strings.ToUpper(sha) + " 1 " + two + "\r\nINCR " + two + "\r\n")
	for _, want := range []string{"+OK\r\n", ":6\r\n", ":7\r\n"} {
		b.wantNext(want)
	}
	b.wantReply("+OK\r\n", "SCRIPT", "FLUSH")
	for _, w := range []*wire{a, b} {
		if got := w.do("EVALSHA", sha, "1", one); !strings.HasPrefix(got, "-NOSCRIPT") {
			t.Errorf("after SCRIPT FLUSH: %q", got)
		}
	}
	a.wantReply(":2\r\n", "EVAL", text, "1", one)
	b.wantReply("+OK\r\n", "MULTI")
	b.wantReply("+QUEUED\r\n", "SET", two, "1")
	b.wantReply("+QUEUED\r\n", "EVALSHA", sha, "1", two)
	b.wantReply("*2\r\n+OK\r\n:2\r\n", "EXEC")
	first.scripts.Flush() // simulate a node restart
	second.scripts.Flush()
	a.wantReply(":3\r\n", "EVALSHA", sha, "1", one)
}

// TestScriptKillReachesAnyServer kills an endless script without knowing its group (COMMANDS N3).
func TestScriptKillReachesAnyServer(t *testing.T) {
	resptest.Needs(t, 7, 0)
	t.Parallel()
	r, servers := newCluster(t, 2, Config{})
	for _, s := range servers {
		s.Do(t, "CONFIG", "SET", "busy-reply-threshold", "1")
	}
	w, killer := dialWire(t, r), dialWire(t, r)
	killer.wantReply("-NOTBUSY No scripts in execution right now.\r\n", "SCRIPT", "KILL")
	killer.wantReply("-NOTBUSY No scripts in execution right now.\r\n", "FUNCTION", "KILL")
	w.send(string(resp.AppendCommandStrings(nil, "EVAL", "while true do end", "1", keysOf(r, 2, 1, "k")[0])))
	resptest.WaitFor(t, "the script is killed", func() bool { return killer.do("SCRIPT", "KILL") == "+OK\r\n" })
	w.wantNextPart("Script killed by user with SCRIPT KILL")
}
