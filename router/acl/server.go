package acl

import (
	"slices"
	"strings"
)

// ScriptUserPrefix starts the names of the users that nodes create on servers to restrict scripts.
const ScriptUserPrefix = "codis-script-"

// Unrestricted stands for clients that have no ACL user.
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
	return slices.Concat(rules, u.KeyRules(), u.rules)
}

// KeyRulesWithin returns key rules that limit the user to some names, and to some globs that end with "*". Globs have no
// general intersection, so the rules may allow less than both do.
func (u *User) KeyRulesWithin(names [][]byte, globs []string) (rules []string) {
	for _, own := range u.keys {
		add := func(glob string) { rules = append(rules, keyPattern{glob, own.access}.String()) }
		for _, name := range names {
			if own.glob == "*" || matches(own.glob, name) {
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
			case matches(glob, []byte(prefix)):
				add(own.glob)
			case glob[0] == '*':
				add(prefix + glob)
			}
		}
	}
	slices.Sort(rules)
	return slices.Compact(rules)
}

// EscapeGlob returns a key pattern that matches a text. Rules cannot contain white space, which becomes a class.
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
