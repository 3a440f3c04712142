package topology

import (
	"maps"
	"slices"
)

// ScaleInput holds the parameters of PlanScale.
type ScaleInput struct {
	// Remove lists the groups to drain, and Full those that should receive no slots.
	Remove, Full []int
	// Load holds the sizes of the slots by group ID. Missing slots count as empty.
	Load map[int]GroupLoad
	// Tolerance is in bytes. PlanScale chooses equal slot counts if the largest group would then exceed the mean size by at most Tolerance, or
	// by at most 10%.
	Tolerance int64
}

// PlanScale is PlanRebalance for a change of the number of groups. It gives the groups equal numbers of slots if that also balances
// their data, and otherwise equal amounts of data; bySlots reports which. A full group receives slots only if no other one remains.
func PlanScale(s *State, in ScaleInput) (moves []SlotMove, bySlots bool, err error) {
	view, weights := s.clone(), map[int]int{}
	for _, id := range in.Remove {
		if _, exists := s.Groups[id]; exists {
			weights[id] = 0
		}
	}
	var sizes [SlotCount]int64
	for i, slot := range s.Slots {
		sizes[i] = in.Load[slot.Group].Slots[i].Bytes
	}
	toFull := func(m SlotMove) bool { return slices.Contains(in.Full, m.To) }
	moves, err = PlanRebalance(s, RebalanceInput{By: BySlots, Weights: weights})
	if err != nil {
		return nil, false, err
	}
	largest, total := largestAfter(s, moves, &sizes)
	mean := total / int64(len(s.Groups)-len(weights))
	balanced := largest-mean <= max(mean/10, in.Tolerance)
	if balanced && !slices.ContainsFunc(moves, toFull) {
		return moves, true, nil
	}
	for {
		moves, err = planBySize(view.clone(), maps.Clone(weights), &sizes)
		at := slices.IndexFunc(moves, toFull)
		if at < 0 || len(view.Groups)-len(weights) == 1 {
			return moves, false, err
		}
		delete(view.Groups, moves[at].To) // the planner ignores the slots of an unknown group
	}
}

// largestAfter returns the size of the largest group after the moves, and that of all groups.
func largestAfter(s *State, moves []SlotMove, sizes *[SlotCount]int64) (largest, total int64) {
	owners, sums := s.destinations(), map[int]int64{}
	for _, m := range moves {
		for i := m.Start; i <= m.End; i++ {
			owners[i] = m.To
		}
	}
	for i, group := range owners {
		sums[group] += sizes[i]
		largest, total = max(largest, sums[group]), total+sizes[i]
	}
	return largest, total
}

// planBySize plans moves that give the groups equal amounts of data. A slot that alone exceeds a group's share stays in its group, and
// that group's other slots move away: the large slot may fit nowhere else, and would distort the other groups' shares. drained holds the
// groups that must give up all their slots, each with the weight 0. planBySize modifies s and drained.
func planBySize(s *State, drained map[int]int, sizes *[SlotCount]int64) ([]SlotMove, error) {
	var total int64
	for {
		total = 0
		heaviest, receivers := -1, int64(len(s.Groups)-len(drained))
		for i, slot := range s.Slots {
			if _, known := s.Groups[slot.Group]; !known {
				continue
			}
			total += sizes[i]
			if _, leaves := drained[slot.Group]; !leaves && (heaviest < 0 || sizes[i] > sizes[heaviest]) {
				heaviest = i
			}
		}
		if heaviest < 0 || receivers == 1 || sizes[heaviest] <= max(total/receivers, minHeavySlot) {
			break
		}
		drained[s.Slots[heaviest].Group] = 0
		s.Slots[heaviest].Group = 0
	}
	load := GroupLoad{Slots: map[int]SlotLoad{}}
	for i, size := range sizes {
		load.Slots[i] = SlotLoad{Bytes: size + max(total/20, minHeavySlot)/SlotCount} // the addition spreads the empty slots too
	}
	in := RebalanceInput{By: ByMemory, Weights: drained, Load: map[int]GroupLoad{}}
	for id := range s.Groups {
		in.Load[id] = load
	}
	return PlanRebalance(s, in)
}
