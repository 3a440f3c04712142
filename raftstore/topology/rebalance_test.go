package topology

import (
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
)

// owned returns a state in which the first n slots are randomly assigned to groups and the rest are unassigned.
func owned(tb testing.TB, random *rand.Rand, n, groups int) *State {
	tb.Helper()
	s := initialised(tb).clone()
	s.Slots, s.Groups = [SlotCount]Slot{}, map[int]Group{}
	for id := 1; id <= groups; id++ {
		addr := fmt.Sprintf("127.0.0.1:%d", 7000+id)
		s.Groups[id] = Group{ID: id, Epoch: 1, Master: addr, Servers: []Server{{Addr: addr}}}
	}
	// Skew the distribution toward one group.
	favourite := 1 + random.IntN(groups)
	for i := range n {
		group := 1 + random.IntN(groups)
		if random.IntN(2) == 0 {
			group = favourite
		}
		s.Slots[i] = Slot{Phase: PhaseServing, Group: group}
	}
	if err := s.CheckInvariants(); err != nil {
		tb.Fatal(err)
	}
	return s
}

func randomWeights(random *rand.Rand, groups int) map[int]int {
	weights := map[int]int{}
	for id := 1; id <= groups; id++ {
		if random.IntN(3) == 0 {
			weights[id] = random.IntN(4)
		}
	}
	weights[1+random.IntN(groups)] = 1
	return weights
}

// fewest returns, by brute force, the minimum number of migrations that yields a good assignment of the first n slots, or -1 if
// there is none.
func fewest(s *State, n, groups int, good func(owner []int) bool) int {
	owner := make([]int, n)
	best := -1
	var deal func(slot, moves int)
	deal = func(slot, moves int) {
		switch {
		case best >= 0 && moves >= best:
		case slot == n:
			if good(owner) {
				best = moves
			}
		default:
			for id := 1; id <= groups; id++ {
				owner[slot] = id
				if id == s.Slots[slot].Group {
					deal(slot+1, moves)
				} else {
					deal(slot+1, moves+1)
				}
			}
		}
	}
	deal(0, 0)
	return best
}

// after returns the owners of the first n slots after executing plan.
func after(tb testing.TB, s *State, n int, plan []SlotMove) []int {
	tb.Helper()
	if len(plan) > 0 {
		// Every plan must be accepted as a job.
		mustApply(tb, s, JobCreate{Kind: JobRebalance, Moves: plan})
	}
	owner := make([]int, n)
	for i := range owner {
		owner[i] = s.Slots[i].Group
	}
	for _, m := range plan {
		for i := m.Start; i <= m.End; i++ {
			owner[i] = m.To
		}
	}
	return owner
}

// TestRebalanceBySlotsIsMinimal compares plans with the brute-force optimum.
func TestRebalanceBySlotsIsMinimal(t *testing.T) {
	random := rand.New(rand.NewPCG(5, 6))
	for range 400 {
		groups := 1 + random.IntN(4)
		n := random.IntN(9)
		s := owned(t, random, n, groups)
		weights := randomWeights(random, groups)
		sum := 0
		weightOf := func(id int) int {
			if w, ok := weights[id]; ok {
				return w
			}
			return 1
		}
		for id := 1; id <= groups; id++ {
			sum += weightOf(id)
		}
		good := func(owner []int) bool {
			for id := 1; id <= groups; id++ {
				have := 0
				for _, group := range owner {
					if group == id {
						have++
					}
				}
				share := n * weightOf(id)
				if have < share/sum || have > (share+sum-1)/sum {
					return false
				}
			}
			return true
		}
		plan, err := PlanRebalance(s, RebalanceInput{By: BySlots, Weights: weights})
		if err != nil {
			t.Fatal(err)
		}
		want := fewest(s, n, groups, good)
		if got := countSlots(plan); got != want || !good(after(t, s, n, plan)) {
			t.Errorf("%d slots of %d groups, weights %v, slots %v: %d moves %v, want %d",
				n, groups, weights, s.Slots[:n], got, plan, want)
		}
	}
}

// TestRebalanceByLoadIsMinimal checks that plans are optimal for equal slot loads, and nearly optimal otherwise.
func TestRebalanceByLoadIsMinimal(t *testing.T) {
	for name, unequal := range map[string]bool{"equal": false, "unequal": true} {
		t.Run(name, func(t *testing.T) {
			random := rand.New(rand.NewPCG(7, 8))
			plans, behind, most, beyond := 0, 0, 0, 0
			for range 400 {
				groups := 2 + random.IntN(3)
				n := 1 + random.IntN(8)
				s := owned(t, random, n, groups)
				in := RebalanceInput{By: ByKeys, Weights: randomWeights(random, groups), Load: map[int]GroupLoad{}}
				slots := map[int]SlotLoad{}
				for i := range n {
					slots[i] = SlotLoad{Keys: 100}
					if unequal {
						slots[i] = SlotLoad{Keys: int64(random.IntN(200))}
					}
				}
				for id := range s.Groups {
					in.Load[id] = GroupLoad{Slots: slots}
				}
				r, err := newRebalance(s, in.Weights)
				if err != nil {
					t.Fatal(err)
				}
				if err := r.setLoads(s, in); err != nil {
					t.Fatal(err)
				}
				good := func(owner []int) bool { return beyondSlack(r, owner) <= 0 }
				plan, err := PlanRebalance(s, in)
				if err != nil {
					t.Fatal(err)
				}
				want := fewest(s, n, groups, good)
				got := after(t, s, n, plan)
				switch moves := countSlots(plan); {
				case want < 0: // no balanced plan exists, but drained groups must still be empty
					for i, id := range got {
						if w, ok := in.Weights[id]; ok && w == 0 {
							t.Errorf("slot %d is left at group %d", i, id)
						}
					}
				case !good(got):
					beyond++
				case moves > want:
					behind++
					most = max(most, moves-want)
					fallthrough
				default:
					plans++
				}
			}
			t.Logf("%d plans, %d of them behind the best, by %d moves at most; %d beyond the slack", plans, behind, most, beyond)
			if !unequal && behind+beyond > 0 || behind > plans/10 || most > 2 || beyond > 12 {
				t.Error("that is too many")
			}
		})
	}
}

// beyondSlack returns the largest amount by which a group exceeds its slack under the given assignment. The result is at most 0 if
// the assignment is balanced.
func beyondSlack(r *rebalance, owner []int) float64 {
	b := r.newBalance()
	defer copy(r.target[:], r.owner[:]) // b.move modifies r.target
	for i, id := range owner {
		if b.weights[id-1] == 0 {
			return math.Inf(1)
		}
		b.move(i, id-1)
	}
	worst := math.Inf(-1)
	for g := range b.ids {
		worst = max(worst, math.Abs(b.over[g])-b.slack[g]-b.epsilon)
	}
	return worst
}

// TestRebalanceFullTable checks that plans for all 1024 slots are balanced, deterministic and stable, and have few ranges.
func TestRebalanceFullTable(t *testing.T) {
	random := rand.New(rand.NewPCG(9, 10))
	for _, by := range []RebalanceBy{BySlots, ByKeys, ByMemory} {
		for range 20 {
			groups := 2 + random.IntN(30)
			s := owned(t, random, 0, groups)
			for i := range s.Slots {
				// The last group is new.
				s.Slots[i] = Slot{Phase: PhaseServing, Group: 1 + i*(groups-1)/SlotCount}
			}
			in := RebalanceInput{By: by, Weights: randomWeights(random, groups), Load: map[int]GroupLoad{}}
			for id := 1; id <= groups; id++ {
				in.Load[id] = GroupLoad{Keys: int64(random.IntN(1e6)), Bytes: int64(random.IntN(1e9))}
			}
			plan, err := PlanRebalance(s, in)
			if err != nil {
				t.Fatal(err)
			}
			if again, _ := PlanRebalance(s, in); !reflect.DeepEqual(plan, again) {
				t.Fatalf("%s: two plans of one state", by)
			}
			if limit := 5 * groups; len(plan) > limit {
				t.Errorf("%s: %d ranges for %d groups", by, len(plan), groups)
			}
			// Apply the plan, keeping each slot's load.
			next := *s
			slots := map[int]SlotLoad{}
			r, _ := newRebalance(s, in.Weights)
			_ = r.setLoads(s, in)
			owner := after(t, s, SlotCount, plan)
			for i := range owner {
				next.Slots[i].Group = owner[i]
				slots[i] = SlotLoad{Keys: int64(1000 * r.load[i]), Bytes: int64(1000 * r.load[i])}
			}
			then := in
			then.Load = map[int]GroupLoad{}
			for id := range s.Groups {
				then.Load[id] = GroupLoad{Slots: slots}
			}
			// Allow for a heavy slot that fits nowhere.
			if worst := beyondSlack(r, owner); by != BySlots && worst > slices.Max(r.load[:]) {
				t.Errorf("%s: %d groups, weights %v: %f beyond the slack", by, groups, in.Weights, worst)
			}
			more, err := PlanRebalance(&next, then)
			if err != nil || len(more) > 0 && by == BySlots || countSlots(more) > 2 {
				t.Errorf("%s: %d groups: there is more to do after the plan: %v, %v", by, groups, more, err)
			}
		}
	}
}

// TestRebalanceBesideJobs checks that slots in unfinished jobs count toward their target and are not planned again.
func TestRebalanceBesideJobs(t *testing.T) {
	random := rand.New(rand.NewPCG(11, 12))
	for seed := range uint64(15) {
		w := newWalk(t, rand.New(rand.NewPCG(seed, 13)))
		for range 60 {
			w.step()
		}
		weights := map[int]int{7: random.IntN(3), 8: 1 + random.IntN(3), 9: random.IntN(3)}
		for id := range weights {
			if _, ok := w.state.Groups[id]; !ok {
				delete(weights, id)
			}
		}
		plan, err := PlanRebalance(w.state, RebalanceInput{By: BySlots, Weights: weights})
		if err != nil {
			t.Fatal(err)
		}
		if len(plan) > 0 {
			w.state = mustApply(t, w.state, JobCreate{Kind: JobRebalance, Moves: plan})
		}
		if more, err := PlanRebalance(w.state, RebalanceInput{By: BySlots, Weights: weights}); err != nil || len(more) > 0 {
			t.Errorf("seed %d: there is more to do beside the plan: %v, %v", seed, more, err)
		}
		if err := w.state.CheckInvariants(); err != nil {
			t.Error(err)
		}
	}
}

func BenchmarkPlanRebalance(b *testing.B) {
	s := owned(b, rand.New(rand.NewPCG(1, 2)), SlotCount, 100)
	in := RebalanceInput{By: ByKeys, Load: map[int]GroupLoad{}}
	for id := range s.Groups {
		in.Load[id] = GroupLoad{Keys: int64(1000 * id)}
	}
	for b.Loop() {
		if _, err := PlanRebalance(s, in); err != nil {
			b.Fatal(err)
		}
	}
}
