package raftstore

import (
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"codis/router/resp/resptest"
	"codis/testdata/metricstest"
)

func TestCollector(t *testing.T) {
	t.Parallel()
	n := newCluster(t, 1)[0]
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(n.Collector())
	n.Acked(n.State().Epoch) // required for a lease
	resptest.WaitFor(t, "a lease", func() bool { return n.LeaseUntil() > n.now() })
	// Raft's observations arrive asynchronously.
	resptest.WaitFor(t, "the leader to be counted", func() bool {
		return metricstest.Gather(t, registry)["codis_raft_leader_changes_total"].GetCounter().GetValue() >= 1
	})
	got := metricstest.Gather(t, registry)
	for name, want := range map[string]float64{
		"is_leader": 1, "has_leader": 1, "voters": 1, "nodes": 1, "nonvoters": 0, "joined": 1, "failed": 0,
		"unreachable_nodes": 0, "unleased_nodes": 0, "last_contact_seconds": 0,
	} {
		if m := got["codis_raft_"+name].GetGauge(); m == nil || m.GetValue() != want {
			t.Errorf("%s: got %v, want %v", name, m, want)
		}
	}
	for _, name := range []string{"table_epoch", "lease_seconds", "lease_age_seconds", "term", "commit_index", "log_entries", "log_bytes", "disk_bytes"} {
		if got["codis_raft_"+name].GetGauge().GetValue() <= 0 {
			t.Errorf("%s: %v", name, got["codis_raft_"+name])
		}
	}
	for _, kind := range []string{"change", "lease"} {
		resptest.WaitFor(t, "a measured commit of kind "+kind, func() bool {
			return metricstest.Gather(t, registry)["codis_raft_commit_seconds "+kind].GetHistogram().GetSampleCount() > 0
		})
	}
}

// TestAppliedCatchesUp checks that no-op entries, which bypass the FSM, do not appear as replication lag.
func TestAppliedCatchesUp(t *testing.T) {
	t.Parallel()
	n := newCluster(t, 1)[0]
	for range 3 {
		if err := n.proposer.commitEntry(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	resptest.WaitFor(t, "all is applied", func() bool {
		s := n.Status()
		return s.AppliedIndex == s.CommitIndex && s.AppliedIndex > n.table.applied.Load()
	})
	n.fsm.busy.Store(true)
	if s := n.Status(); s.AppliedIndex >= s.CommitIndex {
		t.Errorf("an FSM that is busy has applied %d of %d", s.AppliedIndex, s.CommitIndex)
	}
}
