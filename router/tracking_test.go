package router

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"codis/router/resp"
	"codis/router/resp/resptest"
)

// invalidate returns the invalidation message for keys, or for all keys if there are none.
func invalidate(keys ...string) string {
	b := resp.AppendBulkString(resp.AppendPush(nil, 2), "invalidate")
	if len(keys) == 0 {
		return string(resp.AppendNull(b))
	}
	b = resp.AppendArray(b, len(keys))
	for _, key := range keys {
		b = resp.AppendBulkString(b, key)
	}
	return string(b)
}

// dialTracking connects a client with tracking enabled.
func dialTracking(tb testing.TB, r *Router, options ...string) *wire {
	tb.Helper()
	w := dialWire(tb, r)
	w.do("HELLO", "3")
	w.wantReply("+OK\r\n", append([]string{"CLIENT", "TRACKING", "ON"}, options...)...)
	return w
}

// TestTrackingMatchesRedis compares replies and invalidations with a redis-server's.
func TestTrackingMatchesRedis(t *testing.T) {
	resptest.Needs(t, 7, 0)
	t.Parallel()
	p, r := newPair(t, 2)
	writers := [2]*wire{dialWire(t, r), dialAddr(t, p.plain.conn.RemoteAddr().String())}
	p.plain.do("HELLO", "3")
	p.routed.do("HELLO", "3")
	for _, line := range []string{
		"CLIENT TRACKINGINFO", "CLIENT GETREDIR", "CLIENT CACHING YES",
		"CLIENT TRACKING ON OPTIN OPTOUT", "CLIENT TRACKING MAYBE", "CLIENT TRACKING ON WHAT",
		"CLIENT TRACKING ON", "CLIENT TRACKINGINFO", "CLIENT GETREDIR", "CLIENT CACHING YES", "CLIENT CACHING NO",
		"GET {a}k", "other-client SET {a}k 1", "invalidation",
		"other-client SET {a}k 2", "GET {a}k", "SET {a}k 3", "invalidation", // a client's own writes invalidate too
		"MGET {a}x {a}k", "other-client DEL {a}k", "invalidation",
		"MULTI", "GET {a}k", "LRANGE {a}l 0 -1", "EXEC", "other-client RPUSH {a}l x", "invalidation",
		"EVAL return(redis.call('get',KEYS[1])) 1 {a}s", "other-client SET {a}s x", "invalidation",
		"HSCAN {a}h 0", "other-client HSET {a}h f v", "invalidation",
		"CLIENT TRACKING OFF", "CLIENT TRACKINGINFO",
		"CLIENT TRACKING ON OPTIN NOLOOP", "CLIENT TRACKING ON OPTOUT", "CLIENT CACHING NO", "CLIENT CACHING MAYBE",
		"GET {a}m", "other-client SET {a}m 4", "CLIENT CACHING YES", "CLIENT TRACKINGINFO", "GET {a}m", "GET {a}n", "other-client MSET {a}n 1 {a}m 5", "invalidation",
		"CLIENT CACHING YES", "MULTI", "GET {a}m", "GET {a}o", "EXEC", "GET {a}n", "other-client MSET {a}n 1 {a}m 5", "invalidation",
		"CLIENT TRACKING OFF", "CLIENT TRACKING ON OPTOUT", "CLIENT CACHING NO", "GET {a}q", "GET {a}r", "other-client MSET {a}q 1 {a}r 5", "invalidation",
		"CLIENT TRACKING OFF", "CLIENT TRACKING ON NOLOOP", "GET {a}t", "SET {a}t 1", "GET {a}t", "other-client SET {a}t 2", "invalidation",
		"GET {a}t", "MULTI", "INCR {a}t", "GET {a}t", "EXEC", "SETNX {a}t 0", "other-client SET {a}t 4", "invalidation",
		"GET {a}t", "CLIENT TRACKING ON", "SET {a}t 5", "invalidation",
		"GET {a}r", "FLUSHALL", "RESET", "CLIENT TRACKINGINFO",
	} {
		args := strings.Fields(line)
		switch args[0] {
		case "other-client":
			for _, w := range writers {
				w.do(args[1:]...)
			}
		case "FLUSHALL":
			got, want := []string{p.routed.do(args...), p.routed.read()}, []string{p.plain.do(args...), p.plain.read()}
			if slices.Sort(want); !slices.Equal(got, want) { // Redis 8 sends the invalidation before the reply
				t.Errorf("FLUSHALL:\nrouted %q\nplain  %q", got, want)
			}
		case "invalidation":
			if got, want := p.routed.read(), p.plain.read(); got != want {
				t.Errorf("invalidation:\nrouted %q\nplain  %q", got, want)
			}
		default:
			p.same(args...)
		}
	}
	p.routed.wantReply("-ERR CLIENT TRACKING needs RESP3, see HELLO 3\r\n", "CLIENT", "TRACKING", "ON")
}

// TestNoLoopSparesOnlyTheWriter runs the scripts of a lock, as rueidislock does, among clients of one loop (COMMANDS I6).
func TestNoLoopSparesOnlyTheWriter(t *testing.T) {
	resptest.Needs(t, 7, 0)
	t.Parallel()
	r, _ := newCluster(t, 1, Config{Loops: 1})
	const acquire = "redis.call('set',KEYS[1],'v','nx') return redis.call('get',KEYS[1])"
	const extend = "redis.call('pexpire',KEYS[1],100000) return redis.call('get',KEYS[1])"
	holder, waiter, plain := dialTracking(t, r, "NOLOOP"), dialTracking(t, r, "NOLOOP"), dialTracking(t, r)
	for range maxNoLoopClients { // turning tracking off frees the connections
		waiter.do("CLIENT", "TRACKING", "OFF")
		waiter.do("CLIENT", "TRACKING", "ON", "NOLOOP")
	}
	for range 2 {
		for _, w := range []*wire{holder, waiter, plain} { // a write that changes nothing invalidates nothing
			w.wantReply(bulk("v"), "EVAL", acquire, "1", "lock")
		}
		holder.wantReply(bulk("v"), "EVAL", extend, "1", "lock")
		waiter.wantNext(invalidate("lock"))
		plain.wantNext(invalidate("lock"))
		holder.wantReply(":1\r\n", "EXISTS", "lock")
		holder, waiter = waiter, holder
		holder.wantReply(":1\r\n", "EVAL", "return redis.call('del','lock')", "0") // an undeclared key
		waiter.wantNext(invalidate("lock"))
	}
	var last *wire
	for range maxNoLoopClients - 1 {
		last = dialTracking(t, r, "NOLOOP")
	}
	last.do("GET", "k") // beyond the limit, a client shares its connections
	plain.do("SET", "k", "1")
	last.wantNext(invalidate("k"))
}

// TestInvalidationFollowsReplies checks that an invalidation does not overtake a reply that may hold the old value (COMMANDS I2).
func TestInvalidationFollowsReplies(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 2, Config{Loops: 1})
	one, two := keysOf(r, 1, 1, "a")[0], keysOf(r, 2, 1, "b")[0]
	w, writer := dialTracking(t, r), dialWire(t, r)
	w.wantReply("*2\r\n_\r\n_\r\n", "MGET", one, two)
	writer.do("SET", one, "old")
	w.wantNext(invalidate(one))
	servers[1].Pause(t)
	w.send("GET " + two + "\r\nGET " + one + "\r\nMGET " + one + " " + two + "\r\nGET " + two + "\r\n")
	w.wantNoReply()
	writer.do("SET", one, "new")
	w.wantNoReply()
	servers[1].Continue(t)
	for _, want := range []string{"_\r\n", bulk("old"), "*2\r\n" + bulk("old") + "_\r\n", invalidate(one), "_\r\n"} {
		w.wantNext(want)
	}
}

// TestPauseInvalidatesTrackedKeys checks that a slot's keys are invalidated before the node acknowledges its pause (COMMANDS I3).
func TestPauseInvalidatesTrackedKeys(t *testing.T) {
	t.Parallel()
	m := newMover(t, Config{})
	keys, stays := m.keys(2, "k"), keysOf(m.r, 2, 1, "s")[0]
	w := dialTracking(t, m.r)
	w.do("GET", keys[0])
	w.do("GET", stays)
	m.servers[0].Pause(t)
	w.send("GET " + keys[1] + "\r\n")
	w.wantNoReply()
	m.hold()
	w.wantNext(invalidate(keys[0]))
	m.wantUnacked("a read is in flight")
	m.servers[0].Continue(t)
	w.wantNext("_\r\n")
	w.wantNext(invalidate(keys[1]))
	m.waitAcked()
	dialWire(t, m.r).do("SET", stays, "1")
	w.wantNext(invalidate(stays))
}

// TestLostTrackingInvalidates covers a broken connection, an expired lease and tracking-max-keys (COMMANDS I4).
func TestLostTrackingInvalidates(t *testing.T) {
	t.Parallel()
	var lease leased
	n := newPromoter(t, lease.config(), "tracking-max-keys", "2")
	keys := keysOf(n.r, 2, 3, "k")
	w := dialTracking(t, n.r)
	w.do("GET", keys[0])
	n.other.Do(t, "CLIENT", "KILL", "TYPE", "normal")
	w.wantNext(invalidate())
	resptest.WaitFor(t, "another connection", func() bool { return w.do("GET", keys[0]) == "_\r\n" })
	lease.until.Store(0)
	w.wantNext(invalidate())
	lease.until.Store(2)
	w.do("GET", keys[0])
	w.do("GET", keys[1])
	w.do("GET", keys[2])
	if got := w.read(); !strings.HasPrefix(got, invalidate("k")[:20]) {
		t.Errorf("beyond tracking-max-keys: %q", got)
	}
}

// cache is a client that caches values until they are invalidated.
type cache struct {
	w      *wire
	values map[string]string
}

// read fetches keys in one pipeline and caches the values.
func (c *cache) read(keys ...string) {
	for _, key := range keys {
		c.w.send("GET " + key + "\r\n")
	}
	for len(keys) > 0 {
		reply := c.w.read()
		switch reply[0] {
		case '>':
			c.forget(reply)
			continue
		case '$':
			c.values[keys[0]] = strings.Split(reply, "\r\n")[1]
		}
		keys = keys[1:]
	}
}

func (c *cache) forget(message string) {
	r, _, err := resp.ParseReply([]byte(message))
	if err != nil || r.Array[0].Text() != "invalidate" {
		c.w.tb.Errorf("%q: %v", message, err)
		return
	}
	if r.Array[1].IsNil() {
		clear(c.values)
	}
	for _, key := range r.Array[1].Array {
		delete(c.values, key.Text())
	}
}

// settle processes the pending invalidations.
func (c *cache) settle() {
	c.w.send("PING\r\n")
	for reply := c.w.read(); reply != "+PONG\r\n"; reply = c.w.read() {
		c.forget(reply)
	}
}

// TestClientCachesConverge checks that no stale value stays cached after concurrent writes, switchovers, migrations and connection
// failures.
func TestClientCachesConverge(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{Loops: 2}, "tracking-max-keys", "60")
	keys := append(keysOf(n.r, 1, 20, "a"), keysOf(n.r, 2, 20, "b")...)
	caches := make([]*cache, 6)
	var stop atomic.Bool
	var reads atomic.Int64
	var wg sync.WaitGroup
	for i := range caches {
		c := &cache{dialTracking(t, n.r, []string{"NOLOOP"}[:i%2]...), make(map[string]string)}
		caches[i] = c
		rng := rand.New(rand.NewPCG(2, uint64(i)))
		wg.Go(func() {
			for !stop.Load() {
				c.read(keys[rng.IntN(len(keys))], keys[rng.IntN(len(keys))], keys[rng.IntN(len(keys))])
				reads.Add(1)
			}
		})
	}
	writer := dialClient(t, n.r)
	wg.Go(func() {
		rng := rand.New(rand.NewPCG(3, 0))
		for i := 0; !stop.Load(); i++ {
			_, _ = writer.Do(t.Context(), "SET", keys[rng.IntN(len(keys))], strconv.Itoa(i)) // the outcome does not matter
		}
	})
	load := func() {
		before := reads.Load()
		resptest.WaitFor(t, "reads", func() bool { return reads.Load() > before+200 })
	}
	n.disturb(4, load)
	stop.Store(true)
	wg.Wait()
	now := dialWire(t, n.r)
	deadline := time.Now().Add(resptest.Patience)
	for i, c := range caches {
		for c.settle(); ; c.settle() {
			old := ""
			for key, value := range c.values {
				if is := now.do("GET", key); is != bulk(value) {
					old = fmt.Sprintf("client %d keeps %s = %s, and it is %q", i, key, value, is)
				}
			}
			if old == "" {
				break
			}
			if time.Now().After(deadline) {
				t.Fatal(old)
			}
		}
	}
}
