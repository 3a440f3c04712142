package acl

import (
	"slices"

	"codis/router/command"
	"codis/router/usertext"
)

// MayReadAll reports whether the user may read every key. It is true for a nil user, which represents a node password.
func (u *User) MayReadAll() bool {
	return u == nil || slices.ContainsFunc(u.keys, func(p keyPattern) bool { return p.glob == "*" && p.access&command.AccessRead != 0 })
}

// MayRead reports whether the user may read a key, and therefore see its name.
func (u *User) MayRead(key string) bool {
	return u.MayReadAll() || u.mayAccess([]byte(key), command.AccessRead)
}

// RedactRequest returns another client's request, which may be truncated, as the user may see it. It hides all arguments
// unless they concern only keys that the user may read.
func (u *User) RedactRequest(request []string) []string {
	if len(request) < 2 || u.MayReadAll() || u.mayReadKeysOf(request) {
		return request
	}
	return append(request[:1:1], slices.Repeat([]string{usertext.Hidden}, len(request)-1)...)
}

func (u *User) mayReadKeysOf(request []string) bool {
	args := make([][]byte, len(request))
	for i, arg := range request {
		args[i] = []byte(arg)
	}
	c := (*command.Catalog)(nil).Find(args)
	if c == nil || !c.CheckArity(len(args)) || c.RunsScript() || c.ReadsByPattern(args) {
		return false
	}
	keys, err := c.AppendKeys(nil, args)
	return err == nil && len(keys) > 0 && !slices.ContainsFunc(keys, func(at int) bool { return !u.MayRead(request[at]) })
}
