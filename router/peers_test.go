package router

import (
	"context"
	"iter"
	"maps"
	"math"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/internal/scripts"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// mesh connects the routers of nodes n1, n2 and n3, which share two servers.
type mesh struct {
	t       *testing.T
	state   *topology.State
	servers []*resptest.Server
	dir     string

	mu      sync.Mutex
	routers map[string]*Router
	lapsed  []string
}

func newMesh(t *testing.T) *mesh {
	m := &mesh{t: t, dir: t.TempDir(), routers: map[string]*Router{}, servers: []*resptest.Server{resptest.StartRedis(t), resptest.StartRedis(t)}}
	m.state = newState(t, m.servers[0].Addr, m.servers[1].Addr)
	for _, id := range []string{"n2", "n3"} {
		m.state = apply(t, m.state, topology.NodeJoin{Node: topology.Node{ID: id, Incarnation: id, Addr: id + ":1", PeerAddr: id + ":2", HTTPAddr: id + ":3"}})
	}
	return m
}

func (m *mesh) lapsedNodes() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.lapsed
}

func (m *mesh) setLapsed(ids ...string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lapsed = ids
}

func (m *mesh) ask(from string) askFunc {
	return func(ctx context.Context, query ...string) iter.Seq[[]byte] {
		m.mu.Lock()
		routers, lapsed := maps.Clone(m.routers), m.lapsed
		m.mu.Unlock()
		return func(yield func([]byte) bool) {
			for id, r := range routers {
				if id == from || slices.Contains(lapsed, id) || slices.Contains(lapsed, from) {
					continue
				}
				for reply := range peerQueries(&r)(ctx, query...) {
					if !yield(reply) {
						return
					}
				}
			}
		}
	}
}

// start starts a node's router. As in a real node, it gets its lease once the others can reach it.
func (m *mesh) start(id string) *Router {
	var joined atomic.Bool
	state := m.state
	r := newRouter(m.t, Config{
		NodeID: id, Loops: 2, AskNodes: m.ask(id), Lapsed: m.lapsedNodes, ScriptFile: filepath.Join(m.dir, id),
		State: func() *topology.State { return state },
		LeaseUntil: func() int64 {
			if !joined.Load() || slices.Contains(m.lapsedNodes(), id) {
				return 0
			}
			return math.MaxInt64
		},
	}, state)
	m.mu.Lock()
	m.routers[id] = r
	m.mu.Unlock()
	joined.Store(true)
	waitInflight(m.t, r, 0)
	return r
}

// crash removes a router without letting it save or hand over its scripts.
func (m *mesh) crash(id string) {
	m.mu.Lock()
	r := m.routers[id]
	delete(m.routers, id)
	m.mu.Unlock()
	r.scripts.Flush()
	_ = r.Stop(m.t.Context())
}

func (m *mesh) stop(id string) {
	_ = m.routers[id].Stop(m.t.Context())
	m.crash(id)
}

// emptyServers has the effect of a restart on the servers' scripts.
func (m *mesh) emptyServers() {
	for _, s := range m.servers {
		s.Do(m.t, "SCRIPT", "FLUSH")
	}
}

func waitCached(t *testing.T, r *Router, sha string, want bool) {
	t.Helper()
	resptest.WaitFor(t, "the script cache of "+r.cfg.NodeID, func() bool { return (r.scripts.Text(sha) != nil) == want })
}

// TestScriptsOutliveTheirNode checks COMMANDS N7.
func TestScriptsOutliveTheirNode(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	first, second := m.start("n1"), m.start("n2")
	const loadedText, calledText, onceText = "return redis.call('incr', KEYS[1] .. '')", "return 2", "return 3"
	loaded, called, once := scripts.SHA([]byte(loadedText)), scripts.SHA([]byte(calledText)), scripts.SHA([]byte(onceText))
	w := dialWire(t, first)
	w.wantReply(":3\r\n", "EVAL", onceText, "1", "k")
	w.wantReply(bulk(loaded), "SCRIPT", "LOAD", loadedText)
	w.wantReply(":2\r\n", "EVAL", calledText, "1", "k")
	w.wantReply(":2\r\n", "EVALSHA", called, "1", "k")
	waitCached(t, second, loaded, true)
	waitCached(t, second, called, true)
	waitCached(t, second, once, false)

	// Replace both nodes with a new one, and restart that while it is the only one.
	m.crash("n1")
	waitCached(t, m.start("n3"), loaded, true)
	m.crash("n2")
	m.stop("n3")
	m.emptyServers()
	third := m.start("n3")
	w = dialWire(t, third)
	w.wantReply(":1\r\n", "EVALSHA", loaded, "1", "k")
	w.wantReply(":2\r\n", "EVALSHA", called, "1", "k")
	if got := suggested(t, third); strings.Contains(got, "could not be checked") {
		t.Errorf("after the restart: %s", got)
	}
}

// TestFlushedScriptsDoNotReturn flushes while one node is stopped and another has no lease.
func TestFlushedScriptsDoNotReturn(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	first, second, third := m.start("n1"), m.start("n2"), m.start("n3")
	flushed, again := scripts.SHA([]byte("return 1")), scripts.SHA([]byte("return 2"))
	w := dialWire(t, first)
	w.wantReply(bulk(flushed), "SCRIPT", "LOAD", "return 1")
	w.wantReply(bulk(again), "SCRIPT", "LOAD", "return 2")
	waitCached(t, second, again, true)
	waitCached(t, third, again, true)
	m.stop("n2")
	m.setLapsed("n3")
	dialWire(t, third).wantPrefix("-CLUSTERDOWN", "GET", "k")
	resptest.WaitFor(t, "all loops to lose the lease", func() bool {
		leased := false
		_ = third.eachLoop(t.Context(), func(l *loop) { leased = leased || l.leased() })
		return !leased
	})
	w.wantReply("+OK\r\n", "SCRIPT", "FLUSH")
	w.wantReply(bulk(again), "SCRIPT", "LOAD", "return 2")
	m.setLapsed()
	for _, r := range []*Router{third, m.start("n2"), first} {
		waitCached(t, r, flushed, false)
		waitCached(t, r, again, true)
	}
	w.wantPrefix("-NOSCRIPT", "EVALSHA", flushed, "1", "k")
}

func TestClientIDsAreUnique(t *testing.T) {
	t.Parallel()
	nodes := map[string]topology.Node{"a": {JoinedAt: 2}, "b": {JoinedAt: 1}, "c": {JoinedAt: 1}}
	seen := map[int64]bool{}
	for _, year := range []int{2026, 2059, 2061} {
		for restart := range 2 {
			now := time.Date(year, 6, 1, 0, 0, restart, 0, time.UTC)
			for _, node := range []string{"a", "b", "c", "joining"} {
				var ids clientIDs
				ids.setRank(nodes, node)
				for range 10_000 { // all in one instant
					id := ids.next(now)
					if seen[id] || id < 1<<40 || id >= 1<<53 {
						t.Fatalf("node %s in %d: ID %d is repeated or out of range", node, year, id)
					}
					seen[id] = true
				}
			}
		}
	}
}

// TestClientCommandsCoverAllNodes checks COMMANDS K2.
func TestClientCommandsCoverAllNodes(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	m.state = apply(t, m.state, topology.UserSet{Name: "ann", Rules: unrestricted})
	first, second, third := m.start("n1"), m.start("n2"), m.start("n3")
	w, worker, other := named(t, first, "caller"), named(t, second, "worker"), named(t, third, "other")
	ann, annElsewhere := named(t, first, "ann1"), named(t, third, "ann3")
	ann.wantReply("+OK\r\n", "AUTH", "ann", "x")
	annElsewhere.wantReply("+OK\r\n", "AUTH", "ann", "x")
	wantNames := func(w *wire, want string, filter ...string) {
		t.Helper()
		var names []string
		for _, line := range w.clientList(filter...) {
			names = append(names, line["name"])
		}
		if slices.Sort(names); strings.Join(names, " ") != want {
			t.Errorf("CLIENT LIST %q: got %q, want %s", filter, names, want)
		}
	}
	id := worker.id()
	wantNames(w, "ann1 ann3 caller other worker")
	wantNames(w, "caller worker", "ID", w.id(), id)
	wantNames(w, "ann3 other", "LADDR", third.Addr())
	wantNames(ann, "ann1 ann3")

	worker.send("BLPOP queue 0\r\n")
	resptest.WaitFor(t, "the worker to block", func() bool { return w.clientList("ID", id)[id]["flags"] == "b" })
	ann.wantReply(":0\r\n", "CLIENT", "UNBLOCK", id)
	ann.wantReply(":0\r\n", "CLIENT", "KILL", "ID", id)
	w.wantReply(":1\r\n", "CLIENT", "UNBLOCK", id, "ERROR")
	worker.wantNext(unblockedText)
	w.wantReply("-ERR No such client\r\n", "CLIENT", "KILL", "")
	w.wantReply(":0\r\n", "CLIENT", "KILL", "ADDR", "")
	w.wantReply(":1\r\n", "CLIENT", "KILL", "ID", id)
	worker.wantClosed()
	ann.wantReply(":1\r\n", "CLIENT", "KILL", "TYPE", "normal")
	annElsewhere.wantClosed()
	w.wantReply("+OK\r\n", "CLIENT", "KILL", other.conn.LocalAddr().String())
	other.wantClosed()
	ann.wantReply("+PONG\r\n", "PING")
}

// TestPubSubDoesNotWaitForALapsedNode checks COMMANDS C4 with a frozen node, whose listener never replies.
func TestPubSubDoesNotWaitForALapsedNode(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	r := m.start("n1")
	dialWire(t, r).do("SUBSCRIBE", "news")
	dialWire(t, m.start("n3")).do("SUBSCRIBE", "news")
	for _, s := range m.servers {
		frozen := resptest.Connect(t, resp.ClientOptions{Addr: s.Addr, Name: "listener:n2@token"})
		resptest.Do(t, frozen, "SUBSCRIBE", queryChannel)
	}
	m.setLapsed("n2")
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	counts, err := r.countThrough(ctx, r.table.Load().Targets[0])
	if got := counts[subscription{toChannel, "news"}]; got != 2 || err != nil || ctx.Err() != nil {
		t.Errorf("got %d subscribers, error %v, timeout %v", got, err, ctx.Err())
	}
}

// TestNodeWithoutLeaseWaitsBriefly checks the deadline that a client's query gets.
func TestNodeWithoutLeaseWaitsBriefly(t *testing.T) {
	t.Parallel()
	var left atomic.Int64
	r := newRouter(t, Config{LeaseUntil: func() int64 { return 0 }, AskNodes: func(ctx context.Context, _ ...string) iter.Seq[[]byte] {
		deadline, _ := ctx.Deadline()
		left.Store(int64(time.Until(deadline)))
		return slices.Values([][]byte{{}}) // the reply of an older version
	}}, newState(t))
	if got := dialWire(t, r).clientList(); len(got) != 1 || left.Load() == 0 || time.Duration(left.Load()) > unleasedQueryTimeout {
		t.Errorf("got %v with a timeout of %v", got, time.Duration(left.Load()))
	}
}
