package router

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// pair runs the same commands through a router and on a plain redis-server.
type pair struct {
	tb            testing.TB
	routed, plain *wire
}

// newPair starts a router over single-server groups, and a separate reference server.
func newPair(tb testing.TB, groups int, settings ...string) (*pair, *Router) {
	tb.Helper()
	var addrs []string
	for range groups {
		addrs = append(addrs, resptest.StartRedis(tb).Addr)
	}
	r := newRouter(tb, Config{}, withSettings(tb, newState(tb, addrs...), settings...))
	return &pair{tb: tb, routed: dialWire(tb, r), plain: dialAddr(tb, resptest.StartRedis(tb).Addr)}, r
}

// inBothProtocols runs a test with RESP2 and RESP3, each on a new pair.
func inBothProtocols(t *testing.T, test func(t *testing.T, p *pair, r *Router)) {
	resptest.Needs(t, 7, 0)
	t.Parallel()
	for _, protocol := range []string{"2", "3"} {
		t.Run("RESP"+protocol, func(t *testing.T) {
			t.Parallel()
			p, r := newPair(t, 2)
			p.plain.do("HELLO", protocol)
			p.routed.do("HELLO", protocol)
			test(t, p, r)
		})
	}
}

// same runs a command on both sides and fails when the replies differ.
func (p *pair) same(args ...string) string {
	p.tb.Helper()
	got, want := p.routed.do(args...), p.plain.do(args...)
	if got != want {
		p.tb.Errorf("%.200q:\nrouted %.300q\nplain  %.300q", args, got, want)
	}
	return got
}

// splitArgs builds a multi-key command, adding values for MSET.
func splitArgs(name string, keys []string) []string {
	args := []string{name}
	for i, key := range keys {
		args = append(args, key)
		if name == "MSET" {
			args = append(args, fmt.Sprintf("value %d of %s", i, key))
		}
	}
	return args
}

func TestSplitMatchesRedis(t *testing.T) {
	resptest.Needs(t, 7, 0)
	t.Parallel()
	p, r := newPair(t, 3)
	group1 := keysOf(r, 1, 3, "g")
	manyKeys := func(n int) []string {
		keys := make([]string, n)
		for i := range keys {
			keys[i] = fmt.Sprintf("many%d", i)
		}
		return keys
	}
	sets := map[string][]string{
		"one":            {"a"},
		"one group":      group1,
		"one slot":       {"{t}1", "{t}2", "{t}3"},
		"over groups":    {"a", "b", "c", "d", "e", "f"},
		"twice":          {"a", "b", "a", "c", "b", "a"},
		"wrong types":    {"list", "a", "hash", "b", "zset"},
		"strange":        {"", "{}", "{}x", "a\r\nb", "\x00\xff", "{", "}{", "$5"},
		"ten":            manyKeys(10),
		"two hundred":    manyKeys(200),
		"two thousand":   manyKeys(2000),
		"missing mostly": append(manyKeys(5), "no1", "no2", "no3", "no4"),
	}
	for name, keys := range sets {
		for _, step := range []string{"MGET", "EXISTS", "MSET", "MGET", "TOUCH", "EXISTS", "DEL", "MGET", "DEL", "MSET", "UNLINK", "UNLINK"} {
			p.same("RPUSH", "list", "1", "2")
			p.same("HSET", "hash", "f", "v")
			p.same("ZADD", "zset", "1", "m")
			p.same(splitArgs(step, keys)...)
			p.same("DBSIZE")
			if t.Failed() {
				t.Fatalf("%s: %s", name, step)
			}
		}
		p.same("DEL", "list", "hash", "zset")
	}
	for _, bad := range [][]string{{"MSET", "a"}, {"MSET", "a", "1", "b"}, {"MGET"}, {"DEL"}, {"EXISTS"}, {"TOUCH"}, {"UNLINK"}, {"MSET"}} {
		p.same(bad...)
	}
	p.same("MSETNX", "{u}1", "x", "{u}2", "y")
	p.same("MSETNX", "{u}2", "x", "{u}3", "y")
	p.same("MGET", "{u}1", "{u}2", "{u}3")
	p.routed.wantReply("-CROSSSLOT Keys in request don't hash to the same slot: use a common hash tag, as in {user1}:name and {user1}:cart, or run CODIS.COLOCATE ADD a PREFIX a PREFIX b\r\n", "MSETNX", "a", "1", "b", "2")
	p.routed.wantReply("*2\r\n$-1\r\n$-1\r\n", "MGET", "a", "b")
}

// TestSplitRandom compares random commands over a small key space, in pipelines.
func TestSplitRandom(t *testing.T) {
	t.Parallel()
	p, _ := newPair(t, 3)
	seed := rand.Uint64()
	random := rand.New(rand.NewPCG(seed, 1))
	names := []string{"MGET", "MGET", "MSET", "MSET", "DEL", "UNLINK", "EXISTS", "TOUCH"}
	for range 40 {
		var all [][]string
		var request []byte
		for range 1 + random.IntN(50) {
			keys := make([]string, 1+random.IntN(30))
			for i := range keys {
				keys[i] = fmt.Sprintf("k%d", random.IntN(60))
			}
			args := splitArgs(names[random.IntN(len(names))], keys)
			if args[0] == "MSET" {
				args[2] = strings.Repeat("x", random.IntN(40000)) // some values exceed directWrite
			}
			all = append(all, args)
			request = resp.AppendCommandStrings(request, args...)
		}
		sent := make(chan error, 2)
		for _, w := range []*wire{p.routed, p.plain} {
			go func() { // bounded by the connection's deadline
				_, err := w.conn.Write(request)
				sent <- err
			}()
		}
		for _, args := range all {
			if got, want := p.routed.read(), p.plain.read(); got != want {
				t.Fatalf("seed %d: %.200q:\nrouted %.300q\nplain  %.300q", seed, args, got, want)
			}
		}
		for range 2 {
			if err := <-sent; err != nil {
				t.Fatal(err)
			}
		}
	}
}

// TestSplitWithGroupDown checks that only the commands that need the failed group get an error, which names the group.
func TestSplitWithGroupDown(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 3, Config{}, "hold-deadline", "10ms")
	w := dialWire(t, r)
	one, two, three := keysOf(r, 1, 2, "k"), keysOf(r, 2, 2, "k"), keysOf(r, 3, 2, "k")
	w.wantReply("+OK\r\n", "MSET", one[0], "1", two[0], "2", three[0], "3")
	servers[1].Kill()
	prefix := "-ERR group 2 server " + servers[1].Addr + ": "
	for _, args := range [][]string{
		{"MGET", one[0], two[0], three[0]},
		{"MSET", one[1], "x", two[1], "y", three[1], "z"},
		{"EXISTS", one[0], two[0]},
		{"DEL", two[0], two[1]},
		{"TOUCH", two[0], one[0]},
		{"UNLINK", three[1], two[0]},
		{"GET", two[0]},
		{"DBSIZE"},
	} {
		w.wantPrefix(prefix, args...)
		w.wantReply("*2\r\n$1\r\n1\r\n$1\r\n3\r\n", "MGET", one[0], three[0])
	}
	servers[1].Restart(t)
	resptest.WaitFor(t, "the group is back", func() bool { return w.do("SET", two[0], "4") == "+OK\r\n" })
	w.wantReply("*3\r\n$1\r\n1\r\n$1\r\n4\r\n$1\r\n3\r\n", "MGET", one[0], two[0], three[0])
}

// TestPartialWriteReportsUnknownOutcome checks the error of a split write that one server rejects, since other parts may have
// succeeded.
func TestPartialWriteReportsUnknownOutcome(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 2, Config{})
	w := dialWire(t, r)
	one, two := keysOf(r, 1, 1, "k")[0], keysOf(r, 2, 1, "k")[0]
	full := dialAddr(t, servers[1].Addr)
	full.wantReply("+OK\r\n", "CONFIG", "SET", "maxmemory", "1")
	for _, args := range [][]string{{"MSET", one, "1", two, "2"}, {"MSET", two, "2", one, "1"}} {
		if got := w.do(args...); !strings.HasPrefix(got, "-OOM ") || !strings.HasSuffix(got, "may have been written, outcome unknown\r\n") {
			t.Errorf("%q: got %q", args, got)
		}
	}
	w.wantReply("*2\r\n$1\r\n1\r\n$-1\r\n", "MGET", one, two)
	w.wantReply("+OK\r\n", "MSET", one, "3")
	if got := w.do("SET", two, "2"); strings.Contains(got, "other keys") {
		t.Errorf("got %q", got)
	}
}

// TestSplitUnassigned leaves half of the slots without a group.
func TestSplitUnassigned(t *testing.T) {
	t.Parallel()
	server := resptest.StartRedis(t)
	state := apply(t, newState(t), topology.GroupAdd{ID: 1, Servers: []topology.Server{{Addr: server.Addr}}})
	state = apply(t, state, topology.SlotsAssign{Ranges: []topology.SlotRange{{Start: 0, End: 511, Group: 1}}})
	r := newRouter(t, Config{}, state)
	w := dialWire(t, r)
	mine := keysOf(r, 1, 1, "k")[0]
	w.wantReply("+OK\r\n", "MSET", mine, "1")
	unassigned := "h0"
	for i := 0; topology.SlotOf([]byte(unassigned)) < 512; i++ {
		unassigned = fmt.Sprintf("h%d", i)
	}
	want := fmt.Sprintf("-CLUSTERDOWN slot %d is not assigned to a group: see CODIS.SLOTS and CODIS.ASSIGN\r\n", topology.SlotOf([]byte(unassigned)))
	w.wantReply(want, "GET", unassigned)
	w.wantReply(want, "MGET", mine, unassigned)
	w.wantReply(want, "MSET", unassigned, "1", mine, "2")
	w.wantReply("$1\r\n1\r\n", "GET", mine)

	fresh := dialWire(t, newRouter(t, Config{}, nil))
	for _, args := range [][]string{{"GET", "a"}, {"MGET", "a", "b"}, {"DBSIZE"}, {"EVAL", "return 1", "0"}} {
		fresh.wantPrefix("-CLUSTERDOWN this node has no slot table yet", args...)
	}
}
