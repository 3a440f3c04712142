package node

import (
	"testing"

	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

func TestReplicasAboutToStopServeNoReads(t *testing.T) {
	s, seen := topology.NewState(), map[string]probe.Health{}
	g := topology.Group{ID: 1, Master: "master:1"}
	for _, id := range []string{"master", "drained", "restarting", "other"} {
		addr := id + ":1"
		g.Servers = append(g.Servers, topology.Server{Addr: addr})
		s.Fleet.Servers = append(s.Fleet.Servers, topology.ManagedServer{ID: id, Node: id, Addr: addr, Group: 1, Phase: topology.ServerMember})
		seen[addr] = probe.Health{State: probe.StateUp, Follows: g.Master, Replication: redis.Replication{Role: redis.RoleReplica, LinkUp: true}}
	}
	s.Groups[1], seen[g.Master] = g, probe.Health{State: probe.StateUp}
	s.Fleet.Drains, s.Fleet.Task.Restarting = map[string]topology.Drain{"master": {}, "drained": {}}, "restarting"
	for addr, want := range map[string]bool{"master:1": true, "drained:1": false, "restarting:1": false, "other:1": true} {
		if got := healthForRouter(s, seen)[addr].Usable; got != want {
			t.Errorf("%s: usable is %v", addr, got)
		}
	}
}
