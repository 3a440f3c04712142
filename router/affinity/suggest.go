package affinity

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"codis/raftstore/topology"
	"codis/router/usertext"
)

// Suggestion is a change that lets some of the recorded traffic work on several groups.
type Suggestion struct {
	// Commands lists the commands to run in order, quoted as for redis-cli. It is empty if no rule can help.
	Commands []string
	// Args are the unquoted arguments of each of the Commands.
	Args [][]string
	// Reason describes the traffic.
	Reason string
	// Advice describes a manual fix if Commands is empty.
	Advice string
	// Scripts names the scripts that access undeclared keys, and so would misbehave without an error.
	Scripts []string
	// Split holds the arguments of an alternative to the Commands, if there is one. It lets the transactions on these keys run without
	// atomicity.
	Split []string
	// Checked is set if script-keys is check, so that the Scripts fail with an error instead of misbehaving.
	Checked bool

	keys []topology.KeyPrefix
	// needed is false for an entry that only represents existing rules. replaces names the existing rules that the suggestion
	// supersedes.
	needed   bool
	replaces []string
	// split is set if transactions on these keys are split across groups although they may need atomicity.
	split bool
	// foreseen is set if the requests get rules for exact keys until these are used up.
	foreseen bool
	// splittable holds the keys of the transactions that fail.
	splittable []topology.KeyPrefix
}

// Unnoticed reports whether the traffic would silently misbehave if its keys were in several groups.
func (s Suggestion) Unnoticed() bool { return len(s.Scripts) > 0 && !s.Checked || s.split }

// Command returns the commands as part of a sentence.
func (s Suggestion) Command() string { return strings.Join(s.Commands, " and then ") }

// Remedy is like Command, and also names the alternative.
func (s Suggestion) Remedy() string {
	if s.Split == nil {
		return s.Command()
	}
	return s.Command() + " to put these keys on one server, or " + usertext.Command(s.Split) + " to allow non-atomic transactions and scripts on them"
}

func (s Suggestion) String() string {
	if len(s.Commands) == 0 {
		return s.Reason + "; " + cmp.Or(s.Advice, "no rule can keep these databases together")
	}
	return s.Reason + "; run " + s.Remedy()
}

// Suggest returns the changes to the state's rules and settings that the recorded traffic needs. They can all be applied together.
func Suggest(state *topology.State, record Record) (list []Suggestion) {
	if record = record.Merge(foreseen(state)); len(record) == 0 {
		return nil
	}
	placement := state.Placement()
	var needs, byPrefix, remarks []Suggestion
	var batches Record
	taken := namesOf(state)
	record = slices.DeleteFunc(slices.Clone(record), func(a topology.Affinity) bool {
		return a.Kind == topology.AffinityRuled && slices.ContainsFunc(state.Rules, func(r topology.Rule) bool { return overlap(a.Keys, keysOf(r)) }) ||
			ignored(a, state) || served(a, state, placement)
	})
	// inDatabaseRule reports whether a key's database has or needs a database rule. Such a rule cannot include keys of another
	// database.
	inDatabaseRule := func(key topology.KeyPrefix) bool {
		return needsDatabase(key, placement) || slices.ContainsFunc(record, func(a topology.Affinity) bool {
			return a.Kind != kindUnchecked && a.Kind != topology.AffinityBatch && slices.Equal(a.Keys, []topology.KeyPrefix{{DB: key.DB}})
		})
	}
	for _, a := range record {
		switch {
		case a.Kind == kindUnchecked:
			remarks = append(remarks, uncheckedSuggestion(a))
		case a.Kind == topology.AffinityBatch:
			batches = append(batches, a)
		case a.Separator != "":
			remarks = append(remarks, objectSuggestion(a, taken))
		default:
			split := a.Kind == topology.AffinityTransaction && state.Setting("transactions") == "split"
			s := Suggestion{keys: a.Keys, Scripts: a.Scripts, needed: true, split: split}
			if a.Kind == topology.AffinityTransaction && !split || isRelayable(a, state) {
				s.splittable = a.Keys
			}
			if !spansDatabases(a.Keys) || !slices.ContainsFunc(a.Keys, inDatabaseRule) {
				needs = absorb(needs, s, minimal)
			} else {
				s.Reason = describe(s.keys) + " are used together across databases"
				remarks = append(remarks, s)
			}
		}
	}
	for _, rule := range state.Rules {
		if rule.Kind == topology.RulePin {
			byPrefix = append(byPrefix, Suggestion{keys: prefixesOf(rule), replaces: []string{rule.Name}})
		}
	}
	wholeDatabase := func(s Suggestion) bool {
		return slices.ContainsFunc(s.keys, func(p topology.KeyPrefix) bool { return needsDatabase(p, placement) })
	}
	for _, s := range needs {
		if wholeDatabase(s) {
			s.Args, byPrefix = s.addDatabase(byPrefix, taken)
			list = append(list, s)
		}
	}
	for _, s := range slices.DeleteFunc(needs, wholeDatabase) {
		byPrefix = absorb(byPrefix, s, oneScope)
		if last := len(byPrefix) - 1; len(byPrefix[last].replaces) > 0 {
			byPrefix = absorb(byPrefix[:last], byPrefix[last], func(keys []topology.KeyPrefix) []topology.KeyPrefix { return namespaces(oneScope(keys)) })
		}
	}
	for i, s := range byPrefix {
		if s.needed {
			s.Args = s.addPrefixes(slices.Concat(byPrefix[:i], byPrefix[i+1:]), taken)
			list = append(list, s)
		}
	}
	for i := range list {
		list[i].explain(state, record, taken)
	}
	list = append(appendSplit(list, batches, state.Format), remarks...)
	for i := range list {
		list[i].Checked = state.Setting("script-keys") == "check"
	}
	return list
}

// explain completes a suggestion whose Args are set.
func (s *Suggestion) explain(state *topology.State, record Record, taken map[string]bool) {
	s.Commands, s.Reason = QuoteCommands(s.Args), describe(s.keys)+" are used together across slots"
	if len(s.Scripts) > 0 {
		s.Reason = fmt.Sprintf("script %s accesses undeclared %s outside its slot", strings.Join(s.Scripts, ", "), describe(record.scriptKeys(s.keys)))
	}
	for _, r := range state.Rules {
		if r.Auto != nil && r.Auto.Obstacle != "" && overlap(familyOf(r), s.keys) {
			s.Reason += fmt.Sprintf(". At most %d such requests can get a rule for their exact keys, and further ones fail. There is no automatic rule for all of them, because %s",
				state.Settings.Int("colocate-max-rules"), r.Auto.Obstacle)
			s.foreseen = true
			break
		}
	}
	if s.splittable != nil && state.Format >= topology.RuleKindsFormat {
		s.Split = splitCommand(oneScope(s.splittable), taken)
	}
}

// foreseen returns the traffic that works now but will fail later: it gets rules for exact keys, whose number is limited, and the prefix
// rule that would replace them is refused.
func foreseen(state *topology.State) (record Record) {
	for _, r := range state.Rules {
		if r.Auto != nil && r.Auto.Obstacle != "" {
			a := topology.Affinity{Kind: topology.AffinityCommand, Keys: familyOf(r)}
			if r.Auto.Splittable {
				a.Kind = topology.AffinityTransaction
			}
			record = append(record, a)
		}
	}
	return record
}

// isRelayable reports whether an entry is for the undeclared keys of scripts that a RuleSplit would let run across groups.
func isRelayable(a topology.Affinity, s *topology.State) bool {
	return a.Kind == topology.AffinityScript && !spansDatabases(a.Keys) && s.Format >= topology.RulePatternFormat && s.Setting("script-keys") == "check"
}

// served reports whether the rules are enough for an entry's traffic.
func served(a topology.Affinity, s *topology.State, p *topology.Placement) bool {
	isTransaction := a.Kind == topology.AffinityTransaction || a.Kind == topology.AffinityBatch || isRelayable(a, s)
	splits := !slices.ContainsFunc(a.Keys, func(k topology.KeyPrefix) bool {
		return !p.Splits(k.DB, []byte(strings.TrimSuffix(k.Prefix, topology.Exact)))
	})
	return placed(a.Keys, p) || isTransaction && splits || a.Separator != "" && Object{Prefix: a.Keys[0].Prefix, Separator: a.Separator}.isRuled(p, a.Keys[0].DB)
}

// Need describes the recorded traffic that needs a rule, or returns "".
func Need(state *topology.State, record Record, rule topology.Rule) string {
	rest := topology.State{Rules: slices.DeleteFunc(slices.Clone(state.Rules), func(r topology.Rule) bool { return r.Name == rule.Name })}
	if rule.Kind == topology.RuleExact || rule.Kind == topology.RuleSplit { // without them, requests fail instead of misbehaving
		return ""
	}
	without, own := rest.Placement(), keysOf(rule)
	var keys []topology.KeyPrefix
	var scripts []string
	for _, a := range record {
		// An entry that is wider than the rule still covers the rule's keys.
		if a.Kind != kindUnchecked && !ignored(a, state) && overlap(a.Keys, own) && !served(a, state, without) {
			keys, scripts = append(keys, a.Keys...), joinScripts(scripts, a.Scripts)
		}
	}
	switch {
	case keys == nil:
		return ""
	case len(scripts) > 0:
		return fmt.Sprintf("script %s needs rule %s for its undeclared %s", strings.Join(scripts, ", "), rule.Name, describe(minimal(keys)))
	}
	return fmt.Sprintf("%s are used together, and need rule %s", describe(minimal(keys)), rule.Name)
}

// scriptKeys returns the prefixes within a rule that scripts use.
func (r Record) scriptKeys(rule []topology.KeyPrefix) (keys []topology.KeyPrefix) {
	for _, a := range r {
		if len(a.Scripts) > 0 && a.Kind != kindUnchecked && overlap(rule, a.Keys) {
			keys = append(keys, a.Keys...)
		}
	}
	return keys
}

// appendSplit suggests the value of the setting transactions for the batches that no suggested rule covers, so that a cache stays sharded.
func appendSplit(list []Suggestion, batches Record, format topology.Format) []Suggestion {
	var keys []topology.KeyPrefix
	for _, a := range batches {
		if !slices.ContainsFunc(list, func(s Suggestion) bool { return coversAll(s.keys, a.Keys) }) {
			keys = append(keys, a.Keys...)
		}
	}
	if keys == nil {
		return list
	}
	split := [][]string{{"CODIS.CONFIG", "SET", "transactions", "batch"}}
	if format < topology.RuleKindsFormat {
		split[0][3] = "split"
	}
	return append(list, Suggestion{Commands: QuoteCommands(split), Args: split, keys: keys,
		Reason: "transactions batch cache commands on " + describe(keys) + " across slots"})
}

// ignored reports whether the settings allow an entry's keys to be in several groups.
func ignored(a topology.Affinity, s *topology.State) bool {
	switch a.Kind {
	case topology.AffinityBatch:
		return s.Setting("transactions") != "one-slot"
	case kindUnchecked:
		return s.Setting("script-keys") != "warn"
	}
	return (a.Kind == topology.AffinityScript || len(a.Scripts) > 0) && s.Setting("script-keys") == "allow"
}

// placed reports whether rules put all the keys in one slot.
func placed(keys []topology.KeyPrefix, p *topology.Placement) bool {
	slot := NoSlot
	for _, key := range keys {
		rule := p.Covering(key.DB, []byte(key.Prefix))
		if rule == nil {
			return false
		}
		slot = Join(slot, rule.Slot)
	}
	return slot != SeveralSlots
}

// needsDatabase reports whether no prefix rule can place the keys.
func needsDatabase(key topology.KeyPrefix, p *topology.Placement) bool {
	_, whole := p.DatabaseSlot(key.DB)
	return whole || key.Prefix == ""
}

func prefixesOf(rule topology.Rule) (keys []topology.KeyPrefix) {
	db := anyDB
	if rule.DB != nil {
		db = *rule.DB
	}
	for _, prefix := range rule.Literals() {
		keys = append(keys, topology.KeyPrefix{DB: db, Prefix: prefix})
	}
	return keys
}

// keysOf is like prefixesOf, but returns the empty prefix for a database rule.
func keysOf(rule topology.Rule) []topology.KeyPrefix {
	if len(rule.Prefixes) == 0 {
		return []topology.KeyPrefix{{DB: *rule.DB}}
	}
	return prefixesOf(rule)
}

// absorb adds s to the list, and merges it with all entries that must be covered by the same rule.
func absorb(list []Suggestion, s Suggestion, normalize func([]topology.KeyPrefix) []topology.KeyPrefix) []Suggestion {
	for {
		s.keys = normalize(slices.Clone(s.keys))
		at := slices.IndexFunc(list, func(o Suggestion) bool {
			return overlap(s.keys, o.keys) || o.needed && s.unqualified() && o.unqualified() && s.keys[0].DB == o.keys[0].DB
		})
		if at < 0 {
			return append(list, s)
		}
		o := list[at]
		s.keys, s.Scripts, s.replaces = append(s.keys, o.keys...), joinScripts(s.Scripts, o.Scripts), append(s.replaces, o.replaces...)
		s.split, s.splittable = s.split || o.split, slices.Concat(s.splittable, o.splittable)
		list = slices.Delete(list, at, at+1)
	}
}

// unqualified reports whether none of the keys has a namespace such as "app:". Such keys may all belong to one application, so they
// share one rule even if they have not been seen together yet. For example, a job queue may combine "jobs" and "unacked" only when
// a worker dies.
func (s Suggestion) unqualified() bool {
	return !slices.ContainsFunc(s.keys, func(p topology.KeyPrefix) bool { return strings.Contains(p.Prefix, ":") })
}

// oneScope normalizes a rule's prefixes so that they apply either to one database or to all databases.
func oneScope(keys []topology.KeyPrefix) []topology.KeyPrefix {
	if slices.ContainsFunc(keys, func(p topology.KeyPrefix) bool { return p.DB != keys[0].DB }) {
		keys = inAllDatabases(keys)
	}
	return minimal(keys)
}

// namespaces replaces prefixes that share a namespace, such as bull:a: and bull:b:, with that namespace. A rule that has proved too
// narrow once is likely to need further prefixes.
func namespaces(keys []topology.KeyPrefix) []topology.KeyPrefix {
	for i := 1; i < len(keys); i++ {
		common := keys[i-1].Prefix
		for !strings.HasPrefix(keys[i].Prefix, common) {
			common = parent(common)
		}
		if end := strings.LastIndexByte(common, ':'); end > 0 {
			keys[i].Prefix = common[:end+1]
		}
	}
	return minimal(keys)
}

func inAllDatabases(keys []topology.KeyPrefix) (all []topology.KeyPrefix) {
	for _, p := range keys {
		all = append(all, topology.KeyPrefix{DB: anyDB, Prefix: p.Prefix})
	}
	return all
}
