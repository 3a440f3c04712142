package trial

import (
	"io"
	"strconv"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestLossyHistories checks the number of acknowledged writes attributed to a failover that lasts from time 10 to 20 and puts
// writes after time 5 in doubt. A count of -1 means that the failover does not explain the history.
func TestLossyHistories(t *testing.T) {
	ok, set, get := output{text: "OK"}, func(v string) input { return input{"set", v} }, input{op: "get"}
	read := func(v string) output { return output{null: v == "", text: v} }
	for _, tt := range []struct {
		name string
		ops  []porcupine.Operation
		want int
	}{
		{"nothing", []porcupine.Operation{op(1, 2, set("1"), ok), op(21, 22, get, read("1"))}, 0},
		{"the last write", []porcupine.Operation{op(1, 2, set("1"), ok), op(6, 7, set("2"), ok), op(21, 22, get, read("1"))}, 1},
		{"two", []porcupine.Operation{op(1, 2, set("1"), ok), op(6, 7, set("2"), ok), op(8, 9, set("3"), ok), op(21, 22, get, read("1"))}, 2},
		{"one that was not acknowledged, but read", []porcupine.Operation{op(1, 2, set("1"), ok), op(6, endOfTime, set("2"), output{unknown: true}),
			op(7, 8, get, read("2")), op(21, 22, get, read("1")), op(23, 24, get, read("1"))}, 0},
		{"a deletion", []porcupine.Operation{op(1, 2, set("1"), ok), op(6, 7, input{op: "del"}, read("1")), op(21, 22, get, read("1"))}, 1},
		{"one from before", []porcupine.Operation{op(1, 2, set("1"), ok), op(3, 4, set("2"), ok), op(21, 22, get, read("1"))}, -1},
		{"not the last one", []porcupine.Operation{op(1, 2, set("1"), ok), op(6, 7, input{op: "incr"}, read("2")),
			op(8, 9, input{op: "incr"}, read("3")), op(21, 22, get, read("4"))}, -1},
		{"read after it and then gone", []porcupine.Operation{op(1, 2, set("1"), ok), op(6, 7, set("2"), ok),
			op(21, 22, get, read("2")), op(23, 24, get, read("1"))}, -1},
		{"gone before it", []porcupine.Operation{op(1, 2, set("1"), ok), op(6, 7, set("2"), ok), op(8, 9, get, read("1"))}, -1},
		{"what was never written", []porcupine.Operation{op(1, 2, set("1"), ok), op(21, 22, get, read("9"))}, -1},
	} {
		tr := &trial{rec: newRecorder(io.Discard), watch: newWatch(), losses: newLosses(), promotions: []promotion{{group: 1, epoch: 7, kind: topology.PromotionFailover, since: 5, begin: 10, end: 20}}}
		got := -1
		if porcupine.CheckOperations(registerModel, tt.ops) {
			got = 0
		} else if tr.explained(&register{key: "k", ops: tt.ops}, maxCheckTime) {
			got = tr.losses.byEpoch[7]
		}
		if got != tt.want {
			t.Errorf("%s: got %d writes lost, want %d", tt.name, got, tt.want)
		}
	}
}

// TestSlowChecksTimeOut checks that intractable histories do not hide a violation in a later one.
func TestSlowChecksTimeOut(t *testing.T) {
	t.Parallel()
	ok, get := output{text: "OK"}, input{op: "get"}
	concurrent := func(writes int) *register { // concurrent writes, and a read that none of them explains
		g := &register{key: "k", ops: []porcupine.Operation{op(21, 22, get, output{text: "never written"})}}
		for i := range writes {
			g.ops = append(g.ops, op(6, 9, input{"set", strconv.Itoa(i)}, ok))
		}
		return g
	}
	wrong := &register{key: "k", ops: []porcupine.Operation{op(1, 2, input{"set", "1"}, ok), op(3, 4, get, output{null: true})}}
	tr := &trial{rec: newRecorder(io.Discard), watch: newWatch(), losses: newLosses(), opt: Options{Duration: 2 * time.Second},
		promotions: []promotion{{group: 1, epoch: 7, kind: topology.PromotionFailover, since: 5, begin: 10, end: 20}}}
	tr.load = &load{registers: map[int][]*register{databases[0]: {concurrent(12), concurrent(40), concurrent(40), concurrent(12), wrong}}}
	begin := time.Now()
	tr.checkRegisters(t.TempDir())
	if took := time.Since(begin); took > maxCheckTime {
		t.Errorf("it took %s", took)
	}
	if tooLong := tr.rec.counts["histories too long to check"]; tooLong < 2 || len(tr.rec.findings) != 1 {
		t.Errorf("%d took too long, found %v; want at least 2, and what is wrong", tooLong, tr.rec.findings)
	}
}

// TestReplayer replays an object's writes on a real server.
func TestReplayer(t *testing.T) {
	resptest.Needs(t, 7, 0)
	conn := resptest.StartRedis(t).Client(t)
	push := func(v, length string, begin, end int64) objectWrite {
		return objectWrite{cmd: []string{"RPUSH", "{o}a", v}, reply: length, begin: begin, end: end}
	}
	failover := []promotion{{epoch: 7, kind: topology.PromotionFailover, since: 5, begin: 10, end: 20}}
	for _, tt := range []struct {
		name   string
		writes []objectWrite
		seen   []observation
		want   int // -1 if the failover explains nothing
	}{
		{"the last one is gone", []objectWrite{push("a", "1", 1, 2), push("b", "2", 6, 7)}, []observation{{"[[a] []]", 21, 22}}, 1},
		{"the writer continues", []objectWrite{push("a", "1", 1, 2), push("b", "2", 6, 7), push("c", "2", 21, 22)}, []observation{{"[[a c] []]", 23, 24}}, 1},
		{"one that was not acknowledged", []objectWrite{push("a", "1", 1, 2), {cmd: []string{"RPUSH", "{o}a", "b"}, begin: 6, end: 12, unknown: true}},
			[]observation{{"[[a b] []]", 7, 8}, {"[[a] []]", 21, 22}}, 0},
		{"one in the middle", []objectWrite{push("a", "1", 1, 2), push("b", "2", 6, 7), push("c", "3", 8, 9)}, []observation{{"[[a c] []]", 21, 22}}, -1},
		{"one from before", []objectWrite{push("a", "1", 1, 2), push("b", "2", 3, 4)}, []observation{{"[[a] []]", 21, 22}}, -1},
		{"there and gone again", []objectWrite{push("a", "1", 1, 2), push("b", "2", 6, 7)}, []observation{{"[[a b] []]", 21, 22}, {"[[a] []]", 23, 24}}, -1},
	} {
		o := newObject("list", "o", 0, 0)
		o.writes, o.seen = tt.writes, tt.seen
		w, ok, err := (replayer{conn, o}).explain(t.Context(), failover)
		if err != nil {
			t.Fatal(err)
		}
		got := w.lost
		if !ok {
			got = -1
		}
		if got != tt.want {
			t.Errorf("%s: got %d writes lost, want %d", tt.name, got, tt.want)
		}
	}
}

// TestPromotionsAreParsedFromHistory parses history entries generated by the real state machine.
func TestPromotionsAreParsedFromHistory(t *testing.T) {
	a, b := &member{name: "a", proxyAddr: "127.0.0.1:1"}, &member{name: "b", proxyAddr: "127.0.0.1:2"}
	s := &site{groups: []*group{{id: 1, servers: []*member{a, b}}}}
	state := afterFailover(t)
	w := newWatch()
	for i, c := range state.News() {
		w.changes[c.Epoch] = historyEntry{at: int64(i+1) * 1e9, what: c.What}
	}
	w.samples[a] = []sample{{at: 1e9, replID: "r", offset: 90}, {at: 2e9, replID: "r", offset: 100}, {at: 25e8, replID: "r", offset: 150}}
	w.samples[b] = []sample{{at: 2e9, replica: true, replID: "r"}, {at: 9e9, replID: "s", replID2: "r", fork: 120}}
	promotions := w.promotions(s)
	if len(promotions) != 2 {
		t.Fatalf("got %v, want two promotions, of %v", promotions, state.History)
	}
	first, second := promotions[0], promotions[1]
	if first.kind != topology.PromotionFailover || first.from != a || first.to != b || !first.measured || first.lost != 30 || !first.lossy() || first.since != 2e9 {
		t.Errorf("got %+v: %v", first, first)
	}
	if !first.counted || first.writes != 12 || first.deletions != 1 || first.bound != 17 || second.bound != -1 || first.history != "r" || first.fork != 120 {
		t.Errorf("the count is read as %+v", first)
	}
	if second.kind != topology.PromotionSwitchover || second.from != b || !second.abandoned || second.lossy() {
		t.Errorf("got %+v: %v", second, second)
	}
}

// TestFailbackNarrowsLossWindow covers a new master that dies before it is sampled, and is replaced by its predecessor, which has
// all writes from before the switchover.
func TestFailbackNarrowsLossWindow(t *testing.T) {
	a, b := &member{name: "a"}, &member{name: "b"}
	w := newWatch()
	w.samples[a] = []sample{{at: 6e10, replID: "h", offset: 80}, {at: 7e10, replID: "h", offset: 90}, {at: 85e9, replID: "h", offset: 90}}
	there := promotion{group: 1, from: a, to: b, begin: 8e10, end: 81e9}
	back := promotion{group: 1, from: b, to: a, begin: 9e10, end: 10e10, history: "h", fork: 90}
	for name, tt := range map[string]struct {
		change func(there, back *promotion)
		want   int64
	}{
		"back to it":             {func(*promotion, *promotion) {}, 7e10},
		"it had more then":       {func(_, back *promotion) { back.fork = 85 }, 6e10},
		"another replication ID": {func(_, back *promotion) { back.history = "i" }, 3e10},
		"not from it":            {func(there, _ *promotion) { there.from = b }, 3e10},
		"in another group":       {func(there, _ *promotion) { there.group = 2 }, 3e10},
		"it was given up":        {func(there, _ *promotion) { there.abandoned = true }, 3e10},
		"it is not over yet":     {func(there, _ *promotion) { there.end = 0 }, 3e10},
	} {
		before, last := there, back
		tt.change(&before, &last)
		if got := w.keptLocked([]promotion{before}, last); got != tt.want {
			t.Errorf("%s: got %d, want %d", name, got, tt.want)
		}
	}
}

// afterFailover returns the state after a failover, the measurement of its loss, and an aborted switchover.
func afterFailover(t *testing.T) *topology.State {
	t.Helper()
	s := topology.NewState()
	do := func(body topology.Body) {
		t.Helper()
		next, out := topology.Apply(s, s.Epoch+1, topology.Command{Body: body})
		if s = next; out.Err() != nil {
			t.Fatal(out.Err())
		}
	}
	do(topology.ClusterInit{ClusterID: "c", Format: topology.StateFormat, Node: topology.Node{ID: "n", Incarnation: "i", Addr: "127.0.0.1:7", PeerAddr: "127.0.0.1:8", HTTPAddr: "127.0.0.1:9", Version: "1", Voter: true}})
	do(topology.GroupAdd{ID: 1, Servers: []topology.Server{{Addr: "127.0.0.1:1", RunID: "a"}, {Addr: "127.0.0.1:2", RunID: "b"}}})
	do(topology.PromotionBegin{Group: 1, Kind: topology.PromotionFailover, From: "127.0.0.1:1", FromRunID: "a", To: "127.0.0.1:2", Reason: "down"})
	epoch := s.Epoch
	do(topology.PromotionDone{Group: 1, Epoch: epoch, Server: topology.Server{Addr: "127.0.0.1:2", RunID: "b"}, PauseMS: 5, Note: "it has the writes up to offset 120",
		Fork: &topology.Fork{Addr: "127.0.0.1:1", RunID: "a", ReplID: "r", Offset: 120, Epoch: epoch}})
	do(topology.ForkBounded{Group: 1, Epoch: epoch, AtMost: topology.Bound{Writes: 17, Nodes: 3}})
	do(topology.ForkMeasured{Group: 1, Epoch: epoch, LostBytes: 30, Lost: &topology.LostWrites{Writes: 12, Deletions: 1, Keys: []topology.LostKey{{Key: []byte("k")}}}, Note: "it hung"})
	do(topology.PromotionBegin{Group: 1, Kind: topology.PromotionSwitchover, From: "127.0.0.1:2", FromRunID: "b", To: "127.0.0.1:1", Reason: "asked for"})
	do(topology.PromotionAbandon{Group: 1, Epoch: s.Epoch, Reason: "no"})
	return s
}

// TestOwnedByAnyNodesTopology covers a partitioned node that keeps reporting a slot's previous owner.
func TestOwnedByAnyNodesTopology(t *testing.T) {
	w := newWatch()
	by := func(group int) map[int][]int { return map[int][]int{545: {group}} }
	w.owners[&member{name: "n1"}] = []ownership{{at: 10, groups: by(3)}, {at: 20, groups: by(3)}, {at: 60, groups: by(1)}}
	w.owners[&member{name: "n2"}] = []ownership{{at: 11, groups: by(3)}, {at: 21, groups: by(1)}, {at: 61, groups: by(1)}}
	for _, tt := range []struct {
		group    int
		from, to int64
		want     bool
	}{{1, 25, 30, true}, {3, 25, 30, true}, {2, 25, 30, false}, {1, 12, 13, true}, {1, 5, 9, false}, {3, 70, 80, false}} {
		if got := w.owned(545, tt.group, tt.from, tt.to); got != tt.want {
			t.Errorf("group %d from %d to %d: %t", tt.group, tt.from, tt.to, got)
		}
	}
}
