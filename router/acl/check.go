package acl

import (
	"slices"
	"strings"

	"codis/router/command"
)

// Verdict is the result of a permission check.
type Verdict uint8

const (
	// Allowed means that the user may send the request.
	Allowed Verdict = iota
	// DeniedCommand means that the user may not run the command.
	DeniedCommand
	// DeniedKey means that the user lacks a permission on one of the keys.
	DeniedKey
	// DeniedChannel means that the user may not use one of the channels.
	DeniedChannel
)

// Check decides whether the user may send a request, which must have passed CheckArity.
func (u *User) Check(c *command.Command, args [][]byte) Verdict {
	switch {
	case c.Flags.Has(command.FlagNoAuth):
	case !u.meetsConditions(c) || !u.granted(c) && !u.grantedFirstArg(c, args):
		return DeniedCommand
	case !u.mayUseChannels(c, args):
		return DeniedChannel
	case !u.mayUseKeys(c, args):
		return DeniedKey
	}
	return Allowed
}

// MayRun reports whether the user may run a command with any first argument.
func (u *User) MayRun(c *command.Command) bool { return u.granted(c) && u.meetsConditions(c) }

func (u *User) granted(c *command.Command) bool {
	if !c.Flags.Has(command.FlagLearned) {
		return u.allowed[c.ID/64]&(1<<(c.ID%64)) != 0
	}
	for _, rule := range slices.Backward(u.rules) {
		// Many modules declare no categories, so -@write and -@read also match the command's flags.
		if covers(rule[1:], c) || rule == "-@write" && c.Flags.Has(command.FlagWrite) || rule == "-@read" && c.Flags.Has(command.FlagReadonly) {
			return rule[0] == '+'
		}
	}
	return false
}

func (u *User) grantedFirstArg(c *command.Command, args [][]byte) bool {
	return len(args) > 1 && slices.ContainsFunc(u.firstArgs[c.ID], func(arg string) bool { return command.OptionIs(args[1], arg) })
}

// meetsConditions applies extra requirements to commands that could otherwise bypass the user's rules.
func (u *User) meetsConditions(c *command.Command) bool {
	switch {
	case c.Flags.Has(command.FlagWholeDatabase) || c.Local == command.LocalMonitor:
		return u.MayTouchAll()
	case c.Local == command.LocalSlotsScan:
		return u.granted(command.Lookup([]byte("scan")))
	case c.Local == command.LocalSlotsInfo:
		return u.granted(command.Lookup([]byte("dbsize")))
	case c.Local == command.LocalSlotsMapping:
		return u.MaySeeServers()
	}
	return true
}

// MaySeeServers reports whether commands other than CODIS.* may show the user the cluster's topology.
func (u *User) MaySeeServers() bool { return u.Role >= RoleRead || u.Free() }

// Free reports whether the user is unrestricted, that is, may use all commands, keys and channels.
func (u *User) Free() bool {
	return slices.Equal(u.rules, []string{"+@all"}) && u.MayTouchAll() && slices.Equal(u.channels, []string{"*"})
}

func (u *User) mayUseKeys(c *command.Command, args [][]byte) bool {
	switch {
	case u.MayTouchAll() || !c.HasKeys():
		return true
	case c.Key != 0:
		return u.mayAccess(args[c.Key], c.KeyAccess(args, 0))
	case c.ReadsByPattern(args) && !slices.Contains(u.keys, keyPattern{"*", command.AccessRead}):
		return false
	}
	keys, _ := c.AppendKeys(nil, args) // on an error the router rejects the request
	for nth, at := range keys {
		if !u.mayAccess(args[at], c.KeyAccess(args, nth)) {
			return false
		}
	}
	return true
}

// mayAccess reports whether the user has the needed permissions on a key. As in Redis, a single pattern must grant all of them.
func (u *User) mayAccess(key []byte, need command.Access) bool {
	return slices.ContainsFunc(u.keys, func(p keyPattern) bool { return p.access&need == need && matches(p.glob, key) })
}

// MayTouch reports whether the user may read and write a key.
func (u *User) MayTouch(key []byte) bool { return u.MayTouchAll() || u.mayAccess(key, readWrite) }

// KeyPrefixes returns the prefixes under which the user may access every key. It returns nil if that is true of all keys, or if u is nil.
func (u *User) KeyPrefixes() []string {
	if u == nil {
		return nil
	}
	prefixes := []string{}
	for _, p := range u.keys {
		if p.glob == "*" {
			return nil
		}
		if prefix, ok := strings.CutSuffix(p.glob, "*"); ok && !strings.ContainsAny(prefix, `*?[\`) {
			prefixes = append(prefixes, prefix)
		}
	}
	return prefixes
}

// ReadsOnly reports whether the user may change no key. u may be nil.
func (u *User) ReadsOnly() bool {
	if u == nil {
		return false
	}
	for c := range (*command.Catalog)(nil).All() {
		if c.Flags.Has(command.FlagWrite) && u.granted(c) {
			return !slices.ContainsFunc(u.keys, func(p keyPattern) bool { return p.access&command.AccessWrite != 0 })
		}
	}
	return true
}

// MayTouchAll reports whether the user may read and write all keys.
func (u *User) MayTouchAll() bool { return len(u.keys) == 1 && u.keys[0] == allKeys }

func (u *User) mayUseChannels(c *command.Command, args [][]byte) bool {
	switch {
	case c.Policy == command.PolicyPublish:
		return u.MayHear(args[1], false)
	case c.Local == command.LocalSubscribe:
		return !slices.ContainsFunc(args[1:], func(channel []byte) bool { return !u.MayHear(channel, c.Name == "psubscribe") })
	}
	return true
}

// MayHear reports whether the user may publish or subscribe to a channel. If pattern is set, channel is a PSUBSCRIBE pattern, which
// must equal one of the user's patterns.
func (u *User) MayHear(channel []byte, pattern bool) bool {
	return slices.ContainsFunc(u.channels, func(own string) bool {
		return own == "*" || pattern && own == string(channel) || !pattern && matches(own, channel)
	})
}

// matches reports whether a glob matches a name. As in Redis, only the empty pattern matches the empty name.
func matches(pattern string, name []byte) bool {
	if len(name) == 0 {
		return pattern == ""
	}
	return command.GlobBytes(pattern, name)
}
