package affinity

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"codis/raftstore/topology"
)

const (
	// narrowRequests is how many requests whose keys differ only in an ID each get a rule for their exact keys. The next such request
	// gets a rule for the common prefix.
	narrowRequests = 2
	// manyAlike replaces narrowRequests for keys that differ in a name, because these may be a few unrelated keys.
	manyAlike = 8
	// maxFamilyKeys is the part of topology.MaxExactKeys that one kind of request may use.
	maxFamilyKeys = topology.MaxExactKeys / 5
)

var (
	errBeyondReach = errors.New("the rule would reach beyond this user's key patterns")
	errReadOnly    = errors.New("a user who may only read gets no rule for a database")
	errVaries      = errors.New("the names vary")
	errApart       = errors.New("the keys belong to separate rules that cannot be merged automatically")
)

// Step is the next automatic rule that a Demand needs.
type Step struct {
	// Rule replaces the automatic rules of its kind that it overlaps. Its Slot is meaningful only if Pinned is set.
	Rule topology.Rule
	// Pinned is set if the rule must have that slot.
	Pinned bool
	// Homes lists the slots that the rule should have, if one of them has room, because related keys are there.
	Homes []int
	// Optional is set if the request also works without the rule.
	Optional bool
	// Wider, if not nil, is the rule that a narrow rule's family will need if the traffic repeats.
	Wider *Option
}

// Limit returns the part of a setting that applies to the step. Optional steps leave half to the requests that would fail without a rule.
func (s Step) Limit(state *topology.State, setting string) int {
	if s.Optional {
		return state.Settings.Int(setting) / 2
	}
	return state.Settings.Int(setting)
}

// Option is a step, or the reason why the state rules it out.
type Option struct {
	Step
	Err error
}

// Plan returns the first possible step among the Options of a demand, or nil if its keys have one slot. The error explains why there can
// be no automatic rule.
func Plan(s *topology.State, p *topology.Placement, d Demand) (*Step, error) {
	var reasons Reasons
	for _, o := range Options(s, p, d) {
		if o.Err == nil {
			return &o.Step, nil
		}
		reasons.Add(o.Err)
	}
	return nil, reasons.Err()
}

// Reasons collects why options were refused.
type Reasons []error

// Add adds a reason, unless it is already listed.
func (r *Reasons) Add(err error) {
	if !slices.ContainsFunc(*r, func(listed error) bool { return listed.Error() == err.Error() }) {
		*r = append(*r, err)
	}
}

// Err returns all reasons as one error, or nil if there are none.
func (r Reasons) Err() error {
	switch len(r) {
	case 0:
		return nil
	case 1:
		return r[0]
	}
	return fmt.Errorf("%w, and %w", r[0], r[1:].Err())
}

// planning is a demand and the state for which its rules are planned.
type planning struct {
	Demand
	state     *topology.State
	placement *topology.Placement
	// unchecked is set for a script whose undeclared keys can go unnoticed, because script-keys is not check. Such a script needs a wide
	// prefix rule, which is not deleted automatically as a rule for exact keys is.
	unchecked bool
	// reunion is set if the keys share a tag or an object, and only a RuleExact has separated them.
	reunion bool
	// trying is set if a RuleExact may move a hash tag, or a key out of its object, because a rule for objects is likely to follow.
	trying bool
}

func newPlanning(s *topology.State, p *topology.Placement, d Demand) planning {
	pl := planning{d, s, p, (d.Script || d.Undeclared) && s.Setting("script-keys") != "check", len(d.Names) > 1 && Use{Keys: d.Names}.HasOneTag(p), false}
	if pl.unchecked {
		pl.Family = d.generous()
	}
	return pl
}

// Options returns the rules that could come next for a demand, the best first, or nil if its keys have one slot. No rule that the demand
// Overlaps may be partly in effect. The order is: a rule for objects, the prefixes that the traffic has repeated, exactly the request's
// keys, any prefixes that cover them, and the database.
//
// An automatic rule applies to one database. It never replaces an operator's rule, or one beyond the user's reach, but shares its slot.
func Options(s *topology.State, p *topology.Placement, d Demand) (options []Option) {
	pl := newPlanning(s, p, d)
	if pl.satisfied() {
		return nil
	}
	add := func(o *Option) {
		if o != nil {
			options = append(options, *o)
		}
	}
	if d.Batch {
		add(pl.batchOption())
		return options
	}
	// A script's undeclared keys may have any suffix, which only a rule with a separator covers.
	var object *Option
	learned := pl.learn()
	if d.Names == nil || pl.Undeclared || pl.unchecked {
		object = pl.objectOption()
	}
	object = cmp.Or(object, learned.option)
	joinsExact := object != nil && pl.isOverridden(topology.RuleExact) // these keys need another RuleExact in any case
	if !joinsExact {
		add(object)
	}
	family, repeated := pl.family()
	awaits := pl.awaitsEvidence(family)
	repeated = repeated && !awaits
	if d.Transfer && repeated && object == nil && !pl.reunion {
		return []Option{{Err: errVaries}}
	}
	hasID := len(pl.Objects) > 0 || learned.trial != nil && learned.trial.generated
	pl.trying = s.Format >= topology.RulePatternFormat && (pl.Reach == nil || !pl.Open) && !repeated &&
		(awaits || learned.trial != nil && (learned.trial.generated || !pl.mayBeNarrow()))
	exact := pl.exactOption(family, learned.trial)
	varies := slices.ContainsFunc(family, func(p topology.KeyPrefix) bool { return !isExact(p.Prefix) })
	if exact != nil && varies && !pl.reunion && !d.Transfer && (!hasID || repeated) {
		exact.Wider = pl.prefixOption(family, family)
	}
	// urgent puts the prefix rule before the rule for exact keys, because the next request is likely to use other keys. An Open demand
	// whose keys belong to one object still gets the narrow rule first: such rules are the Evidence that a RuleObject needs.
	urgent := repeated && !pl.reunion || pl.unchecked || pl.Open && !hasID
	if hasDatabase(family) {
		urgent = repeated && exact == nil
	}
	if urgent = urgent && len(pl.Reach.clip(family)) > 0; urgent {
		add(pl.prefixOption(family, family))
	}
	// Each pin of single objects takes a scan, so repeated requests would use up the jobs that other applications need.
	if add(exact); exact == nil && pl.mayBeNarrow() && !(repeated && slices.ContainsFunc(pl.Names, pl.inObject)) {
		narrow := pl.prefixOption(d.Keys, family)
		if repeated {
			narrow.Wider = pl.prefixOption(family, family)
		}
		add(narrow)
	}
	if joinsExact { // it turns the demand into a reunion
		add(object)
	}
	if d.Transfer && options != nil {
		return options
	}
	if hasDatabase(family) && !hasDatabase(pl.Family) { // only earlier requests have widened the family to the database
		add(pl.prefixOption(pl.Family, pl.Family))
	}
	if !urgent {
		add(pl.prefixOption(family, family))
	}
	return options
}

// generous returns the demand's family, widened to the namespaces of its keys.
func (d Demand) generous() []topology.KeyPrefix {
	var keys []Key
	for _, p := range d.Family {
		keys = append(keys, Key{DB: p.DB, Name: []byte(strings.TrimSuffix(p.Prefix, topology.Exact))})
	}
	if wide := d.Reach.clip(generalize(keys)); coversAll(wide, d.Family) && !hasDatabase(wide) {
		return wide
	}
	return d.Family
}

// satisfied reports whether the rules already put the demand's keys in one slot.
func (pl planning) satisfied() bool {
	p, family := pl.placement, pl.withinReach(pl.Family)
	switch {
	case placed(pl.Family, p), family != nil && placed(family, p), pl.mayBeNarrow() && placed(pl.Keys, p), (pl.Names == nil || pl.unchecked) && pl.hasObjectRule():
		return true
	case pl.Names == nil:
		return false
	case !pl.Undeclared:
		return Use{Keys: pl.Names}.Slot(p) != SeveralSlots
	}
	first := pl.Names[0]
	return !pl.unchecked && !slices.ContainsFunc(pl.Names, func(k Key) bool {
		return !p.Scope(nil, k.DB, p.Slot(first.DB, first.Name), [][]byte{first.Name}).Includes(k.Name)
	})
}

// mayBeNarrow reports whether a rule for the demand's Keys is enough for the request.
func (pl planning) mayBeNarrow() bool {
	listsAll := !pl.Open || pl.Undeclared && !pl.unchecked && len(pl.Keys) < maxPrefixes
	// A declared key may be outside the user's reach, because the request has already passed the ACL check for that key.
	permitted := !slices.ContainsFunc(pl.Keys, func(p topology.KeyPrefix) bool {
		return (pl.Open || !isExact(p.Prefix)) && !pl.Reach.includes(p.Prefix)
	})
	return listsAll && permitted && !hasDatabase(pl.Keys)
}

// family returns the prefixes that would cover the demand and similar ones, and reports whether the traffic has repeated them.
func (pl planning) family() (prefixes []topology.KeyPrefix, isRepeated bool) {
	past := pastRules(pl.state.Rules)
	for _, p := range pl.Family {
		prefixes = append(prefixes, repeatedPrefix(past, p))
	}
	var repeated []topology.KeyPrefix
	for _, key := range pl.Keys {
		repeated = append(repeated, repeatedPrefix(past, key))
	}
	if isRepeated = !slices.Equal(repeated, pl.Keys); isRepeated && !pl.Open {
		prefixes = repeated
	} else if isRepeated {
		prefixes = append(prefixes, repeated...)
	}
	return pl.wholeObjects(prefixes), isRepeated
}

// newRule returns an automatic rule without prefixes.
func (pl planning) newRule(kind topology.RuleKind, db int, family []topology.KeyPrefix) topology.Rule {
	auto := &topology.Automatic{Command: pl.Command, Client: pl.Client, Requests: 1, Undeclared: pl.Undeclared,
		Splittable: pl.Splittable && !pl.reunion && pl.state.Format >= topology.RuleKindsFormat ||
			pl.Undeclared && !pl.unchecked && pl.state.Format >= topology.RulePatternFormat}
	for _, p := range family {
		if p.DB == db {
			auto.Family = append(auto.Family, p.Prefix)
		}
	}
	isNew := pl.state.Format >= topology.RulePatternFormat
	for _, tag := range distinctTags(pl.Names) {
		if isNew && len(auto.Sample) < maxObjectKeys {
			auto.Sample = append(auto.Sample, topology.ExactKey([]byte(tag)))
		}
	}
	return topology.Rule{Name: freeName(fmt.Sprint("auto-", pl.state.Epoch), namesOf(pl.state)), DB: &db, Kind: kind, Auto: auto,
		Tags: isNew && kind == topology.RuleExact}
}

// mayReplace reports whether the demand may widen or move a rule.
func (d Demand) mayReplace(r topology.Rule) bool {
	return r.Auto != nil && len(r.Prefixes) > 0 && !slices.ContainsFunc(r.Literals(), func(p string) bool {
		return !d.Reach.includes(p) && !slices.Contains(d.Keys, topology.KeyPrefix{DB: *r.DB, Prefix: p})
	})
}

// checkLimits returns an error if an operator has declined the rule, or if adding it would exceed the limit on automatic rules or on
// their prefixes. Rules for exact keys are counted separately from all others, and colocate-max-rules and maxFamilyKeys apply to each
// family of them. A reunion is exempt from these two, because another kind of request has made it necessary.
func (pl planning) checkLimits(rule topology.Rule, replaced []topology.Rule) error {
	for _, f := range pl.state.Declined {
		if pl.declines(f.Rule(), rule) {
			return fmt.Errorf("an operator has deleted rule %s, or cancelled its job", f.Name)
		}
	}
	isExactRule := rule.Kind == topology.RuleExact
	rules, prefixes, familyKeys := 0, len(rule.Prefixes), len(rule.Prefixes)
	for _, r := range pl.state.Rules {
		isReplaced := slices.ContainsFunc(replaced, func(old topology.Rule) bool { return old.Name == r.Name })
		sharesPrefixLimit := r.Auto != nil && (r.Kind == topology.RuleExact) == isExactRule
		if isReplaced || !sharesPrefixLimit {
			continue
		}
		prefixes += len(r.Prefixes)
		sharesRuleLimit := !isExactRule || !pl.reunion && sameFamily(r, rule)
		if sharesRuleLimit {
			rules, familyKeys = rules+1, familyKeys+len(r.Prefixes)
		}
	}
	raisesRuleCount := len(replaced) == 0
	tooManyRules := raisesRuleCount && rules >= Step{Optional: pl.Batch}.Limit(pl.state, "colocate-max-rules")
	tooManyExactKeys := isExactRule && prefixes > topology.MaxExactKeys
	tooManyPrefixes := !isExactRule && prefixes > topology.MaxPrefixes/2 // the other half is reserved for operators' rules
	switch {
	case tooManyRules && isExactRule:
		return fmt.Errorf("%d such requests already have a rule for their exact keys (colocate-max-rules)", rules)
	case tooManyRules:
		return fmt.Errorf("there are already %d automatic rules (colocate-max-rules)", rules)
	case isExactRule && !pl.reunion && familyKeys > maxFamilyKeys:
		return fmt.Errorf("such requests may have rules for at most %d exact keys", maxFamilyKeys)
	case tooManyExactKeys:
		return fmt.Errorf("automatic rules may have at most %d exact keys", topology.MaxExactKeys)
	case tooManyPrefixes:
		return fmt.Errorf("automatic rules may have at most %d prefixes", topology.MaxPrefixes/2)
	}
	return nil
}

// declines reports whether a new rule must be refused because an operator has deleted an earlier one. A deleted RuleExact blocks rules
// of every kind, and any other rule blocks only its own kind. A deleted prefix rule blocks only the demands for its own keys, so a rule
// that other traffic needs may still include those keys.
func (pl planning) declines(deleted, rule topology.Rule) bool {
	switch {
	case deleted.Kind != topology.RuleExact && (deleted.Kind != rule.Kind || deleted.HasPatterns() != rule.HasPatterns()):
		return false
	case deleted.HasPatterns():
		return *deleted.DB == *rule.DB && slices.ContainsFunc(rule.Prefixes, func(p string) bool { return slices.Contains(deleted.Prefixes, p) })
	case len(deleted.Prefixes) == 0:
		return len(rule.Prefixes) == 0 && *deleted.DB == *rule.DB
	}
	return slices.ContainsFunc(pl.Keys, func(k topology.KeyPrefix) bool {
		return covers(keysOf(deleted), k.DB, k.Prefix) && pl.placement.Covering(k.DB, []byte(k.Prefix)) == nil
	})
}

// sameFamily reports whether two automatic rules serve requests that differ only in an ID or name. Keys without a common prefix
// must also have the same command.
func sameFamily(a, b topology.Rule) bool {
	return *a.DB == *b.DB && slices.ContainsFunc(a.Auto.Family, func(p string) bool {
		return !isExact(p) && slices.Contains(b.Auto.Family, p) && (p != "" || a.Auto.Command == b.Auto.Command)
	})
}

// familyOf returns the family of an automatic rule, or nil for an operator's.
func familyOf(r topology.Rule) (keys []topology.KeyPrefix) {
	if r.Auto == nil {
		return nil
	}
	return prefixesOf(topology.Rule{DB: r.DB, Prefixes: r.Auto.Family})
}

func hasDatabase(keys []topology.KeyPrefix) bool {
	return slices.ContainsFunc(keys, func(p topology.KeyPrefix) bool { return p.Prefix == "" })
}

func isExact(prefix string) bool { return strings.HasSuffix(prefix, topology.Exact) }

func namesOf(s *topology.State) map[string]bool {
	taken := map[string]bool{}
	for _, rule := range s.Rules {
		taken[rule.Name] = true
	}
	return taken
}
