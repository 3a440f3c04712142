package router

import (
	"fmt"
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/resp/resptest"
)

// suggested returns the suggestions for what a router has observed.
func suggested(t *testing.T, r *Router) string {
	return fmt.Sprint(affinity.Suggest(topology.NewState(), r.Affinities(t.Context())))
}

func TestOneGroupSpansSlots(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 1, Config{}, "colocate", "suggest")
	p := &pair{t, dialWire(t, r), dialAddr(t, resptest.StartRedis(t).Addr)}
	for line := range strings.SplitSeq("RPUSH l:a 1 2;BLMOVE l:a l:b LEFT LEFT 0;MSETNX s:1 x s:2 y;SORT l:a GET s:*;"+
		"WATCH w:a;WATCH w:b;SET w:b 1;MULTI;SET x:a 1;EXEC;WATCH w:a;MULTI;INCR x:a;MGET x:a x:b;EXEC", ";") {
		p.same(strings.Fields(line)...)
	}
	if got := suggested(t, r); !strings.Contains(got, "PREFIX l: PREFIX s:") || !strings.Contains(got, "PREFIX w: PREFIX x:") {
		t.Errorf("suggested %s", got)
	}
}

func TestCutoverWaitsForCrossSlotRequests(t *testing.T) {
	t.Parallel()
	m := newMover(t, Config{})
	sole := *m.state
	for i := range sole.Slots {
		sole.Slots[i].Group = 1
	}
	m.state = &sole
	m.apply(topology.SettingSet{Name: "script-keys", Value: "allow"})
	w, late, queued, moving := dialWire(t, m.r), dialWire(t, m.r), dialWire(t, m.r), m.keys(1, "k")[0]
	w.wantPart("OK", "SET a 1")
	queued.wantPart("OK", "MULTI")
	queued.wantPart("QUEUED", "MSET a 1 "+moving+" 2")
	m.servers[0].Pause(t)
	w.send("RENAME a " + moving + "\r\n")
	waitInflight(t, m.r, 1)
	m.hold()
	late.send("RENAME a " + moving + "\r\n")
	m.wantUnacked("a request that spans slots is in flight")
	m.servers[0].Continue(t)
	m.waitAcked()
	late.wantNoReply()
	m.apply(topology.SlotsSwitch{Job: m.job, Epoch: m.epoch})
	if got := w.read() + late.read(); !strings.HasPrefix(got, "+OK\r\n-CROSSSLOT") {
		t.Errorf("got %q", got)
	}
	queued.wantPart("CROSSSLOT", "EXEC")
}

func TestSplitCommandsInTransaction(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 2, Config{}, "transactions", "one-slot")
	p := &pair{t, dialWire(t, r), dialAddr(t, resptest.StartRedis(t).Addr)}
	p.same("MULTI")
	p.routed.wantPart("run CODIS.CONFIG SET transactions batch", "MGET a b c d")
	p.same("DISCARD")
	changeState(r, func(s *topology.State) { *s = *withSettings(t, s, "transactions", "split") })
	for line := range strings.SplitSeq("MULTI;MSET a 1 b 2 c 3 d 4 a 5;PING;MGET d x a b a;SELECT 1;MGET a d;SELECT 0;EXISTS a a d;EXEC;"+
		"WATCH a;MULTI;DEL a b x d;MGET a b c d;EXEC;MGET a b c d", ";") {
		p.same(strings.Fields(line)...)
	}
}

// A BullMQ flow is one transaction with a script for each queue.
func TestRefusedTransactionNeedsOneRule(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 2, Config{})
	w := dialWire(t, r)
	w.wantPart("OK", "MULTI")
	w.wantPart("CROSSSLOT", "EVAL s 2 bull:parent:id bull:parent:meta")
	w.wantPart("run CODIS.COLOCATE ADD bull PREFIX bull:\r", "EVAL s 2 bull:child:id bull:child:meta")
}
