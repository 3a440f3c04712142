package router

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

func array(n int, arg string) string {
	return fmt.Sprintf("*%d\r\n", n) + strings.Repeat(bulk(arg), n)
}

// TestRequestLimits checks the boundary of each limit, and that changes apply to open connections.
func TestRequestLimits(t *testing.T) {
	t.Parallel()
	v := newLive(t, 1, Config{})
	const mib = 1 << 20
	tests := []struct {
		name    string
		setting []string
		// fits is a request that is always accepted. over is accepted by default, but fails with the error text once the setting is
		// applied.
		fits, over, text string
	}{
		{"proto-max-bulk-len", []string{"proto-max-bulk-len", "1mb"},
			"*2\r\n$4\r\nECHO\r\n" + bulk(strings.Repeat("x", mib)), "*2\r\n$4\r\nECHO\r\n" + bulk(strings.Repeat("x", mib+1)), "invalid bulk length"},
		{"max-args", []string{"max-args", "64"}, array(64, "DEL"), array(65, "DEL"), "invalid multibulk length"},
		{"proto-inline-max-size", []string{"proto-inline-max-size", "1024"},
			"echo " + strings.Repeat("x", 1000) + "\r\n", "echo " + strings.Repeat("x", 1030) + "\r\n", "too big inline request"},
	}
	for _, tt := range tests { // not parallel: the cases share the settings
		before := dialWire(t, v.r)
		reply, closed := exchange(t, v.r.Addr(), tt.over)
		if closed || strings.HasPrefix(reply, "-") {
			t.Fatalf("%s by default: %.100q, closed %v", tt.name, reply, closed)
		}
		v.set(tt.setting...)
		if reply, closed = exchange(t, v.r.Addr(), tt.fits); closed || strings.HasPrefix(reply, "-") {
			t.Errorf("%s at the limit: %.100q, closed %v", tt.name, reply, closed)
		}
		if reply, closed = exchange(t, v.r.Addr(), tt.over); !closed || reply != protocolErrorReply(tt.text) {
			t.Errorf("%s over the limit: %.100q, closed %v", tt.name, reply, closed)
		}
		_, _ = before.conn.Write([]byte(tt.over)) // the node may close the connection during the write
		if got := before.read(); got != protocolErrorReply(tt.text) {
			t.Errorf("%s on an old connection: %.100q", tt.name, got)
		}
		before.wantClosed()
		v.set(tt.setting[0], mustDefault(t, tt.setting[0]))
	}
}

// TestSessionLimits checks that exceeding a transaction, subscription or blocking limit returns an error that names the setting,
// and keeps the existing state.
func TestSessionLimits(t *testing.T) {
	t.Parallel()
	v := newLive(t, 1, Config{Loops: 1}, "transaction-max-commands", "2", "pubsub-max-channels", "2", "pubsub-max-patterns", "1", "blocked-max-keys", "2")
	w, waits := dialWire(t, v.r), dialWire(t, v.r)
	over := func(setting string, args ...string) {
		t.Helper()
		if got := w.do(args...); !strings.HasPrefix(got, "-ERR ") || !strings.HasSuffix(got, "see CODIS.CONFIG GET "+setting+"\r\n") {
			t.Errorf("%q: %q", args, got)
		}
	}
	w.send("MULTI\r\nSET k 1\r\nSET k 2\r\n")
	for _, want := range []string{okText, queuedText, queuedText} {
		w.wantNext(want)
	}
	over("transaction-max-commands", "SET", "k", "3")
	w.wantReply(abortedText, "EXEC")

	waits.send("BLPOP a b 0\r\n")
	waitBlocked(t, v.r, 1)
	over("blocked-max-keys", "BLPOP", "c", "0")
	w.wantReply(":1\r\n", "RPUSH", "b", "x")
	waits.wantNext("*2\r\n" + bulk("b") + bulk("x"))
	w.wantReply("*-1\r\n", "BLPOP", "c", "d", "0.01")

	w.do("HELLO", "3")
	w.do("SUBSCRIBE", "a")
	over("pubsub-max-channels", "SUBSCRIBE", "b", "c")
	w.do("PSUBSCRIBE", "a*")
	over("pubsub-max-patterns", "PSUBSCRIBE", "b*")
	waits.wantReply(":2\r\n", "PUBLISH", "a", "x")
}

func mustDefault(tb testing.TB, name string) string {
	tb.Helper()
	d, ok := topology.FindSetting(name)
	if !ok {
		tb.Fatalf("no setting %q", name)
	}
	return d.Default
}

// TestLimitLoweredInsideAFrame lowers a limit while a request is partly received.
func TestLimitLoweredInsideAFrame(t *testing.T) {
	t.Parallel()
	v := newLive(t, 1, Config{})
	w := dialWire(t, v.r)
	w.send("*2\r\n$4\r\nECHO\r\n$2097152\r\n" + strings.Repeat("x", 100<<10))
	resptest.WaitFor(t, "the bytes are there", func() bool { return buffered(v.r) > 0 })
	v.set("proto-max-bulk-len", "1mb")
	w.send(strings.Repeat("x", 2<<20-100<<10) + "\r\n")
	if got := w.read(); got != protocolErrorReply("invalid bulk length") && len(got) != 2<<20+12 {
		t.Errorf("got %.100q", got)
	}
	dialWire(t, v.r).wantReply("+PONG\r\n", "PING")
}

// TestQueryBufferLimit checks that an oversized request closes its client, while an oversized pipeline only causes backpressure.
func TestQueryBufferLimit(t *testing.T) {
	t.Parallel()
	log := resptest.NewLog(slog.LevelWarn)
	v := newLive(t, 2, Config{Logger: slog.New(log)}, "client-query-buffer-limit", "4mb")
	w := dialWire(t, v.r)
	w.wantReply("+OK\r\n", "SET", "a", strings.Repeat("x", 3<<20))
	over := dialWire(t, v.r)
	_, _ = over.conn.Write(resp.AppendCommandStrings(nil, "SET", "b", strings.Repeat("x", 5<<20))) // the node may close the connection during the write
	over.wantClosed()
	if n := log.Count("query buffer limit"); n != 1 {
		t.Errorf("%d log lines", n)
	}
	w.wantReply("$-1\r\n", "GET", "b")

	s := new(script)
	value := strings.Repeat("v", 1000)
	for i := range 30_000 {
		s.add("+OK\r\n", "SET", strconv.Itoa(i), value)
	}
	s.run(t, w)
}

// TestOutputBufferLimit checks that a client that never reads is closed at the limit, with bounded memory and no effect on others.
func TestOutputBufferLimit(t *testing.T) {
	t.Parallel()
	log := resptest.NewLog(slog.LevelWarn)
	v := newLive(t, 2, Config{Logger: slog.New(log)}, "client-output-buffer-limit", "4mb")
	other := dialWire(t, v.r)
	const size = 100_000
	setBig(t, other, "big", size)
	never := dialWire(t, v.r)
	never.send(strings.Repeat("get big\r\n", 1000)) // 100 MB of replies
	for range 20 {
		checkTagged(t, other, "other")
	}
	resptest.WaitFor(t, "the client that does not read is closed", func() bool {
		if n := buffered(v.r); n > 150<<20 {
			t.Errorf("%d bytes are buffered", n)
		}
		return v.r.clients.Load() == 1
	})
	if n := log.Count("output buffer limit"); n != 1 {
		t.Errorf("%d log lines", n)
	}
	checkTagged(t, other, "other")
	waitServersIdle(t, v.r)
	waitBuffersEmpty(t, v.r)

	v.set("client-output-buffer-limit", "0") // no limit
	free := dialWire(t, v.r)
	free.send(strings.Repeat("get big\r\n", 500))
	want := int64(500 * len(bulk(strings.Repeat("x", size))))
	resptest.WaitFor(t, "replies gather", func() bool { return buffered(v.r) > 4<<20 })
	if got, err := io.CopyN(io.Discard, free.r, want); err != nil {
		t.Errorf("without a limit: %v after %d of %d bytes", err, got, want)
	}
}

// TestHeldRepliesCountAsOutput checks that replies waiting for an earlier one count toward the output limit.
func TestHeldRepliesCountAsOutput(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 2, Config{})
	v := &live{tb: t, r: r, state: newState(t, servers[0].Addr, servers[1].Addr)}
	v.set("client-output-buffer-limit", "16mb")
	w := dialWire(t, r)
	slow, fast := keysOf(r, 1, 1, "key")[0], keysOf(r, 2, 1, "key")[0]
	setBig(t, w, fast, 1<<20)
	servers[0].Pause(t)
	defer servers[0].Continue(t)
	w.send("get " + slow + "\r\n" + strings.Repeat("get "+fast+"\r\n", 200))
	var most int64
	resptest.WaitFor(t, "the client is closed", func() bool {
		most = max(most, buffered(r))
		return r.clients.Load() == 0
	})
	if most > 100<<20 {
		t.Errorf("%d bytes were buffered", most)
	}
}

// TestBackPressure checks that a slow reader gets all replies, and that the buffers are released.
func TestBackPressure(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 2, Config{})
	w := dialWire(t, r)
	_ = w.conn.(*net.TCPConn).SetReadBuffer(64 << 10)
	const size, count = 1 << 20, 200
	setBig(t, w, "big", size)
	w.send(strings.Repeat("get big\r\n", count) + "quit\r\n")
	_ = w.conn.SetDeadline(time.Now().Add(time.Minute))
	want := int64(count*len(bulk(strings.Repeat("x", size))) + len(okText))
	if got, err := readSlowly(w.r); got != want {
		t.Errorf("got %d bytes, want %d: %v", got, want, err)
	}
	waitBuffersEmpty(t, r)
}

// TestWritesOfAClientThatDoesNotRead checks that such a client is paused with bounded memory, and gets all replies once it reads.
func TestWritesOfAClientThatDoesNotRead(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	r, _ := newCluster(t, 2, Config{})
	w := dialWire(t, r)
	value := strings.Repeat("v", 10_000)
	w.wantReply("+OK\r\n", "SET", "a", value)
	request := bytes.Repeat(resp.AppendCommandStrings(nil, "GET", "a"), 1000)
	var sent atomic.Int64
	done := make(chan error, 1)
	go func() {
		for range 50 { // 500 MB of replies
			if _, err := w.conn.Write(request); err != nil {
				done <- err
				return
			}
			sent.Add(1000)
		}
		_, err := w.conn.Write([]byte("quit\r\n"))
		done <- err
	}()
	_ = w.conn.SetDeadline(time.Now().Add(time.Minute))
	for range 20 {
		time.Sleep(20 * time.Millisecond) // long enough to fill an unbounded buffer
		if n := buffered(r); n > 200<<20 {
			t.Fatalf("%d bytes are buffered", n)
		}
	}
	want := int64(50_000*len(bulk(value)) + len(okText))
	if got, err := io.Copy(io.Discard, w.r); got != want || err != nil {
		t.Errorf("got %d bytes, want %d: %v", got, want, err)
	}
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// TestUnsentIsCountedDown checks that output leaves the budget once it is read, even if the client sends nothing more.
func TestUnsentIsCountedDown(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 1, Config{})
	w := dialWire(t, r)
	_ = w.conn.(*net.TCPConn).SetReadBuffer(16 << 10)
	const size = 900 << 10
	setBig(t, w, "big", size)
	w.send(strings.Repeat("get big\r\n", 8))
	resptest.WaitFor(t, "bytes wait for the reader", func() bool { return buffered(r) > 0 })
	for range 8 {
		w.read()
	}
	waitBuffersEmpty(t, r)
}

// TestUnauthenticatedLimits checks that Redis's lower limits apply before AUTH.
func TestUnauthenticatedLimits(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 1, Config{Password: "secret"})
	const auth = "auth secret\r\n"
	tests := []struct {
		name, send, want string
		closed           bool
	}{
		{"10 arguments", array(10, "PING"), noAuthText, false},
		{"11 arguments", array(11, "PING"), protocolErrorReply("unauthenticated multibulk length"), true},
		{"16 KB", "*2\r\n" + bulk("PING") + bulk(strings.Repeat("x", 16<<10)), noAuthText, false},
		{"more than 16 KB", "*2\r\n" + bulk("PING") + bulk(strings.Repeat("x", 16<<10+1)), protocolErrorReply("unauthenticated bulk length"), true},
		{"more than 16 KB after AUTH", auth + "*2\r\n" + bulk("ECHO") + bulk(strings.Repeat("x", 20_000)), okText + bulk(strings.Repeat("x", 20_000)), false},
		{"20 arguments after AUTH", auth + array(20, "DEL"), okText + ":0\r\n", false},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			w := dialWire(t, r)
			w.send(tt.send + "quit\r\n")
			want := tt.want
			if !tt.closed {
				want += okText
			}
			if got, err := io.ReadAll(w.r); string(got) != want {
				t.Errorf("got %.100q, want %.100q: %v", got, want, err)
			}
		})
	}
}

// TestMaxClients checks that excess clients are rejected until one leaves or the limit is raised, and that connected clients stay.
func TestMaxClients(t *testing.T) {
	t.Parallel()
	v := newLive(t, 1, Config{Loops: 2}, "maxclients", "3")
	var clients []*wire
	for range 3 {
		w := dialWire(t, v.r)
		w.wantReply("+PONG\r\n", "PING")
		clients = append(clients, w)
	}
	refused := func() {
		t.Helper()
		w := dialWire(t, v.r)
		w.send("PING\r\n")
		w.wantNext(maxClientsText)
		w.wantClosed() // with a reset, if the node had not read the PING
	}
	refused()
	refused()
	_ = clients[2].conn.Close()
	resptest.WaitFor(t, "there is room", func() bool { return v.r.clients.Load() == 2 })
	w := dialWire(t, v.r)
	w.wantReply("+PONG\r\n", "PING")
	refused()
	v.set("maxclients", "4")
	dialWire(t, v.r).wantReply("+PONG\r\n", "PING")
	v.set("maxclients", "1")
	refused()
	clients[0].wantReply("+PONG\r\n", "PING")
	w.wantReply("+PONG\r\n", "PING")
	if n := v.r.rejected.Load(); n != 4 {
		t.Errorf("%d rejected, want 4", n)
	}
}

// TestOperatorsReserve checks that a bounded number of authenticated operators can connect beyond maxclients, and that other
// clients cannot stay.
func TestOperatorsReserve(t *testing.T) {
	t.Parallel()
	v := newLive(t, 1, Config{Password: "secret"}, "maxclients", "2")
	var full []*wire
	for range 2 {
		w := dialWire(t, v.r)
		w.wantReply("+OK\r\n", "AUTH", "secret")
		full = append(full, w)
	}
	operator := dialWire(t, v.r)
	operator.wantReply("-NOAUTH Authentication required.\r\n", "CODIS.SLOTS")
	operator.wantReply("+OK\r\n", "AUTH", "secret")
	operator.wantReply("*1\r\n$11\r\nCODIS.SLOTS\r\n", "CODIS.SLOTS")
	operator.wantReply("+OK\r\n", "CLIENT", "SETNAME", "me")
	for _, args := range [][]string{{"GET", "a"}, {"PING"}, {"NOSUCH"}, {"DBSIZE"}} {
		w := dialWire(t, v.r)
		w.wantReply("+OK\r\n", "AUTH", "secret")
		w.wantReply(maxClientsText, args...)
		w.wantClosed()
	}
	waitClients(t, v.r, 3) // rejected clients no longer count
	idle := dialWire(t, v.r)
	for range 4 * adminReserve { // a pool's idle connections displace each other, but not operators
		dialWire(t, v.r).wantReply("+OK\r\n", "AUTH", "secret")
		resptest.WaitFor(t, "the oldest to be closed", func() bool { return v.r.clients.Load() <= 3+adminReserve })
	}
	if got, err := io.ReadAll(idle.r); string(got) != maxClientsText || err != nil {
		t.Errorf("the oldest idle connection got %q, %v", got, err)
	}
	if limit, files, rejecting := v.r.ClientLimit(); limit != 2 || files || !rejecting {
		t.Errorf("ClientLimit returned %d, %v, %v", limit, files, rejecting)
	}
	for range 2*adminReserve + localReserve - 1 {
		w := dialWire(t, v.r)
		w.wantReply("+OK\r\n", "AUTH", "secret")
		w.wantReply("*1\r\n$11\r\nCODIS.SLOTS\r\n", "CODIS.SLOTS")
		resptest.WaitFor(t, "room for another operator", func() bool { return v.r.clients.Load() <= 2+2*adminReserve+localReserve })
	}
	if got, err := io.ReadAll(dialWire(t, v.r).r); string(got) != maxClientsText || err != nil {
		t.Errorf("beyond the reserve: got %q, %v", got, err)
	}
	v.set("maxclients", "100") // the reserved sessions become ordinary ones
	operator.wantReply("+OK\r\n", "SET", "a", "1")
	full[0].wantReply("$1\r\n1\r\n", "GET", "a")
}

// TestDescriptorsCapMaxClients checks that the file descriptor limit caps maxclients, and that the node warns only once.
func TestDescriptorsCapMaxClients(t *testing.T) {
	t.Parallel()
	log := resptest.NewLog(slog.LevelWarn)
	v := newLive(t, 1, Config{Logger: slog.New(log)}, "maxclients", "16000000")
	v.set("hold-deadline", "3s")
	if n := log.Count("ulimit -n"); n != 1 {
		t.Errorf("%d warnings", n)
	}
	want := fmt.Sprint(clientFiles())
	if got := dialWire(t, v.r).do("CONFIG", "GET", "maxclients"); got != "*2\r\n"+bulk("maxclients")+bulk(want) {
		t.Errorf("got %q, want %s", got, want)
	}
}

// TestIdleTimeout checks that only idle clients are closed, not active ones or those waiting for a server.
func TestIdleTimeout(t *testing.T) {
	t.Parallel()
	var now atomic.Int64
	now.Store(1)
	r, servers := newCluster(t, 1, Config{Clock: now.Load})
	v := &live{tb: t, r: r, state: newState(t, servers[0].Addr)}
	idle, busy, waiting := dialWire(t, r), dialWire(t, r), dialWire(t, r)
	waiting.wantReply("+OK\r\n", "SET", "a", "1")
	v.set("timeout", "300ms")
	idle.wantReply("+PONG\r\n", "PING")
	servers[0].Pause(t)
	waiting.send("get a\r\n")
	waitInflight(t, r, 1)
	for range 3 {
		now.Add(int64(200 * time.Millisecond))
		busy.wantReply("+PONG\r\n", "PING")
	}
	idle.wantClosed()
	busy.wantReply("+PONG\r\n", "PING")
	servers[0].Continue(t)
	waiting.wantNext("$1\r\n1\r\n")
}

// TestNodeMemoryLimit checks that the largest clients are closed when the budget is exceeded, and that small ones are unaffected.
func TestNodeMemoryLimit(t *testing.T) {
	t.Parallel()
	log := resptest.NewLog(slog.LevelWarn)
	v := newLive(t, 2, Config{Logger: slog.New(log), Loops: 2}, "node-memory-limit", "16mb")
	small := dialWire(t, v.r)
	setBig(t, small, "big", 100_000)
	for range 4 { // each client stays far below the per-client limit
		dialWire(t, v.r).send(strings.Repeat("get big\r\n", 200))
	}
	resptest.WaitFor(t, "a client is closed for memory", func() bool { return log.Count("node-memory-limit") > 0 })
	for range 20 {
		checkTagged(t, small, "small")
	}
	resptest.WaitFor(t, "the node is below its limit", func() bool { return buffered(v.r) < 20<<20 })
	hoarder := dialWire(t, v.r)
	_, _ = hoarder.conn.Write(resp.AppendCommandStrings(nil, "SET", "x", strings.Repeat("x", 40<<20)))
	hoarder.wantClosed()
	hoarder = dialWire(t, v.r)
	hoarder.wantReply("+OK\r\n", "MULTI")
	_, _ = hoarder.conn.Write(bytes.Repeat(resp.AppendCommandStrings(nil, "SET", "x", strings.Repeat("x", 30<<10)), 600))
	hoarder.wantClosed()
	checkTagged(t, small, "small")
}

func TestUnixSocket(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "codis.sock")
	r, _ := newCluster(t, 1, Config{Unix: path})
	conn := resptest.Dial(t, "unix", path)
	if _, err := io.WriteString(conn, "set a 1\r\nget a\r\nclient info\r\nquit\r\n"); err != nil {
		t.Fatal(err)
	}
	got, err := io.ReadAll(conn)
	if err != nil || !strings.HasPrefix(string(got), "+OK\r\n$1\r\n1\r\n$") || !strings.Contains(string(got), "addr="+path+":0 ") {
		t.Errorf("got %q, %v", got, err)
	}
	dialWire(t, r).wantReply("$1\r\n1\r\n", "GET", "a")
}

// TestOperatorGetsInAfterABurst stalls the loops while more clients connect than the reserve holds.
func TestOperatorGetsInAfterABurst(t *testing.T) {
	t.Parallel()
	v := newLive(t, 1, Config{}, "maxclients", "1")
	stalled, resume := context.WithCancel(t.Context())
	defer resume()
	for _, l := range v.r.loops {
		l.post(func() { <-stalled.Done() })
	}
	for range 6 * adminReserve {
		dialWire(t, v.r)
	}
	operator := dialWire(t, v.r)
	resptest.WaitFor(t, "the reserve to overflow", func() bool { return v.r.clients.Load() > 1+adminReserve })
	resume()
	operator.wantReply("+OK\r\n", "CLIENT", "SETNAME", "me")
}
