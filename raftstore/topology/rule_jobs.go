package topology

import (
	"cmp"
	"fmt"
	"slices"
)

// A rule job moves keys between pairs of groups: the one that has them without the rule, and the one that has them with it. Each batch
// handles one pair, and its cutover updates Rule.Except or Rule.ExceptPairs. No slot changes its owner, and no migration has a batch
// meanwhile, because those fields depend on who owns which slot. Jobs for rules that do not overlap run concurrently.

// RuleAdd adds a co-location rule and starts the job that gathers its keys. The job's ID is the epoch of the outcome.
type RuleAdd struct {
	Rule    Rule       `json:"rule"`
	Options JobOptions `json:"options"`
	// Replace allows the rule to replace narrower rules, which stay in effect until the job is done.
	Replace bool `json:"replace,omitempty"`
}

func (b RuleAdd) typeName() string { return kindRuleAdd }

func (b RuleAdd) since() Format {
	if b.Replace {
		return max(7, b.Rule.since())
	}
	return b.Rule.since()
}

func (b RuleAdd) describe(*State) string {
	if auto := b.Rule.Auto; auto != nil {
		return fmt.Sprintf("job to add automatic co-location rule %s for %s %s: %s", b.Rule.Name, auto.Command, b.Rule.effect(), b.Rule.scope())
	}
	return fmt.Sprintf("job to add co-location rule %s %s: %s", b.Rule.Name, b.Rule.effect(), b.Rule.scope())
}

func (b RuleAdd) apply(s *State, c Command, index uint64) *Error {
	r, busy := b.Rule.complete(), s.checkRuleStart(b.Rule, b.Rule.Auto != nil)
	var err error
	if r.Replaces, err = s.replacedBy(b); err != nil {
		return asRefusal(err)
	}
	s.Rules = slices.DeleteFunc(slices.Clone(s.Rules), func(old Rule) bool { return slices.ContainsFunc(r.former(), old.same) })
	if err := s.CheckRule(r); err != nil {
		return asRefusal(err)
	}
	if r.Auto == nil {
		s.accept(r)
	}
	if r.Kind == RuleExact {
		s.makeRoomInHistory(maxExactEntries, func(e Event) bool { return e.Exact })
	}
	s.Rules = withRule(s.Rules, r)
	for _, m := range s.ruleRanges(r) {
		if pair := (GroupPair{m.From, m.To}); !r.exceptsPair(pair) {
			r = r.toggled(pair)
		}
	}
	s.Rules = withRule(s.Rules, r)
	return s.startRuleJob(Job{ID: index, Kind: JobColocate, Rule: r.Name, Options: b.Options, Quiet: r.Kind == RuleExact}, c, busy)
}

// checkRuleStart returns an error if other work keeps a job for r from starting. An urgent job may run between the batches of
// migrations.
func (s *State) checkRuleStart(r Rule, urgent bool) *Error {
	for _, w := range s.Running() {
		j := s.Jobs[w.job]
		other, _ := s.Rule(j.Rule)
		independent := s.Format >= RuleKindsFormat && (r.Kind == RuleSplit || !r.Overlaps(other))
		switch {
		case w.Activity == ActivityRule && (!independent || r.Name == other.Name),
			w.Activity == ActivityMigration && r.Kind != RuleSplit && (!urgent || len(j.Batches) > 0):
			return w.excludes(ActivityRule)
		}
	}
	return nil
}

// RuleDel starts the job that distributes a rule's keys and then deletes the rule.
type RuleDel struct {
	Name    string     `json:"name"`
	Options JobOptions `json:"options"`
	// Decline keeps the rule from returning as an automatic one.
	Decline bool `json:"decline,omitempty"`
	// Unused is set if the leader deletes a RuleExact whose keys are gone. That is not recorded in the history.
	Unused bool `json:"unused,omitempty"`
}

func (b RuleDel) typeName() string { return kindRuleDel }

func (b RuleDel) since() Format {
	if b.Unused {
		return RuleKindsFormat
	}
	if b.Decline {
		return AutoRulesFormat
	}
	return 6
}

func (b RuleDel) describe(*State) string {
	if b.Unused {
		return ""
	}
	return "job to delete co-location rule " + b.Name
}

func (b RuleDel) apply(s *State, c Command, index uint64) *Error {
	r, ok := s.Rule(b.Name)
	if !ok {
		return refuse(CodeNoRule, "there is no rule %.70q", b.Name).hint("see CODIS.COLOCATE LIST")
	}
	if b.Decline {
		s.decline(r)
	}
	return s.startRuleJob(Job{ID: index, Kind: JobDistribute, Rule: b.Name, Options: b.Options, Quiet: b.Unused}, c, s.checkRuleStart(r, false))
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
	j.Moves, j.Who, j.CreatedAt = s.plannedMoves(j), clip(c.Who), c.At
	s.addJob(j)
	s.settle(s.Jobs[j.ID], c, j.ID) // with a single group, nothing moves
	return nil
}

// RuleJobs returns the unfinished jobs that add or delete a rule, oldest first.
func (s *State) RuleJobs() (jobs []Job) {
	for _, j := range s.Jobs {
		if j.Rule != "" && !j.State.Finished() {
			jobs = append(jobs, j)
		}
	}
	slices.SortFunc(jobs, func(a, b Job) int { return cmp.Compare(a.ID, b.ID) })
	return jobs
}

// RuleJob returns the newest of RuleJobs, if there is one.
func (s *State) RuleJob() (Job, bool) {
	if jobs := s.RuleJobs(); len(jobs) > 0 {
		return jobs[len(jobs)-1], true
	}
	return Job{}, false
}

// JobFor returns the unfinished job that adds or deletes the named rule, if there is one.
func (s *State) JobFor(rule string) (Job, bool) {
	for _, j := range s.Jobs {
		if j.Rule == rule && !j.State.Finished() {
			return j, true
		}
	}
	return Job{}, false
}

// endRuleJob finalizes the rules after a rule job. If the job did not complete, it starts a job that undoes it, so that no rule
// stays partly in effect.
func (s *State) endRuleJob(j Job) {
	if r, _ := s.Rule(j.Rule); r.Kind == RuleObject { // its moves grow with the square of the number of groups
		j.Moves = nil
		s.Jobs[j.ID] = j
	}
	if j.State != JobDone {
		undo := Job{ID: j.EndEpoch, Kind: JobColocate, Rule: j.Rule, Options: j.Options, Who: j.Who, CreatedAt: j.EndedAt}
		r, _ := s.Rule(j.Rule)
		if j.Kind == JobDistribute {
			s.accept(r)
		} else if undo.Kind = JobDistribute; r.Auto != nil && (j.State == JobCancelled || s.Format < RuleKindsFormat) {
			s.decline(r)
		}
		if undo.Moves = s.plannedMoves(undo); len(undo.Moves) > 0 {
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
		if was, ok := before.Rule(r.Name); r.Kind != RuleSplit && (!ok || !r.same(was) || len(r.Except)+len(r.ExceptPairs) < len(was.Except)+len(was.ExceptPairs)) {
			slots = append(slots, r.homes()...)
		}
	}
	for _, was := range before.Rules {
		r, ok := s.Rule(was.Name)
		if ok = ok && r.same(was); ok && len(r.Except)+len(r.ExceptPairs) <= len(was.Except)+len(was.ExceptPairs) {
			continue
		}
		for _, i := range before.slotsWithout(was) {
			if group := s.Slots[i].Group; was.Kind == RuleObject || !slices.Contains(was.Except, group) && (!ok || slices.Contains(r.Except, group)) {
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
	for i, r := range s.Rules {
		if i > 0 && r.Name < s.Rules[i-1].Name {
			bad("rule %s is out of order", r.Name)
		}
		if _, changing := s.JobFor(r.Name); (r.Partial() || len(r.Replaces) > 0) && !changing {
			bad("rule %s is partly in effect, but has no job", r.Name)
		}
	}
}

// checkRuleJob verifies that an unfinished rule job runs beside no conflicting one, has work left, and agrees with the slots.
func (s *State) checkRuleJob(j Job, bad func(string, ...any)) {
	r, exists := s.Rule(j.Rule)
	for id, other := range s.Jobs {
		theirs, _ := s.Rule(other.Rule)
		conflicts := len(other.Batches) > 0 || s.Format < AutoRulesFormat
		if other.Rule != "" {
			conflicts = s.Format < RuleKindsFormat || r.Overlaps(theirs)
		}
		if id != j.ID && !other.State.Finished() && conflicts {
			bad("job %d runs during rule job %d", id, j.ID)
		}
	}
	left := countSlots(s.ruleMoves(j))
	if !exists || j.Progress.SlotsDone+left != j.Progress.SlotsTotal {
		bad("job %d does not agree with rule %s", j.ID, j.Rule)
	}
	if len(j.Batches) == 0 && (left == 0 || j.State == JobCancelling) {
		bad("job %d is %s without a batch", j.ID, j.State)
	}
	for at, b := range j.Batches {
		pausedOtherwise := func(i int) bool {
			return (s.Slots[i].Epoch == b.Epoch || b.Phase == BatchHolding) && !b.agreesWith(s.Slots[i], j.ID)
		}
		if !j.coversPeer(b) || slices.ContainsFunc(j.Batches[:at], b.sharesGroup) || slices.ContainsFunc(s.PausedBy(j, b), pausedOtherwise) {
			bad("job %d, batch %d does not agree with the slots", j.ID, b.Epoch)
		}
	}
}
