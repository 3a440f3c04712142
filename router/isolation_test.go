package router

import (
	"flag"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	"codis/router/command"
	"codis/router/internal/merge"
	"codis/router/resp/resptest"
)

// TestServerLimitsFailOnlyTheSender checks that a request above a server's limits does not break the shared connection.
func TestServerLimitsFailOnlyTheSender(t *testing.T) {
	t.Parallel()
	value := strings.Repeat("x", 3<<20)
	for _, limit := range []string{"proto-max-bulk-len", "client-query-buffer-limit"} {
		r, servers := newCluster(t, 2, Config{Loops: 1})
		a, b := keysOf(r, 1, 1, "key")[0], keysOf(r, 2, 1, "key")[0]
		servers[0].Do(t, "CONFIG", "SET", limit, "1mb")
		w, other := dialWire(t, r), dialWire(t, r)
		other.wantReply(okText, "SET", a, "old")
		var shared *backend
		_ = r.eachLoop(t.Context(), func(l *loop) { shared = l.servers[0].conns[0] })
		for db, commands := range [][][]string{
			{{"SET", a, value}},
			{{"MSET", a, value, b, "1"}},
			{{"GET", "{" + a + "}" + value}},
			{{"BLPOP", "{" + a + "}" + value, "30"}},
			{{"PUBLISH", a, value}},
			{{"SUBSCRIBE", value}},
			{{"SCAN", "0", "MATCH", value}},
			{{"SCRIPT", "LOAD", "return 1 --" + value}},
			{{"MULTI"}, {"SET", a, value}, {"EXEC"}},
			{{"WATCH", a}, {"MULTI"}, {"SET", a, value}, {"EXEC"}},
		} {
			name, reply := commands[0][0], ""
			for _, args := range commands {
				reply = w.do(args...)
			}
			if reply[0] != '-' && name != "SCRIPT" { // the other group accepts the script
				t.Errorf("%s, %s: got %.100q", limit, name, reply)
			}
			_ = r.eachLoop(t.Context(), func(*loop) {
				if shared.state != backendReady {
					t.Errorf("%s, %s: the shared connection is %s", limit, name, shared.state)
				}
			})
			other.wantReply(okText, "SELECT", strconv.Itoa(db+1)) // needs a new connection
			other.wantReply(okText, "SET", a, "1")
			w.wantReply(bulk("old"), "GET", a)
		}
	}
}

// TestTransfersAreEvicted checks that a large transfer stalled at one server is evicted for a smaller request to another.
func TestTransfersAreEvicted(t *testing.T) {
	t.Parallel()
	value := strings.Repeat("x", 30<<20)
	for _, verb := range []string{"GET", "SET"} {
		resume, want := make(chan struct{}), merge.DroppedText
		stuck := startFake(t, fakeScript{command: func(conn net.Conn, _ []string) bool {
			say(conn, bulk(value)[:20<<20])
			select {
			case <-resume:
			case <-t.Context().Done():
			}
			return say(conn, bulk(value)[20<<20:])
		}}).Addr
		servers := []*resptest.Server{resptest.StartRedis(t), resptest.StartRedis(t)}
		r := newRouter(t, Config{Loops: 1}, withSettings(t, newState(t, stuck, servers[0].Addr, servers[1].Addr), "node-memory-limit", "32mb"))
		w := dialWire(t, r)
		if verb == "GET" {
			w.send(frameOf("GET", keysOf(r, 1, 1, "k")[0]))
		} else {
			servers[0].Pause(t)
			defer servers[0].Continue(t)
			w.send(frameOf("SET", keysOf(r, 2, 1, "k")[0], value))
			want = errLargeEvicted.Error()
		}
		resptest.WaitFor(t, "the transfer is stuck", func() (ok bool) {
			_ = r.eachLoop(t.Context(), func(l *loop) {
				ok = l.memory.used() > 29<<20 && (verb == "GET" || len(l.servers[1].larges) > 0)
			})
			return ok
		})
		if got := dialWire(t, r).do("SET", keysOf(r, 3, 1, "k")[0], value[:5<<20]); got != okText {
			t.Errorf("%s: the smaller request got %q", verb, got)
		}
		close(resume)
		if got := w.read(); !strings.Contains(got, want) {
			t.Errorf("%s: got %.200q", verb, got)
		}
	}
}

// TestPipelineLeavesRoomInTheQueue checks that a client that floods a stalled server is paused, and that no client gets an error.
func TestPipelineLeavesRoomInTheQueue(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 1, Config{Loops: 1}, "node-memory-limit", "16mb")
	w, other := dialWire(t, r), dialWire(t, r)
	set := frameOf("SET", "k", strings.Repeat("x", 500_000))
	w.wantReply(okText, "SET", "k", "1")
	servers[0].Pause(t)
	go func() { _, _ = w.conn.Write([]byte(strings.Repeat(set, 60))) }() // a failure shows as missing replies
	resptest.WaitFor(t, "the pipeline is buffered", func() bool { return buffered(r) > 1<<20 })
	other.send(set)
	servers[0].Continue(t)
	got := other.read()
	for range 60 {
		got += w.read()
	}
	if got != strings.Repeat(okText, 61) {
		t.Errorf("got %.500q", got)
	}
}

var variadicArgs = flag.Int("variadic-args", 4000, "the number of arguments in TestVariadicCommands, up to max-args")

// TestVariadicCommands sends every variadic command with many equal and many distinct arguments. Each must get a reply and release
// its memory. The server is set up to reject them all, because Redis itself needs quadratic time for some.
func TestVariadicCommands(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	reject := fakeScript{command: func(conn net.Conn, args []string) bool {
		return strings.HasSuffix(strings.ToLower(args[0]), "subscribe") && !strings.HasPrefix(args[1], replyChannel) ||
			say(conn, "-ERR rejected\r\n")
	}}
	r := newRouter(t, Config{Loops: 1}, newState(t, startFake(t, reject).Addr, startFake(t, reject).Addr))
	n := (*variadicArgs - 4) / 2 * 2
	var distinct strings.Builder
	for i := range n {
		distinct.WriteString(bulk("{a}" + strconv.Itoa(i)))
	}
	for cmd := range command.Every() {
		if !cmd.CheckArity(n) || !cmd.Supported() || cmd.Subs != nil || cmd.Policy == command.PolicyBlock {
			continue
		}
		head := strings.Split(cmd.Name, "|")
		for _, numKeys := range [][]string{{"2"}, {"{a}", "2"}} {
			var probe [][]byte
			for _, arg := range append(append([]string{cmd.Name}, numKeys...), "{a}", "{a}") {
				probe = append(probe, []byte(arg))
			}
			if keys, err := cmd.AppendKeys(nil, probe); err == nil && len(keys) >= 2 && len(keys) < len(probe)-1 && cmd.Policy == command.PolicyRoute {
				head = append(append(head, numKeys[:len(numKeys)-1]...), strconv.Itoa(n))
				break
			}
		}
		_, start, _ := strings.Cut(frameOf(head...), "\n")
		for _, args := range []string{strings.Repeat(bulk("k"), n), distinct.String()} {
			w, began := dialWire(t, r), time.Now()
			w.send("*" + strconv.Itoa(len(head)+n) + "\r\n" + start + args)
			reply := w.read()
			if took := time.Since(began); took > time.Second {
				t.Logf("%s took %v: %.40q", cmd.Name, took, reply)
			}
			w.conn.Close()
		}
	}
	waitBudgetUnused(t, r)
}
