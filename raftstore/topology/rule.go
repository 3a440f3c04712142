package topology

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// RuleKindsFormat is the first format with a Rule.Kind, concurrent rule jobs, and the settings transactions batch and script-keys check.
const RuleKindsFormat Format = 9

// RuleBaseFormat is the first format with a Rule.Base.
const RuleBaseFormat Format = 10

// RulePatternFormat is the first format with patterns in a RuleObject, Rule.Tags and Automatic.Sample.
const RulePatternFormat Format = 11

// RuleKind says what a rule does with the keys that it matches. RulePin takes precedence over RuleExact, and that over RuleObject.
// Only a RuleSplit and a rule with patterns can overlap a rule of their own kind; see Placement.findObject.
type RuleKind string

const (
	// RulePin puts the keys in the rule's slot.
	RulePin RuleKind = ""
	// RuleExact is like RulePin, but each of its Prefixes is the ExactKey of one key without a hash tag. See also Rule.Tags.
	RuleExact RuleKind = "exact"
	// RuleObject hashes a key by its prefix and the ID that follows, up to the next Separator. Without a Separator, each of its
	// Prefixes is a Pattern that finds the ID. It has no slot.
	RuleObject RuleKind = "object"
	// RuleSplit moves no keys, but lets transactions on them run separately on each group. It has no slot.
	RuleSplit RuleKind = "split"
)

// These encode the kind of a rule that needs a newer format. An older codis command rejects them, whereas it would ignore an unknown field,
// and back up or rewind keys in the wrong groups.
const (
	basedKind   = "based-object"
	patternKind = "pattern-object"
	tagsKind    = "exact-tags"
)

// UnmarshalText implements encoding.TextUnmarshaler. It rejects unknown values.
func (k *RuleKind) UnmarshalText(text []byte) error {
	switch string(text) {
	case basedKind, patternKind:
		text = []byte(RuleObject)
	case tagsKind:
		text = []byte(RuleExact)
	}
	return decodeEnum(k, text, RulePin, RuleExact, RuleObject, RuleSplit)
}

// Rule is a co-location rule. It keeps keys that are used together in one slot.
type Rule struct {
	Name string `json:"name"`
	// DB limits the rule to one database; nil means all. Without Prefixes, the rule matches the whole database and
	// takes precedence over prefix rules.
	DB *int `json:"db,omitempty"`
	// Prefixes are compared with a key's hash tag, or with the whole key if it has none. So a rule never separates keys
	// that share a tag. Within a database and kind, no prefix of any rule starts with another. See also Exact.
	Prefixes []string `json:"prefixes,omitempty"`
	// Slot is 0 unless HasSlot is true.
	Slot int `json:"slot"`
	// Except lists the groups for which the rule is not in effect, while a job adds or deletes it. A key that would belong to one
	// of these groups without the rule stays there.
	Except []int `json:"except,omitempty"`
	// Replaces lists the narrower rules that a running job is merging into this one. They still apply to the keys that Except
	// excludes.
	Replaces []FormerRule `json:"replaces,omitempty"`
	// Auto is nil for an operator's rule.
	Auto *Automatic `json:"auto,omitempty"`
	Kind RuleKind   `json:"kind,omitempty"`
	// Separator is the ASCII character that ends the ID in a RuleObject.
	Separator string `json:"separator,omitempty"`
	// ExceptPairs replaces Except in a RuleObject, whose keys move from every group to every other. It is sorted.
	ExceptPairs []GroupPair `json:"except_pairs,omitempty"`
	// Base, if set in a RuleObject, replaces a key's prefix before hashing. With the base user:, tags:7 has the slot of user:7.
	// In a rule with patterns, it is the closed Pattern of the text that is hashed.
	Base string `json:"base,omitempty"`
	// Tags is set if a RuleExact also places the keys that have one of its names as their hash tag. Its job then needs a scan.
	Tags bool `json:"tags,omitempty"`
	// Numbered is set if a rule with a Separator matches only IDs that contain a digit, so that all doc:draft:N do not become one object.
	Numbered bool `json:"numbered,omitempty"`
}

// MarshalJSON implements json.Marshaler.
func (r Rule) MarshalJSON() ([]byte, error) {
	type fields Rule
	switch {
	case r.HasPatterns(), r.Kind == RuleObject && r.isNumbered():
		r.Kind = patternKind
	case r.Kind == RuleObject && r.hasBase():
		r.Kind = basedKind
	case r.Kind == RuleExact && r.Tags:
		r.Kind = tagsKind
	}
	return json.Marshal(fields(r))
}

// HasPatterns reports whether the rule's Prefixes are patterns.
func (r Rule) HasPatterns() bool { return r.Kind == RuleObject && r.Separator == "" }

// ListsKeys reports whether Keys returns all keys of the rule, so that finding them needs no scan.
func (r Rule) ListsKeys() bool { return r.Kind == RuleExact && !r.Tags }

// hasBase reports whether the rule, or one that it replaces, has a Base.
func (r Rule) hasBase() bool { return r.Base != "" || slices.ContainsFunc(r.former(), Rule.hasBase) }

// isNumbered reports whether the rule, or one that it replaces, is Numbered.
func (r Rule) isNumbered() bool {
	return r.Numbered || slices.ContainsFunc(r.former(), Rule.isNumbered)
}

// BaseOf returns the prefix by which a RuleObject hashes the keys with one of its Prefixes.
func (r *Rule) BaseOf(prefix string) string { return cmp.Or(r.Base, prefix) }

// GroupPair holds the group that a key belongs to without a rule, and then its group with the rule.
type GroupPair [2]int

// FormerRule is a Rule that is being replaced, or has been deleted.
type FormerRule struct {
	Name      string     `json:"name"`
	DB        *int       `json:"db,omitempty"`
	Prefixes  []string   `json:"prefixes"`
	Slot      int        `json:"slot"`
	Auto      *Automatic `json:"auto,omitempty"`
	Kind      RuleKind   `json:"kind,omitempty"`
	Separator string     `json:"separator,omitempty"`
	Base      string     `json:"base,omitempty"`
	Tags      bool       `json:"tags,omitempty"`
	Numbered  bool       `json:"numbered,omitempty"`
}

// Rule returns the rule as it was.
func (f FormerRule) Rule() Rule {
	return Rule{Name: f.Name, DB: f.DB, Prefixes: f.Prefixes, Slot: f.Slot, Auto: f.Auto, Kind: f.Kind, Separator: f.Separator, Base: f.Base, Tags: f.Tags, Numbered: f.Numbered}
}

func (r Rule) former() (rules []Rule) {
	for _, f := range r.Replaces {
		rules = append(rules, f.Rule())
	}
	return rules
}

// HasSlot reports whether all keys of the rule share its Slot.
func (r Rule) HasSlot() bool { return r.Kind == RulePin || r.Kind == RuleExact }

// Partial reports whether a job has put the rule in effect for only some of its keys.
func (r Rule) Partial() bool { return len(r.Except)+len(r.ExceptPairs) > 0 }

// complete returns the rule as it is once its job has added it.
func (r Rule) complete() Rule {
	r.Except, r.ExceptPairs, r.Replaces = nil, nil, nil
	return r
}

// ExactKey returns the entry for a key in the Prefixes of a RuleExact. It escapes what a prefix cannot contain.
func ExactKey(name []byte) string {
	quoted := strconv.Quote(string(name))
	return strings.ReplaceAll(quoted[1:len(quoted)-1], "{", `\x7b`) + Exact
}

// Literals returns the rule's Prefixes without the escapes of ExactKey. For patterns it returns their leads, which can be empty.
func (r Rule) Literals() (literals []string) {
	if r.Kind != RuleExact && !r.HasPatterns() {
		return r.Prefixes
	}
	for i := 0; r.HasPatterns() && i < len(r.Prefixes); i++ {
		if p := ParsePattern(r.Prefixes[i]); p != nil {
			literals = append(literals, p.Lead())
		}
	}
	for _, name := range r.Keys() {
		literals = append(literals, name+Exact)
	}
	return literals
}

// Keys returns the names of the keys of a RuleExact, and nil for any other rule.
func (r Rule) Keys() (names []string) {
	for i := 0; r.Kind == RuleExact && i < len(r.Prefixes); i++ {
		name := strings.TrimSuffix(r.Prefixes[i], Exact)
		if strings.Contains(name, `\`) {
			name, _ = strconv.Unquote(`"` + name + `"`) // check has verified it
		}
		names = append(names, name)
	}
	return names
}

func (r Rule) equal(o Rule) bool {
	return r.same(o) && slices.Equal(r.Except, o.Except) && slices.Equal(r.ExceptPairs, o.ExceptPairs) && slices.EqualFunc(r.former(), o.former(), Rule.same)
}

// same reports whether two rules are equal, ignoring the fields that track a job's progress.
func (r Rule) same(o Rule) bool {
	return r.Name == o.Name && r.Slot == o.Slot && r.database() == o.database() && slices.Equal(r.Prefixes, o.Prefixes) &&
		r.Kind == o.Kind && r.Separator == o.Separator && r.Base == o.Base && r.Tags == o.Tags && r.Numbered == o.Numbered
}

// covers reports whether o is a prefix rule of the same kind, and r matches every key that o matches.
func (r Rule) covers(o Rule) bool {
	if len(o.Prefixes) == 0 || r.Kind != o.Kind || r.HasPatterns() != o.HasPatterns() || o.Tags && !r.Tags || r.Numbered && !o.Numbered || r.DB != nil && r.database() != o.database() {
		return false
	}
	return len(r.Prefixes) == 0 || !slices.ContainsFunc(o.Prefixes, func(p string) bool {
		return !slices.ContainsFunc(r.Prefixes, func(wider string) bool { return p == wider || !r.HasPatterns() && strings.HasPrefix(p, wider) })
	})
}

// Overlaps reports whether some key matches both rules. Of a pattern, it considers only the lead.
func (r Rule) Overlaps(o Rule) bool {
	if r.DB != nil && o.DB != nil && *r.DB != *o.DB {
		return false
	}
	theirs := o.Literals()
	return len(r.Prefixes) == 0 || len(o.Prefixes) == 0 || slices.ContainsFunc(r.Literals(), func(p string) bool {
		_, ok := overlapping(theirs, p)
		return ok
	})
}

func overlapping(prefixes []string, p string) (string, bool) {
	for _, other := range prefixes {
		if strings.HasPrefix(p, other) || strings.HasPrefix(other, p) {
			return other, true
		}
	}
	return "", false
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
	text := fmt.Sprintf("prefixes %q", r.Prefixes)
	switch {
	case len(r.Prefixes) == 0 && r.DB != nil:
		return fmt.Sprintf("database %d", *r.DB)
	case r.Kind == RuleExact:
		text = fmt.Sprintf("keys %q", r.Keys())
	case r.HasPatterns():
		text = fmt.Sprintf("patterns %q", r.Prefixes)
	}
	if r.DB != nil {
		text += fmt.Sprintf(" in database %d", *r.DB)
	}
	return text
}

// effect describes what the rule does with its keys.
func (r Rule) effect() string {
	switch {
	case r.HasPatterns():
		return "per object"
	case r.Kind == RuleObject:
		return fmt.Sprintf("per object (separator %s)", r.Separator)
	case r.Kind == RuleSplit:
		return "to split transactions"
	}
	return fmt.Sprint("in slot ", r.Slot)
}
