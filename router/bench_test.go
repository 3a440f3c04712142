package router

import (
	"fmt"
	"log/slog"
	"math"
	"runtime"
	"sync/atomic"
	"testing"
	"unsafe"

	"codis/raftstore/topology"
	"codis/router/internal/hotkeys"
	"codis/router/internal/routing"
	"codis/router/poll"
	"codis/router/resp"
)

// sink is a socket that counts and discards its output, so that benchmarks measure only the router's own work.
type sink struct {
	socket
	bytes, writes int
	_             [96]byte // loops must not share a cache line
}

func (c *sink) Unsent() int    { return 0 }
func (c *sink) ResumeReading() {}

func (c *sink) WriteBoth(a, b []byte) {
	c.bytes += len(a) + len(b)
	c.writes++
}

func (c *sink) Give(b []byte) (kept bool) {
	c.bytes += len(b)
	return false
}

// feed passes input to a handler as the poller would.
func feed(h poll.Handler, data []byte) {
	for len(data) > 0 {
		part := data[:min(len(data), poll.ReadSize)]
		if room, _ := h.Room(); len(room) > 0 {
			part = room[:copy(room, data)]
		}
		h.Readable(part)
		data = data[len(part):]
	}
}

// newSinkLoop returns a loop over two groups whose backends are sinks, and a
// session on it.
func newSinkLoop(tb testing.TB) (*loop, *session) {
	tb.Helper()
	return newSinkRouter(tb, 1).addSinkLoop(0, new(session))
}

func newSinkRouter(tb testing.TB, loops int) *Router {
	r := &Router{cfg: Config{NodeID: "bench", Acked: func(uint64) {}}, drainedEpochs: make([]uint64, loops), log: slog.Default(), state: topology.NewState()}
	state := newState(tb, "127.0.0.1:1", "127.0.0.1:2")
	r.table.Store(routing.NewTable(state, nil, routing.Location{}))
	return r
}

func (r *Router) addSinkLoop(index int, s *session) (*loop, *session) {
	l := &loop{
		lease: math.MaxInt64,
		r:     r, index: index, log: r.log, table: &routing.Table{Epoch: 1}, scan: new(resp.Scanner),
		byTarget: make(map[routing.Target]*server), sessions: make(map[int64]*session),
		writes: new(hotkeys.WriteCounts), poll: new(poll.Loop),
	}
	l.initFeatures()
	l.adopt(r.table.Load())
	for _, srv := range l.servers {
		srv.conns = []*backend{{l: l, srv: srv, state: backendReady, conn: &sink{}}}
		srv.larges = []*backend{srv.conns[0]}
	}
	*s = session{l: l, id: 1, sessionState: sessionState{login: login{user: userDefault}}, conn: &sink{}}
	l.sessions[1] = s
	return l, s
}

// round simulates one loop iteration: a client's requests, then the servers' replies.
func round(l *loop, s *session, requests []byte, replies [][]byte) {
	feed(s, requests)
	l.flush()
	for i, srv := range l.servers {
		if len(replies[i]) > 0 {
			feed(srv.conns[0], replies[i])
		}
	}
	l.flush()
}

// benchCases returns the benchmark workloads, one round each.
func benchCases(tb testing.TB) map[string]struct {
	requests []byte
	replies  [][]byte
	n        int
} {
	tb.Helper()
	_, s := newSinkLoop(tb)
	owner := func(key string) int {
		return s.l.table.Slots[topology.SlotOf([]byte(key))].Master
	}
	type workload = struct {
		requests []byte
		replies  [][]byte
		n        int
	}
	value := make([]byte, 64)
	cases := map[string]workload{}
	for _, pipeline := range []int{1, 16} {
		get, set := workload{replies: make([][]byte, 2), n: pipeline}, workload{replies: make([][]byte, 2), n: pipeline}
		for i := range pipeline {
			key := fmt.Sprintf("key:%012d", i*7919)
			get.requests = resp.AppendCommandStrings(get.requests, "GET", key)
			get.replies[owner(key)] = resp.AppendBulk(get.replies[owner(key)], value)
			set.requests = resp.AppendCommand(set.requests, []byte("SET"), []byte(key), value)
			set.replies[owner(key)] = resp.AppendSimple(set.replies[owner(key)], "OK")
		}
		cases[fmt.Sprintf("GET/pipeline=%d", pipeline)] = get
		cases[fmt.Sprintf("SET/pipeline=%d", pipeline)] = set
	}
	mget, mset := workload{replies: make([][]byte, 2), n: 1}, workload{replies: make([][]byte, 2), n: 1}
	getArgs, setArgs := [][]byte{[]byte("MGET")}, [][]byte{[]byte("MSET")}
	var counts [2]int
	for i := range 10 {
		key := fmt.Sprintf("key:%012d", i*7919)
		getArgs = append(getArgs, []byte(key))
		setArgs = append(setArgs, []byte(key), value)
		counts[owner(key)]++
	}
	for i, n := range counts {
		if n == 0 {
			tb.Fatal("all keys are in one group")
		}
		mget.replies[i] = resp.AppendArray(nil, n)
		for range n {
			mget.replies[i] = resp.AppendBulk(mget.replies[i], value)
		}
		mset.replies[i] = resp.AppendSimple(nil, "OK")
	}
	mget.requests, mset.requests = resp.AppendCommand(nil, getArgs...), resp.AppendCommand(nil, setArgs...)
	cases["MGET/keys=10"], cases["MSET/keys=10"] = mget, mset

	large, key := make([]byte, 1<<20), "key"
	get, set := workload{replies: make([][]byte, 2), n: 1}, workload{replies: make([][]byte, 2), n: 1}
	get.requests, get.replies[owner(key)] = resp.AppendCommandStrings(nil, "GET", key), resp.AppendBulk(nil, large)
	set.requests, set.replies[owner(key)] = resp.AppendCommand(nil, []byte("SET"), []byte(key), large), resp.AppendSimple(nil, "OK")
	cases["GET/1MB"], cases["SET/1MB"] = get, set
	return cases
}

func BenchmarkFastPath(b *testing.B) {
	for name, c := range benchCases(b) {
		b.Run(name, func(b *testing.B) {
			l, s := newSinkLoop(b)
			round(l, s, c.requests, c.replies)
			b.ReportAllocs()
			for b.Loop() {
				round(l, s, c.requests, c.replies)
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*c.n), "ns/request")
		})
	}
}

// BenchmarkLoops runs one loop per processor. With -cpu 1,2 the time per request should halve, unless the loops write to shared
// cache lines.
func BenchmarkLoops(b *testing.B) {
	for name, c := range benchCases(b) {
		b.Run(name, func(b *testing.B) {
			r, next := newSinkRouter(b, runtime.GOMAXPROCS(0)), atomic.Int64{}
			sessions := make([]*session, runtime.GOMAXPROCS(0))
			for i := range sessions { // allocate on one goroutine, as the acceptor does
				sessions[i] = new(session)
			}
			b.RunParallel(func(pb *testing.PB) {
				i := int(next.Add(1)) - 1
				l, s := r.addSinkLoop(i, sessions[i]) // allocate the rest on each loop's goroutine
				for pb.Next() {
					round(l, s, c.requests, c.replies)
				}
			})
		})
	}
}

// TestFastPathAllocations checks that plain and split requests do not allocate.
func TestFastPathAllocations(t *testing.T) {
	if size := unsafe.Sizeof(request{}); size > 3*64 {
		t.Errorf("a request has %d bytes, more than three cache lines", size)
	}
	for name, c := range benchCases(t) {
		l, s := newSinkLoop(t)
		round(l, s, c.requests, c.replies) // warm up the pools and rings
		if got := testing.AllocsPerRun(100, func() { round(l, s, c.requests, c.replies) }); got != 0 {
			t.Errorf("%s: %v allocations a round, want 0", name, got)
		}
		if s.head != nil || s.pending != 0 {
			t.Errorf("%s: requests are left", name)
		}
		if out := s.conn.(*sink).bytes; out == 0 {
			t.Errorf("%s: nothing was answered", name)
		}
	}
}
