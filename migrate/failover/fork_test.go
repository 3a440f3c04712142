package failover

import (
	"testing"
	"time"

	"codis/migrate/probe"
	"codis/raftstore/topology"
)

func mark(replID string, offset int64, acknowledged uint64) probe.Mark {
	return probe.Mark{ReplID: replID, Offset: offset, Acknowledged: acknowledged}
}

// TestAccountsLost checks one node's bound on its acknowledged writes after a divergence point.
func TestAccountsLost(t *testing.T) {
	t.Parallel()
	fork := topology.Fork{Addr: "a", ReplID: "h", Offset: 100, Epoch: 7}
	for name, tt := range map[string]struct {
		epoch uint64
		all   uint64
		marks []probe.Mark
		want  int64 // -1 if unknown
	}{
		"what came behind the last safe mark": {7, 50, []probe.Mark{mark("h", 80, 30), mark("h", 100, 40), mark("h", 101, 45)}, 10},
		"nothing":                             {9, 40, []probe.Mark{mark("h", 100, 40)}, 0},
		"it may still be answered":            {6, 50, []probe.Mark{mark("h", 80, 30)}, -1},
		"the replica was too far behind":      {7, 50, []probe.Mark{mark("h", 101, 45)}, -1},
		"another replication ID":              {7, 50, []probe.Mark{mark("g", 80, 30)}, -1},
		"never probed":                        {7, 50, nil, -1},
		"the node has restarted":              {7, 10, []probe.Mark{mark("h", 80, 30)}, -1},
	} {
		a := Accounts{Epoch: tt.epoch, Masters: []Account{{Addr: "b", Acknowledged: 999}, {Addr: "a", Acknowledged: tt.all, Marks: tt.marks}}}
		got, ok := a.lost(fork)
		if !ok {
			got = -1
		}
		if got != tt.want {
			t.Errorf("%s: got %d, want %d", name, got, tt.want)
		}
	}
	if n, ok := (Accounts{Epoch: 9}).lost(fork); ok {
		t.Errorf("a node that has not reported: %d", n)
	}
}

// TestBoundDecision checks that the bound is recorded once all nodes have reported or the wait has timed out.
func TestBoundDecision(t *testing.T) {
	t.Parallel()
	now := time.Now()
	fork := topology.Fork{Addr: "a", ReplID: "h", Offset: 100, Epoch: 7, At: now.UnixMilli()}
	s := &topology.State{Format: 4, Settings: topology.Settings{}, Nodes: map[string]topology.Node{"n1": {}, "n2": {}}}
	one := Accounts{Epoch: 7, Masters: []Account{{Addr: "a", Acknowledged: 9, Marks: []probe.Mark{mark("h", 90, 5)}}}}
	for name, tt := range map[string]struct {
		accounts  map[string]Accounts
		after     time.Duration
		promotion *topology.Promotion
		known     *topology.Bound
		want      *topology.Bound
	}{
		"all have reported":     {map[string]Accounts{"n1": one, "n2": one}, 0, nil, nil, &topology.Bound{Writes: 8, Nodes: 2}},
		"one has not yet":       {map[string]Accounts{"n1": one}, time.Second, nil, nil, nil},
		"one has no marks":      {map[string]Accounts{"n1": one, "n2": {Epoch: 7, Masters: []Account{{Addr: "a", Acknowledged: 9}}}}, 0, nil, nil, &topology.Bound{Writes: 4, Nodes: 1, Silent: 1}},
		"one does not":          {map[string]Accounts{"n1": one}, time.Hour, nil, nil, &topology.Bound{Writes: 4, Nodes: 1, Silent: 1}},
		"it is known":           {map[string]Accounts{"n1": one, "n2": one}, 0, nil, &topology.Bound{}, nil},
		"in the next promotion": {map[string]Accounts{"n1": one, "n2": one}, 0, &topology.Promotion{}, nil, nil},
		"of one that is gone":   {map[string]Accounts{"n1": one, "n2": one, "n3": one}, 0, nil, nil, &topology.Bound{Writes: 8, Nodes: 2}},
	} {
		f := fork
		f.AtMost = tt.known
		d := &decision{s: s, g: topology.Group{ID: 1, Forks: []topology.Fork{f}, Promotion: tt.promotion}, o: view{reports: reports{accounts: tt.accounts}, now: now.Add(tt.after)}}
		d.bound()
		switch {
		case tt.want == nil && len(d.actions) > 0, tt.want != nil && (len(d.actions) != 1 || d.actions[0].bound != *tt.want):
			t.Errorf("%s: actions %+v, want %+v", name, d.actions, tt.want)
		}
	}
}

func TestBoundDoesNotWaitForASiteThatIsCutOff(t *testing.T) {
	t.Parallel()
	now := time.Now()
	s := &topology.State{Settings: topology.Settings{}, Nodes: map[string]topology.Node{"e1": {Site: "east"}, "w1": {Site: "west"}}}
	g := topology.Group{ID: 1, Forks: []topology.Fork{{Addr: "a", Epoch: 7, At: now.UnixMilli()}}, Servers: []topology.Server{{Addr: "w:1", Site: "west"}}}
	accounts := map[string]Accounts{"e1": {Epoch: 7, Masters: []Account{{Addr: "a"}}}}
	for failures, want := range []int{0, 1} {
		d := &decision{s: s, g: g, o: view{reports: reports{leader: "e1", accounts: accounts}, now: now, seen: map[string]probe.Health{"w:1": {Failures: failures}}}}
		if d.bound(); len(d.actions) != want {
			t.Errorf("%d failed probes: got %+v, want %d actions", failures, d.actions, want)
		}
	}
}
