package affinity

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"codis/raftstore/topology"
)

const (
	// narrowRequests is the number of similar requests that get rules for exactly their keys. The next one gets their family.
	narrowRequests = 2
	// manyAlike is the number of requests after which the next one gets its database, if their keys have no namespace, or differ only in
	// their first segment, which then is a name.
	manyAlike = 8
)

var (
	errBeyondReach = errors.New("the rule would reach beyond this user's key patterns")
	errApart       = errors.New("the keys belong to separate rules that cannot be merged automatically")
)

// Step is the next automatic rule that a Demand needs.
type Step struct {
	// Rule replaces the automatic rules that it overlaps. Its Slot is meaningful only if Pinned is set.
	Rule topology.Rule
	// Pinned is set if the rule must share the slot of another one.
	Pinned bool
}

// Plan returns the next step toward one slot for a demand's keys, or nil if they have one. The error explains why there can be no
// automatic rule. No rule may be partly in effect.
//
// An automatic rule applies to one database. It never replaces an operator's rule, or one beyond the user's reach, but shares its slot.
func Plan(s *topology.State, p *topology.Placement, d Demand) (*Step, error) {
	if placed(d.Family, p) || !d.Open && placed(d.Keys, p) {
		return nil, nil
	}
	want, err := d.prefixes(s)
	if err != nil || placed(want, p) {
		return nil, err
	}
	var open []topology.KeyPrefix
	var pins []int
	for _, key := range want {
		if rule := p.Covering(key.DB, []byte(key.Prefix)); rule != nil && !d.mayReplace(*rule) {
			pins = append(pins, rule.Slot)
		} else {
			open = append(open, key)
		}
	}
	for len(open) > 0 {
		n := 1 + slices.IndexFunc(append(open[1:len(open):len(open)], topology.KeyPrefix{DB: anyDB}), func(k topology.KeyPrefix) bool { return k.DB != open[0].DB })
		rule, replaced, err := d.merge(s, open[:n])
		if err != nil {
			return nil, err
		}
		open, pins = open[n:], append(pins, sharedSlots(s, replaced)...)
		if len(replaced) == 1 && coversAll(keysOf(replaced[0]), keysOf(rule)) && (len(pins) == 0 || pins[0] == replaced[0].Slot) {
			pins = append(pins, replaced[0].Slot) // the next database's rule joins this one
			continue
		}
		if len(slices.Compact(pins)) > 1 {
			break
		}
		step := &Step{Rule: rule, Pinned: len(pins) > 0}
		if step.Pinned {
			step.Rule.Slot = pins[0]
		}
		return step, d.checkLimits(s, rule, replaced)
	}
	return nil, errApart
}

// prefixes returns what the rules should cover: the request's own keys at first, and their family once such requests repeat.
func (d Demand) prefixes(s *topology.State) ([]topology.KeyPrefix, error) {
	family, earlier := d.widen(s)
	narrow := !d.Open && earlier+d.Waiting < narrowRequests && (!d.Script || hasDatabase(family))
	if family = d.Reach.clip(family); !narrow && coversAll(family, d.Keys) {
		return family, nil
	}
	// The user has passed the check for an exact key.
	if d.Open || slices.ContainsFunc(d.Keys, func(p topology.KeyPrefix) bool { return !isExact(p.Prefix) && !d.Reach.includes(p.Prefix) }) {
		return nil, errBeyondReach
	}
	return d.Keys, nil
}

// widen returns the demand's family as a Record of the automatic rules' families would widen it, and how many requests those rules
// have served. Families that are whole databases count only for each other.
func (d Demand) widen(s *topology.State) (family []topology.KeyPrefix, earlier int) {
	var record Record
	var requests []int
	unqualified, shaped := 0, 0
	for _, r := range s.Rules {
		if keys := familyOf(r); keys != nil && hasDatabase(keys) == hasDatabase(d.Family) {
			record, requests = append(record, topology.Affinity{Keys: keys}), append(requests, r.Auto.Requests)
			if keys[0].DB == d.Family[0].DB && (Suggestion{keys: keys}).unqualified() {
				unqualified += r.Auto.Requests
			}
			if keys[0].DB == d.Family[0].DB && d.Shape != "" && r.Auto.Shape == d.Shape {
				shaped++
			}
		}
	}
	if !spansDatabases(d.Family) && (shaped >= manyAlike || unqualified >= manyAlike && (Suggestion{keys: d.Family}).unqualified()) {
		return []topology.KeyPrefix{{DB: d.Family[0].DB}}, manyAlike
	}
	merged := Record(nil).Merge(append(slices.Clone(record), topology.Affinity{Keys: d.Family}))
	family = merged[slices.IndexFunc(merged, func(a topology.Affinity) bool { return coversAll(a.Keys, d.Family) })].Keys
	for i, a := range record {
		if overlap(a.Keys, family) {
			earlier += requests[i]
		}
	}
	return family, earlier
}

// mayReplace reports whether the demand may widen or move a rule.
func (d Demand) mayReplace(r topology.Rule) bool {
	return r.Auto != nil && len(r.Prefixes) > 0 && !slices.ContainsFunc(r.Prefixes, func(p string) bool {
		return !d.Reach.includes(p) && !slices.Contains(d.Keys, topology.KeyPrefix{DB: *r.DB, Prefix: p})
	})
}

// merge returns one rule for prefixes of one database and for the rules that they overlap.
func (d Demand) merge(s *topology.State, keys []topology.KeyPrefix) (rule topology.Rule, replaced []topology.Rule, _ error) {
	db, all := keys[0].DB, slices.Clone(keys)
	auto := &topology.Automatic{Command: d.Command, Client: d.Client, Requests: 1, Undeclared: d.Undeclared, Shape: d.Shape}
	family := slices.DeleteFunc(slices.Clone(d.Family), func(p topology.KeyPrefix) bool { return p.DB != db })
	for _, old := range s.Rules {
		switch {
		case !overlap(keys, keysOf(old)), old.DB == nil && hasDatabase(keys): // a database rule takes precedence
		case !d.mayReplace(old):
			return rule, nil, fmt.Errorf("the rule would overlap rule %s", old.Name)
		default:
			replaced, all, family = append(replaced, old), append(all, keysOf(old)...), append(family, familyOf(old)...)
			auto.Requests += old.Auto.Requests
		}
	}
	rule = topology.Rule{Name: freeName(fmt.Sprint("auto-", s.Epoch), namesOf(s)), DB: &db, Auto: auto}
	if len(replaced) > 0 {
		rule.Name = replaced[0].Name
	}
	for _, p := range minimal(all) {
		if p.Prefix != "" {
			rule.Prefixes = append(rule.Prefixes, p.Prefix)
		}
	}
	for _, p := range Record(nil).Merge(Record{{Keys: minimal(family)}})[0].Keys {
		auto.Family = append(auto.Family, p.Prefix)
	}
	return rule, replaced, nil
}

// sharedSlots returns the slots that the given rules share with others. Some traffic depends on that, so they must keep them.
func sharedSlots(s *topology.State, rules []topology.Rule) (slots []int) {
	for _, other := range s.Rules {
		if !slices.ContainsFunc(rules, func(r topology.Rule) bool { return r.Name == other.Name }) &&
			slices.ContainsFunc(rules, func(r topology.Rule) bool { return r.Slot == other.Slot }) {
			slots = append(slots, other.Slot)
		}
	}
	return slots
}

// checkLimits returns an error if an operator has declined the rule, or if there would be too many.
func (d Demand) checkLimits(s *topology.State, rule topology.Rule, replaced []topology.Rule) error {
	for _, f := range s.Declined {
		// Narrower rules may follow a deleted database rule, and wider ones may include the keys of a deleted prefix rule.
		keys := keysOf(topology.Rule{DB: f.DB, Prefixes: f.Prefixes})
		if slices.ContainsFunc(keys, func(p topology.KeyPrefix) bool {
			return p.Prefix == "" && p.DB == *rule.DB && len(rule.Prefixes) == 0 ||
				p.Prefix != "" && (p.DB == *rule.DB || p.DB == anyDB) && slices.Contains(rule.Prefixes, p.Prefix) && !coveredBy(replaced, *rule.DB, p.Prefix)
		}) || len(f.Prefixes) > 0 && slices.ContainsFunc(d.Keys, func(k topology.KeyPrefix) bool {
			return covers(keys, k.DB, k.Prefix) && !coveredBy(s.Rules, k.DB, k.Prefix)
		}) {
			return fmt.Errorf("an operator has deleted rule %s, or cancelled its job", f.Name)
		}
	}
	rules, prefixes := 1-len(replaced), len(rule.Prefixes)
	for _, r := range replaced {
		prefixes -= len(r.Prefixes)
	}
	for _, r := range s.Rules {
		if r.Auto != nil {
			rules, prefixes = rules+1, prefixes+len(r.Prefixes)
		}
	}
	if limit := s.Settings.Int("colocate-max-rules"); rules > limit && len(replaced) == 0 {
		return fmt.Errorf("there are already %d automatic rules (colocate-max-rules)", rules-1)
	}
	if prefixes > topology.MaxPrefixes/2 { // leave the rest to operators
		return fmt.Errorf("automatic rules may have at most %d prefixes", topology.MaxPrefixes/2)
	}
	return nil
}

func coveredBy(rules []topology.Rule, db int, prefix string) bool {
	return slices.ContainsFunc(rules, func(r topology.Rule) bool { return covers(keysOf(r), db, prefix) })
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
