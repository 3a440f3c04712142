package affinity

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"codis/raftstore/topology"
	"codis/testdata/lab/schemes"
)

var (
	schemeSeed  = flag.Uint64("scheme-seed", 0, "the first seed of TestAnySchemeStaysSharded")
	schemeCount = flag.Uint64("schemes", 100, "the number of naming schemes in TestAnySchemeStaysSharded")
)

// run serves the requests of a scheme, and returns the number of jobs and of the slots that the last requests have.
func (p *planner) run(t *testing.T, s schemes.Scheme, from, to int) (jobs uint64, slots int) {
	t.Helper()
	before, used, placement := p.Epoch, map[int]bool{}, p.Placement()
	for i := from; i < to; i++ {
		use := Use{Kind: topology.AffinityTransaction}
		for _, name := range s.Request(i) {
			use.Keys = append(use.Keys, Key{Name: []byte(name)})
		}
		if use.Slot(placement) == SeveralSlots {
			if err := p.serve(t, NewDemand(use, Origin{Command: "EXEC"})); err != nil {
				t.Fatalf("request %d, %q: %v; the rules are %q", i, s.Request(i), err, p)
			}
			placement = p.Placement()
		}
		used[use.Slot(placement)] = true
	}
	return p.Epoch - before, len(used)
}

// Over 1,000 IDs of any naming scheme, no request fails, the keys stay sharded, and the rules do not grow with the IDs.
func TestAnySchemeStaysSharded(t *testing.T) {
	t.Parallel()
	all := schemes.Known()
	for seed := range *schemeCount {
		all = append(all, schemes.Generate(rand.New(rand.NewPCG(*schemeSeed+seed, 0))))
	}
	for i, s := range all {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			p := newPlanner()
			early, _ := p.run(t, s, 0, 300)
			late, slots := p.run(t, s, 300, 1000)
			if early > uint64(12*s.Kinds()) || late > 7 || slots < 300 {
				p.Rules = slices.DeleteFunc(p.Rules, func(r topology.Rule) bool { return r.Kind == topology.RuleExact })
				t.Errorf("%q: %d and then %d jobs, %d slots; the rules are %.400q", [][]string{s.Request(0), s.Request(1)}, early, late, slots, p)
			}
		})
	}
}

func TestExactRuleKeepsHashTags(t *testing.T) {
	lock, latch := "3f2a", "released:{3f2a}:1"
	for _, format := range []topology.Format{topology.RuleBaseFormat, topology.StateFormat} {
		p := newPlanner()
		p.Format = format
		if err := p.serve(t, NewDemand(useOf("other", lock), Origin{})); err != nil {
			t.Fatal(err)
		}
		slot := p.Placement().Slot(0, []byte(lock))
		if p.Format = topology.StateFormat; (useOf(lock, latch).Slot(p.Placement()) == slot) != (format == topology.StateFormat) {
			t.Errorf("in format %d, %s has slot %d, and %s slot %d", format, lock, slot, latch, p.Placement().Slot(0, []byte(latch)))
		}
		// A rule of the earlier format is replaced when a request needs that, and its keys stay together.
		if err := p.serve(t, NewDemand(useOf(lock, latch), Origin{})); err != nil || len(p.Rules) != 1 || useOf("other", lock, latch).Slot(p.Placement()) != slot {
			t.Errorf("from format %d: got rules %s, %v", format, p, err)
		}
	}
}

// A node plans each demand on its event loop before it asks the leader.
func BenchmarkPlanWithManyRules(b *testing.B) {
	p, random := newPlanner(), rand.New(rand.NewPCG(1, 0))
	next := func() (d Demand) {
		var names []string
		for range 8 {
			names = append(names, fmt.Sprintf("shop:eu:order:%d:line:item:%d", random.IntN(1e6), random.IntN(1e6)))
		}
		return NewDemand(useOf(names...), Origin{})
	}
	for i := range 200 {
		d := next()
		rule := newPlanning(p.State, nil, d).newRule(topology.RuleExact, 0, d.Family)
		rule.Name, rule.Prefixes = fmt.Sprint("r", 1000+i), rule.Auto.Sample
		p.Rules = append(p.Rules, rule)
	}
	placement := p.Placement()
	for b.Loop() {
		Options(p.State, placement, next())
	}
}
