package topology_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/raftstore/topology/topologytest"
	"codis/router/resp/resptest"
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
		"<nil>":          {rule("x", nil, "bulk:"), rule("x", new(int)), rule("x", new(int), "rq:"), object("x", ":", "bull:"), exact("x", 0, "bull:1", "", "\xff{")},
		"overlaps":       {rule("x", nil, "bu"), rule("x", &two, "bull:a"), rule("x", nil, "rq:"), rule("x", &one, "a"), rule("x", &two), rule("x", nil, "a", "ab")},
		"already exists": {rule("jobs", nil, "a")},
		"BADARG":         {rule("a b", nil, "a"), rule("x", nil), rule("x", nil, ""), rule("x", nil, "a{b}"), rule("x", nil, "\xff")},
		"separator":      {object("x", "::", "a"), object("x", "{", "a"), object("x", "", "a"), {Name: "x", Prefixes: []string{"a"}, Separator: ":"}},
		"precedes":       {object("x", ":", "a{}"), {Name: "x", DB: &one, Kind: topology.RuleObject, Separator: ":"}},
		"invalid key":    {exact("x", 0, "{a}b"), {Name: "x", DB: &one, Kind: topology.RuleExact, Prefixes: []string{`a\{}`}}},
		"at most 1000":   {rule("x", nil, make([]string, topology.MaxPrefixes-1)...)},
	} {
		for _, r := range rules {
			if got := fmt.Sprint(s.CheckRule(r)); !strings.Contains(got, want) {
				t.Errorf("%+v: %s, want %s", r, got, want)
			}
		}
	}
}

func object(name, separator string, prefixes ...string) topology.Rule {
	return topology.Rule{Name: name, Kind: topology.RuleObject, Separator: separator, Prefixes: prefixes}
}

func exact(name string, slot int, keys ...string) topology.Rule {
	r := topology.Rule{Name: name, Kind: topology.RuleExact, DB: new(0), Slot: slot}
	for _, key := range keys {
		r.Prefixes = append(r.Prefixes, topology.ExactKey([]byte(key)))
	}
	return r
}

func TestKindsOfRules(t *testing.T) {
	p := (&topology.State{Rules: []topology.Rule{object("users", ":", "user:"), exact("some", 5, "user:9:a", "job:1", "\xff{", ""),
		{Name: "pin", Prefixes: []string{"job:", "user:10"}, Slot: 6}, {Name: "split", Kind: topology.RuleSplit, Prefixes: []string{"cache:"}}}}).Placement()
	hash := func(key string) int { return topology.SlotOf([]byte(key)) }
	for key, want := range map[string]int{
		"user:7": hash("user:7"), "user:7:tags": hash("user:7"), "x{user:7:tags}": hash("user:7"), "user:77": hash("user:77"), "user:7:{x}": hash("x"),
		"user:9:a": 5, "{user:9:a}": hash("user:9"), "\xff{": 5, "": 5, "job:1": 6, "user:100:a": 6, "cache:1": hash("cache:1"),
	} {
		if got := p.Slot(0, []byte(key)); got != want {
			t.Errorf("%q is in slot %d, want %d", key, got, want)
		}
	}
	if !p.Splits(3, []byte("cache:1")) || p.Splits(0, []byte("user:1")) {
		t.Error("the split rule matches the wrong keys")
	}
}

// randomRuleStep returns a command that may start or advance a rule job, and the job that it belongs to.
func randomRuleStep(rng *rand.Rand, s *topology.State, rules []topology.Rule) (topology.Body, topology.Job) {
	r, jobs := rules[rng.IntN(len(rules))], s.RuleJobs()
	if len(jobs) == 0 || rng.IntN(40) == 0 {
		return []topology.Body{topology.RuleAdd{Rule: r, Replace: rng.IntN(4) > 0}, topology.RuleDel{Name: r.Name}, topology.RuleDel{Name: r.Name}}[rng.IntN(3)], topology.Job{}
	}
	j := jobs[rng.IntN(len(jobs))]
	steps := []topology.Body{topology.JobCreate{Kind: topology.JobMigrate, Moves: []topology.SlotMove{{From: 1, To: 2}}}}
	if rng.IntN(30) == 0 {
		steps = append(steps, topology.JobSetState{ID: j.ID, State: topology.JobCancelling}, topology.JobSetState{ID: j.ID, State: topology.JobFailed})
	}
	for _, m := range s.Pending(j) {
		steps = append(steps, topology.SlotsCopy{Job: j.ID, Moves: slices.DeleteFunc(s.Pending(j), func(o topology.SlotMove) bool { return o.From != m.From || o.To != m.To })})
	}
	for _, b := range j.Batches {
		at, done := topology.SlotsCut{Job: j.ID, Epoch: b.Epoch}, topology.SlotsSwitch{Job: j.ID, Epoch: b.Epoch}
		steps = append(steps, at, at, at, done, done, done, topology.SlotsResume(at), topology.SlotsRelease(at), topology.SlotsCleaned(at))
	}
	return steps[rng.IntN(len(steps))], j
}

// TestRuleJobsAtRandom checks that a key changes group only at the cutover of a batch that includes the key and has paused its
// slot, that every change of a key's slot is recorded in Stamps and in the journal, and that a Scope stays within its slot.
func TestRuleJobsAtRandom(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	s, rng, one := threeGroups(t).State(), rand.New(rand.NewPCG(1, 1)), 1
	rules := []topology.Rule{{Name: "a", Prefixes: []string{"1"}, Slot: 5}, {Name: "b", DB: &one, Slot: 400}, {Name: "c", Prefixes: []string{"2"}, Slot: 700},
		{Name: "a", Prefixes: []string{"1", "2"}, Slot: 950}, {Name: "d", Prefixes: []string{"1", "2", "3"}, Slot: 6}, {Name: "e", DB: new(0), Prefixes: []string{"3"}, Slot: 8},
		{Name: "f", DB: new(0), Slot: 610}, {Name: "g", Prefixes: []string{"42:0"}, Slot: 9}, object("h", ":", "4"), object("i", ":", "1", "51"), object("i", ":", "1", "5"),
		exact("j", 310, "41:0", "7", "11"), exact("j", 620, "41:0", "7", "11", "8"), exact("k", 20, "43", "60:1"), {Name: "l", Kind: topology.RuleSplit, Prefixes: []string{"4"}}}
	var keys [][]byte
	for i := range 62 {
		keys = append(keys, fmt.Append(nil, i), fmt.Append(nil, i, ":0"), fmt.Append(nil, i, ":1"), fmt.Appendf(nil, "{%d}", i))
	}
	seen := map[string]int{}
	for now := range int64(6000) {
		step, j := randomRuleStep(rng, s, rules)
		next, outcome := topology.Apply(s, s.Epoch+1, topology.Command{Body: step, At: 1e13 + now})
		if outcome.Err() != nil {
			continue
		}
		if err := next.CheckInvariants(); err != nil {
			t.Fatalf("%#v: %v", step, err)
		}
		changing, _ := s.Rule(j.Rule)
		db, before, after, past := rng.IntN(2), s.Placement(), next.Placement(), next.At(1e13+now).Placement()
		declared := keys[rng.IntN(len(keys))]
		scope := after.Scope(nil, db, after.Slot(db, declared), [][]byte{declared})
		for _, key := range keys {
			was, had := before.Locate(db, key)
			is, has := after.Locate(db, key)
			if had != nil && has == nil && slices.ContainsFunc(changing.Replaces, func(old topology.FormerRule) bool { return old.Name == had.Name && old.Slot == had.Slot }) {
				t.Fatalf("%#v: %s has lost its rule while that is widened", step, key)
			}
			if was != is && next.Stamps.Slots[is] <= s.Stamps.Now || past.Slot(db, key) != was {
				t.Fatalf("%#v: %s went from slot %d to %d without a stamp, or the journal has slot %d", step, key, was, is, past.Slot(db, key))
			}
			if scope.Includes(key) && is != after.Slot(db, declared) {
				t.Fatalf("%#v: the scope %v of %s includes %s, of another slot", step, scope, declared, key)
			}
			if from, to := s.Slots[was].Group, next.Slots[is].Group; from != to {
				if seen["moved "+string(changing.Kind)]++; s.Slots[was].Target != to || s.Slots[was].Job != j.ID || !s.RuleKeys(j, from, to)(db, key) || !next.Switched(j, j.Batches[0]) {
					t.Fatalf("%#v: %s went from group %d to %d without a cutover", step, key, from, to)
				}
			}
		}
		if !scope.Includes(declared) && len(next.RuleJobs()) == 0 {
			t.Fatalf("the scope %v lacks its key %s", scope, declared)
		}
		seen["widened"] += min(1, len(changing.Replaces))
		seen["concurrent"] += min(1, len(next.RuleJobs())/2)
		s = next
	}
	for _, event := range []string{"moved ", "moved object", "moved exact", "widened", "concurrent"} {
		if seen[event] < 5 {
			t.Errorf("%q happened only %d times", event, seen[event])
		}
	}
}
