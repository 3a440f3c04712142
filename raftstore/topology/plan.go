package topology

import (
	"maps"
	"slices"
)

// PlanAssignAuto spreads the unassigned slots over all groups. Afterwards the groups
// own numbers of slots that are as equal as they can be without moving any. The
// ranges are in slot order. There are fewer of them than groups and runs of
// unassigned slots together. It returns nothing when no slot is unassigned.
func PlanAssignAuto(s *State) ([]SlotRange, error) {
	free := s.Unassigned()
	if free == 0 {
		return nil, nil
	}
	if len(s.Groups) == 0 {
		return nil, refuse(CodeNoGroup, "there is no group to assign slots to").hint("create one with CODIS.GROUP ADD")
	}
	groups := slices.Sorted(maps.Keys(s.Groups))
	quota := s.fill(groups, free)

	var plan []SlotRange
	next := 0 // index into groups of the one that is being filled
	for i, slot := range s.Slots {
		if slot.Phase != PhaseUnassigned {
			continue
		}
		for quota[next] == 0 {
			next++
		}
		quota[next]--
		if last := len(plan) - 1; last >= 0 && plan[last].End == i-1 && plan[last].Group == groups[next] {
			plan[last].End = i
			continue
		}
		plan = append(plan, SlotRange{Start: i, End: i, Group: groups[next]})
	}
	return plan, nil
}

// fill returns how many of the free slots each group gets. Each slot goes to the
// group that would own the fewest; of equals, to the first.
func (s *State) fill(groups []int, free int) []int {
	owned, quota := make([]int, len(groups)), make([]int, len(groups))
	for _, id := range s.destinations() {
		if at, ok := slices.BinarySearch(groups, id); ok {
			owned[at]++
		}
	}
	for ; free > 0; free-- {
		least := 0
		for i := range owned {
			if owned[i] < owned[least] {
				least = i
			}
		}
		owned[least]++
		quota[least]++
	}
	return quota
}

// PlanMigrate returns the moves that bring the slots from start to end, both
// included, to a group, in slot order. Slots that are there already are left out;
// it is an error if all of them are, if a slot is unassigned, or if a job has one.
func PlanMigrate(s *State, start, end, to int) ([]SlotMove, error) {
	if err := checkSlotRange(start, end); err != nil {
		return nil, err
	}
	if _, ok := s.Groups[to]; !ok {
		return nil, noGroup(to)
	}
	jobs := s.reserved()
	var moves []SlotMove
	for i := start; i <= end; i++ {
		switch slot := s.Slots[i]; {
		case jobs[i] != 0:
			return nil, slotInJob(i, jobs[i])
		case slot.Phase == PhaseUnassigned:
			return nil, refuse(CodeBusy, "slot %d is unassigned", i).hint("there is nothing to migrate; assign it with CODIS.ASSIGN")
		case slot.Group != to:
			moves = appendMove(moves, i, slot.Group, to)
		}
	}
	switch {
	case len(moves) == 0 && start == end:
		return nil, refuse(CodeExists, "slot %d already belongs to group %d", start, to)
	case len(moves) == 0:
		return nil, refuse(CodeExists, "slots %d-%d already belong to group %d", start, end, to)
	}
	return moves, nil
}

// MigrateCount is how many slots are to go from one group to another.
type MigrateCount struct{ Count, From, To int }

// PlanMigrateCount returns the moves that bring Count slots of one group to another.
// It takes the highest slots, in slot order, so that what stays is in one piece. It
// is an error if the group has fewer slots than that outside of jobs.
func PlanMigrateCount(s *State, m MigrateCount) ([]SlotMove, error) {
	for _, id := range []int{m.From, m.To} {
		if _, ok := s.Groups[id]; !ok {
			return nil, noGroup(id)
		}
	}
	if m.Count < 1 || m.Count > SlotCount {
		return nil, refuse(CodeBadArg, "cannot migrate %d slots, expected 1 to %d", m.Count, SlotCount)
	}
	if m.From == m.To {
		return nil, refuse(CodeBadArg, "group %d is both source and target", m.From)
	}
	jobs := s.reserved()
	var free []int
	for i, slot := range s.Slots {
		if slot.Group == m.From && jobs[i] == 0 {
			free = append(free, i)
		}
	}
	if len(free) < m.Count {
		return nil, refuse(CodeBusy, "group %d has only %d slots that are not in a job, %d were requested", m.From, len(free), m.Count).hint("see CODIS.GROUPS and CODIS.JOBS")
	}
	var moves []SlotMove
	for _, i := range free[len(free)-m.Count:] {
		moves = appendMove(moves, i, m.From, m.To)
	}
	return moves, nil
}

// MaxWeight is the highest weight of a group.
const MaxWeight = 10000

// RebalanceBy says what the groups get equal amounts of.
type RebalanceBy string

const (
	// BySlots gives groups equal numbers of slots.
	BySlots RebalanceBy = "slots"
	// ByKeys gives groups equal numbers of keys.
	ByKeys RebalanceBy = "keys"
	// ByMemory gives groups equal numbers of bytes.
	ByMemory RebalanceBy = "memory"
)

// RebalanceInput is the input of PlanRebalance besides the state.
type RebalanceInput struct {
	By RebalanceBy
	// Weights are by group; the default is 1. A group of weight 2 gets twice the share
	// of a group of weight 1. A group of weight 0 is drained: all its slots leave.
	Weights map[int]int
	// Load is by group. ByKeys and ByMemory need the load of every group that has
	// slots.
	Load map[int]GroupLoad
}

// GroupLoad is what a group holds.
type GroupLoad struct {
	Keys, Bytes int64
	// Slots has the load of single slots, as far as it is known. The rest of Keys and
	// Bytes counts as spread evenly over the group's other slots.
	Slots map[int]SlotLoad
}

// SlotLoad is what a slot holds.
type SlotLoad struct{ Keys, Bytes int64 }

// PlanRebalance returns the moves that share out all assigned slots by weight. It
// moves as few slots as possible, or as little of what they hold, in few ranges. The
// same input gives the same plan. It returns nothing when no slot needs to move.
//
// Slots of unfinished jobs count for the group that they go to, and are not in the
// plan.
func PlanRebalance(s *State, in RebalanceInput) ([]SlotMove, error) {
	r, err := newRebalance(s, in.Weights)
	if err != nil {
		return nil, err
	}
	switch in.By {
	case BySlots:
		r.bySlots()
	case ByKeys, ByMemory:
		if err := r.setLoads(s, in); err != nil {
			return nil, err
		}
		r.byLoad()
	default:
		return nil, refuse(CodeBadArg, "%q is not one of slots, keys, memory", clip(string(in.By)))
	}
	return r.moves(s), nil
}
