package fleet

import (
	"testing"

	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

func TestStopRisk(t *testing.T) {
	resptest.Race(t)
	for _, tt := range []struct {
		name   string
		change func(v View)
		// want lists the nodes that must stay up.
		want string
	}{
		{"in sync", func(View) {}, ""},
		{"the replica is down", func(v View) { v.Health["b:1"] = probe.Health{State: probe.StateDown} }, "a"},
		{"the replica is syncing", func(v View) { v.Health["b:1"] = probe.Health{State: probe.StateSyncing} }, "a"},
		{"the replica's node is drained", func(v View) { v.State.Fleet.Drains = map[string]topology.Drain{"b": {}} }, "a"},
		{"the replica is missing", func(v View) { v.State.Fleet.Servers = v.State.Fleet.Servers[:1] }, "a"},
		{"no replicas by design", func(v View) { v.State.Fleet.Servers, v.State.Fleet.Replicas = v.State.Fleet.Servers[:1], 0 }, ""},
		{"no spare replica by design", func(v View) { v.State.Settings["durability-replicas"] = "1" }, ""},
		{"one of two replicas is missing", func(v View) { v.State.Fleet.Replicas = 2 }, ""},
		{"writes need the remaining replica", func(v View) { v.State.Fleet.Replicas, v.State.Settings["durability-replicas"] = 2, "1" }, "ab"},
		{"a remote replica neither helps nor is needed", func(v View) {
			v.State.Fleet.Replicas, v.State.Settings["durability-replicas"] = 2, "1"
			v.State.Groups[1].Servers[0].Site, v.State.Groups[1].Servers[1].Site = "east", "west"
		}, "a"},
		{"the master is down", func(v View) {
			v.Health["a:1"], v.Health["b:1"] = probe.Health{State: probe.StateDown}, probe.Health{State: probe.StateUp}
		}, "b"},
	} {
		v, got := pair(), ""
		v.Health["b:1"] = probe.Health{State: probe.StateUp, RunID: "b", Follows: "a:1", Replication: redis.Replication{Role: redis.RoleReplica, LinkUp: true}}
		tt.change(v)
		for _, node := range []string{"a", "b", "c"} {
			if v.StopRisk(node) != "" {
				got += node
			}
		}
		if got != tt.want {
			t.Errorf("%s: %q must stay up, want %q", tt.name, got, tt.want)
		}
	}
}
