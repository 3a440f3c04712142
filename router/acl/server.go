package acl

import (
	"iter"
	"regexp"
	"slices"
	"strings"
)

// ScriptUserPrefix is the name prefix of the users that nodes create on servers to restrict scripts.
const ScriptUserPrefix = "codis-script-"

// ScriptUser returns the name of the server user for a caller's scripts on one connection of a node.
func ScriptUser(caller, node, connection string) string {
	return ScriptUserPrefix + scriptID(caller) + "-" + scriptID(node) + "-" + connection
}

func scriptID(name string) string { return Hash(name)[:12] }

// ObsoleteScriptUsers returns the script users among names whose caller or node no longer exists. The Unrestricted caller always
// exists.
func ObsoleteScriptUsers(names []string, callers, nodes iter.Seq[string]) []string {
	isCaller, isNode := map[string]bool{scriptID(Unrestricted.Name): true}, map[string]bool{}
	for caller := range callers {
		isCaller[scriptID(caller)] = true
	}
	for node := range nodes {
		isNode[scriptID(node)] = true
	}
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		ids, ours := strings.CutPrefix(name, ScriptUserPrefix)
		parts := strings.Split(ids, "-")
		return !ours || len(parts) > 2 && isCaller[parts[0]] && isNode[parts[1]]
	})
}

// Unrestricted represents clients that have no ACL user.
var Unrestricted, _ = Parse("", "on allkeys allchannels allcommands")

// ServerRules returns the user's permissions as rules for a server's ACL SETUSER.
func (u *User) ServerRules() []string {
	rules := []string{"allchannels"}
	if !slices.Contains(u.channels, "*") {
		rules[0] = "resetchannels"
		for _, pattern := range u.channels {
			rules = append(rules, "&"+pattern)
		}
	}
	return withoutQuotes(slices.Concat(rules, u.KeyRules(), u.rules))
}

// ServerKeyRules returns the key rules among ServerRules.
func (u *User) ServerKeyRules() []string { return withoutQuotes(u.KeyRules()) }

// quoteClasses maps each quote character to a glob class that matches it without containing it. Each class also matches NUL, which
// cannot be excluded portably.
var quoteClasses = map[byte]string{'"': "[^\x01-!#-\x7f\x80-\xff]", '\'': "[^\x01-&(-\x7f\x80-\xff]"}

// withoutQuotes removes quote characters from rules, in place. CONFIG REWRITE saves rules unquoted, and the server could not parse
// the resulting file. A quote inside a class or a first argument has no equivalent, so such a rule is dropped, which only reduces
// permissions.
func withoutQuotes(rules []string) []string {
	for i, rule := range rules {
		if strings.ContainsAny(rule, `'"`) && rule[0] != '+' {
			rules[i] = replaceQuotes(rule)
		}
	}
	return slices.DeleteFunc(rules, func(rule string) bool { return strings.ContainsAny(rule, `'"`) })
}

// globElement matches a class, an escaped byte or a quote.
var globElement = regexp.MustCompile(`(?s)\[\^?(?:\\.|[^\]]-.|[^\]])*\]?|\\.|['"]`)

func replaceQuotes(pattern string) string {
	return globElement.ReplaceAllStringFunc(pattern, func(element string) string {
		if class, ok := quoteClasses[element[len(element)-1]]; ok && element[0] != '[' {
			return class
		}
		return element
	})
}

// KeyRulesWithin returns key rules that restrict the user to the given names and to the given globs. Globs cannot
// be intersected in general, so the result may be stricter than the exact intersection.
func (u *User) KeyRulesWithin(names [][]byte, globs []string) (rules []string) {
	for _, own := range u.keys {
		add := func(glob string) { rules = append(rules, keyPattern{glob, own.access}.String()) }
		for _, name := range names {
			// The server compares each key with each rule, so many names rely on the globs where they can.
			covered := own.glob == "*" && len(names) > len(globs) && slices.ContainsFunc(globs, func(glob string) bool { return matches(glob, name) })
			if !covered && (own.glob == "*" || matches(own.glob, name)) {
				add(EscapeGlob(string(name)))
			}
		}
		prefix, open := strings.CutSuffix(own.glob, "*")
		if !open || strings.ContainsAny(prefix, `*?[\`) {
			continue
		}
		for _, glob := range globs {
			switch {
			case strings.HasPrefix(glob, prefix):
				add(glob)
			case strings.HasSuffix(glob, "*") && matches(glob, []byte(prefix)):
				add(own.glob)
			case glob[0] == '*':
				add(prefix + glob)
			}
		}
	}
	slices.Sort(rules)
	return withoutQuotes(slices.Compact(rules))
}

// EscapeGlob returns a key pattern that matches text literally. White space, which rules cannot contain, becomes a character class.
func EscapeGlob(text string) string {
	glob := make([]byte, 0, len(text))
	for _, c := range []byte(text) {
		switch {
		case c <= ' ':
			glob = append(glob, "[^!-~]"...)
		case strings.IndexByte(`*?[\`, c) >= 0:
			glob = append(glob, '\\', c)
		default:
			glob = append(glob, c)
		}
	}
	return string(glob)
}
