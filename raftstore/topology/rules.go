package topology

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
)

const (
	// MaxPrefixes is the maximum total number of prefixes in all rules.
	MaxPrefixes = 1000
	// MaxPrefixLength is the maximum length of a prefix in bytes.
	MaxPrefixLength = 256
)

// CodeNoRule means that the named co-location rule does not exist.
const CodeNoRule Code = "NORULE"

var ruleName = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}$`)

// Rule returns the co-location rule with a name.
func (s *State) Rule(name string) (Rule, bool) {
	at, ok := slices.BinarySearchFunc(s.Rules, name, func(r Rule, name string) int { return cmp.Compare(r.Name, name) })
	if !ok {
		return Rule{}, false
	}
	return s.Rules[at], true
}

// SameRules reports whether two states have identical rules.
func (s *State) SameRules(other *State) bool {
	return slices.EqualFunc(s.Rules, other.Rules, Rule.equal)
}

func (r Rule) equal(o Rule) bool {
	return r.same(o) && slices.Equal(r.Except, o.Except) && slices.EqualFunc(r.former(), o.former(), Rule.same)
}

// same reports whether two rules are equal, ignoring the fields that track a job's progress.
func (r Rule) same(o Rule) bool {
	return r.Name == o.Name && r.Slot == o.Slot && r.database() == o.database() && slices.Equal(r.Prefixes, o.Prefixes)
}

// covers reports whether o is a prefix rule and r matches every key that o matches.
func (r Rule) covers(o Rule) bool {
	if len(o.Prefixes) == 0 || r.DB != nil && r.database() != o.database() {
		return false
	}
	return len(r.Prefixes) == 0 || !slices.ContainsFunc(o.Prefixes, func(p string) bool {
		return !slices.ContainsFunc(r.Prefixes, func(wider string) bool { return strings.HasPrefix(p, wider) })
	})
}

// replacedBy returns the rules that b would replace: the automatic ones that its rule covers and, with Replace, all that have its
// name or overlap its keys. It returns an error unless the rule matches every key that they match.
func (s *State) replacedBy(b RuleAdd) (replaced []FormerRule, _ error) {
	r := b.Rule
	for _, old := range s.Rules {
		if (old.Auto == nil || !r.covers(old)) && (!b.Replace || r.checkAgainst(old) == nil) {
			continue
		}
		if !r.covers(old) {
			return nil, refuse(CodeBadArg, "the new rule does not widen rule %s, which matches %s", old.Name, old.scope()).
				hint("include those keys, or first run CODIS.COLOCATE DEL %s", old.Name)
		}
		replaced = append(replaced, FormerRule{old.Name, old.DB, old.Prefixes, old.Slot, old.Auto})
	}
	return replaced, nil
}

const anyDatabase = -1

func (r Rule) database() int {
	if r.DB == nil {
		return anyDatabase
	}
	return *r.DB
}

// scope describes the keys that the rule matches.
func (r Rule) scope() string {
	switch {
	case r.DB == nil:
		return fmt.Sprintf("prefixes %q", r.Prefixes)
	case len(r.Prefixes) == 0:
		return fmt.Sprintf("database %d", *r.DB)
	}
	return fmt.Sprintf("prefixes %q in database %d", r.Prefixes, *r.DB)
}

// withRule returns a sorted copy of rules in which r is added or replaced.
func withRule(rules []Rule, r Rule) []Rule {
	if len(r.Except) == 0 {
		r.Except = nil // nil rather than empty, as after decoding a snapshot
	}
	rules = append(slices.DeleteFunc(slices.Clone(rules), func(o Rule) bool { return o.Name == r.Name }), r)
	slices.SortFunc(rules, func(a, b Rule) int { return cmp.Compare(a.Name, b.Name) })
	return rules
}

// withoutRule returns a sorted copy of rules with the named rule removed and the rules that it replaced restored.
func withoutRule(rules []Rule, name string) (rest []Rule) {
	for _, r := range rules {
		if r.Name != name {
			rest = append(rest, r)
		} else {
			rest = append(rest, r.former()...)
		}
	}
	slices.SortFunc(rest, func(a, b Rule) int { return cmp.Compare(a.Name, b.Name) })
	return rest
}

// CheckRule returns an error if r is invalid or conflicts with an existing rule.
func (s *State) CheckRule(r Rule) error {
	if n, known := s.Databases(); known && r.database() >= n {
		return refuse(CodeBadArg, "database %d is out of range, databases are 0 to %d", *r.DB, n-1)
	}
	return CheckRules(append(slices.Clone(s.Rules), r))
}

// CheckRules refuses invalid or overlapping rules.
func CheckRules(rules []Rule) error {
	prefixes := 0
	for i, r := range rules {
		if prefixes += len(r.Prefixes); prefixes > MaxPrefixes {
			return refuse(CodeBadArg, "all rules together may have at most %d prefixes", MaxPrefixes).hint("use shorter prefixes or a database rule")
		}
		if err := r.check(); err != nil {
			return err
		}
		for _, earlier := range rules[:i] {
			if err := r.checkAgainst(earlier); err != nil {
				return err.hint("see CODIS.COLOCATE LIST; add REPLACE to widen that rule, or first run CODIS.COLOCATE DEL %s", earlier.Name)
			}
		}
	}
	return nil
}

func (r Rule) check() *Error {
	switch {
	case !ruleName.MatchString(r.Name):
		return refuse(CodeBadArg, "invalid rule name %.70q", r.Name).hint("use up to 64 letters, digits and _.- and start with a letter or digit")
	case r.DB == nil && len(r.Prefixes) == 0:
		return refuse(CodeBadArg, "rule %s needs a database, a prefix or both", r.Name)
	case r.DB != nil && (*r.DB < 0 || *r.DB >= MaxDatabases):
		return refuse(CodeBadArg, "database %d is out of range", *r.DB)
	}
	for i, p := range r.Prefixes {
		switch {
		case p == "":
			return refuse(CodeBadArg, "a prefix cannot be empty").hint("to match all keys of a database, give only the database")
		case len(p) > MaxPrefixLength || !utf8.ValidString(p):
			return refuse(CodeBadArg, "prefix %.64q must be UTF-8 text of at most %d bytes", p, MaxPrefixLength)
		case strings.Contains(strings.TrimSuffix(p, Exact), "{") || p == Exact:
			return refuse(CodeBadArg, "prefix %q contains a brace", p).hint("a key with a hash tag is matched by its tag alone, so give a prefix of the text inside the braces")
		}
		if other, ok := overlapping(r.Prefixes[:i], p); ok {
			return refuse(CodeBadArg, "prefix %q overlaps prefix %q of the same rule", p, other).hint("keep only the shorter one")
		}
	}
	return checkSlotRange(r.Slot, r.Slot)
}

func (r Rule) checkAgainst(other Rule) *Error {
	switch {
	case r.Name == other.Name:
		return refuse(CodeExists, "rule %s already exists", r.Name)
	case r.DB == nil || other.DB == nil:
	case *r.DB != *other.DB:
		return nil
	case len(r.Prefixes) == 0 || len(other.Prefixes) == 0:
		return refuse(CodeExists, "rule %s overlaps rule %s in database %d", r.Name, other.Name, *r.DB)
	}
	for _, p := range r.Prefixes {
		if theirs, ok := overlapping(other.Prefixes, p); ok {
			return refuse(CodeExists, "prefix %q overlaps prefix %q of rule %s", p, theirs, other.Name)
		}
	}
	return nil
}

func overlapping(prefixes []string, p string) (string, bool) {
	for _, other := range prefixes {
		if strings.HasPrefix(p, other) || strings.HasPrefix(other, p) {
			return other, true
		}
	}
	return "", false
}

// Unit returns a predicate for the keys that r co-locates once it is fully in effect. The rule need not be in the state.
func (s *State) Unit(r Rule) func(db int, key []byte) bool {
	r.Except, r.Replaces = nil, nil
	complete := (&State{Rules: withRule(s.Rules, r)}).Placement()
	return func(db int, key []byte) bool {
		_, by := complete.Locate(db, key)
		return by != nil && by.Name == r.Name
	}
}

// SlotForRule picks the group's slot that is farthest from the slots of other rules, so that migrating a slot range tends to spread
// the rules over the groups. ok is false if the group has no slots.
func (s *State) SlotForRule(group int) (slot int, ok bool) {
	best := -1
	for i := range s.Slots {
		if s.Slots[i].Group != group {
			continue
		}
		distance := SlotCount
		for _, r := range s.Rules {
			distance = min(distance, max(i-r.Slot, r.Slot-i))
		}
		if distance > best {
			slot, best = i, distance
		}
	}
	return slot, best >= 0
}

// RulesImport sets the rules of a cluster that serves no slots yet. No keys move.
type RulesImport struct {
	Rules []Rule `json:"rules"`
}

func (b RulesImport) typeName() string { return "rules-import" }

func (b RulesImport) since() Format {
	format := max(6, bulkFormat(b))
	for _, r := range b.Rules {
		format = max(format, r.since())
	}
	return format
}

func (b RulesImport) describe(*State) string {
	return fmt.Sprintf("%d co-location rules imported", len(b.Rules))
}

func (b RulesImport) apply(s *State, _ Command, _ uint64) *Error {
	if s.Unassigned() < SlotCount {
		return refuse(CodeBusy, "co-location rules can be imported only before slots are assigned")
	}
	if err := CheckRules(b.Rules); err != nil {
		return asRefusal(err)
	}
	s.Rules = nil
	for _, r := range b.Rules {
		if len(r.Except)+len(r.Replaces) > 0 {
			return refuse(CodeBadArg, "rule %s is only partly in effect", r.Name)
		}
		s.Rules = withRule(s.Rules, r)
	}
	return nil
}
