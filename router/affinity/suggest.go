package affinity

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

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

	keys []topology.KeyPrefix
	// needed is false for an entry that only represents existing rules. replaces names the existing rules that the suggestion
	// supersedes.
	needed   bool
	replaces []string
	// split is set if transactions on these keys are split across groups although they may need atomicity.
	split bool
}

// Unnoticed reports whether the traffic would silently misbehave if its keys were in several groups.
func (s Suggestion) Unnoticed() bool { return len(s.Scripts) > 0 || s.split }

// Command returns the commands as part of a sentence.
func (s Suggestion) Command() string { return strings.Join(s.Commands, " and then ") }

func (s Suggestion) String() string {
	if len(s.Commands) == 0 {
		return s.Reason + "; " + cmp.Or(s.Advice, "no rule can keep these databases together")
	}
	return s.Reason + "; run " + s.Command()
}

// Suggest returns the changes to the state's rules and settings that the recorded traffic needs. They can all be applied together.
func Suggest(state *topology.State, record Record) (list []Suggestion) {
	if len(record) == 0 {
		return nil
	}
	placement := state.Placement()
	var needs, byPrefix, remarks []Suggestion
	var batches Record
	record = slices.DeleteFunc(slices.Clone(record), func(a topology.Affinity) bool {
		return a.Kind == topology.AffinityRuled && slices.ContainsFunc(state.Rules, func(r topology.Rule) bool { return overlap(a.Keys, keysOf(r)) }) ||
			ignored(a, state.Settings) || placed(a.Keys, placement)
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
		default:
			split := a.Kind == topology.AffinityTransaction && state.Settings.Text("transactions") == "split"
			s := Suggestion{keys: a.Keys, Scripts: a.Scripts, needed: true, split: split}
			if !spansDatabases(a.Keys) || !slices.ContainsFunc(a.Keys, inDatabaseRule) {
				needs = absorb(needs, s, minimal)
			} else {
				s.Reason = describe(s.keys) + " are used together across databases"
				remarks = append(remarks, s)
			}
		}
	}
	taken := namesOf(state)
	for _, rule := range state.Rules {
		byPrefix = append(byPrefix, Suggestion{keys: prefixesOf(rule), replaces: []string{rule.Name}})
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
	for i, s := range list {
		list[i].Commands = QuoteCommands(s.Args)
		list[i].Reason = describe(s.keys) + " are used together across slots"
		if len(s.Scripts) > 0 {
			list[i].Reason = fmt.Sprintf("script %s accesses undeclared %s outside its slot", strings.Join(s.Scripts, ", "), describe(record.scriptKeys(s.keys)))
		}
	}
	return append(appendSplit(list, batches), remarks...)
}

// Need describes the recorded traffic that needs a rule, or returns "".
func Need(state *topology.State, record Record, rule topology.Rule) string {
	rest := topology.State{Rules: slices.DeleteFunc(slices.Clone(state.Rules), func(r topology.Rule) bool { return r.Name == rule.Name })}
	without, own := rest.Placement(), keysOf(rule)
	var keys []topology.KeyPrefix
	var scripts []string
	for _, a := range record {
		// An entry that is wider than the rule still covers the rule's keys.
		if a.Kind != kindUnchecked && !ignored(a, state.Settings) && overlap(a.Keys, own) && !placed(a.Keys, without) {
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

// appendSplit suggests "transactions split" for the batches that no suggested rule covers, so that a cache stays sharded.
func appendSplit(list []Suggestion, batches Record) []Suggestion {
	var keys []topology.KeyPrefix
	for _, a := range batches {
		if !slices.ContainsFunc(list, func(s Suggestion) bool { return coversAll(s.keys, a.Keys) }) {
			keys = append(keys, a.Keys...)
		}
	}
	if keys == nil {
		return list
	}
	split := [][]string{{"CODIS.CONFIG", "SET", "transactions", "split"}}
	return append(list, Suggestion{Commands: QuoteCommands(split), Args: split, keys: keys,
		Reason: "transactions batch cache commands on " + describe(keys) + " across slots"})
}

// ignored reports whether the settings allow an entry's keys to be in several groups.
func ignored(a topology.Affinity, settings topology.Settings) bool {
	switch a.Kind {
	case topology.AffinityBatch:
		return settings.Text("transactions") == "split"
	case kindUnchecked:
		return settings.Text("script-keys") != "warn"
	}
	return (a.Kind == topology.AffinityScript || len(a.Scripts) > 0) && settings.Text("script-keys") == "allow"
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
	for _, prefix := range rule.Prefixes {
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
		s.split = s.split || o.split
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

// addDatabase returns the command for a database rule, and the rules that it does not replace.
func (s Suggestion) addDatabase(rules []Suggestion, taken map[string]bool) (commands [][]string, kept []Suggestion) {
	db := s.keys[0].DB
	add := []string{"CODIS.COLOCATE", "ADD", freeName(fmt.Sprint("db", db), taken), "DB", fmt.Sprint(db)}
	kept = slices.DeleteFunc(slices.Clone(rules), func(rule Suggestion) bool { return len(rule.keys) > 0 && rule.keys[0].DB == db })
	if len(kept) < len(rules) {
		add = append(add, "REPLACE")
	}
	return [][]string{add}, kept
}

// addPrefixes returns the command for a prefix rule. It omits DB 0 unless that avoids an overlap.
func (s Suggestion) addPrefixes(others []Suggestion, taken map[string]bool) (commands [][]string) {
	add, wide := []string{"CODIS.COLOCATE", "ADD"}, inAllDatabases(s.keys)
	if len(s.replaces) == 1 {
		add = append(add, s.replaces[0])
	} else {
		add = append(add, freeName(s.keys[0].Prefix, taken))
	}
	if db := s.keys[0].DB; db > 0 || slices.ContainsFunc(others, func(o Suggestion) bool { return overlap(wide, o.keys) }) {
		add = append(add, "DB", fmt.Sprint(db))
	}
	for _, p := range s.keys {
		add = append(add, "PREFIX", p.Prefix)
	}
	if len(s.replaces) > 0 {
		add = append(add, "REPLACE")
	}
	return [][]string{add}
}

// freeName derives an unused rule name from a text, and reserves it.
func freeName(text string, taken map[string]bool) string {
	base := strings.Join(strings.FieldsFunc(strings.ToLower(text), func(r rune) bool { return r >= utf8.RuneSelf || isDelimiter(r) }), "-")
	const maxBase = 28
	if len(base) > maxBase {
		base = cmp.Or(parent(base[:maxBase+1]), base[:maxBase])
	}
	base = cmp.Or(strings.TrimRight(base, "-"), "keys")
	name := base
	for n := 2; taken[name]; n++ {
		name = fmt.Sprint(base, "-", n)
	}
	taken[name] = true
	return name
}

// QuoteCommands returns each argument list as a line for redis-cli.
func QuoteCommands(commands [][]string) (lines []string) {
	for _, args := range commands {
		lines = append(lines, usertext.Command(args))
	}
	return lines
}

// describe formats prefixes in the form that usertext.Redact recognizes.
func describe(keys []topology.KeyPrefix) string {
	const shown = 3
	var parts []string
	for _, p := range keys[:min(len(keys), shown)] {
		switch {
		case p.Prefix == "":
			parts = append(parts, fmt.Sprint("of database ", p.DB))
		case p.DB > 0:
			parts = append(parts, fmt.Sprint(usertext.Arg(p.Prefix), "* of database ", p.DB))
		default:
			parts = append(parts, usertext.Arg(p.Prefix)+"*")
		}
	}
	if len(keys) > shown {
		parts = append(parts, "...")
	}
	return "keys " + strings.Join(parts, ", ")
}

// Describe names the keys of a rule.
func Describe(rule topology.Rule) string { return describe(keysOf(rule)) }
