package topology

import "testing"

// TestStamps checks that only a change of slot owner or master process creates a stamp.
func TestStamps(t *testing.T) {
	s := NewState()
	apply := func(body Body) { s = mustApply(t, s, body) }
	apply(ClusterInit{ClusterID: "c", Format: StateFormat, Node: Node{ID: "n1", Incarnation: "i", Addr: "127.0.0.1:1", PeerAddr: "127.0.0.1:2", HTTPAddr: "127.0.0.1:3", Voter: true}})
	apply(GroupAdd{ID: 1, Servers: []Server{{Addr: "127.0.0.1:7001", Version: "7.0.15", RunID: "a"}}})
	apply(GroupAdd{ID: 2, Servers: []Server{{Addr: "127.0.0.1:7002", Version: "7.0.15", RunID: "b"}}})
	apply(SlotsAssign{Ranges: []SlotRange{{Start: 0, End: SlotCount - 1, Group: 1}}})
	if s.Stamps.Now != 0 {
		t.Fatalf("%+v before anything has happened to a key", s.Stamps)
	}
	apply(ServerUpdate{Group: 2, Server: Server{Addr: "127.0.0.1:7002", Version: "7.0.15", RunID: "c"}})
	if s.Stamps.Now != 1 || s.Stamps.Groups[2] != 1 || s.Stamps.Groups[1] != 0 {
		t.Errorf("a master has restarted: %+v", s.Stamps)
	}
	before := s.Stamps
	apply(SettingSet{Name: "maxclients", Value: "5"})
	if s.Stamps.Now != before.Now {
		t.Errorf("a setting has changed: %+v", s.Stamps)
	}
	moved := s.clone()
	moved.Slots[4].Group = 2
	moved.restamp(s)
	s = moved
	if s.Stamps.Now != 2 || s.Stamps.Slots[4] != 2 || s.Stamps.Slots[5] != 0 || before.Slots != nil {
		t.Errorf("slots have another owner: %+v", s.Stamps)
	}
}
