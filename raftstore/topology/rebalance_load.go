package topology

import (
	"cmp"
	"slices"
)

// setLoads fills in r.load from the input.
func (r *rebalance) setLoads(s *State, in RebalanceInput) error {
	pick := func(keys, bytes int64) float64 {
		if in.By == ByMemory {
			return float64(max(bytes, 0))
		}
		return float64(max(keys, 0))
	}
	for _, id := range r.ids {
		var known float64
		var others []int
		load, ok := in.Load[id]
		for i, slot := range s.Slots {
			if slot.Group != id {
				continue
			}
			if !ok {
				return refuse(CodeBadArg, "the load of group %d is unknown", id)
			}
			if one, ok := load.Slots[i]; ok {
				r.load[i] = pick(one.Keys, one.Bytes)
				known += r.load[i]
			} else {
				others = append(others, i)
			}
		}
		for _, i := range others {
			r.load[i] = max(0, pick(load.Keys, load.Bytes)-known) / float64(len(others))
		}
	}
	r.tolerance, r.requests = float64(in.Tolerance), in.By == ByLoad
	if in.By == ByMemory {
		r.keepHeavySlots()
	}
	return nil
}

// minHeavySlot is the size in bytes below which no slot is treated specially.
const minHeavySlot = 1 << 20

// keepHeavySlots keeps a group's largest slot from migrating if it holds at least a quarter of the group's data. Migrating the other
// slots balances the groups just as well, whereas copying a huge key needs extra memory on the target. Groups with less than the highest
// weight are exempt, because they may have to give that slot away.
func (r *rebalance) keepHeavySlots() {
	for g, weight := range r.weights {
		heaviest, largest, total := 0, 0.0, 0.0
		for i, owner := range r.owner {
			if owner != g {
				continue
			}
			if total += r.load[i]; r.load[i] > largest {
				heaviest, largest = i, r.load[i]
			}
		}
		if weight == slices.Max(r.weights) && largest >= max(total/4, minHeavySlot) {
			r.fixed[heaviest] = true
		}
	}
}

// balance tracks each group's deviation from its share.
type balance struct {
	*rebalance
	// over is each group's load minus its share.
	over []float64
	// slack is each group's tolerated deviation in either direction.
	slack []float64
	// epsilon is the largest possible rounding error in sums of loads.
	epsilon float64
	// gives and takes mark the plan's sources and targets. A group is both only as a last resort.
	gives, takes []bool
	// slots is each group's slot count after the plan.
	slots []int
}

// byLoad gives each group its share of the load, to within one average slot, 1% or r.tolerance, whichever is largest. It minimizes the load
// migrated and prefers few ranges. A group may miss this tolerance if its heavy slots fit nowhere.
func (r *rebalance) byLoad() {
	b := r.newBalance()
	b.pickHeaviest()
	b.inRuns()
}

// pickHeaviest builds a greedy plan. After emptying the drained groups, it repeatedly moves a slot from the most overloaded group
// to the most underloaded one, choosing the heaviest slot that fits. The result is optimal if all slots have equal load. Otherwise
// this is a knapsack problem, and the optimal plan sometimes migrates one slot fewer.
func (b *balance) pickHeaviest() {
	b.drain()
	for b.step() {
	}
	// As a last resort, let a group be both source and target, which costs extra migrations.
	clear(b.gives)
	clear(b.takes)
	for b.step() {
	}
}

func (r *rebalance) newBalance() *balance {
	n := len(r.ids)
	b := &balance{
		rebalance: r, over: make([]float64, n), slack: make([]float64, n), gives: make([]bool, n), takes: make([]bool, n),
		slots: r.count(func(int) bool { return true }),
	}
	total, weights, slots := 0.0, 0, 0
	for i, g := range r.owner {
		if g >= 0 {
			b.over[g] += r.load[i]
			total += r.load[i]
			slots++
		}
	}
	for _, w := range r.weights {
		weights += w
	}
	for g, w := range r.weights {
		share := total * float64(w) / float64(weights)
		b.over[g] -= share
		b.slack[g] = max(total/float64(max(slots, 1)), share/100, r.tolerance)
	}
	b.epsilon = total * 1e-9
	return b
}

// drain assigns the slots of zero-weight groups, heaviest first, to the most underloaded group. An empty slot goes to the group
// with the fewest slots for its weight.
func (b *balance) drain() {
	var leaving []int
	for i, g := range b.owner {
		if g >= 0 && b.weights[g] == 0 && !b.fixed[i] {
			leaving = append(leaving, i)
		}
	}
	slices.SortStableFunc(leaving, func(i, j int) int { return cmp.Compare(b.load[j], b.load[i]) })
	for _, i := range leaving {
		best := -1
		for g, w := range b.weights {
			switch {
			case w == 0:
			case best < 0,
				b.load[i] > 0 && b.over[g] < b.over[best],
				b.load[i] == 0 && b.slots[g]*b.weights[best] < b.slots[best]*w:
				best = g
			}
		}
		b.move(i, best)
	}
}

// move sets a slot's planned target and updates the balance.
func (b *balance) move(slot, to int) {
	from := b.target[slot]
	b.over[from] -= b.load[slot]
	b.over[to] += b.load[slot]
	b.slots[from]--
	b.slots[to]++
	b.target[slot] = to
}

// step adds one slot to the plan if that helps a group whose load is out of tolerance, and reports whether it did.
func (b *balance) step() bool {
	givers, takers := b.sides()
	for _, from := range givers {
		for _, to := range takers {
			if b.over[from] <= b.slack[from]+b.epsilon && b.over[to] >= -b.slack[to]-b.epsilon {
				continue // both groups are within tolerance
			}
			if slot := b.pick(from, to); slot >= 0 {
				b.move(slot, to)
				b.gives[from], b.takes[to] = true, true
				return true
			}
		}
	}
	return false
}

// sides returns the groups above and below their shares, each sorted by decreasing deviation.
func (b *balance) sides() (givers, takers []int) {
	for g, w := range b.weights {
		switch {
		case w == 0:
		case b.over[g] > b.epsilon && !b.takes[g]:
			givers = append(givers, g)
		case b.over[g] < -b.epsilon && !b.gives[g]:
			takers = append(takers, g)
		}
	}
	slices.SortStableFunc(givers, func(x, y int) int { return cmp.Compare(b.over[y], b.over[x]) })
	slices.SortStableFunc(takers, func(x, y int) int { return cmp.Compare(b.over[x], b.over[y]) })
	return givers, takers
}

// pick returns the heaviest slot whose migration would push neither group past its target load by more than the tolerance, or -1.
// Ties go to the highest-numbered slot.
func (b *balance) pick(from, to int) int {
	limit := min(b.over[from]+b.slack[from], b.slack[to]-b.over[to]) + b.epsilon
	best := -1
	for i := range b.target {
		if b.owner[i] != from || b.target[i] != from || b.fixed[i] || b.load[i] == 0 || b.load[i] > limit {
			continue
		}
		if best < 0 || b.load[i] >= b.load[best] {
			best = i
		}
	}
	return best
}

// straighten reduces the number of ranges in the plan. Equally loaded slots that leave the same group are interchangeable, so it
// reassigns their targets in sorted order.
func (r *rebalance) straighten() {
	type class struct {
		from int
		load float64
	}
	slots, targets := map[class][]int{}, map[class][]int{}
	for i, g := range r.owner {
		if r.target[i] != g {
			c := class{g, r.load[i]}
			slots[c], targets[c] = append(slots[c], i), append(targets[c], r.target[i])
		}
	}
	for c := range slots {
		slices.Sort(targets[c])
		for k, i := range slots[c] {
			r.target[i] = targets[c][k]
		}
	}
}
