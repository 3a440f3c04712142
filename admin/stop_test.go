package admin

import (
	"errors"
	"testing"
	"time"

	"codis/admin/fleet"
	"codis/raftstore"
	"codis/raftstore/topology"
)

func TestStopChecksProtectTheQuorum(t *testing.T) {
	for _, tt := range []struct {
		voters, down int
		want         bool
	}{{1, 0, true}, {2, 0, true}, {3, 0, true}, {3, 1, false}, {4, 1, false}, {5, 1, true}, {5, 2, false}} {
		v, status := fleet.View{State: topology.NewState()}, raftstore.Status{ID: "a", Nodes: map[string]raftstore.NodeLease{}}
		for i := range tt.voters {
			id := string(rune('a' + i))
			v.State.Nodes[id], status.Voters = topology.Node{ID: id}, append(status.Voters, id)
			if i < tt.voters-tt.down {
				status.Nodes[id] = raftstore.NodeLease{Left: time.Second}
			}
		}
		f := Fleet{StopChecks: stopChecks(v, status)}
		if err := f.OKToStop(""); (err == nil) != tt.want {
			t.Errorf("%d of %d voters down: got %v", tt.down, tt.voters, err)
		}
		if err := f.OKToStop(status.Voters[tt.voters-1]); err != nil {
			t.Errorf("the last of %d voters, %d down: %v", tt.voters, tt.down, err)
		}
	}
	if err := (Fleet{Live: true, Settled: true}).OKToStop(""); !errors.Is(err, ErrStopUnknown) {
		t.Errorf("with the reply of an earlier version: got %v", err)
	}
}
