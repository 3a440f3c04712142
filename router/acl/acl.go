// Package acl implements user permissions: Redis ACL rules for data access, and a role for cluster administration. Each user is
// stored in the replicated state as a string of rules, which the router and the admin operations parse.
package acl

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"codis/router/command"
)

// Role is a user's level of access to cluster administration. Each role includes the lower ones.
type Role uint8

const (
	// RoleNone allows no admin operation.
	RoleNone Role = iota
	// RoleRead allows inspecting the cluster.
	RoleRead
	// RoleOperate also allows routine changes: managing groups, migrating slots and promoting replicas.
	RoleOperate
	// RoleAdmin allows everything, including managing users and settings.
	RoleAdmin
)

// Caller identifies the client of an admin operation.
type Caller struct {
	// Name is recorded in the change history.
	Name string
	Role Role
	// User is nil for a client that logged in with a node password.
	User *User
}

var roles = [...]string{"none", "read", "operate", "admin"}

func (r Role) String() string { return roles[r] }

// User is a parsed ACL user. It is immutable.
type User struct {
	Name string
	Role Role
	// On reports whether the user is enabled.
	On       bool
	noPass   bool
	hashes   []string     // SHA-256 of the passwords, in hex
	keys     []keyPattern // allKeys, if present, is the only element
	channels []string     // patterns; "*", if present, is the only element
	// rules holds the command rules in order, starting with +@all or -@all. allowed is the resulting bit set, indexed by
	// Command.ID.
	rules   []string
	allowed [(command.MaxID + 64) / 64]uint64
	// firstArgs holds rules such as +select|0, by Command.ID.
	firstArgs map[uint16][]string
}

// keyPattern is a ~, %R~ or %W~ rule.
type keyPattern struct {
	glob   string
	access command.Access
}

const readWrite = command.AccessRead | command.AccessWrite

var allKeys = keyPattern{"*", readWrite}

func (p keyPattern) String() string {
	return [...]string{command.AccessRead: "%R~", command.AccessWrite: "%W~", readWrite: "~"}[p.access] + p.glob
}

var (
	errAfterAll = errors.New("a pattern after * has no effect; use resetkeys or resetchannels first")
	errUnknown  = errors.New("unknown command or category")
)

// ErrRule is wrapped by all errors about an invalid rule.
var ErrRule = errors.New("error in ACL SETUSER modifier")

// Parse returns the user that a text of space-separated rules describes.
func Parse(name, text string) (*User, error) { return Change(name, text, nil) }

// Change returns the user that results from applying rules to the stored rule text, was. Each rule is one argument of ACL SETUSER
// and is never split, so a password may contain any bytes.
func Change(name, was string, rules []string) (*User, error) {
	return ChangeWith(nil, name, was, rules)
}

// ChangeWith is like Change, but rules may also name commands and categories from the given catalog. Unknown names in the stored
// text are accepted, because a node learns commands only after it has loaded the users.
func ChangeWith(known *command.Catalog, name, was string, rules []string) (*User, error) {
	u, stored := &User{Name: name, rules: []string{"-@all"}}, strings.Fields(was)
	for i, rule := range append(stored, rules...) {
		err := u.apply(rule)
		if errors.Is(err, errUnknown) && (i < len(stored) || exists(known, command.OptionName([]byte(rule[1:])))) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("%w '%s': %w", ErrRule, maskPassword(rule), err)
		}
	}
	return u, nil
}

// maskPassword hides any password in a rule, even if several rules were passed as one argument.
func maskPassword(rule string) string {
	if at := strings.IndexAny(rule, "><"); at >= 0 {
		return rule[:at+1] + "***"
	}
	return rule
}

func (u *User) apply(rule string) error {
	switch command.OptionName([]byte(rule)) {
	case "on":
		u.On = true
	case "off":
		u.On = false
	case "nopass":
		u.noPass, u.hashes = true, nil
	case "resetpass":
		u.noPass, u.hashes = false, nil
	case "resetkeys":
		u.keys = nil
	case "resetchannels":
		u.channels = nil
	case "reset":
		*u = User{Name: u.Name, rules: []string{"-@all"}}
	case "allkeys":
		return u.addKeys(allKeys)
	case "allchannels":
		return u.addChannels("*")
	case "allcommands":
		return u.addRule(true, "@all")
	case "nocommands":
		return u.addRule(false, "@all")
	case "sanitize-payload", "clearselectors", "alldbs": // always in effect
	default:
		if rule != "" {
			return u.applyValue(rule[0], rule[1:])
		}
	}
	return nil
}

func (u *User) applyValue(kind byte, value string) error {
	// Rules other than passwords are stored verbatim, separated by spaces, in a JSON string.
	if kind != '>' && kind != '<' && kind != '(' && (!utf8.ValidString(value) || strings.ContainsFunc(value, unicode.IsSpace)) {
		return errors.New("a rule must be valid UTF-8 without white space; pass each rule as its own argument")
	}
	switch kind {
	case '>':
		return u.addHash(Hash(value))
	case '#':
		return u.addHash(value)
	case '<', '!':
		hash := value
		if kind == '<' {
			hash = Hash(value)
		}
		at := slices.Index(u.hashes, hash)
		if at < 0 {
			return errors.New("the user has no such password")
		}
		u.hashes = slices.Delete(u.hashes, at, at+1)
	case '~':
		return u.addKeys(keyPattern{value, readWrite})
	case '%':
		return u.addKeyPermissions(value)
	case '&':
		return u.addChannels(value)
	case '+', '-':
		return u.addRule(kind == '+', command.OptionName([]byte(value)))
	case '(':
		return errors.New("selectors are not supported")
	default:
		if role, ok := strings.CutPrefix(string(kind)+value, "role:"); ok && slices.Contains(roles[:], role) {
			u.Role = Role(slices.Index(roles[:], role))
			return nil
		}
		return errors.New("syntax error; use Redis ACL rules, role:none, role:read, role:operate or role:admin")
	}
	return nil
}

// Hash returns the stored form of a password: its SHA-256 digest in hex.
func Hash(password string) string {
	sum := sha256.Sum256([]byte(password))
	return hex.EncodeToString(sum[:])
}

func (u *User) addHash(hash string) error {
	if sum, err := hex.DecodeString(hash); err != nil || len(sum) != sha256.Size || strings.ToLower(hash) != hash {
		return errors.New("a password hash must be a SHA-256 digest of 64 lowercase hexadecimal characters")
	}
	if u.noPass = false; !slices.Contains(u.hashes, hash) {
		u.hashes = append(u.hashes, hash)
	}
	return nil
}

// addKeyPermissions applies what follows the % of %R~pattern, %W~pattern or %RW~pattern.
func (u *User) addKeyPermissions(rule string) error {
	letters, glob, found := strings.Cut(rule, "~")
	if !found || letters == "" || strings.Trim(letters, "RrWw") != "" {
		return errors.New("syntax error; use %R~pattern, %W~pattern or %RW~pattern")
	}
	p := keyPattern{glob: glob}
	if strings.ContainsAny(letters, "Rr") {
		p.access |= command.AccessRead
	}
	if strings.ContainsAny(letters, "Ww") {
		p.access |= command.AccessWrite
	}
	return u.addKeys(p)
}

func (u *User) addKeys(p keyPattern) error {
	if u.MayTouchAll() && p != allKeys {
		return errAfterAll
	}
	if at := slices.IndexFunc(u.keys, func(old keyPattern) bool { return old.glob == p.glob }); at >= 0 {
		u.keys[at].access |= p.access
	} else {
		u.keys = append(u.keys, p)
	}
	if slices.Contains(u.keys, allKeys) {
		u.keys = []keyPattern{allKeys}
	}
	return nil
}

func (u *User) addChannels(pattern string) error {
	switch {
	case pattern == "*":
		u.channels = []string{"*"}
	case slices.Contains(u.channels, "*"):
		return errAfterAll
	case !slices.Contains(u.channels, pattern):
		u.channels = append(u.channels, pattern)
	}
	return nil
}

// firstArgRule splits a rule such as select|0. It returns nil for any other kind of rule.
func firstArgRule(what string) (c *command.Command, arg string) {
	name, arg, _ := strings.Cut(what, "|")
	if c = command.Lookup([]byte(name)); c == nil || c.Subs != nil || arg == "" || strings.Contains(arg, "|") {
		return nil, ""
	}
	return c, arg
}

func covers(what string, c *command.Command) bool {
	sub, named := strings.CutPrefix(c.Name, what)
	return what == "@all" || c.In(what) || named && (sub == "" || sub[0] == '|')
}

func exists(known *command.Catalog, what string) bool {
	for c := range known.All() {
		if covers(what, c) {
			return true
		}
	}
	return false
}

// setCommands allows or denies a command, a subcommand or a category, and reports whether it exists.
func (u *User) setCommands(allow bool, what string) (found bool) {
	for c := range command.All() {
		covered := covers(what, c)
		// WAIT is in @blocking on newer servers only. Follow whichever version is stricter.
		if covered || !allow && what == "@blocking" && c.Name == "wait" {
			found = true
			delete(u.firstArgs, c.ID)
			if bit := uint64(1) << (c.ID % 64); allow {
				u.allowed[c.ID/64] |= bit
			} else {
				u.allowed[c.ID/64] &^= bit
			}
		}
	}
	return found
}

// addRule applies and records a + or - rule. A rule that covers no built-in command is still recorded, but returns errUnknown.
func (u *User) addRule(allow bool, what string) (err error) {
	if c, arg := firstArgRule(what); c != nil && allow {
		if u.firstArgs == nil {
			u.firstArgs = map[uint16][]string{}
		}
		u.firstArgs[c.ID] = append(u.firstArgs[c.ID], arg)
	} else if !u.setCommands(allow, what) {
		err = errUnknown
	}
	if what == "@all" {
		u.rules = nil
	}
	u.rules = slices.DeleteFunc(u.rules, func(old string) bool { return old[1:] == what })
	sign := "-"
	if allow {
		sign = "+"
	}
	u.rules = append(u.rules, sign+what)
	return err
}

// Text returns the user's rules, as in ACL LIST. Parse restores the same user from them.
func (u *User) Text() string {
	rules := []string{"off"}
	if u.On {
		rules[0] = "on"
	}
	if u.noPass {
		rules = append(rules, "nopass")
	}
	for _, list := range []struct {
		sign   string
		values []string
	}{{"#", u.hashes}, {"", u.KeyRules()}, {"&", u.channels}, {"", u.rules}} {
		for _, value := range list.values {
			rules = append(rules, list.sign+value)
		}
	}
	if u.Role != RoleNone {
		rules = append(rules, "role:"+u.Role.String())
	}
	return strings.Join(rules, " ")
}

// Knows reports whether the user can log in with the password. The comparison takes constant time.
func (u *User) Knows(password []byte) bool {
	given := []byte(Hash(string(password)))
	same := 0
	for _, hash := range u.hashes {
		same |= subtle.ConstantTimeCompare(given, []byte(hash))
	}
	return u.On && (u.noPass || same == 1)
}

// Credentials returns a digest that changes whenever the set of valid passwords changes.
func (u *User) Credentials() string { return Hash(fmt.Sprint(u.On, u.noPass, u.hashes)) }

// KeyRules returns the user's key patterns as rules.
func (u *User) KeyRules() []string {
	rules := make([]string, len(u.keys))
	for i, p := range u.keys {
		rules[i] = p.String()
	}
	return rules
}

// Extended reports whether the user has rules that nodes on state format 5 cannot parse: %R~, %W~, first-argument rules such as
// +select|0, or commands learned from a server.
func (u *User) Extended() bool {
	return slices.ContainsFunc(u.keys, func(p keyPattern) bool { return p.access != readWrite }) ||
		slices.ContainsFunc(u.rules, func(rule string) bool {
			c, _ := firstArgRule(rule[1:])
			return c != nil || !exists(nil, rule[1:])
		})
}

// Fields returns the contents of the reply to ACL GETUSER.
func (u *User) Fields() (flags, passwords []string, rest [][2]string) {
	flags = strings.Fields(u.Text())[:1]
	if u.noPass {
		flags = append(flags, "nopass")
	}
	prefixed := func(sign string, list []string) string {
		rules := make([]string, len(list))
		for i, one := range list {
			rules[i] = sign + one
		}
		return strings.Join(rules, " ")
	}
	return flags, u.hashes, [][2]string{{"commands", strings.Join(u.rules, " ")}, {"keys", strings.Join(u.KeyRules(), " ")}, {"channels", prefixed("&", u.channels)}, {"role", u.Role.String()}}
}
