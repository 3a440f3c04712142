package failover

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/raftstore/topology/topologytest"
)

// largeCluster returns a healthy cluster of 100 groups with two servers each.
func largeCluster(tb testing.TB) (*topology.State, map[string]probe.Health) {
	m := &memory{Memory: topologytest.New(tb)}
	seen := map[string]probe.Health{}
	now := time.Now()
	for id := 1; id <= 100; id++ {
		master, replica := fmt.Sprintf("10.0.0.%d:6379", id), fmt.Sprintf("10.0.1.%d:6379", id)
		history := fmt.Sprint("history", id)
		m.Must(topology.GroupAdd{ID: id, Servers: []topology.Server{{Addr: master, Version: "7.0.15", RunID: master, ReplID: history}, {Addr: replica, Version: "7.0.15", RunID: replica, ReplID: history}}})
		caps := redis.Capabilities{Version: "7.0.15", Product: "redis", Settings: redis.Settings{Known: true, Databases: 16}}
		seen[master] = probe.Health{Addr: master, State: probe.StateUp, RunID: master, At: now, Capabilities: caps, Replication: redis.Replication{Role: redis.RoleMaster, ReplID: history}}
		seen[replica] = probe.Health{Addr: replica, State: probe.StateUp, RunID: replica, At: now, Capabilities: caps, Follows: master,
			Replication: redis.Replication{Role: redis.RoleReplica, ReplID: history, LinkUp: true, MasterAddr: master, Priority: 100}}
	}
	plan, err := topology.PlanAssignAuto(m.State())
	if err != nil {
		tb.Fatal(err)
	}
	m.Must(topology.SlotsAssign{Ranges: plan})
	return m.State(), seen
}

// BenchmarkDecide measures one round of decisions for a healthy cluster.
func BenchmarkDecide(b *testing.B) {
	s, seen := largeCluster(b)
	o := view{seen: seen, reports: reports{masters: masters(s), poll: probe.Poll{Voters: 3, Votes: []probe.Vote{{Node: "n1"}, {Node: "n2"}, {Node: "n3"}}}}, now: time.Now()}
	b.ReportAllocs()
	for b.Loop() {
		for _, g := range s.Groups {
			decide(s, g, o)
		}
	}
}

func TestOnlyAffectedGroupsAreWoken(t *testing.T) {
	s, seen := largeCluster(t)
	last, master := inputs{s, seen, &reports{}}, s.Groups[7].Master
	for name, tt := range map[string]struct {
		change func(*inputs)
		want   int
	}{
		"unrelated state": {func(in *inputs) { in.state.Epoch++ }, 0},
		"setting":         {func(in *inputs) { in.state.Settings = topology.Settings{"failover": "no"} }, len(s.Groups)},
		"group":           {func(in *inputs) { g := s.Groups[7]; g.Diverged = []string{"x"}; in.state.Groups[7] = g }, 1},
		"probe":           {func(in *inputs) { in.seen[master] = probe.Health{Failures: 1} }, 1},
		"vote":            {func(in *inputs) { in.poll.Votes = []probe.Vote{{Down: []probe.Down{{Addr: master}}}} }, 1},
	} {
		state := *s
		state.Groups = maps.Clone(s.Groups)
		now, woken := inputs{&state, maps.Clone(seen), &reports{}}, 0
		tt.change(&now)
		for id := range s.Groups {
			if now.changed(last, id) {
				woken++
			}
		}
		if woken != tt.want {
			t.Errorf("%s: %d groups were woken, want %d", name, woken, tt.want)
		}
	}
}

// TestSynchronizedReplicaTriggersHeartbeat checks that a heartbeat is written as soon as a replica is in sync. Without it, the
// newer AOF cannot be determined after both servers restart.
func TestSynchronizedReplicaTriggersHeartbeat(t *testing.T) {
	s, seen := largeCluster(t)
	g := s.Groups[1]
	input := func() any {
		actions, _ := decide(s, g, view{seen: seen, now: time.Now()})
		return actions[slices.IndexFunc(actions, func(a action) bool { return a.step == stepHeartbeat })].input
	}
	before, replica := input(), seen[g.Servers[1].Addr]
	if input() != before {
		t.Error("the input changed without a cause")
	}
	replica.Synced = time.Now()
	if seen[replica.Addr] = replica; input() == before {
		t.Error("the input did not change")
	}
}
