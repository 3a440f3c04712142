// Package users implements the ACL commands that list and change users.
package users

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"codis/router/acl"
	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// The built-in users, whose passwords come from the node's flags.
const (
	Default = "default"
	Admin   = "admin" // if Admin has a password, Default cannot change the cluster
)

// List holds the built-in users, followed by the cluster's.
type List []*acl.User

// NewList returns the users of a node. Each list of passwords starts with the current one, and empty ones are unset.
func NewList(cluster *routing.Users, client, admin []string) (list List) {
	add := func(name string, passwords []string, role acl.Role) {
		login := "nopass"
		for _, password := range passwords {
			if password != "" {
				login += " #" + acl.Hash(password) // clears nopass
			}
		}
		if user, err := acl.Parse(name, "on "+login+" ~* &* +@all role:"+role.String()); err == nil {
			list = append(list, user)
		}
	}
	if admin[0] == "" {
		add(Default, client, acl.RoleAdmin)
	} else {
		add(Default, client, acl.RoleRead)
		add(Admin, admin, acl.RoleAdmin)
	}
	for _, name := range slices.Sorted(maps.Keys(cluster.ByName)) {
		list = append(list, cluster.ByName[name])
	}
	return list
}

// Serve handles ACL LIST, USERS and GETUSER, in RESP3.
func (list List) Serve(cmd *command.Command, args [][]byte) []byte {
	var lines []string
	for _, user := range list {
		switch {
		case cmd.Name == "acl|list":
			lines = append(lines, "user "+user.Name+" "+user.Text())
		case cmd.Name == "acl|users":
			lines = append(lines, user.Name)
		case user.Name == string(args[2]):
			flags, passwords, rest := user.Fields()
			fields := resp.Map{"flags", flags, "passwords", passwords}
			for _, pair := range rest {
				fields = append(fields, pair[0], pair[1])
			}
			return resp.Append(nil, append(fields, "selectors", resp.List{}))
		}
	}
	if lines == nil { // GETUSER of an unknown user
		return resp.AppendNull(nil)
	}
	return resp.Append(nil, lines)
}

// Change translates ACL SETUSER or DELUSER into CODIS.USER commands, which it passes to run.
func Change(before *routing.Users, cmd *command.Command, args [][]byte, run func(...[]byte) []byte) []byte {
	if cmd.Name == "acl|setuser" {
		if !unchanged(before, args) {
			if reply := run(append([][]byte{[]byte("CODIS.USER"), []byte("SET")}, args...)...); resp.IsError(reply) {
				return reply
			}
		}
		return resp.AppendSimple(nil, "OK") // ACL SETUSER replies only OK, so any notes are dropped
	}
	deleted := 0
	for _, name := range args {
		if _, known := before.Texts[string(name)]; known {
			if reply := run([]byte("CODIS.USER"), []byte("DELETE"), name); resp.IsError(reply) {
				return reply
			}
			deleted++
		}
	}
	return resp.Append(nil, deleted)
}

// unchanged reports whether ACL SETUSER would change nothing.
func unchanged(users *routing.Users, args [][]byte) bool {
	name, rules := string(args[0]), make([]string, len(args)-1)
	for i, arg := range args[1:] {
		rules[i] = string(arg)
	}
	was, known := users.Texts[name]
	next, err := acl.Change(name, was, rules)
	return known && err == nil && next.Text() == was
}

// Categories handles ACL CAT [category].
func Categories(known *command.Catalog, args [][]byte) []byte {
	found := map[string]bool{}
	for c := range known.All() {
		for category := range c.Categories() {
			switch {
			case len(args) == 2:
				found[strings.TrimPrefix(category, "@")] = true
			case category == "@"+command.OptionName(args[2]):
				found[c.Name] = true
			}
		}
	}
	if len(found) == 0 {
		return resp.AppendError(nil, fmt.Sprintf("ERR Unknown category '%.64s'", args[2]))
	}
	return resp.Append(nil, slices.Sorted(maps.Keys(found)))
}
