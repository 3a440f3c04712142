package topology

import (
	"maps"
	"slices"
)

// PlanAssignAuto distributes the unassigned slots so that the groups' slot counts become as even as possible without migration. It
// returns the ranges in slot order, or nil if all slots are assigned. The number of ranges is less than the number of groups plus
// the number of unassigned gaps.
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
	next := 0 // index of the group being filled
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

// fill returns the number of free slots to assign to each group. Each slot goes to the group with the fewest, with ties going to
// the first.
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

// PlanMigrate plans the migration of slots start through end to a group, in slot order. It skips slots that the group already owns.
// It fails if the group owns all of them, or if any is unassigned or in a job.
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

// MigrateCount is a request to migrate Count slots from one group to another.
type MigrateCount struct{ Count, From, To int }

// PlanMigrateCount plans the migration of the source's m.Count highest slots, so that its remaining slots stay contiguous. It fails
// if the source has too few slots outside of jobs.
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

// RebalanceBy selects the quantity that a rebalance equalizes.
type RebalanceBy string

const (
	// BySlots gives groups equal numbers of slots.
	BySlots RebalanceBy = "slots"
	// ByKeys gives groups equal numbers of keys.
	ByKeys RebalanceBy = "keys"
	// ByMemory gives groups equal numbers of bytes.
	ByMemory RebalanceBy = "memory"
	// ByLoad gives groups equal request rates, which the input holds in place of the numbers of keys.
	ByLoad RebalanceBy = "load"
)

// RebalanceInput holds the parameters of PlanRebalance.
type RebalanceInput struct {
	By RebalanceBy
	// Weights maps group IDs to relative shares. The default is 1, and 0 drains the group.
	Weights map[int]int
	// Load is keyed by group ID. All modes but BySlots require an entry for every group that owns slots.
	Load map[int]GroupLoad
	// Tolerance is the uncertainty of a group's load. A group that is this close to its share counts as balanced.
	Tolerance int64
}

// GroupLoad is the amount of data in a group.
type GroupLoad struct {
	Keys, Bytes int64
	// Slots holds the known per-slot loads. The rest of Keys and Bytes is assumed to be spread evenly over the group's other slots.
	Slots map[int]SlotLoad
}

// SlotLoad is the amount of data in a slot.
type SlotLoad struct{ Keys, Bytes int64 }

// PlanRebalance returns a deterministic plan that distributes the assigned slots by weight. It minimizes the slots or data
// migrated, and prefers few ranges. It returns nil if the groups are already balanced.
//
// Slots in unfinished jobs count toward their target and are excluded from the plan.
func PlanRebalance(s *State, in RebalanceInput) ([]SlotMove, error) {
	r, err := newRebalance(s, in.Weights)
	if err != nil {
		return nil, err
	}
	switch in.By {
	case BySlots:
		r.bySlots()
	case ByKeys, ByMemory, ByLoad:
		if err := r.setLoads(s, in); err != nil {
			return nil, err
		}
		r.byLoad()
	default:
		return nil, refuse(CodeBadArg, "%q is not one of slots, keys, memory", clip(string(in.By)))
	}
	return r.moves(s), nil
}
