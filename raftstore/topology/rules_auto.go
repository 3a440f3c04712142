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
	// Shape describes that request's first key without its first segment.
	Shape string `json:"shape,omitempty"`
	// Family holds the prefixes that would cover similar requests too. The empty prefix stands for the whole database.
	Family []string `json:"family,omitempty"`
}

// AutoRules reports whether the leader adds rules for cross-slot requests.
func (s *State) AutoRules() bool {
	return s.Format >= AutoRulesFormat && s.Settings.Text("colocate") == "auto"
}

// AutomaticJob returns the unfinished job that adds an automatic rule, if there is one.
func (s *State) AutomaticJob() (Job, bool) {
	j, ok := s.RuleJob()
	r, _ := s.Rule(j.Rule)
	return j, ok && j.Kind == JobColocate && r.Auto != nil
}

// Overlaps reports whether some key matches both rules.
func (r Rule) Overlaps(o Rule) bool {
	if r.DB != nil && o.DB != nil && *r.DB != *o.DB {
		return false
	}
	return len(r.Prefixes) == 0 || len(o.Prefixes) == 0 || slices.ContainsFunc(r.Prefixes, func(p string) bool {
		_, ok := overlapping(o.Prefixes, p)
		return ok
	})
}

// Superseded returns the automatic rules that must be deleted before an operator can add r, because they overlap it and r cannot
// replace them.
func (s *State) Superseded(r Rule) (names []string) {
	for _, old := range s.Rules {
		if old.Auto != nil && r.Overlaps(old) && !r.covers(old) {
			names = append(names, old.Name)
		}
	}
	return names
}

// decline records that an operator has deleted a rule, or cancelled its job.
func (s *State) decline(r Rule) {
	s.Declined = appendBounded(s.Declined, FormerRule{Name: r.Name, DB: r.DB, Prefixes: r.Prefixes}, maxDeclined)
}

// accept forgets the declined rules that an operator's new rule overlaps.
func (s *State) accept(r Rule) {
	s.Declined = slices.DeleteFunc(slices.Clone(s.Declined), func(d FormerRule) bool { return r.Overlaps(Rule{DB: d.DB, Prefixes: d.Prefixes}) })
	if len(s.Declined) == 0 {
		s.Declined = nil // nil rather than empty, as after decoding a snapshot
	}
}

// since returns the format that the rule's own fields need.
func (r Rule) since() Format {
	switch {
	case r.Auto != nil || slices.ContainsFunc(r.former(), func(f Rule) bool { return f.Auto != nil }),
		slices.ContainsFunc(r.Prefixes, func(p string) bool { return strings.HasSuffix(p, Exact) }):
		return AutoRulesFormat
	case r.Replaces != nil:
		return 7
	}
	return 6
}

// checkInterruption returns an error unless an automatic rule's job can start. It may run between the batches of migrations.
func (s *State) checkInterruption() *Error {
	for _, j := range s.Jobs {
		if !j.State.Finished() && (j.Rule != "" || len(j.Batches) > 0) {
			return s.checkStart(ActivityRule)
		}
	}
	return nil
}
