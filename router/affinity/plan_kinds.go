package affinity

import (
	"fmt"
	"slices"

	"codis/raftstore/topology"
)

// This file plans the rules that have a slot. A method returns nil if that kind cannot serve the demand.

// exactOption returns a RuleExact for the keys of one database that are not yet where the others are. trial may be nil.
func (pl planning) exactOption(family []topology.KeyPrefix, trial *hypothesis) *Option {
	if pl.Names == nil || pl.unchecked || pl.Undeclared && !pl.mayBeNarrow() || pl.state.Format < topology.RuleKindsFormat {
		return nil
	}
	if rule := pl.withoutTags(); rule != nil {
		step := Step{Rule: pl.newRule(topology.RuleExact, *rule.DB, familyOf(*rule)), Pinned: true}
		step.Rule.Prefixes, step.Rule.Slot = rule.Prefixes, rule.Slot
		return &Option{step, pl.checkLimits(step.Rule, []topology.Rule{*rule})}
	}
	home, pinned, ok := pl.exactHome(trial)
	if !ok {
		return nil
	}
	var step Step
	var replaced []topology.Rule
	for _, key := range pl.Names {
		slot, by := pl.placement.Locate(key.DB, key.Name)
		entries := []string{topology.ExactKey(topology.HashTag(key.Name))}
		switch hasRule := by != nil && by.HasSlot(); {
		case pl.isBound(key), hasRule && slot == home, step.Rule.DB != nil && *step.Rule.DB != key.DB, slices.Contains(step.Rule.Prefixes, entries[0]):
			continue
		case hasRule:
			entries, replaced = by.Prefixes, append(replaced, *by)
		}
		if step.Rule.DB == nil {
			step.Rule = pl.newRule(topology.RuleExact, key.DB, family)
		}
		step.Rule.Auto.Tagged = step.Rule.Auto.Tagged || isTagged(key) || len(replaced) > 0 && by != nil && by.Auto != nil && by.Auto.Tagged
		step.Rule.Prefixes, step.Homes = append(step.Rule.Prefixes, entries...), append(step.Homes, slot)
	}
	if step.Rule.DB == nil {
		return nil
	}
	if step.Pinned = pinned; pinned {
		step.Rule.Slot = home
	}
	return &Option{step, pl.checkLimits(step.Rule, replaced)}
}

// withoutTags returns a RuleExact of an earlier format that has separated one of the demand's keys from its hash tag, or nil.
func (pl planning) withoutTags() *topology.Rule {
	for _, key := range pl.Names {
		_, by := pl.placement.Locate(key.DB, topology.HashTag(key.Name))
		if isTagged(key) && by != nil && by.ListsKeys() && by.Auto != nil && pl.state.Format >= topology.RulePatternFormat {
			return by
		}
	}
	return nil
}

func isTagged(k Key) bool { return len(topology.HashTag(k.Name)) < len(k.Name) }

// isBound reports whether a RuleExact would separate a key from others with its hash tag or object.
func (pl planning) isBound(k Key) bool {
	return !pl.trying && (isTagged(k) || !pl.reunion && pl.inObject(k))
}

// exactHome returns the slot that the demand's keys must go to, if pinned is set. ok is false if a RuleExact cannot put them in one slot.
//
// A key that isBound or has a RulePin cannot move. Neither can a RuleExact that may have joined such a key, or two requests would move it
// back and forth. For the same reason, other exact rules always move to the lowest slot.
func (pl planning) exactHome(trial *hypothesis) (home int, pinned, ok bool) {
	var fixed, movable []int
	bound := slices.ContainsFunc(pl.Names, pl.isBound)
	for _, key := range pl.Names {
		switch slot, by := pl.placement.Locate(key.DB, key.Name); {
		case by != nil && by.Kind == topology.RuleExact && !bound && pl.mayReplace(*by) && !pl.hasPin(slot):
			movable = append(movable, slot)
		case pl.isBound(key), by != nil && by.HasSlot():
			fixed = append(fixed, slot)
		}
	}
	switch {
	case len(fixed) > 0:
		return fixed[0], true, len(slices.Compact(fixed)) == 1
	case len(movable) > 0:
		return slices.Min(movable), true, true
	case len(pl.Objects) == 1 && pl.Objects[0].Evidence != nameEvidence && !slices.ContainsFunc(pl.Names, pl.inObject): // where a rule for objects would put them
		return topology.SlotOf([]byte(pl.Objects[0].Prefix + pl.Objects[0].ID)), true, true
	case trial != nil && trial.generated:
		return topology.SlotOf([]byte(trial.target)), true, true
	}
	return NoSlot, false, true
}

// hasPin reports whether a slot has a RulePin.
func (pl planning) hasPin(slot int) bool {
	return slices.ContainsFunc(pl.state.Rules, func(r topology.Rule) bool { return r.Kind == topology.RulePin && r.Slot == slot })
}

// prefixOption returns a RulePin for the first database in which the wanted prefixes do not have their common slot yet.
func (pl planning) prefixOption(want, family []topology.KeyPrefix) *Option {
	if !slices.Equal(want, pl.Keys) || !pl.mayBeNarrow() {
		if want = pl.withinReach(want); want == nil {
			return &Option{Err: errBeyondReach}
		}
	}
	whole := pl.wholeObjects(want)
	if slices.ContainsFunc(whole, func(p topology.KeyPrefix) bool { return !covers(want, p.DB, p.Prefix) && !pl.Reach.includes(p.Prefix) }) {
		return &Option{Err: errBeyondReach}
	}
	if want = whole; pl.ReadOnly && hasDatabase(want) {
		return &Option{Err: errReadOnly}
	}
	var open []topology.KeyPrefix
	var pins []int
	for _, key := range want {
		if rule := pl.placement.Covering(key.DB, []byte(key.Prefix)); rule != nil && !pl.mayReplace(*rule) {
			pins = append(pins, rule.Slot)
		} else {
			open = append(open, key)
		}
	}
	for len(open) > 0 {
		n := 1
		for n < len(open) && open[n].DB == open[0].DB {
			n++
		}
		rule, replaced, err := pl.merge(open[:n], family)
		if err != nil {
			return &Option{Err: err}
		}
		open, pins = open[n:], append(pins, sharedSlots(pl.state, replaced)...)
		if len(replaced) == 1 && coversAll(keysOf(replaced[0]), keysOf(rule)) && (len(pins) == 0 || pins[0] == replaced[0].Slot) {
			pins = append(pins, replaced[0].Slot) // the next database's rule joins this one
			continue
		}
		if len(slices.Compact(pins)) > 1 {
			break
		}
		step := Step{Rule: rule, Pinned: len(pins) > 0, Homes: pl.slotsOfRules(rule)}
		if step.Pinned {
			step.Rule.Slot = pins[0]
		}
		return &Option{step, pl.checkLimits(rule, replaced)}
	}
	return &Option{Err: errApart}
}

// withinReach narrows prefixes to what the user may access. It returns nil if the result would not cover all keys of the demand.
func (pl planning) withinReach(prefixes []topology.KeyPrefix) []topology.KeyPrefix {
	within := pl.Reach.clip(prefixes)
	if pl.mayBeNarrow() && !coversAll(within, pl.Keys) { // the request has passed the ACL check for pl.Keys
		return minimal(append(within, pl.Keys...))
	}
	if !coversAll(within, pl.Keys) {
		return nil
	}
	return within
}

// slotsOfRules returns the slots of the rules that have some of a new rule's keys, the prefix rules first.
func (pl planning) slotsOfRules(rule topology.Rule) (slots []int) {
	for _, kind := range []topology.RuleKind{topology.RulePin, topology.RuleExact} {
		for _, r := range pl.state.Rules {
			if r.Kind == kind && r.Overlaps(rule) && !slices.Contains(slots, r.Slot) {
				slots = append(slots, r.Slot)
			}
		}
	}
	return slots
}

// merge returns one RulePin for prefixes of one database and for the rules of that kind that they overlap.
func (pl planning) merge(keys, family []topology.KeyPrefix) (rule topology.Rule, replaced []topology.Rule, _ error) {
	all := slices.Clone(keys)
	rule = pl.newRule(topology.RulePin, keys[0].DB, family)
	for _, old := range pl.state.Rules {
		switch {
		case old.Kind != topology.RulePin, !overlap(keys, keysOf(old)), old.DB == nil && hasDatabase(keys): // a database rule takes precedence
		case !pl.mayReplace(old):
			return rule, nil, fmt.Errorf("the rule would overlap rule %s", old.Name)
		default:
			replaced, all = append(replaced, old), append(all, keysOf(old)...)
			rule.Auto.Requests += old.Auto.Requests
			rule.Auto.Splittable = rule.Auto.Splittable && old.Auto.Splittable
		}
	}
	if len(replaced) > 0 {
		rule.Name = replaced[0].Name
	}
	for _, p := range minimal(all) {
		if p.Prefix != "" {
			rule.Prefixes = append(rule.Prefixes, p.Prefix)
		}
	}
	return rule, replaced, nil
}

// sharedSlots returns the slots that the given rules share with another RulePin. Some traffic depends on that, so they must keep them.
func sharedSlots(s *topology.State, rules []topology.Rule) (slots []int) {
	for _, other := range s.Rules {
		isGiven := slices.ContainsFunc(rules, func(r topology.Rule) bool { return r.Name == other.Name })
		if other.Kind == topology.RulePin && !isGiven && slices.ContainsFunc(rules, func(r topology.Rule) bool { return r.Slot == other.Slot }) {
			slots = append(slots, other.Slot)
		}
	}
	return slots
}
