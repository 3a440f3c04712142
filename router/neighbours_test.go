package router

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"codis/router/resp"
	"codis/router/resp/resptest"
)

// These tests check that a node shows who uses a server, and keeps one client from hurting the others.

// spinScript keeps the server busy for ARGV[1] microseconds, and counts its calls in KEYS[1]. Newer servers freeze TIME during a
// script, but have os.clock.
const spinScript = `local function now() if rawget(_G, 'os') then return os.clock() * 1e6 end
local t = redis.call('TIME') return t[1] * 1e6 + t[2] end
local n, over = redis.call('INCR', KEYS[1]), now() + ARGV[1] while now() < over do end return n`

// newProbedRouter returns a router with one loop that knows its server to be up.
func newProbedRouter(t *testing.T, server *resptest.Server, h Health, settings ...string) *Router {
	t.Helper()
	r := newRouter(t, Config{Loops: 1}, withSettings(t, newState(t, server.Addr), append(settings, "script-keys", "allow", "backend-timeout", "1m")...))
	h.Usable = true
	r.SetHealth(map[string]Health{server.Addr: h})
	return r
}

func repeated(n int, args ...string) string {
	return strings.Repeat(string(resp.AppendCommandStrings(nil, args...)), n)
}

func (w *wire) skip(n int) {
	for range n {
		w.read()
	}
}

// TestSlowPipelineLeavesRoomForOthers counts the requests that are queued ahead of any other client. Plain Redis runs about 500 at a time.
func TestSlowPipelineLeavesRoomForOthers(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	server := resptest.StartRedis(t)
	r := newProbedRouter(t, server, Health{})
	bully, victim := dialWire(t, r), dialWire(t, r)
	sha := resptest.Parse(t, bully.do("SCRIPT", "LOAD", spinScript)).Text()
	const cheap, calls = 5000, 3000
	bully.send(repeated(cheap, "SET", "n", "0") + repeated(calls, "EVALSHA", sha, "1", "n", "200")) // cheap requests must earn no credit
	bully.skip(cheap)
	for victim.do("GET", "n") != resptest.Bulk(strconv.Itoa(calls)) {
		v, err := r.snapshot(t.Context())
		if queued := v.Servers[server.Addr].Inflight; err != nil || queued > 450 { // including the TIME commands
			t.Fatalf("%d requests are ahead of the next one: %v", queued, err)
		}
	}
	for i := range calls {
		bully.wantNext(fmt.Sprintf(":%d\r\n", i+1))
	}
}

func TestBufferedRepliesEvictNothing(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	const maxMemory = 32 << 20
	value := strings.Repeat("v", 250<<10)
	for name, c := range map[string]struct {
		burst           string
		replies, warmUp int
	}{
		"new clients":                  {repeated(16, "GET", "k0"), 16, 0},
		"clients that had small reads": {repeated(16, "GET", "k0"), 16, 60},
		"after small values":           {repeated(100, "GET", "small") + repeated(16, "GET", "k0"), 116, 0},
		"GETEX":                        {repeated(16, "GETEX", "k0", "PERSIST"), 16, 0},
		"SET with GET":                 {repeated(16, "SET", "k0", "v", "NX", "GET"), 16, 0},
		"MGET":                         {repeated(2, "MGET", "k0", "k1", "k2", "k3", "k4", "k5", "k6", "k7"), 2, 0},
		"transactions":                 {repeated(1, "MULTI") + repeated(16, "GET", "k0") + repeated(1, "EXEC"), 18, 0},
	} {
		t.Run(name, func(t *testing.T) {
			server := resptest.StartRedis(t, "--maxmemory", fmt.Sprint(maxMemory), "--maxmemory-policy", "allkeys-lru")
			r := newProbedRouter(t, server, Health{MaxMemory: maxMemory})
			var clients []*wire
			for range 20 {
				w := dialWire(t, r)
				for range c.warmUp {
					w.do("GET", "small")
				}
				clients = append(clients, w)
			}
			for i := range 60 {
				clients[0].wantReply("+OK\r\n", "SET", fmt.Sprint("k", i), value)
			}
			server.Pause(t) // so that all requests arrive together
			for _, w := range clients {
				w.send(c.burst)
			}
			server.Continue(t)
			for _, w := range clients {
				if w.skip(c.replies - 1); !strings.HasSuffix(w.read(), value+"\r\n") {
					t.Fatal("the value is missing")
				}
			}
			clients[0].wantReply(":60\r\n", "DBSIZE")
		})
	}
}

func TestUsageNamesTheClientsBehindTheLoad(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	r := newProbedRouter(t, resptest.StartRedis(t), Health{})
	busy, costly := dialWire(t, r), dialWire(t, r)
	busy.do("CLIENT", "SETNAME", "busy")
	costly.do("CLIENT", "SETNAME", "costly")
	if info := busy.do("CLIENT", "INFO"); !strings.Contains(info, " tot-net-out=5 tot-cmds=1\n") {
		t.Errorf("CLIENT INFO: %s", info)
	}
	var burst string
	for i := range 200 {
		burst += repeated(1, "GET", fmt.Sprint("cart:{7}:", i))
	}
	slot := r.table.Load().Placement.Slot(0, []byte("7"))
	resptest.WaitFor(t, "the two clients to stand out", func() bool {
		costly.send(repeated(1, "EVAL", spinScript, "1", "n", "5000"))
		busy.send(burst) // these wait for the script, which must not count as their server time
		costly.skip(1)
		busy.skip(200)
		u := r.Usage(t.Context())
		if len(u.Clients) != 2 || len(u.Prefixes) == 0 {
			return false
		}
		first, second := u.Clients[0], u.Clients[1]
		return first.Client == "costly" && first.ServerPercent > 3*second.ServerPercent && second.PerSecond > 100*first.PerSecond && second.BytesIn > first.BytesIn &&
			u.Users()[0].Connections == 2 && u.Prefixes[0].Key == "cart:{*" && u.Slots[slot] > 0.8*u.Keyed
	})
}

func TestBlockerOutlastsItsVictims(t *testing.T) {
	t.Parallel()
	script := []string{"EVAL", spinScript, "1", "n", "400000"}
	for name, c := range map[string]struct {
		request string
		leaves  bool
	}{
		"a script":              {repeated(1, script...), false},
		"in a transaction":      {repeated(1, "MULTI") + repeated(1, script...) + repeated(1, "EXEC"), false},
		"its client has exited": {repeated(1, script...), true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newProbedRouter(t, resptest.StartRedis(t, "--slowlog-log-slower-than", "390000"), Health{}, "slowlog-max-len", "8", "slowlog-log-slower-than", "1us")
			culprit, victim := dialWire(t, r), dialWire(t, r)
			id := strings.Trim(culprit.do("CLIENT", "ID"), ":\r\n")
			culprit.do("CLIENT", "SETNAME", "culprit")
			if culprit.send(c.request); c.leaves {
				resptest.WaitFor(t, "the script to start", func() bool { return strings.Contains(victim.do("CLIENT", "LIST", "ID", id), "cmd=eval") })
				victim.do("CLIENT", "KILL", "ID", id)
			}
			isCulprit := func(b Blocker) bool {
				return b.Name == "culprit" && b.User == "default" && b.Args[0] == "EVAL" && b.RanMicros >= 390_000
			}
			flood := func() {
				victim.send(repeated(50, "GET", "n") + repeated(1, "EVAL", "return 1", "1", "other") + "MULTI\r\nGET n\r\nEXEC\r\n")
				victim.skip(54)
			}
			resptest.WaitFor(t, "the blocker", func() bool {
				flood()
				return slices.ContainsFunc(r.Usage(t.Context()).Blockers, isCulprit)
			})
			if flood(); !strings.Contains(victim.do("SLOWLOG", "GET", "-1"), "culprit") {
				t.Error("the victims have displaced the blocker")
			}
		})
	}
}

func TestRequestLimitSlowsOnlyItsUser(t *testing.T) {
	t.Parallel()
	state := newState(t, resptest.StartRedis(t).Addr)
	r := newRouter(t, Config{Loops: 2, AdminPassword: "root"}, state)
	limited, operator := []*wire{dialWire(t, r), dialWire(t, r), dialWire(t, r)}, dialWire(t, r)
	operator.wantReply("+OK\r\n", "AUTH", "admin", "root")
	limit := func(value string) {
		state = withSettings(t, state, "user-max-requests", value)
		r.SetState(state)
		_ = r.eachLoop(t.Context(), func(*loop) {})
	}
	limit("default=100")
	const requests = 5000
	began := time.Now()
	for i, w := range limited {
		w.send(repeated(requests, "INCR", fmt.Sprint("n", i)))
	}
	for _, w := range limited { // each connection gets its turns
		w.skip(15)
	}
	operator.send(repeated(requests, "PING"))
	operator.skip(requests)
	done := 0
	for _, count := range resptest.Parse(t, operator.do("MGET", "n0", "n1", "n2")).Array {
		n, _ := strconv.Atoi(count.Text())
		done += n
	}
	if took := time.Since(began); float64(done) > 12+100*took.Seconds() {
		t.Errorf("%d requests in %s", done, took)
	}
	for _, user := range r.Usage(t.Context()).Users() {
		if (user.Throttled > 0) != (user.User == "default") || (user.Limit == "user-max-requests") != (user.Throttled > 0) {
			t.Errorf("usage: %+v", user)
		}
	}
	dialWire(t, r).wantPrefix("$", "CLIENT", "INFO")
	limit("")
	for _, w := range limited {
		w.skip(requests - 16)
		w.wantNext(fmt.Sprintf(":%d\r\n", requests))
	}
}

func TestConnectionLimitMakesTheNextOneWait(t *testing.T) {
	t.Parallel()
	r := newRouter(t, Config{Loops: 2, AdminPassword: "root"}, withSettings(t, newState(t, resptest.StartRedis(t).Addr), "user-max-connections", "default=1"))
	first := dialWire(t, r)
	first.wantReply(":1\r\n", "INCR", "n")
	awaitThrottled := func(change func(*session)) {
		resptest.WaitFor(t, "a connection to wait", func() (found bool) {
			_ = r.eachLoop(t.Context(), func(l *loop) {
				for _, s := range l.throttled[nil] {
					if s.pause&pauseClosing == 0 { // a rejected session stays in the list for another round
						found = true
						change(s)
					}
				}
			})
			return found
		})
	}
	second := dialWire(t, r)
	second.send(repeated(1, "INCR", "n"))
	awaitThrottled(func(*session) {})
	resptest.WaitFor(t, "the usage to name the limit", func() bool {
		users := r.Usage(t.Context()).Users()
		return len(users) == 1 && users[0].Limit == "user-max-connections"
	})
	first.wantReply(":2\r\n", "INCR", "n")
	first.wantReply("+OK\r\n", "AUTH", "admin", "root") // it no longer counts for default
	second.wantNext(":3\r\n")

	third := dialWire(t, r)
	third.send(repeated(1, "INCR", "n"))
	awaitThrottled(func(s *session) { s.quota.since -= int64(seatWait) })
	third.wantNextPart("user-max-connections")
	third.wantClosed()

	impatient := dialWire(t, r) // its request must never run
	impatient.send(repeated(1, "INCR", "n"))
	awaitThrottled(func(s *session) { s.quota.since += int64(time.Hour) })
	impatient.conn.Close()
	resptest.WaitFor(t, "the connection to be dropped", func() bool { return r.clients.Load() == 2 })
	second.wantReply("+OK\r\n", "QUIT")
	dialWire(t, r).wantReply(":4\r\n", "INCR", "n")
}

func TestUnblockEndsWait(t *testing.T) {
	t.Parallel()
	r := newRouter(t, Config{}, newState(t, resptest.StartRedis(t).Addr))
	waiter, operator := dialWire(t, r), dialWire(t, r)
	id := strings.Trim(waiter.do("CLIENT", "ID"), ":\r\n")
	for reason, want := range map[string]string{"TIMEOUT": ":0\r\n", "ERROR": unblockedText} {
		waiter.wantReply("+OK\r\n", "SET", "k", "v")
		waiter.send(repeated(1, "WAIT", "1", "0"))
		resptest.WaitFor(t, "the client to block", func() bool { return strings.Contains(operator.do("CLIENT", "LIST", "ID", id), "flags=b") })
		operator.wantReply(":1\r\n", "CLIENT", "UNBLOCK", id, reason)
		waiter.wantNext(want)
		operator.wantReply(":0\r\n", "CLIENT", "UNBLOCK", id)
	}
}
