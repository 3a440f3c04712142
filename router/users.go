package router

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"codis/router/acl"
	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// adoptUsers applies new ACL rules. As in Redis, it closes the sessions of deleted users and those subscribed to
// revoked channels.
func (l *loop) adoptUsers() {
	for _, s := range l.sessions {
		if s.login.account == nil {
			continue
		}
		if s.login.account = l.table.Users.ByName[s.login.account.Name]; s.login.account == nil {
			s.login.user = userNone
			if s.pause&pauseBackground != 0 { // a user that deletes itself still gets the reply
				s.close()
			} else {
				s.abort()
			}
		} else {
			for sub := range s.subs.set {
				if !s.login.account.MayHear([]byte(sub.name), sub.kind == toPattern) {
					s.abort()
					break
				}
			}
		}
		s.limit()
		if s.blocked != nil { // unblocking can send requests, so the loop must finish adopting the table first
			l.post(s.recheckBlocked)
		}
	}
}

// listUsers returns the cluster's users, and before them those who have their passwords from the
// flags of this node.
func (s *session) listUsers() []*acl.User {
	own := s.l.r.passwords.Load()
	rules := func(password string, role acl.Role) string {
		login := "nopass"
		if password != "" {
			login = "#" + acl.Hash(password)
		}
		return "on " + login + " ~* &* +@all role:" + role.String()
	}
	role := acl.RoleAdmin
	if own.Admin != "" {
		role = acl.RoleRead
	}
	texts := [][2]string{{defaultUser, rules(own.Client, role)}}
	if own.Admin != "" {
		texts = append(texts, [2]string{adminUser, rules(own.Admin, acl.RoleAdmin)})
	}
	var list []*acl.User
	for _, one := range texts {
		if user, err := acl.Parse(one[0], one[1]); err == nil {
			list = append(list, user)
		}
	}
	all := s.l.table.Users.ByName
	for _, name := range slices.Sorted(maps.Keys(all)) {
		list = append(list, all[name])
	}
	return list
}

// manageUsers answers the ACL commands about users. Changes go the way of all changes of the cluster.
func (s *session) manageUsers(cmd *command.Command, args [][]byte) {
	if s.login.role(s) < acl.RoleAdmin {
		s.answer(cmd, resp.AppendError(nil, fmt.Sprintf("NOPERM '%s' requires the role admin, but user %s has the role %s", cmd.Name, s.login.name(), s.login.role(s))))
		return
	}
	var b []byte
	switch list := s.listUsers(); cmd.Name {
	case "acl|setuser", "acl|deluser":
		s.changeUsers(cmd, cloneArgs(args[2:]))
		return
	case "acl|list", "acl|users":
		b = resp.AppendArray(nil, len(list))
		for _, user := range list {
			if cmd.Name == "acl|list" {
				b = resp.AppendBulkString(b, "user "+user.Name+" "+user.Text())
			} else {
				b = resp.AppendBulkString(b, user.Name)
			}
		}
	default:
		at := slices.IndexFunc(list, func(u *acl.User) bool { return u.Name == string(args[2]) })
		if at < 0 {
			b = resp.AppendNull(nil)
			break
		}
		b = appendUser(nil, list[at])
	}
	s.answerAs(cmd, b)
}

// appendUser writes the reply of ACL GETUSER.
func appendUser(b []byte, u *acl.User) []byte {
	flags, passwords, rest := u.Fields()
	b = resp.AppendMap(b, 3+len(rest))
	for _, list := range []struct {
		name   string
		values []string
	}{{"flags", flags}, {"passwords", passwords}} {
		b = resp.AppendArray(resp.AppendBulkString(b, list.name), len(list.values))
		for _, value := range list.values {
			b = resp.AppendBulkString(b, value)
		}
	}
	for _, pair := range rest {
		b = resp.AppendBulkString(resp.AppendBulkString(b, pair[0]), pair[1])
	}
	return resp.AppendArray(resp.AppendBulkString(b, "selectors"), 0)
}

// newestUsers returns the users of a table that has been given to all loops.
func (r *Router) newestUsers() *routing.Users {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.table.Load().Users
}

// changeUsers has the operations do ACL SETUSER and DELUSER.
func (s *session) changeUsers(cmd *command.Command, words [][]byte) {
	r, who := s.l.r, s.login.asCaller(s)
	s.inBackground(cmd, func(ctx context.Context) []byte {
		before := r.newestUsers()
		if cmd.Name == "acl|setuser" {
			if same(before, words) {
				return []byte(okText)
			}
			return r.operate(ctx, who, append([][]byte{[]byte("CODIS.USER"), []byte("SET")}, words...))
		}
		deleted := int64(0)
		for _, name := range words {
			if _, known := before.Texts[string(name)]; !known {
				continue
			}
			if reply := r.operate(ctx, who, [][]byte{[]byte("CODIS.USER"), []byte("DELETE"), name}); resp.IsError(reply) {
				return reply
			}
			deleted++
		}
		return resp.AppendInt(nil, deleted)
	})
}

// same reports whether ACL SETUSER would change nothing.
func same(users *routing.Users, words [][]byte) bool {
	name, rules := string(words[0]), make([]string, len(words)-1)
	for i, word := range words[1:] {
		rules[i] = string(word)
	}
	was, known := users.Texts[name]
	next, err := acl.Change(name, was, rules)
	return known && err == nil && next.Text() == was
}

// listCategories handles ACL CAT [category].
func (s *session) listCategories(cmd *command.Command, args [][]byte) {
	found := map[string]bool{}
	for c := range command.Every() {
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
		s.answer(cmd, resp.AppendError(nil, fmt.Sprintf("ERR Unknown category '%.64s'", args[2])))
		return
	}
	b := resp.AppendArray(nil, len(found))
	for _, name := range slices.Sorted(maps.Keys(found)) {
		b = resp.AppendBulkString(b, name)
	}
	s.answer(cmd, b)
}
