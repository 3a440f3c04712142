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
	"codis/router/resp"
)

// userLifetime is how long a connection assumes that an ACL user it defined still exists on the server.
const userLifetime = int64(5 * time.Second)

// scriptUsers holds the ACL users that one connection has defined, by caller name.
type scriptUsers struct {
	// number is unique among a loop's open connections to the server. Each connection needs its own users, because their key
	// patterns change with each call.
	number   int
	byCaller map[string]scriptUser
	pending  map[string]*userRefresh
}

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
	g      *scriptGuard
	b      *backend
	caller *acl.User
	user   scriptUser
	// steps are the arguments of each ACL SETUSER.
	steps   [][]string
	waiting []func()
}

// refresh makes sure that the server has a caller's user, and then calls done. It defines the user only if the server's
// version differs, because that takes time quadratic in the number of patterns.
func (g *scriptGuard) refresh(b *backend, caller *acl.User, done func()) {
	l, users := g.l, &b.users
	if r := users.pending[caller.Name]; r != nil && r.user.generation == l.table.Generation {
		r.waiting = append(r.waiting, done)
		return
	}
	if g.password == "" {
		g.password = rand.Text()
		g.hash = "#" + acl.Hash(g.password)
	}
	for n := 1; users.number == 0; n++ {
		if !slices.ContainsFunc(b.srv.allConns(), func(other *backend) bool { return other.users.number == n }) {
			*users = scriptUsers{n, map[string]scriptUser{}, map[string]*userRefresh{}}
		}
	}
	maps.DeleteFunc(users.byCaller, func(name string, _ scriptUser) bool {
		return name != acl.Unrestricted.Name && l.table.Users.ByName[name] == nil
	})
	r := &userRefresh{g: g, b: b, caller: caller, steps: g.definition(caller), waiting: []func(){done}}
	r.user = scriptUser{
		name:       acl.ScriptUser(caller.Name, l.r.cfg.NodeID, fmt.Sprint(l.index, "-", users.number)),
		generation: l.table.Generation, rules: acl.Hash(fmt.Sprint(r.steps)),
	}
	users.pending[caller.Name] = r
	if was := users.byCaller[caller.Name]; was.rules == r.user.rules && was.stored != "" {
		r.check(was.stored)
	} else {
		r.define()
	}
}

// definition returns the ACL SETUSER calls that define a caller's user. Each command rule gets its own call, since the server may
// lack some commands. Patterns go together in the last call, because the server copies the user on every call.
func (g *scriptGuard) definition(caller *acl.User) [][]string {
	limits, rules := &g.l.table.Limits, caller.ServerRules()
	if !limits.Flush {
		rules = append(rules, "-flushall", "-flushdb")
	}
	if !limits.DumpRestore {
		rules = append(rules, "-dump", "-restore", "-restore-asking")
	}
	steps, last := [][]string{{"reset"}}, []string{"on", g.hash}
	for _, rule := range rules {
		switch isKey := rule[0] == '~' || rule[0] == '%'; {
		case isKey && limits.ConfineScripts: // each call sets its own key patterns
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
	if r.g.l.table.Limits.ConfineScripts {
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
func (r *userRefresh) superseded() bool { return r.b.users.pending[r.caller.Name] != r }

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
	g, l, users, caller := r.g, r.g.l, &r.b.users, r.caller
	delete(users.pending, caller.Name)
	delete(users.byCaller, caller.Name)
	switch {
	case failure == nil:
		r.user.until = l.now + userLifetime
		users.byCaller[caller.Name] = r.user
	case isTransient(failure) || r.b.state == backendClosed:
		g.failure = failure
	case caller.Free() && !l.table.Limits.ConfineScripts: // unrestricted callers may still run scripts on servers that refuse ACL SETUSER
		l.warn("flush-commands and dump-restore do not apply inside scripts, because the server refuses ACL SETUSER", "server", r.b.srv.Addr)
		users.byCaller[caller.Name] = scriptUser{generation: r.user.generation, until: l.now + 12*userLifetime}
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
