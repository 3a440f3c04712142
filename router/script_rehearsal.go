package router

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/command"
	"codis/router/internal/analysis"
	"codis/router/internal/scripts"
	"codis/router/resp"
)

// A rehearsal runs a call without its writes, so that the call can wait for the rule that it needs (COMMANDS U3). It also shows where a
// script without declared keys must run.

const (
	// firstRehearsals is the number of rehearsals that must find nothing new, and strayRehearsals that after a call has left its scope.
	// One that is slow or does not finish counts as costlyRehearsal.
	firstRehearsals = 8
	strayRehearsals = 32
	costlyRehearsal = 4
	// maxRehearsals bounds the rehearsals of one call under one placement. Each can find another anchor.
	maxRehearsals = 4
	slowRehearsal = int64(250 * time.Millisecond)

	otherDatabaseText = "-CROSSSLOT with script-keys check, a function whose library keeps state cannot use another database\r\n"
)

// rehearsal is the result of a waiting call's rehearsals under one placement.
type rehearsal struct {
	placement *topology.Placement
	count     int
	// done is set if the last one has run on the call's server, and complete if it has reached the end of the script.
	done, complete bool
	anchor         []byte
	// keys holds some of the keys that the call has used within its scope.
	keys [][]byte
	// stray, if not nil, has left the scope.
	stray *affinity.ScriptRun
}

// wait returns the call's waitedCall, and adds one if necessary.
func (c *scriptCall) wait() *waitedCall {
	if c.waited == nil {
		if c.waited = new(waitedCall); c.s.scriptCalls == nil {
			c.s.scriptCalls = map[uint64]*waitedCall{}
		}
		c.waited.placement, c.s.scriptCalls[callID(c.Request)] = c.g.l.table.Placement, c.waited
	}
	return c.waited
}

// await returns ready once nothing has to precede the call. Otherwise the caller must stop and return taken as its result.
func (c *scriptCall) await(cmd *command.Command, now scripts.Situation, d scripts.Decision) (ready, taken bool) {
	l, w := c.g.l, c.waited
	if w != nil && w.failure != nil {
		c.s.respond(cmd, w.failure)
		return false, true
	}
	if w != nil && w.placement != l.table.Placement {
		w.rehearsal = rehearsal{placement: l.table.Placement, anchor: w.anchor}
	}
	if h := c.history; c.relays && now.Mode == scripts.Check && (c.entry.ChangesData || w != nil && w.stray != nil || h.strays(l.table.Placement)) {
		return false, c.startRelay(h.anchor)
	}
	if now.Reach > analysis.Inside && l.table.Limits.SampleScripts && !c.relays {
		call, err := c.neededRule()
		if call != nil {
			if err = l.colocator.wait(c.s, call); err == nil {
				return false, false
			}
		}
		if err != nil && (now.Mode == scripts.Check || errors.Is(err, errRulePending)) {
			c.s.fail(cmd, err)
			return false, true
		}
	}
	rehearses := d.Rehearsal != scripts.NoRehearsal && c.DB == c.b.key.db() && (w == nil || !w.done && w.count < maxRehearsals)
	if (rehearses || d.Wraps()) && !c.awaitCompiled() {
		return false, false
	}
	if !rehearses {
		return now.Mode != scripts.Check || c.awaitCleared(), false
	}
	user, ready, taken := c.g.userOf(c.s, c.b, cmd, scriptRole{caller: c.caller()})
	if ready {
		c.rehearse(user, now, d)
	}
	return false, taken
}

// neededRule returns the demand that the call must wait for, or the reason why the rule that it needs is refused.
func (c *scriptCall) neededRule() (*ruleCall, error) {
	l, family := c.g.l, keyFamily(c.Request)
	if c.waited != nil && c.waited.stray != nil {
		return l.colocator.conclude(c.s, c.s.origin(c.Cmd), c.waited.stray, true)
	}
	run := c.history.losses[string(family)]
	if use, lost := run.Use(); !lost || use.Slot(l.table.Placement) != everySlot {
		delete(c.history.losses, string(family))
		return l.colocator.callOf(c.Request), nil
	}
	call, err := l.colocator.conclude(c.s, c.s.origin(c.Cmd), run, true)
	if err != nil {
		err = fmt.Errorf("%w; this call was not run, because an earlier one reached that key after a write", err)
	}
	return call, err
}

// rehearse pauses the session while the call is rehearsed as the given server user.
func (c *scriptCall) rehearse(user string, now scripts.Situation, d scripts.Decision) {
	l, w := c.g.l, c.wait()
	isSample := d.Rehearsal == scripts.ToEnd && (now.Function || now.Mode == scripts.Check) // otherwise the call itself is sampled
	if isSample && now.Due && !now.Throttled {
		l.keySampler.pay(c.shape)
	}
	w.count++
	wrapper, frame := c.request(scripts.Decision{Rehearsal: d.Rehearsal})
	resume, sent := c.s.awaitStep("rehearsal"), l.now
	q := l.newInternal(func(reply []byte) {
		defer resume()
		reply, report := wrapper.Unwrap(reply, "", &c.plan)
		c.history.slow, w.done = l.now-sent >= slowRehearsal, !c.lostWrapper(wrapper, reply)
		switch {
		case report == nil && resp.IsError(reply) && (c.history.slow || bytes.Contains(reply, []byte("killed by user"))): // it was killed or has timed out, and would block the server again
			w.failure = bytes.Clone(reply)
		case report != nil:
			c.restore(wrapper, frame)
			c.rehearsed(report, now.Mode, d, isSample)
		}
	})
	q.setup = true
	sendAs(c.b, c.g.login(user, nil), q, frame)
}

// rehearsed evaluates the report of a rehearsal.
func (c *scriptCall) rehearsed(report *scripts.Report, mode scripts.Mode, d scripts.Decision, isSample bool) {
	l, w, h, run := c.g.l, c.waited, c.history, c.newRun(report)
	if anchor := run.Anchor(); mode != scripts.Watch && anchor != nil && !bytes.Equal(anchor, c.Anchor) {
		if w.anchor = anchor; d.Rehearsal == scripts.ToEnd { // it may have read from the wrong server
			w.done = false
			return
		}
	}
	w.keys, w.complete = run.Included, !report.Partial
	h.lists = h.lists || report.Listed && d.Confine // the ACL permits KEYS and SCAN only after a rehearsal
	c.noteLists(&w.listing, report)
	h.busy = h.busy || slices.ContainsFunc(run.Included, func(key []byte) bool {
		return !bytes.Equal(key, c.Anchor) && !slices.ContainsFunc(c.Inputs().Keys, func(own []byte) bool { return bytes.Equal(own, key) })
	})
	switch _, strayed := run.Use(); {
	case d.Confine && slices.ContainsFunc(report.Commands, isSelect):
		w.failure = []byte(otherDatabaseText)
	case strayed:
		c.noteStray(run)
		w.stray = run
	case d.Rehearsal == scripts.ToEnd:
		if c.shape.rehearsals--; report.Partial || h.slow {
			c.shape.rehearsals -= costlyRehearsal - 1
		}
		if isSample {
			l.r.affinities.Finish(run, !report.Partial || mode == scripts.Check)
		}
	}
}

func isSelect(args [][]byte) bool { return string(args[0]) == "select" }

// hasEvalRO reports whether servers of a version can run a script without letting it write.
func hasEvalRO(version string) bool {
	return !strings.HasPrefix(version, "5.") && !strings.HasPrefix(version, "6.")
}
