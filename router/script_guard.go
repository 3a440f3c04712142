package router

import (
	"bytes"
	"cmp"
	"hash/maphash"
	"slices"

	"codis/raftstore/topology"
	"codis/router/acl"
	"codis/router/affinity"
	"codis/router/command"
	"codis/router/internal/analysis"
	"codis/router/internal/scripts"
)

// A script call takes three steps (COMMANDS N8): package analysis examines its code once, scripts.Decide says how the call runs, and
// scriptGuard.prepare carries that out.

const (
	noScriptText   = "-NOSCRIPT No matching script. Please use EVAL.\r\n"
	noFunctionText = "-ERR Function not found\r\n"
)

// scriptGuard keeps a loop's scripts within their slots, the caller's ACL and the cluster settings.
type scriptGuard struct {
	l     *loop
	known knownScripts
	// functions is the list that any server has sent last. It only serves to route calls without keys.
	functions map[string]*knownFunction
	// nonce is scripts.Plan.Nonce.
	nonce string
	// scope is scratch space.
	scope topology.Scope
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
	// call is set if the script runs in a wrapper.
	call *scriptCall
	// sampled is set if the call is a sample. It stays one when its transaction has had to wait.
	sampled bool
	// writesAnyKey is set if the call could change a hot key outside its slot.
	writesAnyKey bool
}

// scriptCall is one call of a script or function. Request and scope are valid only during dispatch; see keep.
type scriptCall struct {
	*affinity.Request
	g *scriptGuard
	s *session
	b *backend

	script *knownScript
	entry  *analysis.Entry
	// function is nil for a script.
	function *knownFunction
	scope    topology.Scope
	history  *history
	shape    *shape
	// waited is nil unless the call has had to wait.
	waited *waitedCall

	plan scripts.Plan
	// relay is set for a pass across groups. relays is set if the call would rather run that way than get a rule.
	relay  *scripts.Relay
	relays bool
	// again is set if the reply shows that the call has had no effect, and may succeed if it is repeated.
	again *waitedCall
}

// waitedCall is what a session keeps about a call while its request waits.
type waitedCall struct {
	rehearsal
	listing
	// failure, if not nil, is the reply to the call.
	failure []byte
	// repeats is the number of times that the call was stopped before its first write.
	repeats int
}

var callSeed = maphash.MakeSeed()

// callID identifies the calls with the same arguments.
func callID(r *affinity.Request) uint64 {
	id := uint64(r.DB)
	for _, arg := range r.Args[1:] {
		id = id*31 + maphash.Bytes(callSeed, arg)
	}
	return id
}

// isFunction reports whether a script call is FCALL or FCALL_RO.
func isFunction(r *affinity.Request) bool {
	return r.Cmd.Flags&(command.FlagScript|command.FlagScriptText) == 0
}

// scriptMode returns what script-keys means for the current table.
func (l *loop) scriptMode() scripts.Mode {
	switch t := l.table; {
	case t.Limits.ConfineScripts:
		return scripts.Deny
	case !t.Limits.SampleScripts:
		return scripts.Allow
	case t.Limits.CheckScripts && (!t.OneGroup || len(t.Mixed) > 0):
		return scripts.Check
	case !t.OneGroup && l.r.automatic():
		return scripts.Warn
	}
	return scripts.Watch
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
	if cmd.Flags.Has(command.FlagScript) {
		l.scripts.ensureLoaded(b, r.Args[1])
	}
	q := s.newRequest(cmd)
	if slot != noSlot {
		l.enter(q, slot)
	}
	l.enterScript(q, &plan)
	if plan.audit != nil {
		b.request(aclLogFrame, plan.audit.start).setup = true
	}
	sendAs(b, plan.login, q, plan.rewrite.frameFor(frame))
	if w, c, number := plan.rewrite, plan.call, s.used.Requests; plan.audit != nil {
		plan.audit.follow(b, q, w)
	} else if w != nil {
		q.kept = len(w.frame)
		l.memory.state += int64(q.kept)
		q.then = func(l *loop, q *request, reply []byte) {
			if reply = w.finish(reply); c == nil || !c.repeat(q, number) {
				l.complete(q, reply)
			}
		}
	}
	if s.tracking != nil {
		l.tracker.track(s, q, srv, s.tracking.keysOf(cmd, r.Args, r.Keys))
	}
	return true
}

// prepare performs the steps that must precede a script call, and completes its plan. cmd is the call or EXEC. If ready is false, the
// caller must stop and return taken as its result.
func (g *scriptGuard) prepare(s *session, b *backend, cmd *command.Command, r *affinity.Request, plan *scriptPlan) (ready, taken bool) {
	l, c := g.l, &scriptCall{Request: r, g: g, s: s, b: b}
	now := scripts.Situation{Mode: l.scriptMode(), Function: isFunction(r), Tracked: s.tracking != nil && s.tracking.wanted(), Due: plan.sampled}
	*plan = scriptPlan{sampled: plan.sampled}
	switch missing, ready := c.findCode(&now); {
	case !ready:
		return false, false
	case missing != "" && now.Mode == scripts.Check: // it must not run unchecked if it is being loaded right now
		plan.rewrite = constantReply([]byte(missing))
		return true, false
	}
	c.assess(&now)
	d := scripts.Decide(now)
	if ready, taken := c.await(cmd, now, d); !ready {
		return false, taken
	}
	role := scriptRole{caller: c.caller(), confined: d.Confine}
	user, ready, taken := g.userOf(s, b, cmd, role)
	if !ready {
		return false, taken
	}
	var rules []string
	if d.Confine {
		rules = c.confinement(role.caller)
	}
	plan.login = g.login(user, rules)
	plan.writesAnyKey = now.Mode <= scripts.Warn && now.Writes && now.Reach > analysis.Inside
	c.account(now, d, plan)
	if d.Wraps() {
		plan.call, plan.rewrite = c, c.wrap(d)
	}
	switch {
	case d.Confine && now.Mode == scripts.Check:
		plan.audit = &aclAudit{user: user, caller: role.caller}
		plan.rewrite = c.audited(plan.audit)
	case d.Confine:
		plan.rewrite = plan.rewrite.then(explainDenial)
	case d.Unchecked:
		plan.rewrite = plan.rewrite.then(unchecked(l, r.Script()))
	}
	if d.Invalidate {
		plan.rewrite = plan.rewrite.then(func(reply []byte) []byte { c.track(&scripts.Report{Partial: true}); return reply })
	}
	return true, false
}

// then returns a rewrite that converts the reply further. w may be nil.
func (w *rewrite) then(convert func([]byte) []byte) *rewrite {
	if w == nil {
		return &rewrite{finish: convert}
	}
	return &rewrite{w.frame, func(reply []byte) []byte { return convert(w.finish(reply)) }}
}

func (c *scriptCall) caller() *acl.User { return cmp.Or(c.s.login.account, acl.Unrestricted) }

// findCode sets the call's code. missing is the error if the server does not have it. If ready is false, the session is paused.
func (c *scriptCall) findCode(now *scripts.Situation) (missing string, ready bool) {
	l, bySHA := c.g.l, c.Cmd.Flags.Has(command.FlagScript)
	if bySHA && !l.scripts.find(c.s, c.b, c.Args[1]) {
		return "", false
	}
	if now.Function && (now.Tracked || now.Mode != scripts.Allow && now.Mode != scripts.Deny) {
		list := &c.b.srv.functions
		if !list.await(c) {
			return "", false
		}
		if c.function, now.Outdated = findFunction(list.byName, c.Args[1]), !list.isCurrent(c.b.srv); c.function == nil {
			missing = list.missing
		}
	}
	c.identify()
	if bySHA && c.script.Text == nil && l.r.cfg.AskNodes != nil && !c.b.scripts.Has(&l.r.scripts, bytes.ToLower(c.Args[1])) {
		missing = noScriptText
	}
	return missing, true
}

// identify looks up what is known about the call's script or function.
func (c *scriptCall) identify() {
	key, known := historyKey{user: c.caller().Name, db: c.DB}, &c.g.known
	switch known.refresh(c.g.l); {
	case c.function != nil:
		c.script, c.entry = c.function.analyze(known)
		key.function = c.function.Name
	case c.g.l.scriptMode() == scripts.Allow && c.g.l.hot == nil && c.s.tracking == nil: // nothing depends on the code
		c.script = known.unknown(nil)
	case isFunction(c.Request):
		c.script = known.unknown(c.Args[1])
	default:
		c.script = known.script(c.g.l, c.Request)
	}
	c.entry, c.history = cmp.Or(c.entry, c.script.Code.Entry("")), c.script.history(key)
	if len(c.s.scriptCalls) > 0 {
		c.waited = c.s.scriptCalls[callID(c.Request)]
	}
}

// assess completes the description of a call.
func (c *scriptCall) assess(now *scripts.Situation) {
	l, h, code, p := c.g.l, c.history, c.script.Code, c.g.l.table.Placement
	doubts := c.doubts()
	if c.script.Compiled == scripts.SyntaxError || c.entry.UsesOnlyDeclared() && doubts == analysis.Declared && !now.Outdated && now.Mode != scripts.Deny {
		return
	}
	c.shape, now.Reach = shapeOf(&h.shapes, p, c.Request), analysis.Unknown
	if c.setScope() {
		now.Reach = max(doubts, c.entry.Reach(c.Inputs(), c.scope))
	}
	_, whole := p.DatabaseSlot(c.DB)
	if whole && !code.NamesDatabase() && !(code.Computed && now.Mode == scripts.Check) {
		now.Reach = min(now.Reach, analysis.Inside)
	}
	c.relays = now.Reach > analysis.Inside && (now.Mode == scripts.Check || now.Mode == scripts.Watch && l.table.Limits.CheckScripts) && c.mayRelay()
	now.Writes = c.entry.Writes && !c.Cmd.Flags.Has(command.FlagReadonly)
	now.Wrappable, now.Stateful = c.isWrappable(), now.Function && code.Stateful
	now.PubSub = code.NamesPubSub() && l.table.Limits.CheckScripts
	now.Unrouted = len(c.Keys) == 0 && !whole && c.entry.FirstKey(c.Inputs()) == nil
	now.Unexplored, now.Lists, now.Strays, now.Idle, now.Slow = c.shape.rehearsals > 0, h.lists && !whole, h.strays(p), !h.busy && !whole, h.slow
	if !now.Due {
		now.Due, now.Throttled = l.now >= c.shape.next, !l.keySampler.affords(c.shape)
	}
}

// setScope sets the keys that the call may use. It returns false if comparing all its declared keys with them would take too long.
func (c *scriptCall) setScope() (isSmall bool) {
	const maxComparisons = 1 << 14
	scope := c.AppendScope(c.g.scope[:0], c.g.l.table.Placement, c.DB)
	isSmall = len(scope)*len(c.Keys) <= maxComparisons
	var declared topology.Scope
	for _, at := range c.Keys {
		if key := c.Args[at]; !isSmall || !scope.Includes(key) {
			declared = append(declared, topology.Selector{Kind: topology.SelectKey, Text: string(key)})
		}
	}
	if c.scope = slices.Insert(scope, 0, declared...); isSmall {
		c.g.scope = c.scope
	}
	return isSmall
}

// account updates the schedules for a call that is about to be sent.
func (c *scriptCall) account(now scripts.Situation, d scripts.Decision, plan *scriptPlan) {
	l := c.g.l
	switch c.script.calls++; {
	case d.Sample && !plan.sampled:
		l.keySampler.pay(c.shape)
	case d.Unchecked && (!now.Function || !now.Wrappable) && (!now.Throttled || c.shape.taken > 0), now.Mode == scripts.Check && now.Due:
		if c.shape != nil {
			c.shape.next = l.now + sampleInterval
		}
	}
	if plan.sampled = d.Sample; now.Reach == analysis.Inside && l.table.Limits.SampleScripts && l.now >= c.history.recordAt {
		c.recordProof()
	}
}

// routesByAnchor reports whether a script without declared keys runs where its first key is, at least once there are several groups.
func (g *scriptGuard) routesByAnchor() bool {
	limits := &g.l.table.Limits
	return limits.CheckScripts || limits.SampleScripts && limits.AutoRules
}

// anchorOf returns the Anchor of a call without keys, or nil. A guess from an earlier call must not tie a transaction to other keys.
func (g *scriptGuard) anchorOf(s *session, r *affinity.Request) []byte {
	if !g.routesByAnchor() || g.l.table.OneGroup && g.l.scriptMode() != scripts.Check {
		return nil
	}
	c := scriptCall{Request: r, g: g, s: s}
	if isFunction(r) {
		c.function = findFunction(g.functions, r.Args[1])
	}
	if c.identify(); c.waited != nil && c.waited.anchor != nil {
		return c.waited.anchor
	}
	if first := c.entry.FirstKey(c.Inputs()); first != nil || s.txn.active() {
		return first
	}
	return c.history.anchor
}
