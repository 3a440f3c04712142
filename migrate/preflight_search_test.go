package migrate

import (
	"slices"
	"strings"
	"testing"

	"codis/migrate/pipeline"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

func TestSearchModuleWarns(t *testing.T) {
	resptest.EveryServer(t)
	resptest.Long(t)
	resptest.Needs(t, 7, 0)
	t.Parallel()
	c := newCluster(t, layout{groups: 2, args: []string{"--loadmodule", resptest.SearchModule(t)}})
	c.assign(1)
	c.master(1).Do(t, "FT.CREATE", "i", "SCHEMA", "t", "TEXT")
	report, err := c.idle().Preflight(t.Context(), []topology.SlotMove{c.all(1, 2)})
	if err != nil || !slices.ContainsFunc(report, func(c Check) bool { return c.Name == "indexes" && c.Result == ResultWarn }) {
		t.Errorf("%+v, %v", report, err)
	}
}

// TestIndexIsNotLeftBehind fakes FT._LIST, because no packaged search module has that command.
func TestIndexIsNotLeftBehind(t *testing.T) {
	t.Parallel()
	server := func(indexes ...string) *pipeline.Conn {
		return dialFake(t, string(resp.AppendCommandStrings(nil, indexes...)))
	}
	for slot, refused := range map[int]bool{5: true, 500: false} {
		i := &inspection{state: &topology.State{Rules: []topology.Rule{{DB: new(0), Slot: slot}}}, pair: pairMoves{moves: []topology.SlotMove{{End: 9}}}}
		i.from.Modules, i.from.Keys = []string{"search"}, map[int]int64{0: 1}
		if err := i.searchIndexes(t.Context(), server("a", "b"), server("a")); err != nil {
			t.Fatal(err)
		}
		if err := i.report.Err(); (err != nil) != refused || refused && !strings.Contains(err.Error(), `["b"]`) {
			t.Errorf("database in slot %d: %v", slot, err)
		}
	}
	// A rule job's slots do not determine which databases it affects.
	for deleted, slot := range map[string]int{"search": 500, "jobs": 5, "other": 5} {
		state := &topology.State{
			Rules: []topology.Rule{{Name: "jobs", Prefixes: []string{"q:"}}, {Name: "other", DB: new(1)}, {Name: "search", DB: new(0), Slot: slot}},
			Jobs:  map[uint64]topology.Job{1: {Kind: topology.JobDistribute, Rule: deleted, State: topology.JobRunning}},
		}
		i := &inspection{state: state, pair: pairMoves{moves: []topology.SlotMove{{End: 9}}, job: state.Jobs[1]}}
		i.from.Modules, i.from.Keys = []string{"search"}, map[int]int64{0: 1}
		if err := i.searchIndexes(t.Context(), server("a"), server()); err != nil {
			t.Fatal(err)
		}
		if err := i.report.Err(); (err != nil) != (deleted == "search") {
			t.Errorf("deleting rule %s: %v", deleted, err)
		}
	}
}
