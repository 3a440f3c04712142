package topology

import "slices"

// inRuns reduces the number of ranges in the plan by migrating contiguous runs of each source's highest-numbered slots instead of
// scattered ones. This may migrate more slots, but preserves the balance and the load migrated.
func (b *balance) inRuns() {
	b.straighten()
	best := b.target
	for _, slack := range []float64{1, 0.5, 0} {
		for _, carry := range []float64{1, 0.5, 0} {
			if target, ok := b.runs(room{slack: slack, carry: carry}); ok && b.ranges(target) < b.ranges(best) {
				best = target
			}
		}
	}
	b.target = best
}

// room holds the parameters for rounding runs to whole slots. The best values depend on how uneven the slot loads are, so inRuns
// tries several.
type room struct {
	// slack is the fraction of each group's load tolerance that the plan may use.
	slack float64
	// carry is the fraction of one source's rounding error that the next source compensates for.
	carry float64
}

// runs returns an alternative plan that migrates the same load in contiguous runs of slots. ok reports whether that plan is
// acceptable; see asGood.
func (b *balance) runs(r room) (target [SlotCount]int, ok bool) {
	give, take, ok := b.amounts(r.slack)
	if !ok {
		return target, false
	}
	var leaving []int
	owed := 0.0
	for g := range b.ids {
		if give[g] == 0 && b.weights[g] > 0 {
			continue
		}
		owed = owed*r.carry + give[g]
		for _, i := range b.highest(g, owed) {
			leaving = append(leaving, i)
			owed -= b.load[i]
		}
	}
	slices.Sort(leaving)
	target, ok = b.deal(leaving, take)
	return target, ok && b.asGood(target)
}

// deal divides the leaving slots among the target groups, in order, so that group g receives load in proportion to take[g]. A slot
// that straddles two groups' portions goes to the one with the larger part of it.
func (b *balance) deal(leaving []int, take []float64) (target [SlotCount]int, ok bool) {
	target = b.owner
	var takers []int
	var gives, takes float64
	for g, amount := range take {
		if amount > 0 {
			takers = append(takers, g)
			takes += amount
		}
	}
	for _, i := range leaving {
		gives += b.load[i]
	}
	if gives == 0 || len(takers) == 0 {
		return target, false
	}
	done, end := 0.0, take[takers[0]]*gives/takes
	for _, i := range leaving {
		for done+b.load[i]/2 > end && len(takers) > 1 {
			takers = takers[1:]
			end += take[takers[0]] * gives / takes
		}
		target[i] = takers[0]
		done += b.load[i]
	}
	return target, true
}

// amounts returns the load that each group sends and receives, adjusted so that the group ends up within the given fraction of its
// tolerance. ok is false if a group both sends and receives.
func (b *balance) amounts(part float64) (give, take []float64, ok bool) {
	n := len(b.ids)
	give, take = make([]float64, n), make([]float64, n)
	for i, to := range b.target {
		if from := b.owner[i]; from != to {
			give[from] += b.load[i]
			take[to] += b.load[i]
		}
	}
	for g := range b.ids {
		room := part * b.slack[g]
		more := b.over[g] - min(max(b.over[g], -room), room)
		switch {
		case give[g] > 0 && take[g] > 0:
			return nil, nil, false
		case give[g] > 0 && b.weights[g] > 0:
			give[g] = max(0, give[g]+more)
		case take[g] > 0:
			take[g] = max(0, take[g]-more)
		}
	}
	return give, take, true
}

// highest returns group g's highest-numbered slots whose total load is closest to amount, or all its slots if it is being drained.
// It skips overly heavy slots, and includes empty slots between chosen ones.
func (b *balance) highest(g int, amount float64) []int {
	var slots, empty []int
	for i := SlotCount - 1; i >= 0; i-- {
		switch load := b.load[i]; {
		case b.owner[i] != g || b.fixed[i]:
		case b.weights[g] == 0:
			slots = append(slots, i)
		case load == 0:
			if len(slots) > 0 && !b.requests {
				empty = append(empty, i)
			}
		case load/2 <= amount:
			amount -= load
			slots = append(append(slots, empty...), i)
			empty = empty[:0]
		case load <= 2*b.slack[g]:
			return slots
		default:
			empty = empty[:0]
		}
	}
	return slots
}

// asGood reports whether target is as good as the current plan: each group is within its tolerance or no further from its share,
// and the extra load migrated is at most the sum of the tolerances.
func (b *balance) asGood(target [SlotCount]int) bool {
	over, more := slices.Clone(b.over), 0.0
	for i, to := range target {
		if to < 0 {
			continue // unassigned
		}
		over[b.target[i]] -= b.load[i]
		over[to] += b.load[i]
		if to != b.owner[i] {
			more += b.load[i]
		}
		if b.target[i] != b.owner[i] {
			more -= b.load[i]
		}
	}
	for g := range over {
		more -= b.slack[g]
		limit := max(b.slack[g], b.over[g], -b.over[g]) + b.epsilon
		if b.weights[g] > 0 && max(over[g], -over[g]) > limit {
			return false
		}
	}
	return more <= b.epsilon
}

// ranges returns the number of SlotMoves needed to reach target.
func (b *balance) ranges(target [SlotCount]int) int {
	count := 0
	for i, to := range target {
		moves := to != b.owner[i]
		continues := i > 0 && to == target[i-1] && b.owner[i] == b.owner[i-1]
		if moves && !continues {
			count++
		}
	}
	return count
}
