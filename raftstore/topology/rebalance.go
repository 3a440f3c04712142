package topology

import (
	"cmp"
	"maps"
	"slices"
)

// rebalance is the working state of PlanRebalance. It identifies groups by their index in ids.
type rebalance struct {
	ids     []int // ascending
	weights []int
	// owner is each slot's group after all jobs have finished, or -1. target is its group after the plan.
	owner, target [SlotCount]int
	// fixed marks the slots that cannot be planned because they are unassigned or in a job.
	fixed [SlotCount]bool
	// load is each slot's number of keys or bytes.
	load [SlotCount]float64
	// tolerance is RebalanceInput.Tolerance.
	tolerance float64
	// requests is set if load counts requests. A slot without load may then hold any amount of data.
	requests bool
}

func newRebalance(s *State, weights map[int]int) (*rebalance, error) {
	if err := s.checkStart(ActivityMigration); err != nil {
		return nil, err
	}
	r := &rebalance{ids: slices.Sorted(maps.Keys(s.Groups))}
	sum := 0
	for _, id := range r.ids {
		weight, ok := weights[id]
		if !ok {
			weight = 1
		}
		if weight < 0 || weight > MaxWeight {
			return nil, refuse(CodeBadArg, "weight %d of group %d must be between 0 and %d", weight, id, MaxWeight)
		}
		r.weights = append(r.weights, weight)
		sum += weight
	}
	for _, id := range slices.Sorted(maps.Keys(weights)) {
		if _, ok := s.Groups[id]; !ok {
			return nil, noGroup(id)
		}
	}
	if len(r.ids) == 0 {
		return nil, refuse(CodeNoGroup, "there is no group").hint("create one with CODIS.GROUP ADD")
	}
	if sum == 0 {
		return nil, refuse(CodeBadArg, "at least one group must have a weight above 0")
	}
	jobs := s.reserved()
	for i, id := range s.destinations() {
		r.owner[i] = -1
		if at, ok := slices.BinarySearch(r.ids, id); ok {
			r.owner[i] = at
		}
		r.target[i] = r.owner[i]
		r.fixed[i] = r.owner[i] < 0 || jobs[i] != 0
	}
	return r, nil
}

// moves returns the plan in slot order.
func (r *rebalance) moves(s *State) []SlotMove {
	var moves []SlotMove
	for i := range r.target {
		if r.target[i] != r.owner[i] {
			moves = appendMove(moves, i, s.Slots[i].Group, r.ids[r.target[i]])
		}
	}
	return moves
}

// bySlots gives each group its share of the slots, rounded up or down, migrating as few slots as possible.
func (r *rebalance) bySlots() {
	have := r.count(func(int) bool { return true })
	quotas := r.quotas(have)
	// Migrate the highest slots, which keeps both the remaining and the migrated slots contiguous.
	var leaving []int
	for i := SlotCount - 1; i >= 0; i-- {
		if g := r.owner[i]; g >= 0 && !r.fixed[i] && have[g] > quotas[g] {
			have[g]--
			leaving = append(leaving, i)
		}
	}
	slices.Sort(leaving)
	next := 0
	for _, i := range leaving {
		for have[next] >= quotas[next] {
			next++
		}
		have[next]++
		r.target[i] = next
	}
}

// quotas returns each group's final slot count: its share rounded down, plus at most one leftover slot. Leftovers go first to
// groups that are above their share, since each slot they keep saves a migration.
func (r *rebalance) quotas(have []int) []int {
	quotas := r.count(func(slot int) bool { return r.fixed[slot] })
	active := make([]int, len(r.ids))
	for g := range active {
		active[g] = g
	}
	for {
		slots, weights := 0, 0
		for g := range r.ids {
			slots += have[g]
			if slices.Contains(active, g) {
				weights += r.weights[g]
			} else {
				slots -= quotas[g]
			}
		}
		// A group that has more unmovable slots than its share keeps them, and the other groups divide the rest. At least one group
		// always remains in active.
		before := len(active)
		active = slices.DeleteFunc(active, func(g int) bool { return quotas[g] > slots*r.weights[g]/weights })
		if len(active) < before {
			continue
		}
		left := slots
		for _, g := range active {
			quotas[g] = slots * r.weights[g] / weights
			left -= quotas[g]
		}
		rest := func(g int) int { return slots * r.weights[g] % weights }
		active = slices.DeleteFunc(active, func(g int) bool { return rest(g) == 0 })
		slices.SortFunc(active, func(a, b int) int {
			return cmp.Or(-cmpBool(have[a] > quotas[a], have[b] > quotas[b]), cmp.Compare(rest(b), rest(a)), a-b)
		})
		for _, g := range active[:left] {
			quotas[g]++
		}
		return quotas
	}
}

// count returns the number of slots per group that satisfy a predicate.
func (r *rebalance) count(of func(slot int) bool) []int {
	counts := make([]int, len(r.ids))
	for i, g := range r.owner {
		if g >= 0 && of(i) {
			counts[g]++
		}
	}
	return counts
}

// cmpBool orders false before true.
func cmpBool(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}
