package fleet

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"codis/admin/fleet/supervisor"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// shortStandby returns pair with an in-sync replica, and a standby whose only node has no room.
func shortStandby() View {
	v := pair()
	v.State.Format, v.State.Sites = topology.StateFormat, topology.Sites{Primary: "east", Standby: "west"}
	for id, n := range v.State.Nodes {
		n.Site = "east"
		v.State.Nodes[id] = n
	}
	for i := range v.State.Groups[1].Servers {
		v.State.Groups[1].Servers[i].Site = "east"
	}
	replica := probe.Health{State: probe.StateUp, RunID: "b", Follows: "a:1"}
	replica.Role, replica.LinkUp = redis.RoleReplica, true
	v.Health["b:1"] = replica
	v.State.Nodes["w"], v.Reports["w"] = topology.Node{ID: "w", Addr: "w:9", Site: "west"}, supervisor.Report{Capacity: 1, Problem: "its disk is full"}
	return v
}

func TestShortageAtTheStandbyBlocksOnlyNewGroups(t *testing.T) {
	resptest.Race(t)
	v := shortStandby()
	if _, err := v.Drain(Drain{Node: "a"}); err != nil {
		t.Errorf("drain: %v", err)
	}
	if _, err := v.Scale(Scale{Replicas: new(2)}); err != nil {
		t.Errorf("more replicas: %v", err)
	}
	if _, err := v.Scale(Scale{Groups: 2, Replicas: new(0)}); !strings.Contains(fmt.Sprint(err), "site west has no room") {
		t.Errorf("more groups: got %v, want a refusal", err)
	}
}

func TestScaleDoesNotDependOnTheStandby(t *testing.T) {
	resptest.Race(t)
	for kind, depends := range map[topology.TaskKind]bool{topology.TaskScale: false, topology.TaskRestart: true} {
		v, leader, now := shortStandby(), &term{}, time.Now()
		v.State.Fleet.Task = topology.Task{Kind: kind, State: topology.JobRunning}
		if !v.failsTask("east") || v.failsTask("west") != depends {
			t.Errorf("%s: got a failure for east=%t and west=%t", kind, v.failsTask("east"), v.failsTask("west"))
		}
		early, late := leader.outlastsStandby(v, v.cluster(), nil, now), leader.outlastsStandby(v, v.cluster(), nil, now.Add(2*standbyGrace))
		if early || late == depends {
			t.Errorf("%s: got done=%t at first, and %t after the grace period", kind, early, late)
		}
	}
}

func TestInterruptedPromotionCanBeUndone(t *testing.T) {
	resptest.Race(t)
	v := shortStandby()
	delete(v.Reports, "w")
	if _, err := WithSites("east", "west")(v); err == nil {
		t.Error("an unreachable site became the standby")
	}
	v.State.Sites = topology.Sites{Primary: "west", Standby: "east"}
	if _, err := WithSites("east", "west")(v); err != nil {
		t.Error(err)
	}
}
