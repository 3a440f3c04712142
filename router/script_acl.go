package router

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	"codis/raftstore/topology"
	"codis/router/acl"
	"codis/router/command"
	"codis/router/resp"
)

// A script that needs limits runs as an ACL user on the server, which checks each of its commands (COMMANDS N6):
//
//	ACL SETUSER user on password [keys] │ AUTH user │ the script │ AUTH as before │ marker
//
// The first command recreates a deleted user without permissions, so the script fails instead of running unrestricted. From Redis 7.2,
// a failed AUTH in a pipeline gets no reply, which the marker reveals.

// scriptRole determines the ACL user of a script call.
type scriptRole struct {
	caller *acl.User
	// confined is set if each call gets its own key patterns.
	confined bool
}

// userOf returns the server user for a role, or "" if it needs none. ready and taken are as for prepare.
func (g *scriptGuard) userOf(s *session, b *backend, cmd *command.Command, role scriptRole) (name string, ready, taken bool) {
	name, known, fresh := g.knownUser(b, role)
	if !fresh {
		if step := fmt.Sprint("user ", b.srv.Addr, " ", g.l.table.Generation, role.confined); !s.hasDone(step) {
			g.refresh(b, role, s.awaitStep(step))
			return "", false, false
		}
	}
	switch {
	case known:
		return name, true, false
	case g.failure == nil:
		s.failAt(cmd, b.srv, errBackendUnproven)
	default:
		s.respond(cmd, g.failure)
	}
	return "", false, true
}

// knownUser returns the server user that a connection has defined for a role, or "" if the role needs none. fresh is false if the
// definition is missing or due to be checked.
func (g *scriptGuard) knownUser(b *backend, role scriptRole) (name string, known, fresh bool) {
	l, limits := g.l, &g.l.table.Limits
	if limits.Flush && limits.DumpRestore && !role.confined && role.caller.Free() {
		return "", true, true
	}
	user := b.users.byRole[role.key()]
	known = user.until > 0 && user.generation == l.table.Generation
	return user.name, known, known && l.now < user.until
}

// login returns the commands that add rules to a server user and switch to it, or nil if there is no such user.
func (g *scriptGuard) login(user string, rules []string) [][]byte {
	if user == "" {
		return nil
	}
	return [][]byte{
		resp.AppendCommandStrings(nil, append([]string{"ACL", "SETUSER", user, "on", g.hash}, rules...)...),
		resp.AppendCommandStrings(nil, "AUTH", user, g.password),
	}
}

// sendAs sends a script call between a login, which may be nil, and the logout.
func sendAs(b *backend, login [][]byte, q *request, frame []byte) {
	for _, step := range login {
		b.sendUnmarked(b.l.newInternal(func([]byte) {}), step)
	}
	if b.sendUnmarked(q, frame); login == nil {
		b.mark(1)
		return
	}
	b.sendUnmarked(b.l.newInternal(func(reply []byte) { checkLogout(b, reply) }), appendLogout(nil, b))
	b.mark(len(login) + 2)
}

// confinedCommands reach only one server, or another database, although the ACL sees no key in them.
var confinedCommands = []string{"keys", "scan", "copy", "randomkey", "dbsize", "flushdb", "flushall", "swapdb", "select", "move"}

// confinement returns the ACL rules that allow what the caller may do within the call's scope.
func (c *scriptCall) confinement(caller *acl.User) []string {
	t := c.g.l.table
	_, whole := t.Placement.DatabaseSlot(c.DB)
	rules := []string{"resetkeys"}
	if t.Limits.CheckScripts {
		lists := whole || c.history.lists && c.waited != nil && c.waited.complete
		for i, safe := range []bool{lists, lists, !c.script.Code.NamesDatabase(), whole, whole, whole && t.Limits.Flush} {
			switch name := confinedCommands[i]; {
			case name == "copy" && strings.HasPrefix(c.b.version, "6.0"): // the server would reject the unknown name
			case safe && caller.MayRun(command.Lookup([]byte(name))):
				rules = append(rules, "+"+name)
			default:
				rules = append(rules, "-"+name)
			}
		}
	}
	if whole {
		return append(rules, caller.ServerKeyRules()...)
	}
	names, globs := keyGlobs(c.scope)
	names = append(names, c.Inputs().Keys...)
	if c.waited != nil && c.waited.placement == t.Placement {
		names = append(names, c.waited.keys...)
	}
	if t.Limits.CheckScripts {
		globs = exactGlobs(globs, caller.KeyPrefixes())
	}
	return append(rules, caller.KeyRulesWithin(names, globs)...)
}

// keyGlobs returns the ACL patterns for a scope, and the names that it includes. Patterns cannot express an exclusion, so those that
// may match an excluded key are left out.
func keyGlobs(scope topology.Scope) (names [][]byte, globs []string) {
	var excluded []string
	for _, one := range scope {
		glob := acl.EscapeGlob(one.Text)
		switch {
		case one.Excludes && one.Kind == topology.SelectKey: // it has no hash tag
			excluded = append(excluded, one.Text)
			continue
		case one.Excludes:
			return names, globs
		case one.Kind == topology.SelectTag:
			globs = append(globs, "*{"+glob+"}*")
		case one.Kind == topology.SelectPrefix:
			if globs = append(globs, "*{"+glob+"*}*"); !slices.ContainsFunc(excluded, func(key string) bool { return strings.HasPrefix(key, one.Text) }) {
				globs = append(globs, glob+"*")
			}
			continue
		}
		if !slices.Contains(excluded, one.Text) {
			names = append(names, []byte(one.Text))
		}
	}
	return names, globs
}

// maxUntagged is the longest text without a hash tag that exactGlobs matches.
const maxUntagged = 48

// exactGlobs replaces the patterns of keyGlobs, whose "*" can also match a foreign hash tag, with one pattern for each length. own
// lists the prefixes that the caller is limited to.
func exactGlobs(globs, own []string) (exact []string) {
	for _, glob := range globs {
		head, tail := strings.TrimSuffix(glob, "*"), ""
		if glob[0] == '*' {
			head, tail = "", glob[1:]
		}
		for _, prefix := range append([]string{head}, own...) {
			prefix, _, _ = strings.Cut(prefix, "{")
			for n := 0; n <= maxUntagged && strings.HasPrefix(prefix, head); n++ {
				exact = append(exact, prefix+strings.Repeat("[^{]", n)+tail)
			}
		}
	}
	return slices.DeleteFunc(exact, func(glob string) bool { return glob == "" })
}

// appendLogout appends the AUTH that restores a connection's own user. A user without a password accepts any.
func appendLogout(dst []byte, b *backend) []byte {
	return resp.AppendCommandStrings(dst, "AUTH", cmp.Or(b.srv.User, "default"), b.l.table.Password(b.srv.Target))
}

// checkLogout repeats a logout that was not confirmed. If that fails, it closes the connection, which still has a script's ACL user.
func checkLogout(b *backend, reply []byte) {
	if string(reply) == okText || b.state == backendClosed {
		return
	}
	b.sendUnmarked(b.l.newInternal(func(reply []byte) {
		if string(reply) != okText {
			b.l.post(func() { b.abort(errBackendClosed) })
		}
	}), appendLogout(nil, b))
	b.mark(1)
}

// isKeyDenial reports whether a script has failed because the ACL denied it a key.
func isKeyDenial(reply []byte) bool {
	return reply[0] == '-' && (bytes.Contains(reply, []byte("at least one of the keys")) || bytes.Contains(reply, []byte("permissions to access")))
}

// isCommandDenial is like isKeyDenial for a command.
func isCommandDenial(reply []byte) bool {
	return reply[0] == '-' && (bytes.Contains(reply, []byte("can't run this command")) || bytes.Contains(reply, []byte("permissions to run")))
}

// explainDenial extends a server's key permission error with the name of the setting that caused it.
func explainDenial(reply []byte) []byte {
	if isKeyDenial(reply) {
		return fmt.Appendf(nil, "%s (with script-keys deny, a script may access only the slot of its declared keys)\r\n", bytes.TrimSpace(reply))
	}
	return reply
}
