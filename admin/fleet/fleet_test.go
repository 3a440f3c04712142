package fleet

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/admin/fleet/plan"
	"codis/admin/fleet/supervisor"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/migrate/tasks"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// pair returns a group with its master on node a and its replica on node b. Node c is empty.
func pair() View {
	v := View{State: topology.NewState(), Reports: map[string]supervisor.Report{}, Health: map[string]probe.Health{
		"a:1": {State: probe.StateUp, RunID: "a", Replication: redis.Replication{Role: redis.RoleMaster}},
	}}
	for _, id := range []string{"a", "b", "c"} {
		v.State.Nodes[id] = topology.Node{ID: id, Addr: id + ":9"}
		v.Reports[id] = supervisor.Report{Capacity: 1, Servers: map[string]supervisor.Status{}}
	}
	v.State.Groups[1] = topology.Group{ID: 1, Master: "a:1", Servers: []topology.Server{{Addr: "a:1", RunID: "a"}, {Addr: "b:1", RunID: "b"}}}
	v.State.Fleet = topology.Fleet{Layout: topology.Layout{Replicas: 1}, Servers: []topology.ManagedServer{
		{ID: "a", Node: "a", Addr: "a:1", Group: 1, Phase: topology.ServerMember}, {ID: "b", Node: "b", Addr: "b:1", Group: 1, Phase: topology.ServerMember},
	}}
	return v
}

func TestWhenReplicaIsReplaced(t *testing.T) {
	resptest.Race(t)
	const day = 24 * time.Hour
	for _, tt := range []struct {
		name            string
		state           probe.State
		status          supervisor.Status
		after           time.Duration
		masterRestarted bool
		want            []plan.Action
	}{
		{name: "within the grace period", state: probe.StateDown, after: 9 * time.Minute},
		{name: "after it", state: probe.StateDown, after: 11 * time.Minute, want: []plan.Action{plan.Create}},
		{name: "slow", state: probe.StateDown, status: supervisor.Status{PID: 7}, after: day},
		{name: "loading after a crash", state: probe.StateLoading, status: supervisor.Status{PID: 7, Error: "it exited"}, after: day},
		{name: "wiped", state: probe.StateDown, status: supervisor.Status{Lost: true}, want: []plan.Action{plan.Detach}},
		{name: "possibly the newest copy", state: probe.StateDown, after: day, masterRestarted: true},
	} {
		v, now := pair(), time.Now()
		v.Health["b:1"], v.Reports["b"].Servers["b"] = probe.Health{State: tt.state}, tt.status
		if tt.masterRestarted {
			v.State.Groups[1].Servers[0].RunID = "earlier"
		}
		leader := &term{Controller: &Controller{cfg: Config{Probe: func(...string) {}}}}
		leader.observe(v, now)
		var got []plan.Action
		for _, step := range plan.Next(leader.observe(v, now.Add(tt.after)).cluster()).Steps {
			got = append(got, step.Action)
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: got %v, want %v", tt.name, got, tt.want)
		}
	}
}

func TestRestartIsWithdrawnWithoutRedundancy(t *testing.T) {
	resptest.Race(t)
	for _, tt := range []struct {
		durability, process string
		want                bool
	}{{"0", "b", false}, {"1", "b", true}, {"1", "restarted", false}} {
		v := pair()
		v.State.Settings["durability-replicas"] = tt.durability
		v.State.Fleet.Task = topology.Task{Restarting: "b", RunID: "b"}
		v.Reports["b"].Servers["b"] = supervisor.Status{RunID: tt.process}
		if got := v.restartPostponed(v.State.Fleet.Servers[1]); got != tt.want {
			t.Errorf("%+v: got %v", tt, got)
		}
	}
}

func TestPauseRefusesRequests(t *testing.T) {
	resptest.Race(t)
	v := pair()
	v.State.Settings["server-automation"] = "no"
	for _, r := range []Request{View.Restart, func(v View) (Change, error) { return v.Scale(Scale{}) }, func(v View) (Change, error) { return v.Drain(Drain{Node: "a"}) }} {
		if _, err := r(v); err != errPaused {
			t.Errorf("got %v", err)
		}
	}
}

func TestMayStopQueriesTheGroup(t *testing.T) {
	resptest.Race(t)
	master := resptest.StartRedis(t, "--repl-diskless-sync-delay", "0")
	replica := master.StartReplica(t)
	s, victim := topology.NewState(), topology.ManagedServer{Group: 1, Addr: "127.0.0.1:0"}
	s.Settings["durability-replicas"] = "1"
	s.Groups[1] = topology.Group{ID: 1, Master: master.Addr, Servers: []topology.Server{
		{Addr: master.Addr, RunID: resp.ParseInfo(master.Do(t, "INFO"))["run_id"]}, {Addr: replica.Addr}, {Addr: victim.Addr},
	}}
	refuses := func(m topology.ManagedServer, want string) {
		t.Helper()
		if err := MayStop(t.Context(), s, m); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	resptest.WaitFor(t, "permission", func() bool { return MayStop(t.Context(), s, victim) == nil })
	refuses(topology.ManagedServer{Group: 1, Addr: master.Addr}, "the master")
	replica.Do(t, "REPLICAOF", "NO", "ONE")
	refuses(victim, "not caught up")
	master.Restart(t)
	refuses(victim, "has restarted")
}

func TestSlowStepDelaysOnlyItsGroup(t *testing.T) {
	resptest.Race(t)
	started := []plan.Server{{ID: "a", State: plan.Ready}, {ID: "b", Machine: 1, State: plan.Started}}
	cluster := func() plan.Cluster {
		return plan.Cluster{Machines: make([]plan.Machine, 2), Replicas: 1, Rebalance: true,
			Groups: []plan.Group{{ID: 1, Master: "a", Servers: started}, {ID: 2, Master: "a", Servers: started}}}
	}
	leader := &term{failures: map[task]failure{}, tasks: tasks.New[task](tasks.Config{Tick: time.Hour, Backoff: time.Hour, MaxBackoff: time.Hour})}
	slow := task{Step: plan.Step{Action: plan.Promote, Group: 1}}
	leader.start(t.Context(), slow, func(ctx context.Context) error { <-ctx.Done(); return nil })
	leader.active = leader.tasks.Active()
	if _, steps := leader.plan(cluster()); len(steps) != 2 || steps[0] != slow || steps[1].Group != 2 {
		t.Errorf("got %+v, want the running step and one for group 2", steps)
	}
	started[1].State = plan.Ready
	if _, steps := leader.plan(cluster()); len(steps) != 1 {
		t.Errorf("got %+v, want no rebalance while a step is running", steps)
	}
}

func TestRemovalsKeepClusterUnsettled(t *testing.T) {
	resptest.Race(t)
	v := pair()
	v.State.Fleet.Replicas, v.State.Fleet.Servers = 0, v.State.Fleet.Servers[:1]
	v.Reports["a"].Servers["a"] = supervisor.Status{PID: 7, RunID: "a"}
	if !v.Settled() {
		t.Fatal("a complete cluster is not settled")
	}
	v.State.Fleet.Servers = append(v.State.Fleet.Servers, topology.ManagedServer{ID: "x", Node: "x", Addr: "x:1", Group: 1, Phase: topology.ServerDetached})
	if v.Settled() {
		t.Error("settled while a removed node still has a server")
	}
	v.State.Fleet.Servers[1].Node, v.State.Fleet.Servers[1].Phase = "c", topology.ServerRetired
	v.Reports["c"].Servers["x"] = supervisor.Status{Lost: true, Removed: true}
	if v.Settled() {
		t.Error("settled while a deleted server is still listed")
	}
}
