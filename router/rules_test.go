package router

import (
	"context"
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// changeState gives a router a modified copy of its state.
func changeState(r *Router, change func(s *topology.State)) {
	r.mu.Lock()
	next := *r.state
	r.mu.Unlock()
	next.Epoch++
	change(&next)
	r.SetState(&next)
	_ = r.eachLoop(context.Background(), func(*loop) {})
}

func setRules(r *Router, rules ...topology.Rule) {
	changeState(r, func(s *topology.State) { s.Rules = rules })
}

// wantPart fails unless the reply to a space-separated command contains part.
func (w *wire) wantPart(part, line string, more ...string) {
	w.tb.Helper()
	if got := w.do(append(strings.Fields(line), more...)...); !strings.Contains(got, part) {
		w.tb.Fatalf("%s %q: got %q, want %q in it", line, more, got, part)
	}
}

func waitBlockedKeys(t *testing.T, r *Router, want int) {
	t.Helper()
	resptest.WaitFor(t, "blocked clients", func() bool {
		n := 0
		_ = r.eachLoop(t.Context(), func(l *loop) { n += l.blocker.entries })
		return n == want
	})
}

var jobsRule = topology.Rule{Name: "jobs", Prefixes: []string{"q:"}, Slot: 1000}

func TestRulesRoute(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 2, Config{})
	db := 1
	setRules(r, jobsRule, topology.Rule{Name: "one", DB: &db, Slot: 900})
	w := dialWire(t, r)
	w.wantPart("OK", "MSET q:w1 3 q:w2 2 q:w4 1")
	w.wantPart(":3", "RPUSH q:a 1 2 4")
	w.wantPart("OK", "RENAME q:a q:b")
	w.wantPart("*1\r\n$1\r\n1", "SORT q:b BY q:w* GET q:w* LIMIT 0 1")
	w.wantPart("denied", "SORT q:b BY q*")
	w.wantPart("*4", "KEYS *")
	w.wantPart(":1000", "SLOTSHASHKEY x{q:1}")
	w.wantPart("CROSSSLOT", "MOVE q:b 1")
	w.wantPart("CROSSSLOT", "COPY q:b q:b DB 1")
	w.wantPart(":1", "MOVE q:b 2")
	w.wantPart("OK", "SELECT 1")
	servers[0].Pause(t) // the database does not depend on group 1
	w.wantPart("OK", "EVAL", "return redis.call('mset','a',1,'d',2)", "0")
	w.wantPart("2", "GET d")
	w.wantPart(":2", "DBSIZE")
	w.wantPart("$1\r\n0\r\n*2", "SCAN 0")
	w.wantPart("$1", "RANDOMKEY")
	w.wantPart("OK", "FLUSHDB")
}

func TestRulesChangeUnderClients(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 2, Config{})
	before := jobsRule
	before.Slot = 1
	setRules(r, before)
	w, queued, watching, waiting, caching := dialWire(t, r), dialWire(t, r), dialWire(t, r), dialWire(t, r), dialWire(t, r)
	queued.wantPart("OK", "MULTI")
	queued.wantPart("QUEUED", "RPUSH q:a job")
	watching.wantPart("OK", "WATCH q:a")
	waiting.send("BLMOVE q:a q:b LEFT LEFT 0\r\n")
	waitBlockedKeys(t, r, 1)
	caching.do("HELLO", "3")
	caching.wantPart("OK", "CLIENT TRACKING ON")
	caching.wantPart("_", "GET q:c")
	next := func(w *wire, part string) {
		t.Helper()
		w.wantNextPart(part)
	}

	setRules(r, jobsRule)
	next(caching, "q:c")
	caching.wantPart("_", "GET q:c")
	w.wantPart("OK", "SET q:c 1")
	next(caching, "q:c")
	queued.wantPart(":1", "EXEC")
	next(waiting, "job")
	w.wantPart(":1", "LLEN q:b")
	watching.wantPart("OK", "MULTI")
	watching.wantPart("QUEUED", "DEL q:b")
	watching.wantPart("*-1", "EXEC")

	queued.wantPart("OK", "MULTI")
	queued.wantPart("QUEUED", "RENAME q:b q:a")
	waiting.send("BLMOVE q:a q:b LEFT LEFT 0\r\n")
	waitBlockedKeys(t, r, 1)
	setRules(r)
	next(waiting, "CROSSSLOT")
	queued.wantPart("EXECABORT Transaction discarded because of: CROSSSLOT", "EXEC")
}
