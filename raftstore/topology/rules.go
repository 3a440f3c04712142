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
	// MaxExactKeys is the maximum total number of keys in rules of the kind RuleExact, which do not count toward MaxPrefixes.
	MaxExactKeys = 2000
	// MaxExactLength is the maximum length of an ExactKey in bytes.
	MaxExactLength = 1024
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

// replacedBy returns the rules that b would replace: the automatic ones that its rule covers and, with Replace, all that have its
// name or overlap its keys. It returns an error unless the rule matches every key that they match.
func (s *State) replacedBy(b RuleAdd) (replaced []FormerRule, _ error) {
	r := b.Rule
	for _, old := range s.Rules {
		if (old.Auto == nil || !r.covers(old)) && (!b.Replace || r.checkAgainst(old) == nil) {
			continue
		}
		if r.Kind != old.Kind {
			return nil, refuse(CodeExists, "rule %s already exists, and is of another kind", old.Name).hint("choose another name")
		}
		if !r.covers(old) {
			return nil, refuse(CodeBadArg, "the new rule does not widen rule %s, which matches %s", old.Name, old.scope()).
				hint("include those keys, or first run CODIS.COLOCATE DEL %s", old.Name)
		}
		replaced = append(replaced, FormerRule{old.Name, old.DB, old.Prefixes, old.Slot, old.Auto, old.Kind, old.Separator, old.Base, old.Tags, old.Numbered})
		if shadowed := s.patternBetween(r, old); shadowed != "" {
			return nil, refuse(CodeExists, "rule %s would take keys of rule %s, which the new rule replaces", shadowed, old.Name).
				hint("first run CODIS.COLOCATE DEL %s", old.Name)
		}
	}
	return replaced, nil
}

// patternBetween returns the name of a rule with a pattern that takes precedence over r, but not over the narrower rule that r replaces, or
// "". The job for r would not move that pattern's keys.
func (s *State) patternBetween(r, old Rule) string {
	for _, other := range s.Rules {
		if other.HasPatterns() && old.Separator != "" && other.Overlaps(old) && slices.ContainsFunc(other.Literals(), func(lead string) bool {
			return slices.ContainsFunc(old.Prefixes, func(p string) bool { return p != lead && strings.HasPrefix(p, lead) }) &&
				slices.ContainsFunc(r.Prefixes, func(p string) bool { return strings.HasPrefix(lead, p) })
		}) {
			return other.Name
		}
	}
	return ""
}

// withRule returns a sorted copy of rules in which r is added or replaced.
func withRule(rules []Rule, r Rule) []Rule {
	if len(r.Except) == 0 {
		r.Except = nil // nil rather than empty, as after decoding a snapshot
	}
	if len(r.ExceptPairs) == 0 {
		r.ExceptPairs = nil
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
	if err := r.checkAfter(s.Rules); err != nil {
		return err
	}
	return nil
}

// CheckRules refuses invalid or overlapping rules.
func CheckRules(rules []Rule) error {
	for i, r := range rules {
		if err := r.checkAfter(rules[:i]); err != nil {
			return err
		}
	}
	return nil
}

// checkAfter returns an error unless r can be added to valid rules.
func (r Rule) checkAfter(rules []Rule) *Error {
	total := len(r.Prefixes)
	for _, other := range rules {
		if (other.Kind == RuleExact) == (r.Kind == RuleExact) {
			total += len(other.Prefixes)
		}
	}
	switch {
	case r.Kind == RuleExact && total > MaxExactKeys:
		return refuse(CodeBadArg, "all rules together may have at most %d exact keys", MaxExactKeys)
	case r.Kind != RuleExact && total > MaxPrefixes:
		return refuse(CodeBadArg, "all rules together may have at most %d prefixes", MaxPrefixes).hint("use shorter prefixes or a database rule")
	}
	if err := cmp.Or(r.check(), r.checkKind()); err != nil {
		return err
	}
	for _, earlier := range rules {
		if err := r.checkAgainst(earlier); err != nil {
			return err.hint("see CODIS.COLOCATE LIST; add REPLACE to widen that rule, or first run CODIS.COLOCATE DEL %s", earlier.Name)
		}
	}
	return nil
}

// checkKind verifies the fields whose meaning depends on the kind.
func (r Rule) checkKind() *Error {
	isExact := func(p string) bool { return strings.HasSuffix(p, Exact) }
	switch {
	case r.Tags && r.Kind != RuleExact, r.Numbered && r.Separator == "":
		return refuse(CodeBadArg, "rule %s has an option of another kind of rule", r.Name)
	case r.HasPatterns() && r.Base != "":
		if base := ParsePattern(r.Base); base == nil || !base.Closed() || r.DB == nil || r.Slot != 0 || len(r.Prefixes) == 0 || len(r.Literals()) < len(r.Prefixes) {
			return refuse(CodeBadArg, "rule %s has an invalid pattern, or no database", r.Name)
		}
	case (r.Kind == RuleObject) != (r.Separator != ""):
		return refuse(CodeBadArg, "rule %s: a separator belongs to a rule for objects", r.Name)
	case r.Base != "" && (r.Kind != RuleObject || len(r.Base) > MaxPrefixLength || !utf8.ValidString(r.Base) || strings.Contains(r.Base, "{")):
		return refuse(CodeBadArg, "rule %s has the invalid base %.64q", r.Name, r.Base)
	case !r.HasSlot() && r.Slot != 0:
		return refuse(CodeBadArg, "rule %s of the kind %s cannot have a slot", r.Name, r.Kind)
	case r.Kind == RuleObject && (len(r.Separator) != 1 || r.Separator[0] <= ' ' || r.Separator[0] > '~' || strings.ContainsAny(r.Separator, "{}")):
		return refuse(CodeBadArg, "separator %.16q must be one printable ASCII character other than a brace", r.Separator)
	case r.Kind == RuleObject && (len(r.Prefixes) == 0 || slices.ContainsFunc(r.Prefixes, isExact)):
		return refuse(CodeBadArg, "rule %s needs the prefix that precedes the ID, such as user:", r.Name)
	case r.Kind == RuleExact && (r.DB == nil || len(r.Prefixes) == 0):
		return refuse(CodeBadArg, "rule %s needs a database and keys", r.Name)
	}
	for i, name := range r.Keys() {
		if ExactKey([]byte(name)) != r.Prefixes[i] || len(HashTag([]byte(name))) != len(name) {
			return refuse(CodeBadArg, "rule %s has the invalid key %.64q", r.Name, r.Prefixes[i])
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
	longest := MaxPrefixLength
	if r.Kind == RuleExact || r.HasPatterns() {
		longest = MaxExactLength
	}
	for i, p := range r.Prefixes {
		switch {
		case p == "":
			return refuse(CodeBadArg, "a prefix cannot be empty").hint("to match all keys of a database, give only the database")
		case len(p) > longest || !utf8.ValidString(p):
			return refuse(CodeBadArg, "prefix %.64q must be UTF-8 text of at most %d bytes", p, longest)
		case r.HasPatterns() && !slices.Contains(r.Prefixes[:i], p):
			continue
		case strings.Contains(strings.TrimSuffix(p, Exact), "{") || p == Exact && r.Kind != RuleExact:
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
	case r.Kind != other.Kind || r.Kind == RuleSplit || r.HasPatterns() != other.HasPatterns():
		return nil
	case r.DB == nil || other.DB == nil:
	case *r.DB != *other.DB:
		return nil
	case len(r.Prefixes) == 0 || len(other.Prefixes) == 0:
		return refuse(CodeExists, "rule %s overlaps rule %s in database %d", r.Name, other.Name, *r.DB)
	}
	for _, p := range r.Prefixes {
		if theirs, ok := overlapping(other.Prefixes, p); ok && (!r.HasPatterns() || slices.Contains(other.Prefixes, p)) {
			return refuse(CodeExists, "prefix %q overlaps prefix %q of rule %s", p, theirs, other.Name)
		}
	}
	return nil
}

// Unit returns a predicate for the keys that r co-locates once it is fully in effect. The rule need not be in the state.
func (s *State) Unit(r Rule) func(db int, key []byte) bool {
	rules := slices.DeleteFunc(slices.Clone(s.Rules), func(o Rule) bool { return !r.Overlaps(o) || r.covers(o) })
	for i := range rules {
		rules[i] = rules[i].complete()
	}
	complete := (&State{Rules: withRule(rules, r.complete())}).Placement()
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
			if r.HasSlot() {
				distance = min(distance, max(i-r.Slot, r.Slot-i))
			}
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
		if r.Partial() || len(r.Replaces) > 0 {
			return refuse(CodeBadArg, "rule %s is only partly in effect", r.Name)
		}
		s.Rules = withRule(s.Rules, r)
	}
	return nil
}
