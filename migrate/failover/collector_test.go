package failover

import (
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"codis/migrate/fence"
	"codis/migrate/probe"
	"codis/migrate/probe/probetest"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
	"codis/testdata/metricstest"
)

// gathered returns a registry's samples, keyed by metric name and label values.
func gathered(t *testing.T, registry *prometheus.Registry) map[string]float64 {
	t.Helper()
	got := map[string]float64{}
	for name, m := range metricstest.Gather(t, registry) {
		got[name] = m.GetGauge().GetValue() + m.GetCounter().GetValue()
	}
	return got
}

func TestCollector(t *testing.T) {
	t.Parallel()
	m := resptest.StartRedis(t)
	m.Do(t, "MSET", "one", "1", fence.GroupKey, "5")
	r := m.StartReplica(t)
	rogue := resptest.StartRedis(t)
	p := probetest.New(t, probetest.Quick(), targetOf(m), targetOf(r), targetOf(rogue))
	replid := probetest.WaitState(t, p, m.Addr, probe.StateUp).ReplID
	s := topology.NewState()
	s.Groups[7] = topology.Group{
		ID: 7, Master: m.Addr, Servers: []topology.Server{{Addr: m.Addr, ReplID: replid}, {Addr: r.Addr}, {Addr: rogue.Addr}, {Addr: "127.0.0.1:1"}},
		Promoted: 5, FailoverAt: 4000, Forks: make([]topology.Fork, 2),
		Promotion: &topology.Promotion{At: time.Now().Add(-time.Minute).UnixMilli()},
	}
	s.Slots[9] = topology.Slot{Phase: topology.PhaseServing, Group: 7}
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(NewCollector(p, func() *topology.State { return s }))
	probetest.WaitState(t, p, rogue.Addr, probe.StateUp)

	var got map[string]float64
	resptest.WaitFor(t, "a lag", func() bool { // the lag is unknown until both servers have recent probes
		got = gathered(t, registry)
		_, known := got["codis_server_lag_bytes 7 "+r.Addr]
		return known
	})
	for name, want := range map[string]float64{
		"codis_server_up 7 " + m.Addr: 1, "codis_server_up 7 " + r.Addr: 1, "codis_server_up 7 127.0.0.1:1": 0,
		"codis_server_master 7 " + m.Addr: 1, "codis_server_master 7 " + r.Addr: 0,
		"codis_server_role_wrong 7 " + m.Addr: 0, "codis_server_role_wrong 7 " + r.Addr: 0, "codis_server_role_wrong 7 " + rogue.Addr: 1,
		"codis_server_link_up 7 " + r.Addr: 1, "codis_server_down 7 " + m.Addr: 0,
		"codis_server_keys 7 " + m.Addr: 1,
		"codis_group_master_up 7":       1, "codis_group_replicas_in_sync 7": 1, "codis_group_slots 7": 1, "codis_group_turned_epoch 7": 5,
		"codis_group_last_failover_timestamp_seconds 7": 4, "codis_group_unmeasured_losses 7": 2,
	} {
		if v, ok := got[name]; !ok || v != want {
			t.Errorf("%s: got %v (%v), want %v", name, v, ok, want)
		}
	}
	if promotion := got["codis_group_turn_seconds 7"]; promotion < 60 || promotion > 600 {
		t.Errorf("the promotion has been in progress for %v s", promotion)
	}
	for _, name := range []string{"codis_server_memory_bytes 7 " + m.Addr, "codis_server_persistent 7 " + m.Addr,
		"codis_server_memory_limit_bytes 7 " + m.Addr, "codis_server_evicted_keys_total 7 " + m.Addr, "codis_server_cpu_seconds_total 7 " + m.Addr, "codis_server_clients 7 " + m.Addr, "codis_group_failover_possible 7"} {
		if _, ok := got[name]; !ok {
			t.Errorf("there is no %s", name)
		}
	}
	if _, ok := got["codis_server_silent_seconds 7 127.0.0.1:1"]; ok {
		t.Error("a server that never answered has a time of its last answer")
	}

	m.Kill()
	probetest.WaitState(t, p, m.Addr, probe.StateDown)
	got = gathered(t, registry)
	if got["codis_group_master_up 7"] != 0 || got["codis_server_down 7 "+m.Addr] != 1 || got["codis_server_silent_seconds 7 "+m.Addr] <= 0 {
		t.Errorf("the killed master: %v", got)
	}
	r.Kill()
	probetest.WaitState(t, p, r.Addr, probe.StateDown)
	got = gathered(t, registry)
	for name := range strings.FieldsSeq("memory_bytes memory_limit_bytes ops_per_second clients keys cpu_seconds_total evicted_keys_total persistent lag_bytes") {
		for _, addr := range []string{m.Addr, r.Addr} {
			if v, ok := got["codis_server_"+name+" 7 "+addr]; ok {
				t.Errorf("the killed server %s has %s %v", addr, name, v)
			}
		}
	}
	if v, ok := got["codis_server_link_up 7 "+r.Addr]; !ok || v != 0 {
		t.Errorf("the killed replica's link: got %v (%v), want 0", v, ok)
	}
}
