package topology

import (
	"slices"
	"strings"
)

// AutoRulesFormat is the first format with automatic rules, declined rules and exact prefixes.
const AutoRulesFormat Format = 8

// Exact is the suffix of a prefix that matches only the key or hash tag that precedes it. No other prefix can contain a brace.
const Exact = "{}"

// maxDeclined is the maximum length of State.Declined.
const maxDeclined = 256

// Automatic describes a rule that the leader has added for a client's request. Package router/affinity plans these rules.
type Automatic struct {
	// Command and Client identify the latest request that needed the rule.
	Command string `json:"command"`
	Client  string `json:"client"`
	// Requests is the number of requests that have added or widened the rule.
	Requests int `json:"requests"`
	// Undeclared is set if that request was a script with undeclared keys, which it may have stranded in other groups.
	Undeclared bool `json:"undeclared,omitempty"`
	// Shape describes that request's first key without its first segment. It is no longer set.
	Shape string `json:"shape,omitempty"`
	// Family holds the prefixes that would cover similar requests too. The empty prefix stands for the whole database.
	Family []string `json:"family,omitempty"`
	// Obstacle says why there can be no automatic rule for the Family of a RuleExact, so that further such requests will fail.
	Obstacle string `json:"obstacle,omitempty"`
	// Splittable is set if a RuleSplit would also serve the request.
	Splittable bool `json:"splittable,omitempty"`
	// Tagged is set if a RuleExact was added for keys with a hash tag. It is in use even if no key has one of its names.
	Tagged bool `json:"tagged,omitempty"`
	// Sample holds the ExactKey of that request's first hash tags. Later requests are compared with them to find the part that varies.
	Sample []string `json:"sample,omitempty"`
}

// AutoRules reports whether the leader adds rules for cross-slot requests.
func (s *State) AutoRules() bool {
	return s.Format >= AutoRulesFormat && s.Settings.Text("colocate") == "auto"
}

// AutomaticJob returns the oldest unfinished job that the leader has started for a rule, if there is one.
func (s *State) AutomaticJob() (Job, bool) {
	for _, j := range s.RuleJobs() {
		if s.IsAutomatic(j) {
			return j, true
		}
	}
	return Job{}, false
}

// IsAutomatic reports whether a job adds an automatic rule, or deletes one for exact keys.
func (s *State) IsAutomatic(j Job) bool {
	r, _ := s.Rule(j.Rule)
	return r.Auto != nil && (j.Kind == JobColocate || r.Kind == RuleExact)
}

// Superseded returns the automatic rules that must be deleted before an operator can add r, because they overlap it and either
// conflict with it or would keep it from having an effect.
func (s *State) Superseded(r Rule) (names []string) {
	for _, old := range s.Rules {
		if old.Auto == nil || !r.Overlaps(old) || r.covers(old) {
			continue
		}
		if old.HasPatterns() && !slices.ContainsFunc(old.Literals(), func(lead string) bool { return slices.Contains(r.Prefixes, lead) }) {
			continue // r takes precedence, or the pattern is for other keys
		}
		if r.Kind == RuleObject || old.Kind == RulePin && (r.Kind == RulePin || old.ServesTransactions()) {
			names = append(names, old.Name)
		}
	}
	return names
}

// ServesTransactions reports whether an automatic rule was last needed by a request that a RuleSplit would also serve.
func (r Rule) ServesTransactions() bool {
	return r.Auto != nil && (r.Auto.Command == "EXEC" && !r.Auto.Undeclared || r.Auto.Splittable)
}

// maxExactEntries is the maximum number of entries for rules of the kind RuleExact in the history. They can be frequent.
const maxExactEntries = 25

// decline records that an operator has deleted a rule, or cancelled its job.
func (s *State) decline(r Rule) {
	s.Declined = appendBounded(s.Declined, FormerRule{Name: r.Name, DB: r.DB, Prefixes: r.Prefixes, Kind: r.Kind, Separator: r.Separator}, maxDeclined)
}

// accept forgets the declined rules that an operator's new rule overlaps.
func (s *State) accept(r Rule) {
	s.Declined = slices.DeleteFunc(slices.Clone(s.Declined), func(d FormerRule) bool { return r.Overlaps(d.Rule()) })
	if len(s.Declined) == 0 {
		s.Declined = nil // nil rather than empty, as after decoding a snapshot
	}
}

// since returns the format that the rule's own fields need.
func (r Rule) since() Format {
	switch {
	case r.HasPatterns() && r.Base != "", r.Tags, r.Numbered, r.Auto != nil && (r.Auto.Sample != nil || r.Auto.Tagged):
		return RulePatternFormat
	case r.hasBase():
		return RuleBaseFormat
	case r.Kind != RulePin || r.Separator != "" || r.ExceptPairs != nil || r.Auto != nil && (r.Auto.Obstacle != "" || r.Auto.Splittable):
		return RuleKindsFormat
	case r.Auto != nil || slices.ContainsFunc(r.former(), func(f Rule) bool { return f.Auto != nil }),
		slices.ContainsFunc(r.Prefixes, func(p string) bool { return strings.HasSuffix(p, Exact) }):
		return AutoRulesFormat
	case r.Replaces != nil:
		return 7
	}
	return 6
}
