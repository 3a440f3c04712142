package outage

import (
	"slices"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/testdata/chaos/driver"
)

// first returns the first n writes of a client that sends ten per second.
func first(n int) writes {
	w := writes{}
	for i := range n {
		w[i] = time.UnixMilli(int64(i) * 100)
	}
	return w
}

func TestJudge(t *testing.T) {
	tests := map[string]struct {
		change func(e *evidence, master, other *survivor)
		want   []driver.Kind
	}{
		"unavoidable loss":     {func(e *evidence, m, o *survivor) {}, nil},
		"newer copy discarded": {func(e *evidence, m, o *survivor) { o.has = first(91) }, []driver.Kind{Lost}},
		"ordinary failover":    {func(e *evidence, m, o *survivor) { o.has, m.live, e.kept = first(100), true, first(100) }, nil},
		"failover, no copy":    {func(e *evidence, m, o *survivor) { o.has, m.live = first(100), true }, []driver.Kind{NotKept}},
		"failover, short copy": {func(e *evidence, m, o *survivor) { o.has, m.live, e.kept = first(100), true, first(99) }, []driver.Kind{NotKept}},
		"copy is no excuse":    {func(e *evidence, m, o *survivor) { o.has, e.kept = first(100), first(100) }, []driver.Kind{Lost}},
		"durable failover":     {func(e *evidence, m, o *survivor) { e.durable, m.live = true, true }, []driver.Kind{Lost}},
		"live replica wiped":   {func(e *evidence, m, o *survivor) { o.has, o.live = first(100), true }, []driver.Kind{Lost}},
		"write after crash":    {func(e *evidence, m, o *survivor) { e.crashedAt = e.acknowledged[98] }, []driver.Kind{Lost}},
		"report too low":       {func(e *evidence, m, o *survivor) { e.reported = 9 }, []driver.Kind{Underreported}},
		"no report":            {func(e *evidence, m, o *survivor) { e.reported = notMentioned }, []driver.Kind{Unreported}},
		"silent rollback":      {func(e *evidence, m, o *survivor) { o.has, o.selfSyncing = first(100), true }, []driver.Kind{Unreported}},
		"reported rollback":    {func(e *evidence, m, o *survivor) { o.has, o.selfSyncing, e.rollbackAlert = first(100), true, true }, nil},
		"alert is no excuse":   {func(e *evidence, m, o *survivor) { o.has, e.rollbackAlert = first(100), true }, []driver.Kind{Lost}},
		"operator's choice":    {func(e *evidence, m, o *survivor) { o.has, e.givenUp, e.kept = first(100), e.lost(), e.lost() }, nil},
		"forced, no copy":      {func(e *evidence, m, o *survivor) { o.has, e.givenUp = first(100), e.lost() }, []driver.Kind{NotKept}},
		"diverged promoted":    {func(e *evidence, m, o *survivor) { m.live, m.diverged = true, true }, []driver.Kind{BadPromotion}},
	}
	for name, test := range tests {
		e := evidence{crashedAt: time.Unix(10, 0), acknowledged: first(100), master: "a", final: first(90), reported: 10,
			survivors: []survivor{{name: "a", has: first(90)}, {name: "b", has: first(50)}}}
		test.change(&e, &e.survivors[0], &e.survivors[1])
		if got := e.judge(); !slices.EqualFunc(got, test.want, func(f driver.Finding, k driver.Kind) bool { return f.Kind == k }) {
			t.Errorf("%s: got %v, want %v", name, got, test.want)
		}
	}
}

func TestAmbiguity(t *testing.T) {
	tests := map[string]struct {
		other survivor
		want  bool
	}{
		"equal":             {survivor{has: first(100)}, false},
		"empty":             {survivor{}, false},
		"clearly older":     {survivor{has: first(50)}, false},
		"slightly older":    {survivor{has: first(95)}, true},
		"live replica":      {survivor{has: first(95), live: true}, false},
		"conflicting":       {survivor{has: first(200).without(first(1))}, true},
		"newest diverged":   {survivor{has: first(200), diverged: true}, true},
		"newest self-syncs": {survivor{has: first(200), selfSyncing: true}, true},
	}
	for name, test := range tests {
		e := evidence{survivors: []survivor{{has: first(100)}, test.other}}
		if got := e.ambiguity(); (got != "") != test.want {
			t.Errorf("%s: got %q, want ambiguous=%t", name, got, test.want)
		}
	}
}

// TestReportedLoss takes its texts from the product, so that rewording them cannot disable the check unnoticed.
func TestReportedLoss(t *testing.T) {
	const subject = "group 1: promotion 20"
	bound := func(b topology.Bound) string { return subject + ": " + b.String() }
	loss := func(l topology.Loss) string { return subject + " lost " + l.String() }
	seven := bound(topology.Bound{Nodes: 3, Writes: 7})
	tests := map[string]struct {
		texts []string
		want  int
	}{
		"no loss":           {[]string{bound(topology.Bound{Nodes: 3})}, 0},
		"unreachable node":  {[]string{bound(topology.Bound{Nodes: 2, Silent: 1, Writes: 7})}, unbounded},
		"unknown":           {[]string{loss(topology.Loss{Bytes: -1})}, unbounded},
		"bounded":           {[]string{seven, loss(topology.Loss{Bytes: -1})}, 7},
		"counted":           {[]string{seven, loss(topology.Loss{Bytes: 90, Writes: &topology.LostWrites{Writes: 2}})}, 2},
		"zero bytes":        {[]string{seven, loss(topology.Loss{})}, 0},
		"two promotions":    {[]string{seven, "group 1: promotion 21: at most 3 answered writes are lost"}, 10},
		"another group":     {[]string{"group 11: promotion 20 lost 5 bytes"}, notMentioned},
		"before the outage": {[]string{"group 1: promotion 9 lost 5 bytes"}, notMentioned},
	}
	for name, test := range tests {
		var history []entry
		for i, text := range test.texts {
			history = append(history, entry{epoch: int64(30 + i), text: text})
		}
		if got := reportedLoss(history, 1, 10); got != test.want {
			t.Errorf("%s: got %d, want %d", name, got, test.want)
		}
	}
}
