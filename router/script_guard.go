package router

import (
	"bytes"
	"cmp"
	"fmt"
	"strings"

	"codis/raftstore/topology"
	"codis/router/acl"
	"codis/router/affinity"
	"codis/router/command"
	"codis/router/resp"
)

// A script that needs limits runs as an ACL user on the server, which checks each of its commands (COMMANDS N6):
//
//	ACL SETUSER user on password [keys] │ AUTH user │ the script │ AUTH as before │ PING
//
// The first command recreates a deleted user without permissions, so the script fails instead of running unrestricted. From Redis 7.2,
// a failed AUTH in a pipeline gets no reply. The reply to PING then takes its place, and closes the connection before others are shifted.

// scriptGuard restricts a loop's scripts according to the caller's ACL and the cluster settings, including script-keys deny.
type scriptGuard struct {
	l *loop
	// password is shared by all script users, and hash is the ACL rule that sets it.
	password, hash string
	// failure is the last error in defining a user.
	failure []byte
}

// run sends a script call.
func (g *scriptGuard) run(s *session, r *affinity.Request, slot int, srv *server, frame []byte) (taken bool) {
	l, cmd := g.l, r.Cmd
	b, err := s.connection(srv, cmd)
	if err != nil {
		s.failAt(cmd, srv, err)
		return true
	}
	login, ready, taken := g.prepare(s, b, cmd, r)
	if !ready {
		return taken
	}
	sample, ready := l.scriptSampler.start(s, b, r)
	if !ready {
		return false
	}
	frame = sample.prepare(b, frame)
	if cmd.Flags.Has(command.FlagScript) {
		l.scripts.ensureLoaded(b, r.Args[1])
	}
	q := s.newRequest(cmd)
	if slot != noSlot {
		l.enter(q, slot)
	}
	l.enterScript(q, r)
	if login != nil {
		b.request(login[0], func([]byte) {})
		b.request(login[1], func([]byte) {}).matches = isAuthReply
	}
	b.send(q, frame)
	if login != nil {
		b.request(appendLogout(nil, b), func(reply []byte) { checkLogout(b, reply) }).matches = isAuthReply
		b.sendInternal(pingFrame)
	}
	if l.table.Limits.ConfineScripts {
		q.then = explainDenial
	} else if sample != nil {
		q.then = func(l *loop, q *request, reply []byte) { l.complete(q, sample.finish(reply)) }
	}
	if s.tracking != nil {
		l.tracker.track(s, q, srv, s.tracking.keysOf(cmd, r.Args, r.Keys))
	}
	return true
}

// prepare performs the steps that must precede a script call, and returns the commands that switch to the script's ACL user, if
// any. cmd is the call or EXEC. If ready is false, the caller must stop and return taken as its result.
func (g *scriptGuard) prepare(s *session, b *backend, cmd *command.Command, r *affinity.Request) (login [][]byte, ready, taken bool) {
	l, limits := g.l, &g.l.table.Limits
	if r.Cmd.Flags.Has(command.FlagScript) && !l.scripts.find(s, b, r.Args[1]) {
		return nil, false, false
	}
	if ready, taken := l.scriptSampler.rehearse(s, b, cmd, r); !ready {
		return nil, false, taken
	}
	caller := cmp.Or(s.login.account, acl.Unrestricted)
	if limits.Flush && limits.DumpRestore && !limits.ConfineScripts && caller.Free() {
		return nil, true, false
	}
	user := b.users.byCaller[caller.Name]
	known := user.until > 0 && user.generation == l.table.Generation
	if !known || l.now >= user.until {
		if step := fmt.Sprint("user ", b.srv.Addr, " ", l.table.Generation); !s.hasDone(step) {
			g.refresh(b, caller, s.awaitStep(step))
			return nil, false, false
		}
	}
	switch {
	case !known && g.failure == nil:
		s.failAt(cmd, b.srv, errBackendUnproven)
		return nil, false, true
	case !known:
		s.respond(cmd, g.failure)
		return nil, false, true
	case user.name == "":
		return nil, true, false
	}
	set := []string{"ACL", "SETUSER", user.name, "on", g.hash}
	if limits.ConfineScripts {
		set = append(append(set, "resetkeys"), slotRules(caller, l.table.Placement, r)...)
	}
	return [][]byte{resp.AppendCommandStrings(nil, set...), resp.AppendCommandStrings(nil, "AUTH", user.name, g.password)}, true, false
}

// slotRules returns the ACL key rules for script-keys deny. They allow the keys that the caller may access and that share a hash
// tag or co-location rule with a declared key.
func slotRules(caller *acl.User, p *topology.Placement, r *affinity.Request) []string {
	if _, whole := p.DatabaseSlot(r.DB); whole {
		return caller.ServerKeyRules()
	}
	var names [][]byte
	var globs []string
	var last *topology.Rule
	for _, at := range r.Keys {
		key := r.Args[at]
		if !caller.MayTouchAll() {
			names = append(names, key)
		}
		if _, rule := p.Locate(r.DB, key); rule == nil || len(rule.Except) > 0 {
			tag := topology.HashTag(key)
			names, globs = append(names, tag), append(globs, "*{"+acl.EscapeGlob(string(tag))+"}*")
		} else if rule != last {
			last = rule
			for _, prefix := range rule.Prefixes {
				key, exact := strings.CutSuffix(prefix, topology.Exact)
				glob := acl.EscapeGlob(key)
				if !exact {
					glob += "*"
				}
				globs = append(globs, glob, "*{"+glob+"}*")
			}
		}
	}
	return caller.KeyRulesWithin(names, globs)
}

// appendLogout appends the AUTH that restores a connection's own user. A user without a password accepts any.
func appendLogout(dst []byte, b *backend) []byte {
	return resp.AppendCommandStrings(dst, "AUTH", cmp.Or(b.srv.User, "default"), b.l.table.Password(b.srv.Target))
}

func isAuthReply(reply []byte) bool {
	return string(reply) == okText || bytes.HasPrefix(reply, []byte("-WRONGPASS"))
}

// checkLogout closes a connection that is still authenticated as a script's ACL user.
func checkLogout(b *backend, reply []byte) {
	if bytes.HasPrefix(reply, []byte("-WRONGPASS")) {
		b.l.post(func() { b.abort(errBackendClosed) })
	}
}

// explainDenial extends a server's key permission error with the name of the setting that caused it.
func explainDenial(l *loop, q *request, reply []byte) {
	if reply[0] == '-' && (bytes.Contains(reply, []byte("at least one of the keys")) || bytes.Contains(reply, []byte("permissions to access"))) {
		reply = fmt.Appendf(nil, "%s (with script-keys deny, a script may access only the slot of its declared keys)\r\n", bytes.TrimSpace(reply))
	}
	l.complete(q, reply)
}
