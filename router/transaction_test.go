package router

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	goredis "github.com/redis/go-redis/v9"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestTransactionsMatchRedis compares every reply with a redis-server's.
func TestTransactionsMatchRedis(t *testing.T) {
	inBothProtocols(t, func(t *testing.T, p *pair, _ *Router) {
		for _, line := range []string{
			"EXEC", "DISCARD", "MULTI", "EXEC",
			"MULTI", "SET {a}1 x", "GET {a}1", "MGET {a}1 {a}2", "HSET {a}h f v", "HGETALL {a}h", "INCR {a}1", "PING", "ECHO hi", "EXEC", "GET {a}1",
			"MULTI", "SET {a}1 z", "DISCARD", "GET {a}1",
			"MULTI", "SET {a}1", "SET {a}1 z", "EXEC", "GET {a}1",
			"MULTI", "NOSUCH {a}1", "EXEC", "MULTI", "CONFIG NOSUCH", "EXEC",
			"MULTI", "SADD {a}s a", "SSCAN {a}s 0", "LPOP {a}none", "UNWATCH", "DEL {a}s {a}h", "EXEC",
			"MULTI", "SET {a}1 z", "RESET", "GET {a}1",
			"WATCH {a}1", "SET {a}1 own", "MULTI", "SET {a}1 lost", "EXEC", "GET {a}1",
			"WATCH {a}1 {a}2", "GET {a}1", "MULTI", "SET {a}1 won", "EXEC", "GET {a}1",
			"WATCH {a}1", "UNWATCH", "SET {a}1 1", "MULTI", "INCR {a}1", "EXEC",
			"WATCH {a}1", "SET {a}1 1", "MULTI", "DISCARD", "MULTI", "INCR {a}1", "EXEC",
			"WATCH {a}1", "MULTI", "EXEC", "WATCH",
		} {
			p.same(strings.Fields(line)...)
		}
	})
}

func TestNestedMultiMatchesRedis(t *testing.T) {
	resptest.NeedsRedis(t) // Valkey 9 also aborts the transaction
	inBothProtocols(t, func(t *testing.T, p *pair, _ *Router) {
		for _, line := range []string{"MULTI", "MULTI", "WATCH a", "SET {a}1 y", "EXEC", "GET {a}1"} {
			p.same(strings.Fields(line)...)
		}
	})
}

// TestUnsupportedCommandAbortsTransaction checks the error for each command that cannot be queued (COMMANDS T4).
func TestUnsupportedCommandAbortsTransaction(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 2, Config{}, "transactions", "one-slot")
	one, two := keysOf(r, 1, 1, "a")[0], keysOf(r, 2, 1, "b")[0]
	w := dialWire(t, r)
	for _, c := range []struct{ line, want string }{
		{"CLIENT REPLY OFF", "-ERR CLIENT REPLY is not supported in a transaction by this proxy\r\n"},
		{"CODIS.SLOTS", "-ERR CODIS.SLOTS is not supported in a transaction by this proxy\r\n"},
		{"FLUSHALL", "-ERR FLUSHALL is not supported in a transaction by this proxy\r\n"},
		{"SET " + two + " x", "-CROSSSLOT "},
		{"MGET " + one + " " + two, "-CROSSSLOT "},
	} {
		w.wantReply("+OK\r\n", "MULTI")
		w.wantReply("+QUEUED\r\n", "SET", one, "x")
		if got := w.do(strings.Fields(c.line)...); !strings.HasPrefix(got, c.want) {
			t.Errorf("%s: %q", c.line, got)
		}
		if got := w.do("EXEC"); got != abortedText {
			t.Errorf("%s: EXEC: %q", c.line, got)
		}
		w.do("DEL", one)
	}
}

// TestExecReportsServerRefusal checks that EXECABORT includes the server's reason (COMMANDS T2).
func TestExecReportsServerRefusal(t *testing.T) {
	resptest.Needs(t, 7, 0)
	t.Parallel()
	r, servers := newCluster(t, 1, Config{})
	servers[0].Do(t, "CONFIG", "SET", "maxmemory", "1")
	w := dialWire(t, r)
	w.send("MULTI\r\nSET {a} 1\r\nDEL a\r\nEXEC\r\nPING\r\n")
	for _, want := range []string{"+OK\r\n", "+QUEUED\r\n", "+QUEUED\r\n", "-EXECABORT Transaction discarded because of: OOM command not allowed when used memory > 'maxmemory'.\r\n", "+PONG\r\n"} {
		w.wantNext(want)
	}
}

// TestLostExecHasUnknownOutcome checks that a broken connection is not reported as an aborted transaction (COMMANDS T2).
func TestLostExecHasUnknownOutcome(t *testing.T) {
	t.Parallel()
	fake := startFake(t, fakeScript{}) // closes the connection at the first command
	w := dialWire(t, newRouter(t, Config{}, newState(t, fake.Addr)))
	w.send("MULTI\r\nSET a 1\r\nEXEC\r\n")
	if got := w.read() + w.read() + w.read(); !strings.HasPrefix(got, "+OK\r\n+QUEUED\r\n-ERR ") || !strings.Contains(got, "outcome unknown") {
		t.Errorf("got %q", got)
	}
}

// TestDeniedMultiRunsNothing checks that no queued command runs if the server denies MULTI (COMMANDS T5).
func TestDeniedMultiRunsNothing(t *testing.T) {
	resptest.Needs(t, 6, 0)
	t.Parallel()
	server := resptest.StartRedis(t)
	server.Do(t, "ACL", "SETUSER", "proxy", "on", ">secret", "~*", "&*", "+@all", "-multi")
	state := withSettings(t, newState(t, server.Addr), "backend-user", "proxy", "backend-password", "secret")
	w := dialWire(t, newRouter(t, Config{}, state))
	for range 2 { // before the connection has opened, and after
		w.send("MULTI\r\nSET a 1\r\nEXEC\r\nGET a\r\n")
		if got := w.read() + w.read() + w.read() + w.read(); !strings.Contains(got, "ERR group 1 server "+server.Addr+": the proxy's user on this server is not permitted to run MULTI") || !strings.HasSuffix(got, "\r\n$-1\r\n") {
			t.Errorf("got %q", got)
		}
	}
}

// TestTransfersSurviveSwitchovers checks that concurrent transfers, with and without WATCH, preserve the total balance (COMMANDS
// T3).
func TestTransfersSurviveSwitchovers(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{Loops: 2})
	tag := keysOf(n.r, 1, 1, "bank")[0]
	const accounts, start = 16, 100 // enough accounts that only some watches conflict
	account := func(i int) string { return fmt.Sprintf("{%s}%d", tag, i) }
	c := goredis.NewClient(&goredis.Options{Addr: n.r.Addr(), PoolSize: 8, MaxRetries: -1})
	t.Cleanup(func() { _ = c.Close() })
	ctx := t.Context()
	for i := range accounts {
		c.Set(ctx, account(i), start, 0)
	}
	stop := make(chan struct{})
	var wg sync.WaitGroup
	var plain, watched atomic.Int64
	for w := range 8 {
		wg.Go(func() {
			for i := w; ; i++ {
				select {
				case <-stop:
					return
				default:
				}
				from, to := account(i%accounts), account((i+1)%accounts)
				var err error
				done := &plain
				if i/accounts%2 == 0 {
					_, err = c.TxPipelined(ctx, func(p goredis.Pipeliner) error { p.Decr(ctx, from); p.Incr(ctx, to); return nil })
				} else {
					done = &watched
					err = c.Watch(ctx, func(tx *goredis.Tx) error {
						a, err := tx.Get(ctx, from).Int()
						if err != nil {
							return err
						}
						b, err := tx.Get(ctx, to).Int()
						if err != nil {
							return err
						}
						_, err = tx.TxPipelined(ctx, func(p goredis.Pipeliner) error { p.Set(ctx, from, a-1, 0); p.Set(ctx, to, b+1, 0); return nil })
						return err
					}, from, to)
				}
				switch {
				case err == nil:
					done.Add(1)
				case !errors.Is(err, goredis.TxFailedErr):
					t.Errorf("worker %d: %v", w, err)
					return
				}
			}
		})
	}
	for range 4 {
		p, w := plain.Load(), watched.Load()
		resptest.WaitFor(t, "some transfers of both kinds", func() bool { return plain.Load() > p+20 && watched.Load() > w+20 })
		n.swapRoles()
	}
	close(stop)
	wg.Wait()
	sum := 0
	for i := range accounts {
		balance, err := c.Get(ctx, account(i)).Int()
		if err != nil {
			t.Fatal(err)
		}
		sum += balance
	}
	if sum != accounts*start {
		t.Errorf("%d in all, want %d", sum, accounts*start)
	}
}

// TestPromotionFailsWatch checks that EXEC returns nil if the master was replaced after WATCH (COMMANDS T10).
func TestPromotionFailsWatch(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{})
	key := keysOf(n.r, 1, 1, "k")[0]
	w := dialWire(t, n.r)
	w.wantReply("+OK\r\n", "WATCH", key)
	w.wantReply("+OK\r\n", "MULTI")
	w.wantReply("+QUEUED\r\n", "SET", key, "1")
	n.begin(topology.PromotionSwitchover)
	n.waitAcked()
	n.done()
	w.wantReply("*-1\r\n", "EXEC")
	w.wantReply("$-1\r\n", "GET", key)
}

// TestMoreWatchersThanConnections checks that all clients make progress and that a preempted WATCH fails (COMMANDS T11).
func TestMoreWatchersThanConnections(t *testing.T) {
	t.Parallel()
	var now atomic.Int64
	now.Store(1)
	server := resptest.StartRedis(t)
	r := newRouter(t, Config{Loops: 1, Clock: now.Load}, withSettings(t, newState(t, server.Addr), "private-connections", "10"))
	waitInflight(t, r, 0)
	first := dialWire(t, r)
	first.wantReply("+OK\r\n", "WATCH", "k")
	watchers := []*wire{}
	for range 9 {
		w := dialWire(t, r)
		w.wantReply("+OK\r\n", "WATCH", "k")
		watchers = append(watchers, w)
	}
	now.Add(int64(2 * minWatchTime))
	last := dialWire(t, r)
	last.wantReply("+OK\r\n", "WATCH", "k")
	for _, w := range []*wire{first, last} {
		w.wantReply("+OK\r\n", "MULTI")
		w.wantReply("+QUEUED\r\n", "PING")
	}
	first.wantReply("*-1\r\n", "EXEC")
	last.wantReply("*1\r\n+PONG\r\n", "EXEC")
	// A connection with an EXEC in flight is not closed for a client of another database.
	last.wantReply("+OK\r\n", "WATCH", "k")
	last.wantReply("+OK\r\n", "MULTI")
	last.wantReply("+QUEUED\r\n", "SET", "k", "1")
	server.Pause(t)
	last.send("EXEC\r\n")
	waitInflight(t, r, 1)
	other := dialWire(t, r)
	other.send("SELECT 1\r\nWATCH k\r\n")
	other.wantNext("+OK\r\n")
	other.wantNoReply()
	server.Continue(t)
	last.wantNext("*1\r\n+OK\r\n")
	other.wantNext("+OK\r\n")
	for _, w := range append(watchers, other) {
		_ = w.conn.Close()
	}
	resptest.WaitFor(t, "the connections are free", func() (free bool) {
		_ = r.eachLoop(t.Context(), func(l *loop) {
			free = true
			for _, b := range l.servers[0].dedicated {
				free = free && b.owner == nil
			}
		})
		return free
	})
}

// TestReusedConnectionHasNoWatch checks that a session does not inherit another's WATCH (COMMANDS T12).
func TestReusedConnectionHasNoWatch(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 1, Config{Loops: 1})
	a, b := dialWire(t, r), dialWire(t, r)
	a.wantReply("+OK\r\n", "WATCH", "k")
	_ = a.conn.Close()
	waitClients(t, r, 1)
	b.wantReply("+OK\r\n", "WATCH", "other")
	b.wantReply("+OK\r\n", "SET", "k", "1")
	b.wantReply("+OK\r\n", "MULTI")
	b.wantReply("+QUEUED\r\n", "PING")
	b.wantReply("*1\r\n+PONG\r\n", "EXEC")
}

// TestTransactionLimits checks that an oversized transaction closes only its own client.
func TestTransactionLimits(t *testing.T) {
	t.Parallel()
	v := newLive(t, 1, Config{}, "client-query-buffer-limit", "1mb")
	w := dialWire(t, v.r)
	w.wantReply("+OK\r\n", "MULTI")
	big := strings.Repeat("x", 300<<10)
	for range 3 {
		w.wantReply("+QUEUED\r\n", "SET", "k", big)
	}
	w.send(string(resp.AppendCommandStrings(nil, "SET", "k", big)))
	w.wantClosed()
	dialWire(t, v.r).wantReply("$-1\r\n", "GET", "k")
}

// TestSplitTransaction checks that replies from several groups are merged in order, with errors in their positions (COMMANDS T7).
func TestSplitTransaction(t *testing.T) {
	t.Parallel()
	v := newLive(t, 2, Config{}, "transactions", "split")
	one, two := keysOf(v.r, 1, 2, "a"), keysOf(v.r, 2, 2, "b")
	w := dialWire(t, v.r)
	run := func(lines ...string) string {
		t.Helper()
		w.wantReply("+OK\r\n", "MULTI")
		for _, line := range lines {
			w.wantReply("+QUEUED\r\n", strings.Fields(line)...)
		}
		return w.do("EXEC")
	}
	got := run("SET "+two[0]+" x", "SET "+one[0]+" 1", "GET "+two[0], "PING", "INCR "+one[0], "SADD "+one[1]+" e", "SSCAN "+one[1]+" 0", "INCR "+two[0])
	want := "*8\r\n+OK\r\n+OK\r\n$1\r\nx\r\n+PONG\r\n:2\r\n:1\r\n*2\r\n$1\r\n0\r\n*1\r\n$1\r\ne\r\n-ERR value is not an integer or out of range\r\n"
	if got != want {
		t.Errorf("got  %q\nwant %q", got, want)
	}
	if got := run("SET "+two[0]+" 1", "GET "+two[0]); got != "*2\r\n+OK\r\n$1\r\n1\r\n" {
		t.Errorf("one group: %q", got)
	}
	// After WATCH, either all parts run or none does.
	other := dialWire(t, v.r)
	for _, watched := range []string{one[0], two[1]} {
		other.do("SET", two[0], "0")
		w.wantReply("+OK\r\n", "WATCH", watched)
		if got := run("INCR "+two[0], "SET "+one[1]+" 1", "INCR "+two[0]); got != "*3\r\n:1\r\n+OK\r\n:2\r\n" {
			t.Errorf("after WATCH %s: %q", watched, got)
		}
		w.wantReply("+OK\r\n", "WATCH", watched)
		other.do("SET", watched, "5")
		if got := run("INCR "+two[0], "SET "+one[1]+" 2"); got != "*-1\r\n" {
			t.Errorf("%s has changed: %q", watched, got)
		}
		other.wantReply("$1\r\n2\r\n", "GET", two[0])
		other.wantReply("$1\r\n1\r\n", "GET", one[1])
	}
}

// TestLeaseLapseStopsRemainingParts checks that a split transaction's second part is not sent after a lapse, because its slots may
// have migrated (COMMANDS T10).
func TestLeaseLapseStopsRemainingParts(t *testing.T) {
	t.Parallel()
	var until atomic.Int64
	until.Store(1 << 60)
	servers := []*resptest.Server{resptest.StartRedis(t), resptest.StartRedis(t)}
	r := newRouter(t, Config{Loops: 1, Clock: func() int64 { return 1 }, LeaseUntil: until.Load},
		apply(t, newState(t, servers[0].Addr, servers[1].Addr), topology.SettingSet{Name: "transactions", Value: "split"}))
	waitInflight(t, r, 0) // wait for the startup cleanup of old connections
	mine, theirs := keysOf(r, 1, 1, "a")[0], keysOf(r, 2, 1, "b")[0]
	w := dialWire(t, r)
	w.wantReply("$-1\r\n", "GET", theirs) // open the connection
	w.wantReply("+OK\r\n", "WATCH", mine)
	w.wantReply("+OK\r\n", "MULTI")
	w.wantReply("+QUEUED\r\n", "SET", mine, "1")
	w.wantReply("+QUEUED\r\n", "SET", theirs, "1")
	servers[0].Pause(t)
	w.send("EXEC\r\n")
	waitInflight(t, r, 3) // two slots for the transaction and one for its first part
	until.Store(1)
	if err := r.eachLoop(t.Context(), func(*loop) {}); err != nil { // run a round without the lease
		t.Fatal(err)
	}
	until.Store(1 << 60)
	servers[0].Continue(t)
	if got := w.read(); !strings.HasPrefix(got, "*2\r\n+OK\r\n-") || !strings.Contains(got, errBackendNoLease.Error()) {
		t.Errorf("got %q", got)
	}
	dialWire(t, r).wantReply("$-1\r\n", "GET", theirs)
}

// TestLeaseLapseDropsQueuedParts checks that parts queued on an opening connection are not sent after a lapse (SAFETY L4, COMMANDS
// T7).
func TestLeaseLapseDropsQueuedParts(t *testing.T) {
	t.Parallel()
	var lease leased
	servers := []*resptest.Server{resptest.StartRedis(t), resptest.StartRedis(t)}
	r := newRouter(t, lease.config(), withSettings(t, newState(t, servers[0].Addr, servers[1].Addr), "transactions", "split"))
	waitInflight(t, r, 0)
	servers[0].Pause(t) // the dial succeeds, but the handshake stalls
	one, two := keysOf(r, 1, 1, "a")[0], keysOf(r, 2, 1, "b")[0]
	w := dialWire(t, r)
	w.send("MULTI\r\nSET " + one + " 1\r\nSET " + two + " 1\r\nEXEC\r\n")
	waitInflight(t, r, 1)
	lease.lapse(t, r)
	servers[0].Continue(t)
	for range 4 {
		w.read()
	}
	dialWire(t, r).wantReply(":0\r\n", "EXISTS", one)
}
