package affinity

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"codis/raftstore/topology"
	"codis/router/usertext"
)

// This file writes the commands and descriptions of suggestions.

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

// Pin returns the RulePin that the suggestion's command adds, if it adds one.
func (s Suggestion) Pin() (rule topology.Rule, ok bool) {
	if !s.needed || len(s.Args) != 1 {
		return rule, false
	}
	rule.Name = s.Args[0][2]
	for option := range slices.Chunk(s.Args[0][3:], 2) {
		switch option[0] {
		case "DB":
			rule.DB = &s.keys[0].DB
		case "PREFIX":
			rule.Prefixes = append(rule.Prefixes, option[1])
		}
	}
	return rule, true
}

// objectSuggestion returns the rule for an entry with a Separator.
func objectSuggestion(a topology.Affinity, taken map[string]bool) Suggestion {
	s := Suggestion{keys: a.Keys, Scripts: a.Scripts, Reason: describe(a.Keys) + " with the same ID are used together across slots"}
	s.Args = [][]string{addCommand(freeName(a.Keys[0].Prefix, taken), a.Keys, "SEPARATOR", a.Separator)}
	s.Commands = QuoteCommands(s.Args)
	return s
}

// SplitCommand returns the command that replaces an automatic rule with non-atomic transactions on its keys.
func SplitCommand(s *topology.State, r topology.Rule) []string {
	return splitCommand(keysOf(r), namesOf(s))
}

func splitCommand(keys []topology.KeyPrefix, taken map[string]bool) []string {
	return addCommand(freeName("split-"+keys[0].Prefix, taken), keys, "SPLIT")
}

// addCommand returns the command that adds a rule for prefixes of one database, or of all.
func addCommand(name string, keys []topology.KeyPrefix, kind ...string) []string {
	add := append([]string{"CODIS.COLOCATE", "ADD", name}, kind...)
	if keys[0].DB != anyDB {
		add = append(add, "DB", fmt.Sprint(keys[0].DB))
	}
	for _, p := range keys {
		if p.Prefix != "" {
			add = append(add, "PREFIX", p.Prefix)
		}
	}
	return add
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
			parts = append(parts, fmt.Sprint(pattern(p.Prefix), " of database ", p.DB))
		default:
			parts = append(parts, pattern(p.Prefix))
		}
	}
	if len(keys) > shown {
		parts = append(parts, "...")
	}
	return "keys " + strings.Join(parts, ", ")
}

// pattern formats a prefix as a glob.
func pattern(prefix string) string {
	if isExact(prefix) {
		return strconv.Quote(strings.TrimSuffix(prefix, topology.Exact))
	}
	return usertext.Arg(prefix) + "*"
}

// Describe names the keys of a rule.
func Describe(rule topology.Rule) string { return describe(keysOf(rule)) }
