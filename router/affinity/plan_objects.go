package affinity

import (
	"cmp"
	"slices"
	"strings"

	"codis/raftstore/topology"
)

// This file plans the rules for objects, and keeps other rules from separating an object's keys.

const (
	// maxBatchTrials is the number of objects with one prefix whose batches get a RuleExact while there is no evidence for a RuleObject.
	maxBatchTrials = 4
	// maxAllBatchTrials is the same limit for all prefixes together.
	maxAllBatchTrials = 32
)

// objectPrefix is one prefix of a RuleObject.
type objectPrefix struct {
	*topology.Rule
	prefix string
}

func (p objectPrefix) base() string { return p.BaseOf(p.prefix) }

// isKin reports whether keys with the two prefixes and the same ID belong to one object.
func (p objectPrefix) isKin(q objectPrefix) bool {
	return p.base() == q.base() && p.Separator == q.Separator
}

func (pl planning) objectPrefixes(db int) (all []objectPrefix) {
	for i := range pl.state.Rules {
		if r := &pl.state.Rules[i]; r.Separator != "" && (r.DB == nil || *r.DB == db) {
			for _, prefix := range r.Prefixes {
				all = append(all, objectPrefix{r, prefix})
			}
		}
	}
	return all
}

// objectOption returns a RuleObject for the outermost of the demand's objects that has enough Evidence, or nil.
func (pl planning) objectOption() *Option {
	if len(pl.Objects) == 0 || pl.state.Format < topology.RuleKindsFormat || pl.isOverridden(topology.RulePin) || slices.ContainsFunc(pl.Objects, pl.isRuled) {
		return nil
	}
	for _, o := range pl.Objects {
		for _, r := range pl.trials(o) {
			if o.idIn(r) != o.ID && (!pl.Batch || pl.sharesPart(o, r)) {
				o.Evidence--
			}
		}
		if o.Evidence > 0 && !(pl.unchecked && o.Evidence == innerIDEvidence) {
			continue
		}
		if rule, replaced, ok := pl.objectRule(o); ok {
			return &Option{Step{Rule: rule, Pinned: true, Optional: pl.Batch}, pl.checkLimits(rule, replaced)}
		}
	}
	return nil
}

// trials returns the automatic rules for single objects like o.
func (pl planning) trials(o Object) (rules []topology.Rule) {
	for _, r := range pl.state.Rules {
		if r.Auto != nil && *r.DB == pl.Keys[0].DB && o.idIn(r) != "" {
			rules = append(rules, r)
		}
	}
	return rules
}

// sharesPart reports whether a rule has a key that differs from one of the demand's only in its ID.
func (pl planning) sharesPart(o Object, r topology.Rule) bool {
	return slices.ContainsFunc(r.Keys(), func(key string) bool {
		prefix, _, rest := o.cut(key)
		return slices.ContainsFunc(pl.Names, func(k Key) bool { return string(k.Name) == prefix+o.ID+rest })
	})
}

// objectRule returns the rule that gives all prefixes of o one base. If some have rules already, one base stays, and the prefixes with
// the other bases move to it together. ok is false if the rule would change one that the demand may not replace, separate an object,
// or take unrelated keys: the prefix b of b7 would give all bg:N the ID g.
func (pl planning) objectRule(o Object) (rule topology.Rule, replaced []topology.Rule, ok bool) {
	rule = pl.newRule(topology.RuleObject, pl.Keys[0].DB, nil)
	hasPatterns := pl.state.Format >= topology.RulePatternFormat
	if hasPatterns && o.ID != "" && !o.isDelimited() {
		return rule, nil, false
	}
	rule.Numbered = hasPatterns && strings.ContainsAny(o.ID, digits) && isID(firstSegment(o.ID), false)
	all := pl.objectPrefixes(*rule.DB)
	var ruled []objectPrefix
	for _, prefix := range o.prefixes() {
		at := slices.IndexFunc(all, func(p objectPrefix) bool { return p.prefix == prefix && p.Separator == o.Separator })
		if at < 0 {
			rule.Prefixes = append(rule.Prefixes, prefix)
		} else if ruled = append(ruled, all[at]); rule.Base == "" || !pl.mayReplace(*all[at].Rule) {
			rule.Base = all[at].base()
		}
	}
	widens := !strings.ContainsAny(cmp.Or(o.ID, "0"), digits)
	for _, p := range all {
		if (p.base() != rule.Base || widens && p.Numbered) && slices.ContainsFunc(ruled, p.isKin) {
			rule.Prefixes = append(rule.Prefixes, p.prefix)
		}
	}
	if rule.Separator = o.Separator; o.Others != "" {
		rule.Base = cmp.Or(rule.Base, o.Prefix)
	}
	for _, p := range all {
		if !p.Overlaps(rule) {
			continue
		}
		_, id, _ := o.cut(p.prefix)
		staysWhole := slices.ContainsFunc(ruled, p.isKin) && slices.Contains(rule.Prefixes, p.prefix) || !slices.ContainsFunc(all, func(q objectPrefix) bool {
			_, outerID, inner := o.cut(q.prefix) // the objects of p must be parts of one object like o
			return p.isKin(q) && (id == "" || outerID != id || inner == "")
		})
		if !staysWhole || p.Separator != o.Separator || !pl.mayReplace(*p.Rule) {
			return rule, nil, false
		}
		replaced, rule.Numbered = append(replaced, *p.Rule), rule.Numbered && p.Numbered
	}
	return rule, replaced, rule.Prefixes != nil && !slices.ContainsFunc(rule.Prefixes, func(p string) bool { return !pl.Reach.includes(p) })
}

// batchOption returns the rule that makes a batch atomic, or nil if the batch should be split. An ID gets at most one RuleExact,
// because it may be the version of a whole cache.
func (pl planning) batchOption() *Option {
	if option := pl.objectOption(); option != nil || len(pl.Objects) == 0 {
		return option
	}
	o := pl.Objects[0]
	trials := pl.trials(o)
	if len(trials) >= maxBatchTrials || slices.ContainsFunc(trials, func(r topology.Rule) bool { return o.idIn(r) == o.ID }) ||
		pl.isOverridden(topology.RulePin) || pl.isOverridden(topology.RuleExact) {
		return nil
	}
	if !slices.ContainsFunc(pl.Names, func(k Key) bool { return !pl.inObject(k) }) { // no trial is possible, but each prefix has had its evidence
		o.Evidence = 0
		pl.Objects = []Object{o}
		return pl.objectOption()
	}
	all := 0
	for _, r := range pl.state.Rules {
		if r.Kind == topology.RuleExact && r.Auto != nil && r.Auto.Family == nil {
			all++
		}
	}
	if all >= maxAllBatchTrials {
		return nil
	}
	return pl.exactOption(nil, nil) // a batch has no family, because its prefixes are never pinned
}

// isOverridden reports whether a rule of a kind that takes precedence over RuleObject places some of the demand's keys.
func (pl planning) isOverridden(kind topology.RuleKind) bool {
	if pl.Names != nil {
		return slices.ContainsFunc(pl.Names, func(k Key) bool {
			_, by := pl.placement.Locate(k.DB, k.Name)
			return by != nil && by.Kind == kind
		})
	}
	isRecorded := len(pl.Objects) > 0 && pl.Objects[0].ID == "" // its Keys stand for all objects
	return !isRecorded && slices.ContainsFunc(pl.state.Rules, func(r topology.Rule) bool { return r.Kind == kind && overlap(pl.Keys, keysOf(r)) })
}

// hasObjectRule reports whether rules for objects keep the demand's keys together.
func (pl planning) hasObjectRule() bool {
	return slices.ContainsFunc(pl.Objects, pl.isRuled) && !pl.isOverridden(topology.RulePin) && !pl.isOverridden(topology.RuleExact)
}

func (pl planning) isRuled(o Object) bool { return o.isRuled(pl.placement, pl.Keys[0].DB) }

// isRuled reports whether rules for objects give one tag to the keys of each object like o.
func (o Object) isRuled(p *topology.Placement, db int) bool {
	var members Use
	for _, prefix := range o.prefixes() {
		record := prefix + cmp.Or(o.ID, "0")
		members.Keys = append(members.Keys, Key{DB: db, Name: []byte(record)}, Key{DB: db, Name: []byte(record + o.Separator)})
	}
	return members.HasOneTag(p)
}

func (pl planning) inObject(k Key) bool { return pl.placement.InObject(k.DB, k.Name) }

// wholeObjects extends prefixes so that they cover either all keys of an object or none.
func (pl planning) wholeObjects(prefixes []topology.KeyPrefix) []topology.KeyPrefix {
	whole := slices.Clone(prefixes)
	for _, key := range prefixes {
		all := pl.objectPrefixes(key.DB)
		for _, p := range all {
			var tails []string
			switch id, within := idOf(strings.TrimSuffix(key.Prefix, topology.Exact), p.prefix, p.Separator); {
			case within && key.Prefix != p.prefix+id:
				tails = []string{id + topology.Exact, id + p.Separator}
			case within, strings.HasPrefix(p.prefix, key.Prefix):
				tails = []string{id}
			}
			for _, tail := range tails {
				for _, q := range all {
					if p.isKin(q) {
						whole = append(whole, topology.KeyPrefix{DB: key.DB, Prefix: q.prefix + tail})
					}
				}
			}
		}
	}
	return minimal(whole)
}
