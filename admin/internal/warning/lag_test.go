package warning

import (
	"testing"
	"time"

	"codis/raftstore"
	"codis/raftstore/topology"
)

// After an outage, Raft's heartbeats and lease renewals resume seconds before its replication does.
func TestContactWithTheLeaderDoesNotMakeTheTableCurrent(t *testing.T) {
	now, want := time.UnixMilli(1e12), 9*time.Second
	state := &topology.State{Nodes: map[string]topology.Node{"e": {Site: "east"}, "w1": {Site: "west"}, "w2": {Site: "west"}}}
	appended := now.Add(-want).UnixMilli()
	for name, status := range map[string]raftstore.Status{
		"on the standby": {ID: "w1", LastContact: time.Millisecond, Appended: appended},
		"on the leader":  {ID: "e", Appended: now.UnixMilli(), Nodes: map[string]raftstore.NodeLease{"w1": {Appended: appended - 1000}, "w2": {Appended: appended}}},
	} {
		if got := tableAge(Observation{State: state, Status: status, Now: now}, "west"); got != want {
			t.Errorf("%s: the table's age is %v, want %v", name, got, want)
		}
	}
}
