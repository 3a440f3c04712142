package topology

import (
	"cmp"
	"slices"
	"strings"
)

// This file derives the work of a rule job, and records its progress in the rule.

// slotsWithout returns the slots that a rule's keys can have without it, in ascending order.
func (s *State) slotsWithout(r Rule) (slots []int) {
	switch r.Kind {
	case RuleSplit:
		return nil
	case RuleExact:
		without := s.PlacementWithout(r)
		for _, name := range r.Keys() {
			if slots = append(slots, without.Slot(*r.DB, []byte(name))); r.Tags && !strings.Contains(name, "}") {
				slots = append(slots, without.Slot(*r.DB, []byte("{"+name+"}")))
			}
		}
		slices.Sort(slots)
		return slices.Compact(slots)
	}
	return slotsIn([]SlotMove{{End: SlotCount - 1}})
}

// homes returns the slots that a rule's keys can have while the rule is in effect.
func (r Rule) homes() []int {
	if r.HasSlot() {
		return []int{r.Slot}
	}
	return slotsIn([]SlotMove{{End: SlotCount - 1}})
}

// PlacementWithout returns a placement that gives the keys of r the slots that they have without it.
func (s *State) PlacementWithout(r Rule) *Placement {
	return s.compile(slices.DeleteFunc(withoutRule(s.Rules, r.Name), func(o Rule) bool { return !r.Overlaps(o) }))
}

// ruleRanges returns all moves that adding a rule needs, regardless of its job's progress. A move names the slots that the keys have
// without the rule. For a RuleObject, the first slot of each group stands for all slots of that group.
func (s *State) ruleRanges(r Rule) (moves []SlotMove) {
	if r.Kind != RuleObject {
		for _, i := range s.slotsWithout(r) {
			if from, to := s.Slots[i].Group, s.Slots[r.Slot].Group; from != to {
				moves = appendMove(moves, i, from, to)
			}
		}
		return moves
	}
	var firsts []int
	seen := map[int]bool{}
	for i, slot := range s.Slots {
		if !seen[slot.Group] {
			seen[slot.Group], firsts = true, append(firsts, i)
		}
	}
	for step := 1; step < len(firsts); step++ { // in each round, a group receives about as much as it gives
		for at, i := range firsts {
			moves = append(moves, SlotMove{Start: i, End: i, From: s.Slots[i].Group, To: s.Slots[firsts[(at+step)%len(firsts)]].Group})
		}
	}
	return moves
}

// plannedMoves returns the Moves of a new rule job.
func (s *State) plannedMoves(j Job) []SlotMove {
	r, _ := s.Rule(j.Rule)
	j.Moves = s.ruleRanges(r)
	for i, m := range j.Moves {
		if j.Kind == JobDistribute {
			j.Moves[i].From, j.Moves[i].To = m.To, m.From
		}
	}
	return s.ruleMoves(j)
}

// ruleMoves returns the Moves of a rule job that have not yet completed their cutover.
func (s *State) ruleMoves(j Job) (moves []SlotMove) {
	r, _ := s.Rule(j.Rule)
	for _, m := range j.Moves {
		if r.exceptsPair(j.pairOf(m)) == (j.Kind == JobColocate) {
			moves = append(moves, m)
		}
	}
	return moves
}

// pairOf returns the groups of one of a rule job's moves.
func (j Job) pairOf(m SlotMove) GroupPair {
	if j.Kind == JobDistribute {
		return GroupPair{m.To, m.From}
	}
	return GroupPair{m.From, m.To}
}

func (p GroupPair) compare(o GroupPair) int { return cmp.Or(p[0]-o[0], p[1]-o[1]) }

// exceptsPair reports whether the rule is not in effect for the keys of a pair of groups.
func (r *Rule) exceptsPair(pair GroupPair) bool {
	if r.Kind != RuleObject {
		return slices.Contains(r.Except, pair[0])
	}
	_, found := slices.BinarySearchFunc(r.ExceptPairs, pair, GroupPair.compare)
	return found
}

// toggled returns the rule with the opposite result of exceptsPair.
func (r Rule) toggled(pair GroupPair) Rule {
	switch at, found := slices.BinarySearchFunc(r.ExceptPairs, pair, GroupPair.compare); {
	case found:
		r.ExceptPairs = slices.Delete(slices.Clone(r.ExceptPairs), at, at+1)
	case r.Kind == RuleObject:
		r.ExceptPairs = slices.Insert(slices.Clip(r.ExceptPairs), at, pair)
	case slices.Contains(r.Except, pair[0]):
		r.Except = slices.DeleteFunc(slices.Clone(r.Except), func(group int) bool { return group == pair[0] })
	default:
		r.Except = append(slices.Clip(r.Except), pair[0])
	}
	return r
}

// toggleException switches the keys of a rule job's batch to its target, or back.
func (s *State) toggleException(j Job, b Batch) {
	r, _ := s.Rule(j.Rule)
	s.Rules = withRule(s.Rules, r.toggled(j.pairOf(b.Ranges[0])))
}

// RuleTargets returns a function that gives the slot of a rule's key once the job is done, and -1 for any other key.
func (s *State) RuleTargets(j Job) func(db int, key []byte) int {
	r, _ := s.Rule(j.Rule)
	unit, final := s.Unit(r), s.compile([]Rule{r.complete()})
	if j.Kind == JobDistribute {
		final = s.PlacementWithout(r)
	}
	return func(db int, key []byte) int {
		if !unit(db, key) {
			return -1
		}
		return final.Slot(db, key)
	}
}

// RuleKeys returns a predicate for the keys that a rule job moves from one group to another. It selects all keys that belong in the
// target, including any that a script wrote to the source.
func (s *State) RuleKeys(j Job, _, to int) func(db int, key []byte) bool {
	target := s.RuleTargets(j)
	return func(db int, key []byte) bool {
		slot := target(db, key)
		return slot >= 0 && s.Slots[slot].Group == to
	}
}

// PausedBy returns the slots that a batch pauses during its cutover. The source owns them until then.
func (s *State) PausedBy(j Job, b Batch) (slots []int) {
	if j.Rule == "" {
		return b.Slots()
	}
	switch r, _ := s.Rule(j.Rule); {
	case r.Kind == RuleObject:
		return slices.DeleteFunc(r.homes(), func(i int) bool { return s.Slots[i].Group != b.Ranges[0].From })
	case j.Kind == JobDistribute:
		return r.homes()
	}
	return b.Slots()
}

// Switched reports whether the target of a batch serves its keys.
func (s *State) Switched(j Job, b Batch) bool {
	if j.Rule != "" {
		return !slices.Contains(s.ruleMoves(j), b.Ranges[0])
	}
	return s.Slots[b.Ranges[0].Start].Group != b.Ranges[0].From
}

// coversPeer reports whether a batch consists of exactly the job's moves between the batch's source and target groups.
func (j Job) coversPeer(b Batch) bool {
	from, to := b.Pair()
	return slices.Equal(b.Ranges, slices.DeleteFunc(slices.Clone(j.Moves), func(m SlotMove) bool { return m.From != from || m.To != to }))
}

// sharesGroup reports whether two batches have a group in common.
func (b Batch) sharesGroup(o Batch) bool {
	from, to := o.Pair()
	return Job{Moves: b.Ranges}.involves(from) || Job{Moves: b.Ranges}.involves(to)
}
