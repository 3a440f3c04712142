package fleet

import (
	"slices"
	"testing"
	"time"

	"codis/admin/fleet/plan"
	"codis/admin/fleet/supervisor"
	"codis/migrate/probe"
	"codis/router/resp/resptest"
)

func TestReplicaOnFullDiskIsReplaced(t *testing.T) {
	resptest.Race(t)
	v, now := pair(), time.Now()
	v.Health["b:1"] = probe.Health{State: probe.StateSyncing, RunID: "restarted"}
	v.Reports["b"] = supervisor.Report{Capacity: 1, DiskFull: true, Servers: map[string]supervisor.Status{"b": {PID: 7}}}
	leader := &term{Controller: &Controller{cfg: Config{Probe: func(...string) {}}}}
	if got := plan.Next(leader.observe(v, now).cluster()).Steps; got != nil {
		t.Errorf("within the grace period: got %v", got)
	}
	want := []plan.Step{{Action: plan.Create, Group: 1, Machine: 2}}
	if got := plan.Next(leader.observe(v, now.Add(11*time.Minute)).cluster()).Steps; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
