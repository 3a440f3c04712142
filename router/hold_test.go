package router

import (
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestPauseMetrics covers a request that is paused and then fails with TRYAGAIN.
func TestPauseMetrics(t *testing.T) {
	t.Parallel()
	m := newMover(t, Config{})
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(m.r.Collector())
	key := m.keys(1, "k")[0]
	m.servers[0].Do(t, "SET", key, "1")
	w := dialWire(t, m.r)
	m.hold()
	w.send("GET " + key + "\r\n")
	resptest.WaitFor(t, "a request waits", func() bool {
		now := gatherMetrics(t, registry)
		return now["codis_held_requests"].GetGauge().GetValue() == 1 && now["codis_clients held"].GetGauge().GetValue() == 1 &&
			now["codis_holds"].GetGauge().GetValue() == 1
	})
	time.Sleep(20 * time.Millisecond) // exceed the deadline that is set next
	m.apply(topology.SettingSet{Name: "hold-deadline", Value: "10ms"})
	w.wantNextPrefix("-TRYAGAIN")
	m.apply(topology.SlotsRelease{Job: m.job, Epoch: m.epoch})
	w.wantReply("$1\r\n1\r\n", "GET", key)
	now := gatherMetrics(t, registry)
	for name, want := range map[string]float64{
		"codis_held_requests_total": 1, "codis_hold_refused_requests_total deadline": 1, "codis_hold_refused_requests_total queue_full": 0,
	} {
		if got := now[name].GetCounter(); got == nil || got.GetValue() != want {
			t.Errorf("%s: got %v, want %v", name, got, want)
		}
	}
	for name, want := range map[string]uint64{"codis_hold_seconds": 1, "codis_request_wait_seconds": 1} {
		if got := now[name].GetHistogram().GetSampleCount(); got != want {
			t.Errorf("%s: got %d, want %d", name, got, want)
		}
	}
}
