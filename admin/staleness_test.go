package admin

import (
	"encoding/json"
	"testing"
	"time"

	"codis/admin/admintest"
	"codis/migrate/probe"
	"codis/raftstore/topology"
)

// queryJSON runs a command and decodes its JSON result.
func queryJSON[T any](t *testing.T, n *node, command string) (v T) {
	t.Helper()
	if err := json.Unmarshal([]byte(send(t, n, "CODIS.JSON "+command).Text()), &v); err != nil {
		t.Fatalf("%s: %v", command, err)
	}
	return v
}

func TestDeadNodeMetricsAreIgnored(t *testing.T) {
	t.Parallel()
	c := newCluster(t, admintest.NewServers())
	ready, rate, errors := true, 7.0, List[ErrorRate]{{Code: "ERR", PerSecond: 7}}
	metrics := Figures{Ready: &ready, OpsPerSecond: &rate, Errors: &errors}
	c.nodes["n1"].ops.cfg.Figures = func() Figures { return metrics }
	c.nodes["n1"].ops.cfg.Reports = func() map[string]Figures { return map[string]Figures{"n2": metrics, "n3": metrics} }
	c.Nodes["n3"].RenewalDelay = time.Minute
	nodes := queryJSON[[]Node](t, c.nodes["n1"], "CODIS.NODES")
	if n := nodes[1]; !*n.Up || n.Ready == nil || !*n.Ready {
		t.Errorf("n2 lives: %+v", n)
	}
	if n := nodes[2]; *n.Up || n.Figures != (Figures{}) {
		t.Errorf("n3 is dead: %+v", n)
	}
	if totals := queryJSON[Overview](t, c.nodes["n1"], "CODIS.INFO").Totals; totals.Nodes != 2 || *totals.OpsPerSecond != 14 || totals.Errors[0].PerSecond != 14 {
		t.Errorf("totals: %+v", totals)
	}
}

func TestSlotsOfDeadMasterAreDown(t *testing.T) {
	t.Parallel()
	servers := admintest.NewServers()
	c := newCluster(t, servers)
	for _, command := range []string{"CODIS.GROUP ADD 1 127.0.0.1:7000", "CODIS.GROUP ADD 2 127.0.0.1:7001", "CODIS.ASSIGN AUTO"} {
		if r := send(t, c.nodes["n1"], command); r.Err() != nil {
			t.Fatal(r.Err())
		}
	}
	servers.List["127.0.0.1:7001"].Health.State = probe.StateDown
	for _, r := range queryJSON[Slots](t, c.nodes["n1"], "CODIS.SLOTS").Ranges {
		if want := *r.Group == 2; r.Down != want {
			t.Errorf("slots of group %d: down %v, want %v", *r.Group, r.Down, want)
		}
	}
}

// TestJobProgress checks that progress never decreases, that a stalled job is reported as blocked, and that implausibly long
// estimates are omitted.
func TestJobProgress(t *testing.T) {
	t.Parallel()
	mover := &fakeMover{}
	ops := &Ops{cfg: Config{Mover: mover}}
	j := topology.Job{ID: 7, State: topology.JobRunning, Progress: topology.JobProgress{SlotsTotal: 100, SlotsDone: 10}}
	last := 0.0
	for i, step := range []struct {
		live    topology.JobProgress
		reason  string
		want    float64
		eta     int64
		blocked bool
	}{
		{topology.JobProgress{Keys: 500, KeysPerSecond: 10, ETA: 50}, "", 0.5, 50, false},
		{topology.JobProgress{Keys: 500, KeysPerSecond: 10, ETA: 150}, "", 0.5, 150, false}, // the estimate of remaining keys has grown
		{topology.JobProgress{Keys: 500, KeysPerSecond: 0.001, ETA: 190_339_631}, "no replica", 0.5, 0, true},
		{topology.JobProgress{Keys: 500, ETA: -1}, "no replica", 0.5, 0, true},
		{topology.JobProgress{Keys: 900, KeysPerSecond: 10, ETA: 10}, "no replica", 0.9, 10, false},
	} {
		mover.live = map[uint64]topology.JobProgress{7: step.live}
		j.Reason = step.reason
		v := ops.jobView(j)
		eta := int64(0)
		if v.ETASeconds != nil {
			eta = *v.ETASeconds
		}
		if *v.Progress != step.want || *v.Progress < last || eta != step.eta || v.Blocked != step.blocked {
			t.Errorf("step %d: progress %v, %d s left, blocked %v; want %v, %d, %v", i, *v.Progress, eta, v.Blocked, step.want, step.eta, step.blocked)
		}
		last = *v.Progress
	}
	j.State = topology.JobCancelled
	if v := ops.jobView(j); *v.Progress != 0.1 || len(ops.progress.reported) != 0 {
		t.Errorf("cancelled: progress %v, remembered %v", *v.Progress, ops.progress.reported)
	}
}
