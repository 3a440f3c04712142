package router

import (
	"bytes"
	"fmt"
	"strings"

	"codis/router/affinity"
	"codis/router/command"
	"codis/router/internal/scripts"
	"codis/router/resp"
)

// A script that uses undeclared keys gets no error, but reads and writes them on the wrong server. With colocate auto, a call that is
// due for a sample is therefore first rehearsed without its writes, and waits for the rule that this reveals (COMMANDS K3).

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
	schedule := sa.scheduleOf(r, r.Args[1])
	if !sa.due(r, schedule) || !sa.affords(schedule) || schedule.slow || r.DB != b.key.db() || !hasEvalRO(l.table.Version) {
		return true, false
	}
	text := sa.textOf(r)
	if text == nil || len(l.current)+len(s.txn.frames())+len(text)+probeMargin > s.probeLimit() {
		return true, false
	}
	step := fmt.Sprintf("rehearse %s %p", r.Script().Name, l.table.Placement)
	if s.hasDone(step) {
		return true, false
	}
	probe := scripts.NewRehearsal(text, l.r.commands.Catalog())
	run, finish := affinity.NewScriptRun(l.table.Placement, r), sa.finisher(s, r.Cmd)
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

// hasEvalRO reports whether servers of a version can run a script without letting it write.
func hasEvalRO(version string) bool {
	return !strings.HasPrefix(version, "5.") && !strings.HasPrefix(version, "6.")
}

// finisher returns the function that records a sample of a session's script, or asks for a rule if the script has left its slot. It
// must be called on the loop.
func (sa *scriptSampler) finisher(s *session, cmd *command.Command) func(run *affinity.ScriptRun, complete bool) {
	l, origin, user := sa.l, s.origin(cmd), s.login.account
	return func(run *affinity.ScriptRun, complete bool) {
		use, strayed := run.Use()
		if !strayed {
			l.r.affinities.Finish(run, complete)
			return
		}
		if l.r.automatic() {
			l.colocator.detect(affinity.NewDemand(use, origin), use)
		} else {
			l.r.affinities.ObserveWithin(use, user)
		}
		l.r.affinities.Ran(affinity.Script{Name: use.Script, DB: use.Keys[0].DB}, true)
	}
}
