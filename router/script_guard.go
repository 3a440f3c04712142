package router

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"codis/raftstore/topology"
	"codis/router/acl"
	"codis/router/affinity"
	"codis/router/command"
	"codis/router/resp"
)

// A script that needs limits runs as an ACL user on the server, which checks each of its commands (COMMANDS N6):
//
//	ACL SETUSER user on password [keys] │ AUTH user │ the script │ AUTH as before │ marker
//
// The first command recreates a deleted user without permissions, so the script fails instead of running unrestricted. From Redis 7.2,
// a failed AUTH in a pipeline gets no reply, which the marker reveals.

// scriptGuard restricts a loop's scripts according to the caller's ACL and the cluster settings, including script-keys deny.
type scriptGuard struct {
	l *loop
	// password is shared by all script users, and hash is the ACL rule that sets it.
	password, hash string
	// failure is the last error in defining a user.
	failure []byte
}

// scriptPlan says how a script call is sent.
type scriptPlan struct {
	// login holds the commands that switch to the script's ACL user.
	login [][]byte
	// rewrite is non-nil if the command or its reply must be changed.
	rewrite *rewrite
	// audit, if not nil, must get its replies before rewrite does.
	audit *aclAudit
	// sampled is set if rewrite is a sample, which is not taken again when a transaction has had to wait.
	sampled bool
}

// run sends a script call.
func (g *scriptGuard) run(s *session, r *affinity.Request, slot int, srv *server, frame []byte) (taken bool) {
	l, cmd := g.l, r.Cmd
	b, err := s.connection(srv, cmd)
	if err != nil {
		s.failAt(cmd, srv, err)
		return true
	}
	var plan scriptPlan
	if ready, taken := g.prepare(s, b, cmd, r, &plan); !ready {
		return taken
	}
	frame = plan.rewrite.prepare(b, frame)
	if cmd.Flags.Has(command.FlagScript) {
		l.scripts.ensureLoaded(b, r.Args[1])
	}
	q := s.newRequest(cmd)
	if slot != noSlot {
		l.enter(q, slot)
	}
	l.enterScript(q, r)
	if plan.audit != nil {
		b.request(aclLogFrame, plan.audit.start).setup = true
	}
	if plan.login == nil {
		b.sendCommand(q, cmd, frame)
	} else {
		for _, step := range plan.login {
			b.sendUnmarked(l.newInternal(func([]byte) {}), step)
		}
		b.sendUnmarked(q, frame)
		b.sendUnmarked(l.newInternal(func(reply []byte) { checkLogout(b, reply) }), appendLogout(nil, b))
		b.mark(len(plan.login) + 2)
	}
	if w, audit := plan.rewrite, plan.audit; audit != nil {
		audit.follow(b, q, w)
	} else if w != nil {
		q.then = func(l *loop, q *request, reply []byte) { l.complete(q, w.finish(reply)) }
	}
	if s.tracking != nil {
		l.tracker.track(s, q, srv, s.tracking.keysOf(cmd, r.Args, r.Keys))
	}
	return true
}

// prepare performs the steps that must precede a script call, and completes its plan. cmd is the call or EXEC. If ready is false, the
// caller must stop and return taken as its result.
func (g *scriptGuard) prepare(s *session, b *backend, cmd *command.Command, r *affinity.Request, plan *scriptPlan) (ready, taken bool) {
	l, limits, sampler := g.l, &g.l.table.Limits, &g.l.scriptSampler
	if r.Cmd.Flags.Has(command.FlagScript) && !l.scripts.find(s, b, r.Args[1]) {
		return false, false
	}
	if ready, taken := sampler.rehearse(s, b, cmd, r); !ready {
		return false, taken
	}
	role, checks := scriptRole{caller: cmp.Or(s.login.account, acl.Unrestricted), confined: limits.ConfineScripts}, l.checksScripts()
	if checks {
		if plan.rewrite, role.confined, ready = sampler.fence(s, b, r); !ready {
			return false, false
		}
	}
	user, ready, taken := g.userOf(s, b, cmd, role)
	if !ready {
		return false, taken
	}
	switch plan.login, plan.audit = g.login(s, r, role, user), nil; {
	case role.confined && checks:
		plan.rewrite, plan.audit = sampler.explainConfined(s, b, r, user)
	case role.confined:
		plan.rewrite = &rewrite{finish: explainDenial}
	case !checks && !plan.sampled:
		plan.rewrite, ready = sampler.start(s, b, r)
	}
	plan.sampled = !checks && plan.rewrite != nil
	return ready, false
}

// scriptRole determines the ACL user of a script call.
type scriptRole struct {
	caller *acl.User
	// confined is set if each call gets its own key patterns.
	confined bool
}

// userOf returns the server user for a role, or "" if it needs none. ready and taken are as for prepare.
func (g *scriptGuard) userOf(s *session, b *backend, cmd *command.Command, role scriptRole) (name string, ready, taken bool) {
	l, limits := g.l, &g.l.table.Limits
	if limits.Flush && limits.DumpRestore && !role.confined && role.caller.Free() {
		return "", true, false
	}
	user := b.users.byRole[role.key()]
	known := user.until > 0 && user.generation == l.table.Generation
	if !known || l.now >= user.until {
		if step := fmt.Sprint("user ", b.srv.Addr, " ", l.table.Generation, role.confined); !s.hasDone(step) {
			g.refresh(b, role, s.awaitStep(step))
			return "", false, false
		}
	}
	switch {
	case known:
		return user.name, true, false
	case g.failure == nil:
		s.failAt(cmd, b.srv, errBackendUnproven)
	default:
		s.respond(cmd, g.failure)
	}
	return "", false, true
}

// login returns the commands that switch to a call's server user, if it has one.
func (g *scriptGuard) login(s *session, r *affinity.Request, role scriptRole, user string) [][]byte {
	if user == "" {
		return nil
	}
	set := []string{"ACL", "SETUSER", user, "on", g.hash}
	if role.confined {
		set = append(append(set, "resetkeys"), slotRules(role.caller, g.l.table.Placement, r, s.rehearsals[callID(r)])...)
	}
	if role.confined && g.l.table.Limits.CheckScripts {
		set = append(set, g.l.scriptSampler.commandRules(s, r)...)
	}
	return [][]byte{resp.AppendCommandStrings(nil, set...), resp.AppendCommandStrings(nil, "AUTH", user, g.password)}
}

// slotRules returns the ACL key rules that confine a call. They allow the keys that the caller may access and that are in its scope.
// rehearsed may be nil.
func slotRules(caller *acl.User, p *topology.Placement, r *affinity.Request, rehearsed *rehearsal) []string {
	if _, whole := p.DatabaseSlot(r.DB); whole {
		return caller.ServerKeyRules()
	}
	scope := r.AppendScope(nil, p, r.DB)
	names, globs := keyGlobs(scope)
	needsNames := !caller.MayTouchAll() || slices.ContainsFunc(scope, func(one topology.Selector) bool { return one.Excludes })
	if needsNames && rehearsed != nil && rehearsed.placement == p {
		names = append(names, rehearsed.keys...)
	}
	for _, at := range r.Keys {
		if needsNames || !scope.Includes(r.Args[at]) {
			names = append(names, r.Args[at])
		}
	}
	return caller.KeyRulesWithin(names, globs)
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
