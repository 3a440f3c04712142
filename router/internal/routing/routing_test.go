package routing

import (
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"

	"codis/raftstore/topology"
)

// twoGroups returns a state in which group 2 owns slot 1 and group 1 owns the rest. The targets have the indexes a=0, b=1, c=2
// (group 1) and d=3 (group 2).
func twoGroups() *topology.State {
	s := topology.NewState()
	s.Groups[1] = topology.Group{ID: 1, Master: "a:1", Servers: []topology.Server{{Addr: "a:1"}, {Addr: "b:1", Zone: "east"}, {Addr: "c:1", Zone: "east"}}}
	s.Groups[2] = topology.Group{ID: 2, Master: "d:1", Servers: []topology.Server{{Addr: "d:1"}}}
	for i := range s.Slots {
		s.Slots[i] = topology.Slot{Phase: topology.PhaseServing, Group: 1}
	}
	s.Slots[1].Group = 2
	return s
}

func promote(s *topology.State, kind topology.PromotionKind) {
	g := s.Groups[1]
	g.Promotion = &topology.Promotion{Epoch: 7, Kind: kind, From: "a:1", To: "b:1"}
	s.Groups[1] = g
}

func startBatch(s *topology.State) {
	s.Jobs[1] = topology.Job{Batches: []topology.Batch{{Ranges: []topology.SlotMove{{From: 1, To: 2}}}}}
}

func describeSlot(t *Table, slot int) string {
	hold, held := t.Holds[slot]
	switch route := t.Slots[slot]; {
	case route != nil && !held:
		return t.Targets[route.Master].Addr
	case route == nil && held:
		return fmt.Sprintf("held %d>%d since %d", hold.From.Group, hold.To.Group, hold.Since)
	case route == nil:
		return "none"
	}
	return "both routed and held"
}

func TestSlotRoutes(t *testing.T) {
	t.Parallel()
	holding := topology.Slot{Phase: topology.PhaseHolding, Group: 1, Target: 2, Epoch: 5}
	for _, tt := range []struct {
		name          string
		change        func(*topology.State)
		routes        [3]string // of slot 0, slot 1 and cross-slot requests
		owners, mixed []int
		role          Role // of a:1
	}{
		{"two groups", func(*topology.State) {}, [3]string{"a:1", "d:1", "none"}, []int{0, 3}, nil, RoleMaster},
		{"one group", func(s *topology.State) { s.Slots[1].Group = 1 }, [3]string{"a:1", "a:1", "a:1"}, []int{0}, nil, RoleMaster},
		{"unassigned", func(s *topology.State) { s.Slots[1] = topology.Slot{} }, [3]string{"a:1", "none", "none"}, []int{0}, nil, RoleMaster},
		{"copying", startBatch, [3]string{"a:1", "d:1", "none"}, []int{0, 3}, []int{0, 3}, RoleMaster},
		{"first cutover", func(s *topology.State) { s.Slots[1] = holding }, [3]string{"a:1", "held 1>2 since 5", "none"}, []int{0, 3}, nil, RoleMaster},
		{"switchover", func(s *topology.State) { promote(s, topology.PromotionSwitchover) }, [3]string{"held 1>1 since 7", "d:1", "none"}, []int{0, 3}, nil, RoleMaster},
		{"failover", func(s *topology.State) { promote(s, topology.PromotionFailover) }, [3]string{"held 1>1 since 7", "d:1", "none"}, []int{0, 3}, nil, RoleAbandoned},
	} {
		s := twoGroups()
		tt.change(s)
		table := NewTable(s, nil, Location{})
		routes := [3]string{describeSlot(table, 0), describeSlot(table, 1), describeSlot(table, topology.SlotCount)}
		if routes != tt.routes || !slices.Equal(table.Owners, tt.owners) || !slices.Equal(table.Mixed, tt.mixed) || table.Roles[0] != tt.role {
			t.Errorf("%s: routes %q, owners %v, mixed %v, role %d; want %q, %v, %v, %d",
				tt.name, routes, table.Owners, table.Mixed, table.Roles[0], tt.routes, tt.owners, tt.mixed, tt.role)
		}
		for i, slot := range s.Slots {
			if got := table.GroupOf(i); got != slot.Group {
				t.Fatalf("%s: GroupOf(%d) = %d, want %d", tt.name, i, got, slot.Group)
			}
		}
		if same := SameRoutes(twoGroups(), s); same != (tt.name == "two groups") {
			t.Errorf("%s: SameRoutes = %v", tt.name, same)
		}
	}
}

func TestSameRoutesIgnoresOnlyProgress(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*topology.State){
		"progress": func(s *topology.State) { s.Epoch++; s.Jobs[1] = topology.Job{} },
		"setting":  func(s *topology.State) { s.Settings = topology.Settings{"read-from": "replica"} },
		"user":     func(s *topology.State) { s.Users = map[string]string{"ann": "on"} },
		"rule":     func(s *topology.State) { s.Rules = []topology.Rule{{}} },
	} {
		s := twoGroups()
		change(s)
		if same := SameRoutes(twoGroups(), s); same != (name == "progress") {
			t.Errorf("%s: SameRoutes = %v", name, same)
		}
	}
}

func TestReplicaSelection(t *testing.T) {
	t.Parallel()
	up := Health{Usable: true}
	for _, tt := range []struct {
		name     string
		b        Health
		diverged []string
		here     Location
		want     string // replicas, nearest, members
	}{
		{"no locality", up, nil, Location{}, "[1 2] [0 1 2] [b:1 c:1]"},
		{"same zone", up, nil, Location{Zone: "east"}, "[1 2] [1 2] [b:1 c:1]"},
		{"host beats zone", up, nil, Location{Host: "a", Zone: "east"}, "[1 2] [0] [b:1 c:1]"},
		{"lagging replica still counts for WAIT", Health{}, nil, Location{Host: "b", Zone: "east"}, "[2] [2] [b:1 c:1]"},
		{"probed as diverged", Health{Usable: true, Diverged: true}, nil, Location{}, "[2] [0 2] [c:1]"},
		{"recorded as diverged", up, []string{"b:1"}, Location{}, "[2] [0 2] [c:1]"},
		{"announced address", Health{Usable: true, Announced: ":9"}, nil, Location{Host: "b"}, "[1 2] [1] [:9 c:1]"},
	} {
		s := twoGroups()
		g := s.Groups[1]
		g.Diverged = tt.diverged
		s.Groups[1] = g
		table := NewTable(s, map[string]Health{"b:1": tt.b, "c:1": up}, tt.here)
		if got := fmt.Sprint(table.Slots[0].Replicas, table.Slots[0].Nearest, table.Members[1]); got != tt.want {
			t.Errorf("%s: got %s, want %s", tt.name, got, tt.want)
		}
	}
}

func TestOldestVersion(t *testing.T) {
	t.Parallel()
	for versions, want := range map[string]string{
		"": "0.0.0 true", "7.0.15 7.0.9": "7.0.9 true", "10.0.0 6.0.0": "6.0.0 true", "7.2.0 5.0.14": "5.0.14 false", "unknown 7.0.0": "7.0.0 true",
	} {
		var g topology.Group
		for v := range strings.FieldsSeq(versions) {
			g.Servers = append(g.Servers, topology.Server{Version: v})
		}
		oldest, resp3 := oldestVersion(&topology.State{Groups: map[int]topology.Group{1: g}})
		if got := fmt.Sprint(oldest, " ", resp3); got != want {
			t.Errorf("%q: got %s, want %s", versions, got, want)
		}
	}
}

func TestWaitCountsOnlyMembers(t *testing.T) {
	t.Parallel()
	// Sorted by offset, the replicas are x, b, c and a migration's pseudo-replica.
	replicas := ParseReplicas([]byte("role:master\r\n" +
		"slave0:ip=c,port=2,state=online,offset=10,lag=0\r\n" +
		"slave1:ip=x,port=1,state=online,offset=30,lag=0\r\n" +
		"slave2:ip=y,port=3,state=wait_bgsave,offset=99,lag=0\r\n" +
		"slave3:ip=reader,port=4,state=online,offset=0,lag=0\r\n" +
		"slave4:ip=b,port=1,state=online,offset=20,lag=0\r\n"))
	for _, tt := range []struct {
		members         Members
		among, amongAny [4]int64 // for n = 1 to 4
	}{
		{Members{"x:1", "b:1", "c:2"}, [4]int64{1, 2, 3, 3}, [4]int64{1, 2, 3, 3}},
		{Members{"b:1", "c:2"}, [4]int64{0, 1, 2, 2}, [4]int64{0, 1, 2, 2}},
		{Members{"x:1"}, [4]int64{1, 1, 1, 1}, [4]int64{0, 0, 1, 1}},
		{Members{":1"}, [4]int64{0, 1, 1, 1}, [4]int64{0, 0, 1, 1}}, // x or b, so assume the slower one
		{Members{"y:3"}, [4]int64{}, [4]int64{}},
	} {
		var among, amongAny [4]int64
		for i := range int64(4) {
			among[i], amongAny[i] = tt.members.Among(replicas, i+1), tt.members.AmongAny(replicas, i+1, 0)
		}
		if among != tt.among || amongAny != tt.amongAny {
			t.Errorf("%v: Among %v, AmongAny %v; want %v, %v", tt.members, among, amongAny, tt.among, tt.amongAny)
		}
	}
	if got := (Members{"x:1"}).AmongAny(replicas, 1, 20); got != 1 {
		t.Errorf("got %d, want the only replica that can have been counted", got)
	}
}

func TestParseUsersOmitsUnknownRules(t *testing.T) {
	t.Parallel()
	users := ParseUsers(map[string]string{"ann": "on nopass", "bob": "on future-rule"}, new(Users), slog.New(slog.DiscardHandler))
	if got := slices.Collect(maps.Keys(users.ByName)); !slices.Equal(got, []string{"ann"}) {
		t.Errorf("got users %q, want only ann", got)
	}
}

func TestParseUsersReusesUnchangedUsers(t *testing.T) {
	t.Parallel()
	log := slog.New(slog.DiscardHandler)
	before := ParseUsers(map[string]string{"ann": "on nopass", "bob": "on nopass", "eve": "on nopass"}, new(Users), log)
	now := ParseUsers(map[string]string{"ann": "on nopass", "bob": "off nopass"}, before, log)
	if now.ByName["ann"] != before.ByName["ann"] || now.ByName["bob"] == before.ByName["bob"] || len(now.ByName) != 2 {
		t.Errorf("got %v, before %v", now.ByName, before.ByName)
	}
}
