package topology

import (
	"fmt"
	"slices"
)

// A rule job moves keys between the group that owns the rule's slot and each other group, called a peer. The job's Moves list the
// peers' slots, although those slots keep their owners. Each batch handles one peer, and its cutover updates Rule.Except. No other
// job has a batch meanwhile, because Except depends on who owns which slot.

// RuleAdd adds a co-location rule and starts the job that gathers its keys. The job's ID is the epoch of the outcome.
type RuleAdd struct {
	Rule    Rule       `json:"rule"`
	Options JobOptions `json:"options"`
	// Replace allows the rule to replace narrower rules, which stay in effect until the job is done.
	Replace bool `json:"replace,omitempty"`
}

func (b RuleAdd) typeName() string { return "rule-add" }

func (b RuleAdd) since() Format {
	if b.Replace {
		return max(7, b.Rule.since())
	}
	return b.Rule.since()
}

func (b RuleAdd) describe(*State) string {
	if auto := b.Rule.Auto; auto != nil {
		return fmt.Sprintf("job to add automatic co-location rule %s for %s in slot %d: %s", b.Rule.Name, auto.Command, b.Rule.Slot, b.Rule.scope())
	}
	return fmt.Sprintf("job to add co-location rule %s in slot %d: %s", b.Rule.Name, b.Rule.Slot, b.Rule.scope())
}

func (b RuleAdd) apply(s *State, c Command, index uint64) *Error {
	r := b.Rule
	r.Except, r.Replaces = nil, nil
	var err error
	if r.Replaces, err = s.replacedBy(b); err != nil {
		return asRefusal(err)
	}
	s.Rules = slices.DeleteFunc(slices.Clone(s.Rules), func(old Rule) bool { return slices.ContainsFunc(r.former(), old.same) })
	if err := s.CheckRule(r); err != nil {
		return asRefusal(err)
	}
	busy := s.checkInterruption()
	if r.Auto == nil {
		busy = s.checkStart(ActivityRule)
		s.accept(r)
	}
	for _, slot := range s.Slots {
		if slot.Group != s.Slots[r.Slot].Group && !slices.Contains(r.Except, slot.Group) {
			r.Except = append(r.Except, slot.Group)
		}
	}
	s.Rules = withRule(s.Rules, r)
	return s.startRuleJob(Job{ID: index, Kind: JobColocate, Rule: r.Name, Options: b.Options}, c, busy)
}

// RuleDel starts the job that distributes a rule's keys and then deletes the rule.
type RuleDel struct {
	Name    string     `json:"name"`
	Options JobOptions `json:"options"`
	// Decline keeps the rule from returning as an automatic one.
	Decline bool `json:"decline,omitempty"`
}

func (b RuleDel) typeName() string { return "rule-del" }

func (b RuleDel) since() Format {
	if b.Decline {
		return AutoRulesFormat
	}
	return 6
}

func (b RuleDel) describe(*State) string { return "job to delete co-location rule " + b.Name }

func (b RuleDel) apply(s *State, c Command, index uint64) *Error {
	r, ok := s.Rule(b.Name)
	if !ok {
		return refuse(CodeNoRule, "there is no rule %.70q", b.Name).hint("see CODIS.COLOCATE LIST")
	}
	if b.Decline {
		s.decline(r)
	}
	return s.startRuleJob(Job{ID: index, Kind: JobDistribute, Rule: b.Name, Options: b.Options}, c, s.checkStart(ActivityRule))
}

// startRuleJob starts j, unless it is invalid or busy names other work that is in its way.
func (s *State) startRuleJob(j Job, c Command, busy *Error) *Error {
	if j.Options.KeysPerSecond < 0 || j.Options.BytesPerSecond < 0 {
		return refuse(CodeBadArg, "a rate cannot be negative")
	}
	if n := s.Unassigned(); n > 0 {
		return refuse(CodeBusy, "rules cannot change while %d slots are unassigned", n).hint("assign them first, for example with CODIS.ASSIGN AUTO")
	}
	if busy != nil {
		return busy
	}
	j.Moves, j.Who, j.CreatedAt = s.ruleMoves(j), clip(c.Who), c.At
	s.addJob(j)
	s.settle(s.Jobs[j.ID], c, j.ID) // with a single group, nothing moves
	return nil
}

// RuleJob returns the unfinished job that adds or deletes a rule, if there is one.
func (s *State) RuleJob() (Job, bool) {
	for _, j := range s.Jobs {
		if j.Rule != "" && !j.State.Finished() {
			return j, true
		}
	}
	return Job{}, false
}

// ruleMoves returns the slot ranges of the groups for which a rule job has not yet completed its cutover.
func (s *State) ruleMoves(j Job) (moves []SlotMove) {
	r, _ := s.Rule(j.Rule)
	home := s.Slots[r.Slot].Group
	for i, slot := range s.Slots {
		switch excepted := slices.Contains(r.Except, slot.Group); {
		case j.Kind == JobColocate && excepted:
			moves = appendMove(moves, i, slot.Group, home)
		case j.Kind == JobDistribute && !excepted && slot.Group != home:
			moves = appendMove(moves, i, home, slot.Group)
		}
	}
	return moves
}

// RuleKeys returns a predicate for the keys that a rule job moves from one group to another. For a new rule, it selects all
// matching keys, including any that a script wrote to the wrong group.
func (s *State) RuleKeys(j Job, from, to int) func(db int, key []byte) bool {
	r, _ := s.Rule(j.Rule)
	unit := s.Unit(r)
	if s.Slots[r.Slot].Group != from {
		return unit
	}
	without := (&State{Rules: withoutRule(s.Rules, r.Name)}).Placement()
	return func(db int, key []byte) bool { return unit(db, key) && s.Slots[without.Slot(db, key)].Group == to }
}

// PausedBy returns the slots that a batch pauses during its cutover. The source owns them until then.
func (s *State) PausedBy(j Job, b Batch) []int {
	if j.Kind == JobDistribute {
		r, _ := s.Rule(j.Rule)
		return []int{r.Slot}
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

// toggleException switches the keys of a rule job's batch to its target, or back.
func (s *State) toggleException(j Job, b Batch) {
	r, _ := s.Rule(j.Rule)
	peer, to := b.Pair()
	if j.Kind == JobDistribute {
		peer = to
	}
	if r.Except = slices.Clone(r.Except); slices.Contains(r.Except, peer) {
		r.Except = slices.DeleteFunc(r.Except, func(group int) bool { return group == peer })
	} else {
		r.Except = append(r.Except, peer)
	}
	s.Rules = withRule(s.Rules, r)
}

// endRuleJob finalizes the rules after a rule job. If the job did not complete, it starts a job that undoes it, so that no rule
// stays partly in effect.
func (s *State) endRuleJob(j Job) {
	if j.State != JobDone {
		undo := Job{ID: j.EndEpoch, Kind: JobColocate, Rule: j.Rule, Options: j.Options, Who: j.Who, CreatedAt: j.EndedAt}
		r, _ := s.Rule(j.Rule)
		if j.Kind == JobDistribute {
			s.accept(r)
		} else if undo.Kind = JobDistribute; r.Auto != nil {
			s.decline(r)
		}
		if undo.Moves = s.ruleMoves(undo); len(undo.Moves) > 0 {
			s.addJob(undo)
			return
		}
		j = undo
	}
	if j.Kind == JobDistribute {
		s.Rules = withoutRule(s.Rules, j.Rule)
	} else if r, _ := s.Rule(j.Rule); r.Replaces != nil {
		r.Replaces = nil
		s.Rules = withRule(s.Rules, r)
	}
}

// slotsGainingKeys returns the slots into which a change of the rules may have put keys.
func (s *State) slotsGainingKeys(before *State) (slots []int) {
	if s.SameRules(before) {
		return nil
	}
	for _, r := range s.Rules {
		if was, ok := before.Rule(r.Name); !ok || !r.same(was) || len(r.Except) < len(was.Except) {
			slots = append(slots, r.Slot)
		}
	}
	for _, was := range before.Rules {
		r, ok := s.Rule(was.Name)
		if ok = ok && r.same(was); ok && len(r.Except) <= len(was.Except) {
			continue
		}
		for i, slot := range s.Slots {
			if !slices.Contains(was.Except, slot.Group) && (!ok || slices.Contains(r.Except, slot.Group)) {
				slots = append(slots, i)
			}
		}
	}
	return slots
}

// checkRules verifies that the rules are valid and sorted, and that only a rule with a running job is partly in effect.
func (s *State) checkRules(bad func(string, ...any)) {
	if err := CheckRules(s.Rules); err != nil {
		bad("rules: %w", err)
	}
	j, _ := s.RuleJob()
	for i, r := range s.Rules {
		if i > 0 && r.Name < s.Rules[i-1].Name {
			bad("rule %s is out of order", r.Name)
		}
		if len(r.Except)+len(r.Replaces) > 0 && r.Name != j.Rule {
			bad("rule %s is partly in effect, but has no job", r.Name)
		}
	}
}

// checkRuleJob verifies that an unfinished rule job has the only batch, has work left, and has at most one batch, which agrees with its
// slots.
func (s *State) checkRuleJob(j Job, bad func(string, ...any)) {
	for id, other := range s.Jobs {
		if id != j.ID && !other.State.Finished() && (other.Rule != "" || len(other.Batches) > 0 || s.Format < AutoRulesFormat) {
			bad("job %d runs during rule job %d", id, j.ID)
		}
	}
	left := countSlots(s.ruleMoves(j))
	if _, ok := s.Rule(j.Rule); !ok || j.Progress.SlotsDone+left != j.Progress.SlotsTotal {
		bad("job %d does not agree with rule %s", j.ID, j.Rule)
	}
	if len(j.Batches) > 1 || len(j.Batches) == 0 && (left == 0 || j.State == JobCancelling) {
		bad("job %d is %s with %d batches", j.ID, j.State, len(j.Batches))
	}
	for _, b := range j.Batches {
		if !j.coversPeer(b) || slices.ContainsFunc(s.PausedBy(j, b), func(i int) bool { return !b.agreesWith(s.Slots[i], j.ID) }) {
			bad("job %d, batch %d does not agree with the slots", j.ID, b.Epoch)
		}
	}
}
