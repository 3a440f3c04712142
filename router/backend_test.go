package router

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// keysOf returns n keys with the given prefix that belong to a group.
func keysOf(r *Router, group, n int, prefix string) []string {
	t := r.table.Load()
	return resptest.Keys(n, prefix, func(slot int) bool { return t.Slots[slot] != nil && t.Slots[slot].Group == group })
}

// withSettings applies alternating setting names and values to a state.
func withSettings(tb testing.TB, s *topology.State, pairs ...string) *topology.State {
	tb.Helper()
	for i := 0; i < len(pairs); i += 2 {
		s = apply(tb, s, topology.SettingSet{Name: pairs[i], Value: pairs[i+1]})
	}
	return s
}

// dialClient opens a blocking client to the router, for use on any goroutine.
func dialClient(tb testing.TB, r *Router) *resp.Client {
	tb.Helper()
	return resptest.Connect(tb, resp.ClientOptions{Addr: r.Addr(), Timeout: 20 * time.Second})
}

func TestBackendKilledAndReturned(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 2, Config{Loops: 2})
	clients, stop := startTagged(t, r, servers[0].Addr, 6)
	waitServed(t, clients, time.Now())
	for _, downtime := range []time.Duration{0, 300 * time.Millisecond, 2 * time.Second} {
		servers[0].Kill()
		time.Sleep(downtime) // the server's downtime
		servers[0].Restart(t)
		back := time.Now()
		waitServed(t, clients, back)
		t.Logf("down for %v: served %v after its return", downtime, time.Since(back))
	}
	stop()
	var errors int64
	for _, c := range clients {
		errors += c.errors.Load()
	}
	if errors == 0 {
		t.Error("no client noticed that the server was down")
	}
}

func TestBackendPaused(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 2, Config{})
	w, other := dialWire(t, r), dialWire(t, r)
	mine, theirs := keysOf(r, 1, 1, "a")[0], keysOf(r, 2, 1, "b")[0]
	w.wantReply("+OK\r\n", "SET", mine, "1")
	other.wantReply("+OK\r\n", "SET", theirs, "2")

	servers[0].Pause(t)
	start := time.Now()
	w.send("GET " + mine + "\r\nINCR " + mine + "\r\n")
	other.wantReply("$1\r\n2\r\n", "GET", theirs) // must not wait for the paused server's timeout
	setting(t, r, "backend-timeout", "300ms")
	want := "-ERR group 1 server " + servers[0].Addr + ": timed out waiting for the reply, outcome unknown\r\n"
	for range 2 {
		w.wantNext(want)
	}
	if wait := time.Since(start); wait < 300*time.Millisecond {
		t.Errorf("timed out after %v already", wait)
	}

	servers[0].Continue(t)
	resptest.WaitFor(t, "the server answers again", func() bool {
		return w.do("SET", mine, "3") == "+OK\r\n"
	})
	w.wantReply("$1\r\n3\r\n", "GET", mine)
	w.wantReply("$2\r\nhi\r\n", "ECHO", "hi")
}

// newHalfFake starts a router whose group 1 is a fake and group 2 a real server.
func newHalfFake(t *testing.T, script fakeScript) (*Router, *fakeServer) {
	t.Helper()
	real := resptest.StartRedis(t)
	fake := startFake(t, script)
	return newRouter(t, Config{}, newState(t, fake.Addr, real.Addr)), fake
}

// TestBackendMisbehaves checks that a malformed reply fails only that server's pending requests, and that later ones use a new
// connection.
func TestBackendMisbehaves(t *testing.T) {
	t.Parallel()
	for name, bad := range map[string]struct {
		act  func(conn net.Conn) bool
		want string // the error text after the server's address
	}{
		"garbage":            {func(c net.Conn) bool { return say(c, "HTTP/1.1 400 Bad Request\r\n\r\n") }, "unexpected bytes from the server"},
		"bad length":         {func(c net.Conn) bool { return say(c, "$99999999999999999999\r\n") }, "unexpected bytes from the server"},
		"negative length":    {func(c net.Conn) bool { return say(c, "*-7\r\n") }, "unexpected bytes from the server"},
		"closes immediately": {func(net.Conn) bool { return false }, "connection lost before the reply"},
		"closes in a bulk string": {func(c net.Conn) bool { return say(c, "$10\r\nabc") && false },
			"connection lost before the reply"},
		"closes in an array": {func(c net.Conn) bool { return say(c, "*3\r\n$1\r\na\r\n$1\r\n") && false },
			"connection lost before the reply"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var behave atomic.Bool
			r, fake := newHalfFake(t, fakeScript{command: func(conn net.Conn, args []string) bool {
				if behave.Load() {
					return say(conn, "$4\r\ngood\r\n")
				}
				return bad.act(conn)
			}})
			w, other := dialWire(t, r), dialWire(t, r)
			mine, theirs := keysOf(r, 1, 1, "a")[0], keysOf(r, 2, 1, "b")[0]
			other.wantReply("+OK\r\n", "SET", theirs, "1")
			got := w.do("GET", mine)
			if !strings.HasPrefix(got, "-ERR group 1 server "+fake.Addr+": "+bad.want) {
				t.Errorf("got %q", got)
			}
			other.wantReply("$1\r\n1\r\n", "GET", theirs)
			w.wantReply("$1\r\n1\r\n", "GET", theirs)
			behave.Store(true)
			resptest.WaitFor(t, "a new connection", func() bool { return w.do("GET", mine) == "$4\r\ngood\r\n" })
		})
	}
}

// TestBackendReplyInPieces delivers replies one byte at a time.
func TestBackendReplyInPieces(t *testing.T) {
	t.Parallel()
	replies := []string{"$5\r\nhello\r\n", "*2\r\n$1\r\na\r\n*1\r\n:5\r\n", "-ERR no\r\n", "$-1\r\n", "*0\r\n", ":-12\r\n", "+OK\r\n"}
	next := 0 // the fake has only one connection
	r, _ := newHalfFake(t, fakeScript{command: func(conn net.Conn, args []string) bool {
		reply := replies[next]
		next++
		for i := range reply {
			if !say(conn, reply[i:i+1]) {
				return false
			}
			time.Sleep(100 * time.Microsecond) // keep the kernel from coalescing the bytes
		}
		return true
	}})
	w := dialWire(t, r)
	key := keysOf(r, 1, 1, "a")[0]
	w.send(strings.Repeat("GET "+key+"\r\n", len(replies)))
	for _, want := range replies {
		w.wantNext(want)
	}
}

// TestUnsolicitedReplyClosesBackend checks that the next request does not receive a stray reply.
func TestUnsolicitedReplyClosesBackend(t *testing.T) {
	t.Parallel()
	r, fake := newHalfFake(t, fakeScript{command: func(conn net.Conn, args []string) bool {
		return say(conn, "$1\r\n"+args[1][:1]+"\r\n$5\r\nwrong\r\n")
	}})
	w := dialWire(t, r)
	for _, key := range keysOf(r, 1, 20, "a") {
		resptest.WaitFor(t, "a reply", func() bool {
			got := w.do("GET", key)
			if strings.Contains(got, "wrong") {
				t.Fatalf("%s: got the unsolicited reply", key)
			}
			return got == "$1\r\na\r\n"
		})
	}
	if fake.Accepted.Load() < 2 {
		t.Error("the connection was kept after an unsolicited reply")
	}
}

func TestBackendPassword(t *testing.T) {
	t.Parallel()
	locked, open := resptest.StartRedis(t, "--requirepass", "s3cret-right"), resptest.StartRedis(t)
	state := newState(t, locked.Addr, open.Addr)
	r := newRouter(t, Config{}, state)
	w := dialWire(t, r)
	mine, theirs := keysOf(r, 1, 1, "a")[0], keysOf(r, 2, 1, "b")[0]

	prefix := "-ERR group 1 server " + locked.Addr + ": "
	if got := w.do("GET", mine); !strings.HasPrefix(got, prefix) || !strings.Contains(got, "NOAUTH") {
		t.Errorf("no password: got %q", got)
	}
	w.wantReply("$-1\r\n", "GET", theirs)

	wrong := apply(t, state, topology.GroupAuth{Group: 1, Auth: &topology.Credentials{Password: "s3cret-wrong"}})
	r.SetState(wrong)
	var got string
	resptest.WaitFor(t, "an error of AUTH", func() bool {
		got = w.do("GET", mine)
		return strings.Contains(got, "AUTH: ")
	})
	if !strings.HasPrefix(got, prefix) || !strings.Contains(got, "wrong user or password") || strings.Contains(got, "s3cret") {
		t.Errorf("wrong password: got %q", got)
	}
	r.SetState(apply(t, wrong, topology.GroupAuth{Group: 1, Auth: &topology.Credentials{Password: "s3cret-right"}}))
	resptest.WaitFor(t, "a reply", func() bool { return w.do("SET", mine, "1") == "+OK\r\n" })
	w.wantReply("$-1\r\n", "GET", theirs)
}

// TestBackendDiesWhileOpening queues requests on a connection that never opens.
func TestBackendDiesWhileOpening(t *testing.T) {
	t.Parallel()
	for name, accepted := range map[string]func(conn net.Conn) bool{
		"closes":              func(net.Conn) bool { return false },
		"closes later":        func(net.Conn) bool { time.Sleep(50 * time.Millisecond); return false }, // during the handshake
		"half a reply":        func(c net.Conn) bool { return say(c, "+O") && false },
		"sends an SSH banner": func(c net.Conn) bool { return say(c, "SSH-2.0-OpenSSH_9.6\r\n") && false },
		"extra replies":       func(c net.Conn) bool { return say(c, "+OK\r\n:1\r\n+OK\r\n+OK\r\n") },
		"never replies": func(c net.Conn) bool {
			_, _ = c.Read(make([]byte, 1024))
			time.Sleep(300 * time.Millisecond) // lets requests queue up behind the handshake
			return false
		},
		"refuses CLIENT": func(c net.Conn) bool { return say(c, "-LOADING Redis is loading the dataset in memory\r\n") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r, fake := newHalfFake(t, fakeScript{accepted: accepted, command: func(c net.Conn, _ []string) bool { return say(c, "+?\r\n") }})
			w := dialWire(t, r)
			mine, theirs := keysOf(r, 1, 1, "a")[0], keysOf(r, 2, 1, "b")[0]
			w.send(strings.Repeat("GET "+mine+"\r\nGET "+theirs+"\r\n", 50))
			prefix := "-ERR group 1 server " + fake.Addr + ": "
			for range 50 {
				if got := w.read(); !strings.HasPrefix(got, prefix) || strings.Count(got, fake.Addr) != 1 {
					t.Fatalf("got %q", got)
				}
				if got := w.read(); got != "$-1\r\n" {
					t.Fatalf("other group: got %q", got)
				}
			}
		})
	}
}

// TestBackendBackoff checks that dials to a failing server slow down, however it fails.
func TestBackendBackoff(t *testing.T) {
	t.Parallel()
	for name, script := range map[string]fakeScript{
		"closes when it has accepted": {accepted: func(net.Conn) bool { return false }},
		"closes at the first command": {command: func(net.Conn, []string) bool { return false }},
		"garbage to every command":    {command: func(c net.Conn, _ []string) bool { return say(c, "?\r\n") }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r, fake := newHalfFake(t, script)
			w := dialWire(t, r)
			key := keysOf(r, 1, 1, "a")[0]
			start, requested := time.Now(), 0
			for ; time.Since(start) < time.Second || fake.Accepted.Load() < 2; requested++ {
				w.wantPrefix("-ERR group 1 server "+fake.Addr, "GET", key)
			}
			// Dials happen at 0, 50, 150, 350 and 750 ms, and perhaps once more. Each connection that broke with a request in
			// flight causes one more dial, for CLIENT KILL.
			n, seconds := fake.Accepted.Load(), time.Since(start).Seconds()
			if float64(n) > 14*seconds {
				t.Errorf("%d connections in %.1f s, for %d requests", n, seconds, requested)
			}
		})
	}
	t.Run("refuses", func(t *testing.T) {
		t.Parallel()
		addr := fmt.Sprintf("127.0.0.1:%d", resptest.FreePort(t))
		r := newRouter(t, Config{}, newState(t, addr))
		w := dialWire(t, r)
		start, dials := time.Now(), uint64(0)
		for time.Since(start) < time.Second || dials < 2 {
			w.wantPart("connection refused", "GET", "a")
			servers, err := r.gatherServers(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			dials = servers[addr].Dials
		}
		if seconds := time.Since(start).Seconds(); float64(dials) > 7*seconds {
			t.Errorf("%d dials in %.1f s", dials, seconds)
		}
	})
}

// TestServerLossClose checks that server-loss close disconnects only the clients of the failed server.
func TestServerLossClose(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 2, Config{}, "server-loss", "close", "hold-deadline", "10ms", "transactions", "split")
	mine, theirs := keysOf(r, 1, 1, "a")[0], keysOf(r, 2, 1, "b")[0]
	stays := dialWire(t, r)
	stays.wantReply("+OK\r\n", "MSET", mine, "1", theirs, "2")
	servers[0].Pause(t)
	lines := []string{"GET " + mine, "MGET " + theirs + " " + mine, "MULTI\r\nINCR " + mine + "\r\nEXEC", "MULTI\r\nINCR " + mine + "\r\nGET " + theirs + "\r\nEXEC"}
	var closed []*wire
	for _, line := range lines {
		w := dialWire(t, r)
		w.send(line + "\r\n")
		closed = append(closed, w)
	}
	waitInflight(t, r, 5)
	servers[0].Kill()
	for i, w := range closed {
		text, err := io.ReadAll(w.r)
		if err != nil || bytes.Contains(text, []byte("-")) {
			t.Errorf("%s: got %q, %v", lines[i], text, err)
		}
	}
	resptest.WaitFor(t, "the end of the wait", func() bool {
		w := dialWire(t, r)
		w.send("GET " + mine + "\r\n")
		text, err := io.ReadAll(w.r)
		return err == nil && len(text) == 0
	})
	stays.wantReply("$1\r\n2\r\n", "GET", theirs)
}

// TestRequestsWaitForLostMaster checks that requests wait for a master to return. They fail at hold-deadline, and later ones fail
// immediately.
func TestRequestsWaitForLostMaster(t *testing.T) {
	t.Parallel()
	var skew atomic.Int64
	start := time.Now()
	r, servers := newCluster(t, 2, Config{Loops: 1, LeaseUntil: func() int64 { return 1 << 60 },
		Clock: func() int64 { return 1 + int64(time.Since(start)) + skew.Load() }}, "hold-deadline", "1m")
	server := servers[0]
	key, theirs := keysOf(r, 1, 1, "a")[0], keysOf(r, 2, 1, "b")[0]
	dialWire(t, r).wantReply("+OK\r\n", "SET", key, "1")
	send := func(lines ...string) (waiting []*wire) {
		t.Helper()
		for _, line := range lines {
			w := dialWire(t, r)
			w.send(line + "\r\n")
			waiting = append(waiting, w)
		}
		resptest.WaitFor(t, "waiting requests", func() (all bool) {
			_ = r.eachLoop(t.Context(), func(l *loop) { all = len(l.pauses.waiting) == len(lines) })
			return all
		})
		return waiting
	}
	server.Kill()
	waiting := send("SET "+key+" 2", "EXISTS "+theirs+" "+key, "SCRIPT FLUSH", "PUBLISH "+key+" x")
	dialWire(t, r).wantPart("subscribe", "SUBSCRIBE", theirs)
	server.Restart(t)
	for _, w := range waiting {
		if got := w.read(); strings.HasPrefix(got, "-") {
			t.Errorf("got %q", got)
		}
	}
	// A healthy server that closes a connection does not block requests.
	w := dialWire(t, r)
	w.wantReply("+OK\r\n", "SELECT", "1")
	w.wantReply("$-1\r\n", "GET", key)
	server.Do(t, "CLIENT", "KILL", "TYPE", "normal")
	resptest.WaitFor(t, "a reply", func() bool { return w.do("GET", key) == "$-1\r\n" })
	server.Kill()
	late := send("GET " + key)[0]
	skew.Store(int64(time.Minute))
	late.wantNextPrefix("-ERR group 1 server " + server.Addr)
	late.wantPrefix("-ERR group 1 server "+server.Addr, "GET", key)
}
