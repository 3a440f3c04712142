package router

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"codis/router/acl"
	"codis/router/command"
	"codis/router/internal/analysis"
	"codis/router/resp"
)

// userLifetime is how long a connection assumes that an ACL user it defined still exists on the server.
const userLifetime = int64(5 * time.Second)

// scriptUsers holds the ACL users that one connection has defined.
type scriptUsers struct {
	// number is unique among a loop's open connections to the server. Each connection needs its own users, because their key
	// patterns change with each call.
	number  int
	byRole  map[roleKey]scriptUser
	pending map[roleKey]*userRefresh
}

// roleKey identifies a scriptRole across changes to its caller.
type roleKey struct {
	caller   string
	confined bool
}

func (r scriptRole) key() roleKey { return roleKey{r.caller.Name, r.confined} }

type scriptUser struct {
	name string // empty if scripts run without a user
	// generation identifies the table for which the user is valid.
	generation uint64
	until      int64
	// rules is a digest of the definition.
	rules string
	// stored is a digest of the reply to ACL GETUSER after the user was defined, or empty if the server refuses that command.
	stored string
}

// userRefresh checks or defines one user on behalf of all sessions that wait for it.
type userRefresh struct {
	g    *scriptGuard
	b    *backend
	role scriptRole
	user scriptUser
	// steps are the arguments of each ACL SETUSER.
	steps   [][]string
	waiting []func()
}

// refresh makes sure that the server has a caller's user, and then calls done. It defines the user only if the server's
// version differs, because that takes time quadratic in the number of patterns.
func (g *scriptGuard) refresh(b *backend, role scriptRole, done func()) {
	l, users := g.l, &b.users
	if r := users.pending[role.key()]; r != nil && r.user.generation == l.table.Generation {
		r.waiting = append(r.waiting, done)
		return
	}
	if g.password == "" {
		g.password = rand.Text()
		g.hash = "#" + acl.Hash(g.password)
	}
	for n := 1; users.number == 0; n++ {
		if !slices.ContainsFunc(b.srv.allConns(), func(other *backend) bool { return other.users.number == n }) {
			*users = scriptUsers{n, map[roleKey]scriptUser{}, map[roleKey]*userRefresh{}}
		}
	}
	maps.DeleteFunc(users.byRole, func(key roleKey, _ scriptUser) bool {
		return key.caller != acl.Unrestricted.Name && l.table.Users.ByName[key.caller] == nil
	})
	r := &userRefresh{g: g, b: b, role: role, steps: g.definition(role), waiting: []func(){done}}
	connection := fmt.Sprint(l.index, "-", users.number)
	if role.confined {
		connection += "c"
	}
	r.user = scriptUser{
		name:       acl.ScriptUser(role.caller.Name, l.r.cfg.NodeID, connection),
		generation: l.table.Generation, rules: acl.Hash(fmt.Sprint(r.steps)),
	}
	users.pending[role.key()] = r
	if was := users.byRole[role.key()]; was.rules == r.user.rules && was.stored != "" {
		r.check(was.stored)
	} else {
		r.define()
	}
}

// definition returns the ACL SETUSER calls that define a caller's user. Each command rule gets its own call, since the server may
// lack some commands. Patterns go together in the last call, because the server copies the user on every call.
func (g *scriptGuard) definition(role scriptRole) [][]string {
	limits, rules := &g.l.table.Limits, role.caller.ServerRules()
	// A wrapper may need another command than the client has sent. Scripts cannot run these.
	for _, name := range []string{"eval", "evalsha", "eval_ro", "evalsha_ro"} {
		if !role.caller.MayRun(command.Lookup([]byte(name))) {
			rules = append(rules, "+"+name)
		}
	}
	if !limits.Flush {
		rules = append(rules, "-flushall", "-flushdb")
	}
	if !limits.DumpRestore {
		rules = append(rules, "-dump", "-restore", "-restore-asking")
	}
	for i := 0; role.confined && limits.CheckScripts && i < len(confinedCommands); i++ {
		rules = append(rules, "-"+confinedCommands[i])
	}
	for i := 0; role.confined && limits.CheckScripts && i < len(analysis.OneServer); i++ {
		if name := analysis.OneServer[i]; !strings.Contains(name, "|") || !strings.HasPrefix(g.l.table.Version, "6.") {
			rules = append(rules, "-"+name)
		}
	}
	steps, last := [][]string{{"reset"}}, []string{"on", g.hash}
	for _, rule := range rules {
		switch isKey := rule[0] == '~' || rule[0] == '%'; {
		case isKey && role.confined: // each call sets its own key patterns
		case isKey || rule[0] == '&':
			last = append(last, rule)
		default:
			steps = append(steps, []string{rule})
		}
	}
	return append(steps, last)
}

// check defines the user again unless the server's version has the given digest.
func (r *userRefresh) check(stored string) {
	if r.role.confined {
		r.b.request(resp.AppendCommandStrings(nil, "ACL", "SETUSER", r.user.name, "resetkeys"), func([]byte) {})
	}
	r.read(func() {
		switch {
		case r.user.stored == stored || r.superseded():
			r.finish(nil)
		case r.b.state == backendClosed:
			r.finish(resp.AppendError(nil, "ERR the script was not run: "+errBackendClosed.Error()))
		default:
			r.define()
		}
	})
}

func (r *userRefresh) define() {
	var failure []byte
	for _, step := range r.steps {
		r.b.request(resp.AppendCommandStrings(nil, append([]string{"ACL", "SETUSER", r.user.name}, step...)...), func(reply []byte) {
			if failure == nil && resp.IsError(reply) && !isNeedless(step[0], reply, r.g.l.table.Version) {
				failure = bytes.Clone(reply)
			}
		})
	}
	r.read(func() { r.finish(failure) })
}

// read fetches the user's definition from the server, stores its digest in user.stored, and calls done.
func (r *userRefresh) read(done func()) {
	r.b.request(resp.AppendCommandStrings(nil, "ACL", "GETUSER", r.user.name), func(reply []byte) {
		if r.user.stored = ""; !resp.IsError(reply) {
			r.user.stored = acl.Hash(string(reply))
		}
		done()
	})
}

// superseded reports whether a refresh for a newer table has started.
func (r *userRefresh) superseded() bool { return r.b.users.pending[r.role.key()] != r }

// finish records the outcome and resumes the sessions.
func (r *userRefresh) finish(failure []byte) {
	defer func() {
		for _, resume := range r.waiting {
			resume()
		}
	}()
	if r.superseded() {
		return
	}
	g, l, users, role := r.g, r.g.l, &r.b.users, r.role
	delete(users.pending, role.key())
	delete(users.byRole, role.key())
	switch {
	case failure == nil:
		r.user.until = l.now + userLifetime
		users.byRole[role.key()] = r.user
	case isTransient(failure) || r.b.state == backendClosed:
		g.failure = failure
	case role.caller.Free() && !role.confined: // unrestricted callers may still run scripts on servers that refuse ACL SETUSER
		l.warn("flush-commands and dump-restore do not apply inside scripts, because the server refuses ACL SETUSER", "server", r.b.srv.Addr)
		users.byRole[role.key()] = scriptUser{generation: r.user.generation, until: l.now + 12*userLifetime}
	case role.caller.Free() && l.table.Limits.CheckScripts:
		g.failure = append([]byte("-NOPERM the call was not run, because script-keys check needs ACL SETUSER for it; allow that on the server, or run CODIS.CONFIG SET script-keys warn: "), failure[1:]...)
	default:
		g.failure = append([]byte("-NOPERM the script was not run, because the server refuses the ACL SETUSER that restricts it: "), failure[1:]...)
	}
}

// isNeedless reports whether an ACL rule failed only because the server lacks the command or feature. Redis 6 returns the same
// error for denying a subcommand that it does have.
func isNeedless(rule string, reply []byte, version string) bool {
	return rule == "allchannels" && !isTransient(reply) ||
		bytes.Contains(reply, []byte("Unknown command or category")) && !(strings.Contains(rule, "|") && strings.HasPrefix(version, "6."))
}
