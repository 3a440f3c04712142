package router

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/command"
	"codis/router/internal/analysis"
	"codis/router/internal/scripts"
	"codis/router/resp"
)

const (
	// maxWrappedBytes bounds the copy of a call.
	maxWrappedBytes = 16 << 20
	// Servers keep the wrapper of a script once it has been called minCachedCalls times, with minCachedBytes of text in total. They never
	// evict it, so a loop loads at most maxCached for scripts that are not loaded themselves.
	minCachedCalls = 4
	minCachedBytes = 16 << 10
	maxCached      = 500
	// flushGrace is how long a SCRIPT FLUSH may take to reach the servers.
	flushGrace = int64(time.Second)
	// maxRepeats is how often a call that has had no effect is dispatched again.
	maxRepeats = 4

	stoppedText     = "; it was stopped there, and its earlier writes remain"
	unwrittenText   = "; the script has written nothing"
	lostWrapperText = "-TRYAGAIN the script was not run, because the server's script cache was flushed\r\n"
)

// isWrappable reports whether the call's code is known, and fits into a wrapper on its connection. The wrapper's own code fits into the
// margin of largeRequest.
func (c *scriptCall) isWrappable() bool {
	size, limit := len(c.g.l.current)+len(c.s.txn.frames()), largeRequest+16<<10
	if c.s.path.large {
		limit = maxWrappedBytes
	}
	if !c.Cmd.Flags.Has(command.FlagScriptText) {
		size += len(c.script.Text)
	}
	return c.script.Text != nil && c.script.Compiled != scripts.Unwrappable && size <= limit
}

// awaitCompiled reports whether a server has compiled the code. If not, it pauses the session.
func (c *scriptCall) awaitCompiled() bool {
	if c.script.Compiled != "" {
		return true
	}
	w, resume := c.wait(), c.s.awaitStep("compile")
	c.b.request(c.script.CompileRequest(), func(reply []byte) {
		switch resume(); {
		case !resp.IsError(reply):
			c.script.Compiled = scripts.Compiled(reply)
		case isTransient(reply), c.b.state == backendClosed:
			w.failure = bytes.Clone(reply)
		default:
			c.script.Compiled = scripts.Unwrappable
		}
	}).setup = true
	return false
}

// request sets the call's plan, and returns the command that carries it out.
func (c *scriptCall) request(d scripts.Decision) (*scripts.Wrapper, []byte) {
	l, g, script, p := c.g.l, c.g, c.script, &c.plan
	if g.nonce == "" {
		g.nonce = rand.Text()[:tokenSize]
	}
	*p = scripts.Plan{Decision: d, Nonce: g.nonce, DB: c.DB, Scope: c.scope, FirstKey: firstKey(c.Request), ReadOnly: c.Cmd.Flags.Has(command.FlagReadonly)}
	p.Relay, p.Narrowed = c.relay, len(c.Keys) < len(c.Inputs().Keys)
	queued, _ := c.s.txn.counts()
	if p.InTransaction = queued > 1; c.waited != nil {
		p.Cleared = c.waited.cleared
	}
	if script.Code.NamesDatabase() || c.history.selects {
		p.Others = map[int]topology.Scope{}
		for db := range l.table.Databases {
			p.Others[db] = c.AppendScope(nil, l.table.Placement, db)
		}
		delete(p.Others, c.DB)
	}
	script.wrapped++
	frequent := script.wrapped >= minCachedCalls && script.wrapped*len(script.Text) >= minCachedBytes
	if !script.cached && frequent && (g.known.cached < maxCached || !c.Cmd.Flags.Has(command.FlagScriptText)) {
		script.cached, g.known.cached = true, g.known.cached+1
	}
	shebang, _ := analysis.CutShebang(script.Text)
	form := scripts.Form{Shebang: string(shebang), Valkey: !c.b.isRedis, Cached: script.cached, Relay: c.relay != nil}
	if c.function != nil {
		p.Function, form.Shebang = c.function.Name, c.function.Shebang
	}
	rehearses := d.Rehearsal != scripts.NoRehearsal
	if rehearses {
		form.Shebang, p.ReadOnly = "", hasEvalRO(l.table.Version)
	}
	w := script.Wrapper(form)
	flushing := g.known.flushes > 0 && l.now < g.known.flushedAt+flushGrace
	mayFail := rehearses || !c.s.txn.active() || c.Cmd.Flags.Has(command.FlagScript) // a transaction would continue after NOSCRIPT
	if p.BySHA = form.Cached && mayFail && !flushing && c.b.scripts.Has(&l.r.scripts, w.SHA); form.Cached && mayFail && !flushing && !p.BySHA {
		c.b.request(resp.AppendCommand(nil, []byte("SCRIPT"), []byte("LOAD"), w.Text), func(reply []byte) {
			if !resp.IsError(reply) {
				c.b.scripts.Add(&l.r.scripts, string(w.SHA))
			}
		}).setup = true
	}
	frame := w.Request(c.Args, p)
	c.Request = c.keep(nil)
	return w, frame
}

// keep returns a copy of the call's request with other arguments, which stays valid after dispatch.
func (c *scriptCall) keep(args [][]byte) *affinity.Request {
	return &affinity.Request{DB: c.DB, Cmd: c.Cmd, Args: args, Keys: slices.Clone(c.Keys), Anchor: c.Anchor}
}

// restore recovers the call's arguments from the command that has replaced it.
func (c *scriptCall) restore(w *scripts.Wrapper, frame []byte) {
	scanner := queueScanner()
	_, _ = scanner.Next(frame)
	args := scanner.Args()[:len(scanner.Args())-w.ExtraArgs()]
	switch args[0] = []byte(c.Cmd.Name); {
	case c.function != nil:
		args[1] = []byte(c.function.Name)
	case c.Cmd.Flags.Has(command.FlagScript):
		args[1] = []byte(c.script.SHA)
	default:
		args[1] = c.script.Text
	}
	c.Request = c.keep(args)
}

// lostWrapper reports whether the server no longer has the call's wrapper, which is then loaded again.
func (c *scriptCall) lostWrapper(w *scripts.Wrapper, reply []byte) bool {
	lost := c.plan.BySHA && bytes.HasPrefix(reply, []byte("-NOSCRIPT No matching script."))
	if lost {
		c.b.scripts.Remove(w.SHA)
	}
	return lost
}

// wrap returns the rewrite that runs the call in a wrapper.
func (c *scriptCall) wrap(d scripts.Decision) *rewrite {
	d.Rehearsal = scripts.NoRehearsal
	w, frame := c.request(d)
	return &rewrite{frame, func(reply []byte) []byte {
		reply, report := w.Unwrap(reply, c.null(), &c.plan)
		lost := report == nil && c.lostWrapper(w, reply)
		if report == nil && !lost && !d.Sample {
			return reply
		}
		switch c.restore(w, frame); {
		case lost:
			c.again = new(waitedCall)
			return []byte(lostWrapperText)
		case report == nil:
			return unchecked(c.g.l, c.Script())(reply)
		case report.Stopped:
			return c.stopped(report)
		case d.Sample:
			run := c.newRun(report)
			if _, strayed := run.Use(); strayed && c.relays {
				c.g.l.r.affinities.Ran(c.Script(), true)
				break
			} else if strayed {
				c.noteStray(run)
			}
			_, _ = c.g.l.colocator.conclude(c.s, c.s.origin(c.Cmd), run, !report.Partial)
		}
		if d.Track {
			c.track(report)
		}
		return reply
	}}
}

// null returns the nil reply in the call's protocol.
func (c *scriptCall) null() string {
	if c.b.key.protocol() == resp.RESP3 {
		return "_\r\n"
	}
	return "$-1\r\n"
}

// track passes the keys that the script has read to CLIENT TRACKING.
func (c *scriptCall) track(report *scripts.Report) {
	if t := c.s.tracking; t != nil {
		t.unknownReads = t.unknownReads || report.Partial || slices.ContainsFunc(report.Commands, isSelect)
		for _, args := range report.Commands {
			if string(args[0]) == "get" {
				t.scriptReads = append(t.scriptReads, string(args[1]))
			}
		}
	}
}

// stopped handles a call that has tried to leave its scope. It requests the rule that this needs, and returns the client's error.
func (c *scriptCall) stopped(report *scripts.Report) []byte {
	l, h, run := c.g.l, c.history, c.newRun(report)
	foreseen := c.plan.DryRun || c.waited != nil && c.waited.done
	next := &waitedCall{rehearsal: rehearsal{placement: l.table.Placement, anchor: run.Anchor()}}
	last := string(report.Commands[len(report.Commands)-1][0])
	err := errors.New("CROSSSLOT the script uses a key outside its slot: use a common hash tag")
	switch use, strayed := run.Use(); {
	case last == "flushall", last == "swapdb":
		next, err = nil, fmt.Errorf("CROSSSLOT the script runs %s, which would reach only one server", displayName(last))
	case strayed && c.relays:
		c.noteStray(run)
		next.stray, err = run, fmt.Errorf("%w, or repeat the call, which then runs across groups", strayError(use))
	case strayed:
		if c.noteStray(run); report.Wrote && foreseen {
			if h.losses == nil || len(h.losses) >= maxHistories {
				h.losses = map[string]*affinity.ScriptRun{}
			}
			h.losses[string(keyFamily(c.Request))] = run
		}
		next.stray, err = run, fmt.Errorf("%w, or wait for the rule that has been requested", strayError(use))
		if _, refusal := l.colocator.conclude(c.s, c.s.origin(c.Cmd), run, true); refusal != nil && !errors.Is(refusal, errRulePending) {
			next, err = nil, refusal
		}
	case last == "keys":
		h.listsLate = h.listsLate || foreseen && report.Wrote
		c.noteLists(&next.listing, report)
		err = errors.New("CROSSSLOT the script runs KEYS or SCAN, and other groups may have matching keys: put a hash tag at the start of the pattern")
	}
	if report.Wrote {
		return resp.AppendError(nil, c.s.login.redact(err)+stoppedText)
	}
	c.again = next
	return resp.AppendError(nil, c.s.login.redact(err)+unwrittenText)
}

// repeat dispatches a call again if it has had no effect, and reports whether it could. See session.repeat.
func (c *scriptCall) repeat(q *request, number int64) bool {
	if c.again == nil {
		return false
	}
	if c.waited != nil {
		c.again.repeats = c.waited.repeats
	}
	if c.again.repeats++; c.again.repeats > maxRepeats || !c.s.repeat(q, number, resp.AppendCommand(nil, c.Args...)) {
		return false
	}
	if t := c.s.tracking; t != nil {
		t.caching = c.plan.Track == (t.mode == trackOptIn)
	}
	c.s.scriptCalls = map[uint64]*waitedCall{callID(c.Request): c.again}
	return true
}

// unchecked returns a conversion of a reply that only records that the script has run without being sampled.
func unchecked(l *loop, script affinity.Script) func([]byte) []byte {
	return func(reply []byte) []byte {
		if !wasRejected(reply) {
			l.r.affinities.Ran(script, false)
		}
		return reply
	}
}

// wasRejected reports whether a reply shows that the server did not start a script.
func wasRejected(reply []byte) bool {
	return resp.IsError(reply) && !ranScript.Match(reply) && (isTransient(reply) || rejection.Match(reply))
}

var (
	ranScript = regexp.MustCompile(`user_(script|function)`)
	rejection = regexp.MustCompile(`^-(NOSCRIPT|NOPERM|OOM|READONLY|EXECABORT|ERR (Function not found|Can not|Unexpected|Invalid|Unknown|unknown|Could not find))`)
)
