package affinity

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"codis/internal/usertext"
	"codis/raftstore/topology"
)

// Suggestion is a change that lets some of the recorded traffic work on several groups.
type Suggestion struct {
	// Commands are run in order, quoted as for redis-cli. There are none if no rule can help.
	Commands []string
	// Args are the unquoted arguments of each of the Commands.
	Args [][]string
	// Reason describes the traffic.
	Reason string
	// Advice says what to do if there are no commands.
	Advice string
	// Scripts access undeclared keys, so they go wrong without an error.
	Scripts []string

	keys []topology.KeyPrefix
	// needed is false for a set of keys that stands only for existing rules, whose names are in replaces.
	needed   bool
	replaces []string
}

// Command returns the commands as part of a sentence.
func (s Suggestion) Command() string { return strings.Join(s.Commands, " and then ") }

func (s Suggestion) String() string {
	if len(s.Commands) == 0 {
		return s.Reason + "; " + cmp.Or(s.Advice, "no rule can keep these databases together")
	}
	return s.Reason + "; run " + s.Command()
}

// Suggest returns the changes that a record needs beyond the state's rules and settings. They can all be applied together.
func Suggest(state *topology.State, record Record) (list []Suggestion) {
	if len(record) == 0 {
		return nil
	}
	placement := state.Placement()
	var needs, byPrefix, unchecked []Suggestion
	var batches Record
	for _, a := range record {
		switch {
		case satisfied(a, placement, state.Settings):
		case a.Kind == kindUnchecked:
			unchecked = append(unchecked, uncheckedSuggestion(a))
		case a.Kind == topology.AffinityBatch:
			batches = append(batches, a)
		default:
			needs = absorb(needs, Suggestion{keys: a.Keys, Scripts: a.Scripts, needed: true}, minimal)
		}
	}
	taken := map[string]bool{}
	for _, rule := range state.Rules {
		taken[rule.Name] = true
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
	return append(appendSplit(list, batches), unchecked...)
}

// scriptKeys returns the prefixes within a rule that scripts use.
func (r Record) scriptKeys(rule []topology.KeyPrefix) (keys []topology.KeyPrefix) {
	for _, a := range r {
		if a.Kind == topology.AffinityScript && overlap(rule, a.Keys) {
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

func satisfied(a topology.Affinity, p *topology.Placement, settings topology.Settings) bool {
	splits := a.Kind == topology.AffinityTransaction || a.Kind == topology.AffinityBatch
	if splits && settings.Text("transactions") == "split" || a.Kind == topology.AffinityScript && settings.Text("script-keys") == "allow" ||
		a.Kind == kindUnchecked && settings.Text("script-keys") != "warn" {
		return true
	}
	slot := NoSlot
	for _, key := range a.Keys {
		_, rule := p.Locate(key.DB, []byte(key.Prefix))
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

// absorb adds s to the list, joined with all that must be in the same rule.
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
		list = slices.Delete(list, at, at+1)
	}
}

// unqualified reports whether the keys have no namespace. Nothing tells their applications apart, so they get one rule:
// a queue may use "jobs" and "unacked" together only after a worker has died.
func (s Suggestion) unqualified() bool {
	return !slices.ContainsFunc(s.keys, func(p topology.KeyPrefix) bool { return strings.Contains(p.Prefix, ":") })
}

// oneScope normalizes the prefixes of a rule, which applies to one database or to all.
func oneScope(keys []topology.KeyPrefix) []topology.KeyPrefix {
	if slices.ContainsFunc(keys, func(p topology.KeyPrefix) bool { return p.DB != keys[0].DB }) {
		keys = inAllDatabases(keys)
	}
	return minimal(keys)
}

func inAllDatabases(keys []topology.KeyPrefix) (all []topology.KeyPrefix) {
	for _, p := range keys {
		all = append(all, topology.KeyPrefix{DB: anyDB, Prefix: p.Prefix})
	}
	return all
}

// addDatabase returns the commands for a database rule, and the rules that it does not replace.
func (s Suggestion) addDatabase(rules []Suggestion, taken map[string]bool) (commands [][]string, kept []Suggestion) {
	if len(s.keys) > 1 { // several databases
		return nil, rules
	}
	db := s.keys[0].DB
	for _, rule := range rules {
		if len(rule.keys) > 0 && rule.keys[0].DB == db {
			commands = append(commands, []string{"CODIS.COLOCATE", "DEL", rule.replaces[0]})
		} else {
			kept = append(kept, rule)
		}
	}
	return append(commands, []string{"CODIS.COLOCATE", "ADD", freeName(fmt.Sprint("db", db), taken), "DB", fmt.Sprint(db)}), kept
}

// addPrefixes returns the commands for a prefix rule. It omits DB 0 unless that avoids an overlap.
func (s Suggestion) addPrefixes(others []Suggestion, taken map[string]bool) (commands [][]string) {
	for _, name := range s.replaces {
		commands = append(commands, []string{"CODIS.COLOCATE", "DEL", name})
	}
	add, wide := []string{"CODIS.COLOCATE", "ADD", freeName(s.keys[0].Prefix, taken)}, inAllDatabases(s.keys)
	if db := s.keys[0].DB; db > 0 || slices.ContainsFunc(others, func(o Suggestion) bool { return overlap(wide, o.keys) }) {
		add = append(add, "DB", fmt.Sprint(db))
	}
	for _, p := range s.keys {
		add = append(add, "PREFIX", p.Prefix)
	}
	return append(commands, add)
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

// describe names prefixes in the form that usertext.Redact recognizes.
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
