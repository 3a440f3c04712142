package router

import (
	"testing"
	"time"
)

// TestTrace checks that a trace lists every server that the request used.
func TestTrace(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]struct {
		command string
		servers int
	}{"GET/pipeline=1": {"GET", 1}, "MGET/keys=10": {"MGET", 2}, "MSET/keys=10": {"MSET", 2}} {
		c := benchCases(t)[name]
		l, s := newSinkLoop(t)
		var got []Trace
		l.r.cfg.Clock = func() int64 { return l.now }
		l.r.cfg.Trace = func(one Trace) { got = append(got, one) }
		l.tracer.every, l.now = 1, int64(time.Second)
		round(l, s, c.requests, c.replies)
		l.tracer.deliver(l.r)
		if len(got) != 1 || got[0].Command != want.command || len(got[0].Servers) != want.servers {
			t.Errorf("%s: %+v, want one trace with %d servers", name, got, want.servers)
		}
	}
}
