package topology_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/raftstore/topology/topologytest"
)

func threeGroups(t *testing.T) *topologytest.Memory {
	m := topologytest.New(t)
	for id := 1; id <= 3; id++ {
		m.Must(topology.GroupAdd{ID: id, Servers: []topology.Server{{Addr: fmt.Sprint("127.0.0.1:", id)}}})
	}
	m.Must(topology.SlotsAssign{Ranges: []topology.SlotRange{{End: 299, Group: 1}, {Start: 300, End: 599, Group: 2}, {Start: 600, End: 899, Group: 3}, {Start: 900, End: 1023, Group: 2}}})
	return m
}

func TestOverlappingAndInvalidRules(t *testing.T) {
	one, two := 1, 2
	rule := func(name string, db *int, prefixes ...string) topology.Rule {
		return topology.Rule{Name: name, DB: db, Prefixes: prefixes}
	}
	s := &topology.State{Rules: []topology.Rule{rule("celery", &one), rule("jobs", nil, "bull:"), rule("rq", &two, "rq:")}}
	for want, rules := range map[string][]topology.Rule{
		"<nil>":          {rule("x", nil, "bulk:"), rule("x", new(int)), rule("x", new(int), "rq:")},
		"overlaps":       {rule("x", nil, "bu"), rule("x", &two, "bull:a"), rule("x", nil, "rq:"), rule("x", &one, "a"), rule("x", &two), rule("x", nil, "a", "ab")},
		"already exists": {rule("jobs", nil, "a")},
		"BADARG":         {rule("a b", nil, "a"), rule("x", nil), rule("x", nil, ""), rule("x", nil, "a{b}"), rule("x", nil, "\xff")},
		"at most 1000":   {rule("x", nil, make([]string, topology.MaxPrefixes-1)...)},
	} {
		for _, r := range rules {
			if got := fmt.Sprint(s.CheckRule(r)); !strings.Contains(got, want) {
				t.Errorf("%+v: %s, want %s", r, got, want)
			}
		}
	}
}

// TestRuleJobsAtRandom checks that a key changes group only at the cutover of a batch that includes the key and has paused its
// slot, and that every change of a key's slot is recorded in Stamps.
func TestRuleJobsAtRandom(t *testing.T) {
	t.Parallel()
	s, rng, one, moved := threeGroups(t).State(), rand.New(rand.NewPCG(1, 1)), 1, 0
	rules := []topology.Rule{{Name: "a", Prefixes: []string{"1"}, Slot: 5}, {Name: "b", DB: &one, Slot: 400}, {Name: "c", Prefixes: []string{"2"}, Slot: 700},
		{Name: "a", Prefixes: []string{"1", "2"}, Slot: 950}, {Name: "d", Prefixes: []string{"1", "2", "3"}, Slot: 6}, {Name: "e", DB: new(0), Prefixes: []string{"3"}, Slot: 8},
		{Name: "f", DB: new(0), Slot: 610}}
	widened := 0
	for range 8000 {
		j, running := s.RuleJob()
		r := rules[rng.IntN(len(rules))]
		steps := []topology.Body{topology.RuleAdd{Rule: r, Replace: rng.IntN(4) > 0}, topology.RuleDel{Name: r.Name}}
		if running {
			steps = append(steps, topology.JobCreate{Kind: topology.JobMigrate, Moves: []topology.SlotMove{{From: 1, To: 2}}})
		}
		if rng.IntN(8) == 0 {
			steps = append(steps, topology.JobSetState{ID: j.ID, State: topology.JobCancelling})
		}
		for _, m := range s.Pending(j) {
			steps = append(steps, topology.SlotsCopy{Job: j.ID, Moves: slices.DeleteFunc(s.Pending(j), func(o topology.SlotMove) bool { return o.From != m.From || o.To != m.To })})
		}
		for _, b := range j.Batches {
			at := topology.SlotsCut{Job: j.ID, Epoch: b.Epoch}
			steps = append(steps, at, at, topology.SlotsSwitch{Job: j.ID, Epoch: b.Epoch}, topology.SlotsResume(at), topology.SlotsRelease(at), topology.SlotsCleaned(at))
		}
		step := steps[rng.IntN(len(steps))]
		next, outcome := topology.Apply(s, s.Epoch+1, topology.Command{Body: step})
		if outcome.Err() != nil {
			continue
		}
		if err := next.CheckInvariants(); err != nil {
			t.Fatalf("%#v: %v", step, err)
		}
		before, after := s.Placement(), next.Placement()
		for i := range 80 {
			db, key := i%2, []byte(strconv.Itoa(i/2))
			was, is := before.Slot(db, key), after.Slot(db, key)
			_, had := before.Locate(db, key)
			if _, has := after.Locate(db, key); had != nil && has == nil {
				if r, _ := s.Rule(j.Rule); slices.ContainsFunc(r.Replaces, func(old topology.FormerRule) bool { return old.Name == had.Name && old.Slot == had.Slot }) {
					t.Fatalf("%#v: %s has lost its rule while that is widened", step, key)
				}
			}
			if was != is && next.Stamps.Slots[is] <= s.Stamps.Now {
				t.Fatalf("%#v: %s went to slot %d without a stamp", step, key, is)
			}
			if from, to := s.Slots[was].Group, next.Slots[is].Group; from != to {
				if moved++; s.Slots[was].Target != to || !s.RuleKeys(j, from, to)(db, key) || !next.Switched(j, j.Batches[0]) {
					t.Fatalf("%#v: %s went from group %d to %d without a cutover", step, key, from, to)
				}
			}
		}
		if r, _ := s.Rule(j.Rule); r.Replaces != nil {
			widened++
		}
		s = next
	}
	if moved < 100 || widened < 100 {
		t.Errorf("only %d keys moved, and %d steps widened a rule", moved, widened)
	}
}
