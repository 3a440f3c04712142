package topology

import (
	"fmt"
	"math/rand/v2"
	"testing"
)

// TestRebalanceInRuns checks that for evenly loaded or mostly empty slots, the plan has few ranges, yet is as balanced as the
// greedy plan and migrates no more data.
func TestRebalanceInRuns(t *testing.T) {
	random := rand.New(rand.NewPCG(9, 10))
	noisy := func(percent int) func() int64 {
		return func() int64 { return int64(1000 - 5*percent + random.IntN(10*percent+1)) }
	}
	loads := []struct {
		name string
		keys func() int64
	}{
		{"all the same", noisy(0)}, {"1 percent", noisy(2)}, {"5 percent", noisy(10)}, {"15 percent", noisy(30)}, {"up to twice", noisy(100)},
		{"mostly empty", func() int64 { return max(0, int64(random.IntN(10))-8) }},
	}
	for _, load := range loads {
		for _, groups := range []int{2, 3, 5, 10} {
			for _, drained := range []bool{false, true} {
				t.Run(fmt.Sprintf("%s, %d groups, drained %v", load.name, groups, drained), func(t *testing.T) {
					s := owned(t, random, 0, groups)
					slots := map[int]SlotLoad{}
					for i := range s.Slots {
						// The last group is new.
						s.Slots[i] = Slot{Phase: PhaseServing, Group: 1 + i*(groups-1)/SlotCount}
						slots[i] = SlotLoad{Bytes: load.keys()}
					}
					in := RebalanceInput{By: ByMemory, Weights: map[int]int{}, Load: map[int]GroupLoad{}}
					for id := range s.Groups {
						in.Load[id] = GroupLoad{Slots: slots}
					}
					if drained {
						in.Weights[1] = 0
					}
					compareWithGreedy(t, s, in)
				})
			}
		}
	}
}

// compareWithGreedy compares the result of PlanRebalance with that of pickHeaviest.
func compareWithGreedy(t *testing.T, s *State, in RebalanceInput) {
	t.Helper()
	r, err := newRebalance(s, in.Weights)
	if err != nil {
		t.Fatal(err)
	}
	if err := r.setLoads(s, in); err != nil {
		t.Fatal(err)
	}
	moved := func(target []int) (sum float64) {
		for i, id := range target {
			if id != s.Slots[i].Group {
				sum += r.load[i]
			}
		}
		return sum
	}
	b := r.newBalance()
	b.pickHeaviest()
	one := make([]int, SlotCount)
	room := 0.0
	for i := range one {
		one[i] = r.ids[r.target[i]]
	}
	for g := range r.ids {
		room += b.slack[g]
	}
	least, worst := moved(one), max(0, beyondSlack(r, one))
	plan, err := PlanRebalance(s, in)
	if err != nil {
		t.Fatal(err)
	}
	if len(plan) > 2*len(r.ids) {
		t.Errorf("%d ranges for %d groups: %v", len(plan), len(r.ids), plan)
	}
	owner := after(t, s, SlotCount, plan)
	if got := beyondSlack(r, owner); got > worst {
		t.Errorf("%f beyond the slack, one by one it is %f", got, worst)
	}
	if got := moved(owner); got > least+room {
		t.Errorf("%f is moved, one by one it is %f", got, least)
	}
}
