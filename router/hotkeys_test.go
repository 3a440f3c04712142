package router

import (
	"bytes"
	"context"
	"io"
	"math"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/internal/hotkeys"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// hotSettings make a key hot after a few reads.
var hotSettings = []string{"hot-key-cache", "16mb", "hot-key-reads", "20"}

// untilCached repeats a read until it is served from the cache.
func untilCached(tb testing.TB, r *Router, w *wire, args ...string) {
	tb.Helper()
	resptest.WaitFor(tb, strings.Join(args, " ")+" is answered from the cache", func() bool {
		before := hotReads(tb, r)
		w.do(args...)
		return hotReads(tb, r) > before
	})
}

func hotReads(tb testing.TB, r *Router) uint64 {
	tb.Helper()
	v, err := r.snapshot(tb.Context())
	if err != nil {
		tb.Fatal(err)
	}
	return v.Total.HotReads
}

// TestHotKeys checks that cached replies are identical to the server's and are dropped when the key changes.
func TestHotKeys(t *testing.T) {
	resptest.Needs(t, 7, 0)
	t.Parallel()
	server := resptest.StartRedis(t)
	state := withSettings(t, newState(t, server.Addr), hotSettings...)
	r := newRouter(t, Config{Loops: 2}, state)
	direct := dialAddr(t, server.Addr)
	three, two := dialWire(t, r), dialWire(t, r)
	three.do("HELLO", "3")
	for _, write := range []string{"SET string v", "HSET hash f 1 g 2", "ZADD zset 1.5 a 2 b", "SADD set x", "RPUSH list a b c"} {
		direct.do(strings.Fields(write)...)
	}
	for _, read := range []string{"GET string", "STRLEN string", "HGETALL hash", "HGET hash f", "ZRANGE zset 0 -1 WITHSCORES", "ZSCORE zset a",
		"SMEMBERS set", "LRANGE list 0 -1", "GET none", "TYPE string"} {
		args := strings.Fields(read)
		untilCached(t, r, two, args...)
		two.wantReply(direct.do(args...), args...)
	}
	direct.do("HELLO", "3")
	for _, read := range []string{"HGETALL hash", "ZRANGE zset 0 -1 WITHSCORES", "ZSCORE zset a", "GET none"} {
		args := strings.Fields(read)
		untilCached(t, r, three, args...)
		three.wantReply(direct.do(args...), args...)
	}
	// A write through the node is visible immediately on all its connections. Other writes become visible shortly.
	for i := range 200 {
		value := strconv.Itoa(i)
		three.do("SET", "string", value)
		two.wantReply(bulk(value), "GET", "string")
	}
	untilCached(t, r, two, "GET", "string")
	direct.do("SET", "string", "direct")
	resptest.WaitFor(t, "the direct write", func() bool { return two.do("GET", "string") == bulk("direct") })
	untilCached(t, r, two, "GET", "string")
	two.do("FLUSHALL")
	two.wantReply("$-1\r\n", "GET", "string")
	// An expired key is dropped without waiting for an invalidation.
	two.do("SET", "string", "short", "PX", "300")
	began := time.Now()
	for two.do("GET", "string") != "$-1\r\n" {
		if time.Since(began) > resptest.Patience {
			t.Fatal("it did not expire")
		}
	}
	two.wantReply("$-1\r\n", "GET", "string")
	// Reads under WATCH or in a transaction bypass the cache.
	untilCached(t, r, two, "GET", "string")
	before := hotReads(t, r)
	two.do("WATCH", "string")
	two.do("GET", "string")
	two.do("MULTI")
	two.do("GET", "string")
	two.do("EXEC")
	if after := hotReads(t, r); after != before {
		t.Errorf("%d reads of a transaction came from the cache", after-before)
	}
	// Disabling the cache frees it.
	r.SetState(withSettings(t, state, "hot-key-cache", "0"))
	resptest.WaitFor(t, "the cache is off", func() (off bool) {
		_ = r.eachLoop(t.Context(), func(l *loop) { off = l.hot == nil })
		return off
	})
}

// TestRepeatedRequestFastPath checks that a repeated request skips parsing only if the session's state gives it the same meaning.
func TestRepeatedRequestFastPath(t *testing.T) {
	resptest.Needs(t, 7, 0)
	t.Parallel()
	server := resptest.StartRedis(t)
	r := newRouter(t, Config{Loops: 1}, withSettings(t, newState(t, server.Addr), hotSettings...))
	w := dialWire(t, r)
	get := func(key string) string { return string(resp.AppendCommandStrings(nil, "GET", key)) }
	set := string(resp.AppendCommandStrings(nil, "SET", "k", "2"))
	for name, c := range map[string]struct {
		before     string // a setup command whose reply is ignored
		send, want string
	}{
		"a write between":  {send: get("k") + set + get("k") + get("k"), want: bulk("1") + "+OK\r\n" + bulk("2") + bulk("2")},
		"another after it": {send: get("k") + get("kk") + get("k"), want: bulk("1") + "$-1\r\n" + bulk("1")},
		"another database": {before: "SELECT 1", send: get("k") + get("k"), want: "$-1\r\n$-1\r\n"},
		"in a transaction": {before: "MULTI", send: get("k") + get("k"), want: "+QUEUED\r\n+QUEUED\r\n"},
		"without a reply":  {send: "CLIENT REPLY SKIP\r\n" + get("k") + get("kk"), want: "$-1\r\n"},
		"while it subscribes": {before: "SUBSCRIBE c", send: get("k"),
			want: "-ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context\r\n"},
	} {
		w.do("SET", "k", "1")
		untilCached(t, r, w, "GET", "k")
		other := dialWire(t, r)
		if c.before != "" {
			other.do(strings.Fields(c.before)...)
		}
		other.send(c.send)
		got := make([]byte, len(c.want))
		if _, err := io.ReadFull(other.r, got); err != nil || string(got) != c.want {
			t.Errorf("%s: got %q, want %q (%v)", name, got, c.want, err)
		}
	}
}

// TestHotKeysSpareTheServer checks that reads of a cached key do not reach the server. The clock is frozen, so nothing expires.
func TestHotKeysSpareTheServer(t *testing.T) {
	t.Parallel()
	server := resptest.StartRedis(t)
	server.Do(t, "SET", "k", "v")
	r := newRouter(t, Config{Loops: 2, Clock: func() int64 { return 1 }}, withSettings(t, newState(t, server.Addr), hotSettings...))
	clients := make([]*wire, 10)
	for i := range clients {
		clients[i] = dialWire(t, r)
		untilCached(t, r, clients[i], "GET", "k")
	}
	server.Do(t, "CONFIG", "RESETSTAT")
	const reads = 1000
	for _, w := range clients {
		w.send(strings.Repeat("GET k\r\n", reads))
	}
	for _, w := range clients {
		for range reads {
			w.wantNext(bulk("v"))
		}
	}
	if calls := resp.ParseInfo(server.Do(t, "INFO", "commandstats"))["cmdstat_get"]; calls != "" {
		t.Errorf("reads reached the server: %s", calls)
	}
}

// TestHotKeysSurviveTopologyChanges checks read-your-writes on one node during migrations, switchovers and connection failures.
func TestHotKeysSurviveTopologyChanges(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{Loops: 2}, hotSettings...)
	keys := append(keysOf(n.r, 1, 2, "a"), keysOf(n.r, 2, 1, "b")...)
	var stop atomic.Bool
	var kept atomic.Int64
	var wg sync.WaitGroup
	for _, key := range keys {
		var written atomic.Int64
		writer := dialClient(t, n.r)
		wg.Go(func() {
			for i := int64(1); !stop.Load(); i++ {
				if _, err := writer.Do(context.Background(), "SET", key, strconv.FormatInt(i, 10)); err == nil {
					written.Store(i)
				}
				time.Sleep(time.Duration(rand.IntN(8)) * time.Millisecond) // a key is cached only while it is not being written
			}
		})
		for range 2 {
			reader := dialClient(t, n.r)
			wg.Go(func() {
				for !stop.Load() {
					least := written.Load()
					reply, err := reader.Do(context.Background(), "GET", key)
					if err != nil {
						continue
					}
					if got, _ := strconv.ParseInt(reply.Text(), 10, 64); got < least {
						t.Errorf("%s: got %d after %d had been written", key, got, least)
						return
					}
					kept.Add(1)
				}
			})
		}
	}
	load := func() {
		before := hotReads(t, n.r)
		resptest.WaitFor(t, "reads from the cache", func() bool { return hotReads(t, n.r) > before+100 })
	}
	n.disturb(3, load)
	stop.Store(true)
	wg.Wait()
}

// TestKeyOnly checks that replies that depend on randomness, time or other keys are not cacheable.
func TestKeyOnly(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]bool{
		"GET k": true, "HGETALL k": true, "ZRANGE k 0 -1": true, "SMEMBERS k": true, "XRANGE k - +": true, "GETBIT k 1": true,
		"SRANDMEMBER k": false, "TTL k": false, "OBJECT IDLETIME k": false, "SORT_RO k BY x*": false, "SSCAN k 0": false, "GETEX k": false,
		"XINFO GROUPS k": false, "XINFO STREAM k": false, "HTTL k FIELDS 1 f": false, "VRANDMEMBER k": false,
		"SINTER k l": false, "XPENDING k g": false, "MEMORY USAGE k": false, "EVAL_RO x 1 k": false, "XREAD STREAMS k 0": false,
	} {
		args := [][]byte{}
		for arg := range strings.FieldsSeq(line) {
			args = append(args, []byte(arg))
		}
		if got := command.Lookup(args[0]).Resolve(args).Flags.Has(command.FlagKeyOnly); got != want {
			t.Errorf("%s: %t, want %t", line, got, want)
		}
	}
}

// newHotLoop returns a loop whose cache has the replies to GET and MGET of one key.
func newHotLoop(tb testing.TB) (l *loop, s *session) {
	tb.Helper()
	l, s = newSinkLoop(tb)
	l.r.loops = []*loop{l}
	l.table.Limits.HotKeyCache, l.table.Limits.HotKeyReads = 1<<20, 1
	l.adoptHotKeys(false)
	k := l.hot.Find(0, []byte("key"), topology.SlotOf([]byte("key")))
	k.ValidUntil, k.Expires = math.MaxInt64, math.MaxInt64
	for _, read := range []hotkeys.Request{{}, {Frame: string(hotRequests["GET"])}} {
		l.hot.Store(k, &hotkeys.Reply{Request: read, Bytes: resp.AppendBulk(nil, make([]byte, 64)), Until: math.MaxInt64})
	}
	return l, s
}

var hotRequests = map[string][]byte{"GET": resp.AppendCommandStrings(nil, "GET", "key"), "MGET": resp.AppendCommandStrings(nil, "MGET", "key", "key")}

func BenchmarkHotKey(b *testing.B) {
	for name, request := range hotRequests {
		b.Run(name, func(b *testing.B) {
			l, s := newHotLoop(b)
			requests := bytes.Repeat(request, 16)
			b.ReportAllocs()
			for b.Loop() {
				round(l, s, requests, make([][]byte, 2))
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*16), "ns/request")
		})
	}
}

// TestHotKeyAllocations checks that a cache hit does not allocate.
func TestHotKeyAllocations(t *testing.T) {
	for name, request := range hotRequests {
		l, s := newHotLoop(t)
		requests, replies := bytes.Repeat(request, 16), make([][]byte, 2)
		round(l, s, requests, replies)
		if got := testing.AllocsPerRun(100, func() { round(l, s, requests, replies) }); got != 0 {
			t.Errorf("%s: %v allocations", name, got)
		}
		if l.stats.HotReads < 100*16 {
			t.Errorf("%s: %d reads came from the cache", name, l.stats.HotReads)
		}
	}
}
