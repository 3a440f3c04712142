package topology

import (
	"reflect"
	"slices"
	"testing"
)

// managedPair returns a state whose group 1 has its master "a" on n1, and its replica "b" on n2.
func managedPair(t *testing.T) *State {
	t.Helper()
	node := func(id string) Node { return Node{ID: id, Incarnation: id, Addr: id + ":1", PeerAddr: id + ":2"} }
	s := NewState()
	for _, body := range []Body{
		ClusterInit{ClusterID: "c", Node: node("n1"), Format: StateFormat}, NodeJoin{Node: node("n2")}, NodeJoin{Node: node("n3")},
		ManagedAdd{Server: ManagedServer{ID: "a", Node: "n1", Addr: "x:1", Group: 1, Phase: ServerNew}},
		ManagedAdd{Server: ManagedServer{ID: "b", Node: "n2", Addr: "y:1", Group: 1, Phase: ServerNew}},
		ManagedAdd{Server: ManagedServer{ID: "c", Node: "n2", Addr: "y:2", Group: 1, Phase: ServerNew}},
		GroupAdd{ID: 1, Servers: []Server{{Addr: "x:1", RunID: "a"}, {Addr: "y:1", RunID: "b"}}},
		GroupAdd{ID: 2, Servers: []Server{{Addr: "external:1"}}},
	} {
		s = mustApply(t, s, body)
	}
	return s
}

func TestMoveRenamesEveryAddress(t *testing.T) {
	s := managedPair(t)
	g := s.Groups[1]
	g.Promoted, g.Forks = 1, []Fork{{Addr: "y:1", Epoch: 1}}
	g.Promotion = &Promotion{Epoch: g.Epoch, Kind: PromotionFailover, From: "x:1", To: "y:1"}
	g.Diverged, g.Identity = []string{"y:1", "z:1", "other:1"}, &Identity{Pending: []string{"x:1"}}
	s.Groups[1] = g
	before := string(mustEncode(t, s))

	next := mustApply(t, s, ManagedMove{Servers: []ServerMove{{ID: "a", Node: "n3", Addr: "z:1"}, {ID: "b", Node: "n2", Addr: "x:1"}}})
	want := Group{
		ID: 1, Epoch: next.Epoch, Created: g.Created, Master: "z:1", Servers: []Server{{Addr: "z:1", RunID: "a"}, {Addr: "x:1", RunID: "b"}},
		Promoted: 1, Forks: []Fork{{Addr: "x:1", Epoch: 1}}, Promotion: &Promotion{Epoch: g.Epoch, Kind: PromotionFailover, From: "z:1", To: "x:1"},
		Diverged: []string{"x:1", "other:1"}, Identity: &Identity{Pending: []string{"z:1"}},
	}
	if got := next.Groups[1]; !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
	if m, _ := next.Fleet.Server("a"); m != (ManagedServer{ID: "a", Node: "n3", Addr: "z:1", Group: 1, Phase: ServerMember}) {
		t.Errorf("got %+v", m)
	}
	if string(mustEncode(t, s)) != before {
		t.Error("the previous state was modified")
	}
}

func TestMoveRefusals(t *testing.T) {
	s := managedPair(t)
	for _, tt := range []struct {
		moves []ServerMove
		want  Code
	}{
		{[]ServerMove{{"unknown", "n1", "z:1"}}, CodeNoServer},
		{[]ServerMove{{"a", "unknown", "z:1"}}, CodeNoNode},
		{[]ServerMove{{"a", "n1", "z"}}, CodeBadArg},
		{[]ServerMove{{"a", "n1", "z:1"}, {"a", "n1", "z:2"}}, CodeBadArg},
		{[]ServerMove{{"a", "n1", "y:1"}}, CodeExists},
		{[]ServerMove{{"a", "n1", "y:2"}}, CodeExists},
		{[]ServerMove{{"c", "n1", "external:1"}}, CodeExists},
	} {
		if _, got := Apply(s, s.Epoch+1, Command{Body: ManagedMove{Servers: tt.moves}}); got.Code != tt.want {
			t.Errorf("%v: got %q, want %s", tt.moves, got.Code, tt.want)
		}
	}
}

func TestRemovedNodesAreAwaited(t *testing.T) {
	s := managedPair(t)
	reset := mustApply(t, s, NodeReset{ID: "n2"})
	s.Format = FleetFormat
	recovered, err := Recover(s, Recovery{NodeID: "n1", ClusterID: "c-r1", Epoch: 100})
	if err != nil {
		t.Fatal(err)
	}
	if m, _ := recovered.Fleet.Server("c"); recovered.Format != AdoptionFormat || !m.Keep {
		t.Errorf("got format %d and %+v, want a new server's directory to be kept", recovered.Format, m)
	}
	for _, awaiting := range []*State{reset, recovered} {
		if got := awaiting.Fleet.Awaited; !slices.Equal(got, []string{"n2"}) {
			t.Errorf("got %v, want n2", got)
		}
		for _, end := range []Body{
			NodeJoin{Node: s.Nodes["n2"]}, NodeRemove{ID: "n2"}, ManagedMove{Servers: []ServerMove{{"b", "n1", "x:2"}, {"c", "n1", "x:3"}}},
		} {
			if got := mustApply(t, awaiting, end).Fleet.Awaited; got != nil {
				t.Errorf("after %s: %v are still awaited", end.typeName(), got)
			}
		}
	}
}
