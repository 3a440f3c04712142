package router

import (
	"bytes"
	"fmt"
	"strings"
	"time"

	"codis/router/affinity"
	"codis/router/command"
	"codis/router/internal/scripts"
	"codis/router/resp"
)

// A script that uses undeclared keys gets no error, but reads and writes them on the wrong server. With colocate auto, a call that is
// due for a sample is therefore first rehearsed without its writes, and waits for the rule that this reveals (COMMANDS K3).

const (
	// suspectCalls is the number of calls that are rehearsed after a script has left its slot, since other arguments may need other rules.
	suspectCalls = 1000
	// librariesLifetime is how long the code of functions is cached.
	librariesLifetime = int64(time.Second)
	// rehearsed stands for the variant of a probe that NewRehearsal returns.
	rehearsed scripts.Compiled = "rehearsal"
)

// rehearse returns ready once a script call may run. Otherwise the caller must stop and return taken as its result.
func (sa *scriptSampler) rehearse(s *session, b *backend, cmd *command.Command, r *affinity.Request) (ready, taken bool) {
	l := sa.l
	if failure := s.rehearsalFailure; failure != nil {
		s.rehearsalFailure = nil
		s.respond(cmd, failure)
		return false, true
	}
	if !l.table.Limits.SampleScripts || l.table.OneGroup || !l.r.automatic() {
		return true, false
	}
	if l.colocator.call != nil && l.colocator.pending(r.Script().Name) {
		err := l.colocator.wait(s)
		if err != nil {
			s.fail(cmd, err)
		}
		return false, err != nil
	}
	schedule, id := sa.scheduleOf(r, r.Args[1]), scriptID(r)
	if sa.suspects[id] == 0 && (!sa.due(r, schedule) || !sa.affords(schedule)) || sa.placesAll(r, schedule) ||
		schedule.slow || r.DB != b.key.db() || !hasEvalRO(l.table.Version) {
		return true, false
	}
	text, ready := sa.sourceOf(s, b, r)
	if text == nil || len(l.current)+len(s.txn.frames())+len(text)+probeMargin > s.probeLimit() {
		return ready, false
	}
	step := fmt.Sprintf("rehearse %s %p", r.Script().Name, l.table.Placement)
	if s.hasDone(step) {
		return true, false
	}
	if sa.suspects[id]--; sa.suspects[id] <= 0 {
		delete(sa.suspects, id)
	}
	probe := sa.probeOf(probeKey{scripts.SHA(text), rehearsed}, text)
	run, finish := affinity.NewScriptRun(l.table.Placement, r), sa.finisher(s, r)
	resume, sent := s.awaitStep(step), l.now
	_, frame := probe.Request(r.Args, run.RulePrefix())
	b.request(frame, func(reply []byte) {
		defer resume()
		schedule.slow = l.now-sent >= slowCall
		if reply, report := probe.Unwrap(reply, nil); report != nil {
			run.AccessAll(l.r.commands.Catalog(), report.Commands)
		} else if schedule.slow && resp.IsError(reply) { // it was killed or has timed out, and would block the server again
			s.rehearsalFailure = bytes.Clone(reply)
		}
		if _, strayed := run.Use(); strayed {
			finish(run, true)
		}
	}).setup = true
	return false, false
}

// sourceOf returns the script that a call runs, or nil if it is unknown. If ready is false, the session is paused.
func (sa *scriptSampler) sourceOf(s *session, b *backend, r *affinity.Request) (text []byte, ready bool) {
	const step = "FUNCTION LIST"
	switch {
	case r.Cmd.Flags&(command.FlagScript|command.FlagScriptText) != 0:
		return sa.textOf(r), true
	case s.hasDone(step) || sa.l.now < sa.librariesUntil && sa.libraries[string(r.Args[1])] != nil:
		return sa.libraries.Script(string(r.Args[1])), true
	}
	resume := s.awaitStep(step)
	b.request(resp.AppendCommandStrings(nil, "FUNCTION", "LIST", "WITHCODE"), func(reply []byte) {
		sa.libraries, sa.librariesUntil = scripts.ParseLibraries(reply), sa.l.now+librariesLifetime
		resume()
	}).setup = true
	return nil, false
}

// hasEvalRO reports whether servers of a version can run a script without letting it write.
func hasEvalRO(version string) bool {
	return !strings.HasPrefix(version, "5.") && !strings.HasPrefix(version, "6.")
}

// finisher returns the function that records a sample of a session's script, or asks for a rule if the script has left its slot. It
// must be called on the loop.
func (sa *scriptSampler) finisher(s *session, r *affinity.Request) func(run *affinity.ScriptRun, complete bool) {
	l, id, origin, user := sa.l, scriptID(r), s.origin(r.Cmd), s.login.account
	return func(run *affinity.ScriptRun, complete bool) {
		use, strayed := run.Use()
		if !strayed {
			l.r.affinities.Finish(run, complete)
			return
		}
		switch {
		case !l.r.automatic():
			l.r.affinities.ObserveWithin(use, user)
		case l.colocator.detect(affinity.NewDemand(use, origin), use):
			sa.suspects[id] = suspectCalls
		default:
			delete(sa.suspects, id)
		}
		l.r.affinities.Ran(affinity.Script{Name: use.Script, DB: use.Keys[0].DB}, true)
	}
}
