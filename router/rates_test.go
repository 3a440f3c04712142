package router

import (
	"slices"
	"testing"

	"codis/router/resp/resptest"
)

// TestFigures checks that the rates rise under load and fall to zero afterwards.
func TestFigures(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 2, Config{Loops: 2})
	if got := r.Figures(); got.OpsPerSecond != 0 || got.P99 != 0 || got.Clients != 0 {
		t.Errorf("rates before the first request: %+v", got)
	}
	w := dialWire(t, r)
	w.wantReply("+OK\r\n", "SET", "a", "x")
	resptest.WaitFor(t, "the rates of requests and errors", func() bool {
		w.do("GET", "a")
		w.do("INCR", "a") // an error
		got := r.Figures()
		return got.OpsPerSecond > 0 && got.ErrorsPerSecond > 0 && got.OpsPerSecond > got.ErrorsPerSecond &&
			got.P50 > 0 && got.P99 >= got.P50
	})
	got := r.Figures()
	if len(got.Errors) != 1 || got.Errors[0].Code != "ERR" || got.Errors[0].Server == "" || got.Errors[0].PerSecond != got.ErrorsPerSecond {
		t.Errorf("errors: %+v", got.Errors)
	}
	resptest.WaitFor(t, "an error of the node itself", func() bool {
		w.do("SELECT", "no")
		return slices.ContainsFunc(r.Figures().Errors, func(e ErrorRate) bool { return e.Server == "" && e.Code == "ERR" })
	})
	if got.Clients != 1 || got.MemoryBytes <= 0 || got.Uptime <= 0 {
		t.Errorf("clients, memory, uptime: %+v", got)
	}
	resptest.WaitFor(t, "the rates of a quiet node", func() bool {
		got := r.Figures()
		return got.OpsPerSecond == 0 && got.ErrorsPerSecond == 0 && got.P99 == 0
	})
}
