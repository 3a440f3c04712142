package router

import (
	"bytes"
	"errors"
	"fmt"
	"hash/maphash"
	"slices"
	"strings"
	"time"

	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/command"
	"codis/router/internal/scripts"
	"codis/router/resp"
)

// A call that may use undeclared keys is first rehearsed without its writes, and waits for the rule that this reveals (COMMANDS U3). The
// rehearsal of a script without declared keys also shows where it must run.

const (
	// suspectCalls is the number of calls that are rehearsed after a script has left its slot, since other arguments may need other rules.
	suspectCalls = 1000
	// maxRehearsals bounds the rehearsals of one call under one placement. Each can find another anchor.
	maxRehearsals = 4
	// slowCall is the duration from which a rehearsal counts as slow.
	slowCall = int64(250 * time.Millisecond)
	// The backoff between slow rehearsals grows tenfold within these bounds.
	minRehearsalBackoff = int64(10 * time.Second)
	maxRehearsalBackoff = int64(24 * time.Hour)
	// librariesLifetime is how long the code of functions is cached.
	librariesLifetime = int64(time.Second)
	// rehearsed stands for the variant of a probe that NewRehearsal returns.
	rehearsed scripts.Compiled = "rehearsal"
)

// suspect is what a loop knows about a script whose keys are not all declared.
type suspect struct {
	// calls is the number of calls that are still to be rehearsed regardless of the schedule.
	calls int
	// strayed is set if the script has left its slot, and lists if it has run a command such as KEYS.
	strayed, lists bool
	// anchor is the first key that the last call without declared keys has used.
	anchor []byte
}

// rehearsal is what is known about one call of the request that a session is dispatching.
type rehearsal struct {
	// placement is that of the last rehearsals, and count their number.
	placement *topology.Placement
	count     int
	// done is set if the last rehearsal has run on the call's server.
	done   bool
	anchor []byte
	// lists is set if the call has enumerated keys within its scope, and keys holds those that it has named.
	lists bool
	keys  [][]byte
	// stray, if not nil, handles a call that has left its scope. It returns the client's error, if there will be no rule.
	stray func() error
	// failure, if not nil, is the reply to the call.
	failure []byte
}

// rehearsalBackoff suspends the rehearsals of a slow script, because they double the time for which it blocks its server. The first slow
// rehearsal suspends nothing, since the server may have stalled for another reason.
type rehearsalBackoff struct {
	// until is when rehearsals resume, and next is the length of the next suspension.
	until, next int64
}

// observe records a rehearsal that has returned, and reports whether it was slow. Concurrent slow rehearsals count as one.
func (b *rehearsalBackoff) observe(sent, now int64) (slow bool) {
	if now-sent < slowCall {
		*b = rehearsalBackoff{}
		return false
	}
	if sent >= b.until {
		b.until, b.next = now+b.next, min(max(10*b.next, minRehearsalBackoff), maxRehearsalBackoff)
	}
	return true
}

// callID identifies the calls with the same arguments.
func callID(r *affinity.Request) uint64 {
	id := uint64(r.DB)
	for _, arg := range r.Args {
		id = id*31 + maphash.Bytes(sampleSeed, arg)
	}
	return id
}

func (sa *scriptSampler) suspectOf(id uint64) *suspect {
	if sa.suspects[id] == nil {
		if sa.suspects == nil || len(sa.suspects) >= maxSampledScripts {
			sa.suspects = map[uint64]*suspect{}
		}
		sa.suspects[id] = new(suspect)
	}
	return sa.suspects[id]
}

// routesByAnchor reports whether a script without declared keys runs where its first key is, at least once there are several groups.
func (sa *scriptSampler) routesByAnchor() bool {
	limits := &sa.l.table.Limits
	return limits.CheckScripts || limits.SampleScripts && limits.AutoRules
}

// anchorOf returns the Anchor of a call without keys, or nil. A guess from an earlier call must not tie a transaction to other keys.
func (sa *scriptSampler) anchorOf(s *session, r *affinity.Request) []byte {
	if !sa.routesByAnchor() || sa.l.table.OneGroup && !sa.l.checksScripts() {
		return nil
	}
	if len(s.rehearsals) > 0 {
		if own := s.rehearsals[callID(r)]; own != nil && own.anchor != nil {
			return own.anchor
		}
	}
	if known := sa.suspects[scriptID(r)]; known != nil && (!s.txn.active() || !hasEvalRO(sa.l.table.Version)) {
		return known.anchor
	}
	return nil
}

// newRun starts tracking a sampled or rehearsed call.
func (sa *scriptSampler) newRun(r *affinity.Request) *affinity.ScriptRun {
	run := affinity.NewScriptRun(sa.l.table.Placement, r)
	if len(r.Keys) == 0 && sa.routesByAnchor() {
		run.AdoptFirstKey()
	}
	return run
}

// needsRehearsal reports whether a call that is not known to stay in its slot should be rehearsed.
func (sa *scriptSampler) needsRehearsal(r *affinity.Request, schedule *sampleSchedule) bool {
	l := sa.l
	isSample := l.now >= schedule.next && sa.affords(schedule)
	// No call waits for a rule in this mode, so rehearse only to sample a function, which cannot be wrapped in a probe.
	if !l.checksScripts() && (l.table.OneGroup || !l.r.automatic()) {
		return isSample && isFunction(r)
	}
	known := sa.suspects[scriptID(r)]
	awaitsFirstResult := schedule.taken > 0 && !schedule.rehearsed // a burst can use up the first samples before any has returned
	switch {
	case isSample, awaitsFirstResult, len(r.Keys) == 0:
		return true
	case known == nil:
		return false
	case known.calls > 0, known.lists && isFunction(r):
		return true
	}
	_, rule := l.table.Placement.Locate(r.DB, r.Args[r.Keys[0]])
	return known.strayed && rule == nil && l.checksScripts()
}

// rehearse returns ready once a script call may run. Otherwise the caller must stop and return taken as its result.
func (sa *scriptSampler) rehearse(s *session, b *backend, cmd *command.Command, r *affinity.Request) (ready, taken bool) {
	l := sa.l
	if !l.table.Limits.SampleScripts {
		return true, false
	}
	schedule := sa.scheduleOf(r, r.Args[1])
	if sa.placesAll(r, schedule) {
		return true, false
	}
	var own *rehearsal
	if len(s.rehearsals) > 0 {
		own = s.rehearsals[callID(r)]
	}
	if own != nil && own.failure != nil {
		s.respond(cmd, own.failure)
		return false, true
	}
	current := own != nil && own.placement == l.table.Placement
	var err error
	if current && own.stray != nil {
		err = own.stray()
	}
	if call := l.colocator.callOf(r); err == nil && call != nil {
		if err = l.colocator.wait(s, call); err == nil {
			return false, false
		}
	}
	if err != nil && (l.checksScripts() || errors.Is(err, errRulePending)) {
		s.fail(cmd, err)
		return false, true
	}
	finished := current && (own.done || own.count >= maxRehearsals)
	possible := l.now >= schedule.backoff.until && r.DB == b.key.db() && hasEvalRO(l.table.Version)
	if finished || own == nil && !sa.needsRehearsal(r, schedule) || !possible {
		return true, false
	}
	text, ready := sa.sourceOf(s, b, r)
	if text == nil || len(l.current)+len(s.txn.frames())+len(text)+probeMargin > s.probeLimit() {
		return ready, false
	}
	if schedule.copies, schedule.raises = !scripts.MayCopyAway(text), !bytes.Contains(text, []byte("pcall")); !current {
		if own = (&rehearsal{placement: l.table.Placement, anchor: r.Anchor}); s.rehearsals == nil {
			s.rehearsals = map[uint64]*rehearsal{}
		}
		s.rehearsals[callID(r)] = own
	}
	sa.sendRehearsal(s, b, r, sa.probeOf(probeKey{sha: scripts.SHA(text), compiled: rehearsed}, text), own)
	return false, false
}

// sendRehearsal pauses the session while a call is rehearsed, and stores the result in own.
func (sa *scriptSampler) sendRehearsal(s *session, b *backend, r *affinity.Request, probe *scripts.Probe, own *rehearsal) {
	l, id, schedule := sa.l, scriptID(r), sa.scheduleOf(r, r.Args[1])
	if known := sa.suspects[id]; known != nil && known.calls > 0 {
		known.calls--
	}
	isSample := isFunction(r) || l.checksScripts() // otherwise the call itself is sampled
	if isSample && l.now >= schedule.next && sa.affords(schedule) {
		sa.pay(schedule)
	}
	run, finish, routes := sa.newRun(r), sa.finisher(s, r), !l.table.OneGroup || l.checksScripts()
	resume, sent := s.awaitStep("rehearsal"), l.now
	confined := sa.needsACL(r, schedule)
	own.count++
	b.request(probe.Request(r.Args, []byte(run.RulePrefix())), func(reply []byte) {
		defer resume()
		own.done, schedule.rehearsed = true, true
		slow := schedule.backoff.observe(sent, l.now)
		reply, report := probe.Unwrap(reply, nil)
		if report == nil {
			if slow && resp.IsError(reply) { // it was killed or has timed out, and would block the server again
				own.failure = bytes.Clone(reply)
			}
			return
		}
		if confined && slices.ContainsFunc(report.Commands, schedule.changesDatabase) {
			own.failure = []byte(otherDatabaseText)
			return
		}
		run.Included = [][]byte{}
		run.AccessAll(l.r.commands.Catalog(), report.Commands)
		if own.keys = run.Included; run.Lists() {
			own.lists, sa.suspectOf(id).lists = true, true
		}
		if anchor := run.Anchor(); routes && anchor != nil && !bytes.Equal(anchor, own.anchor) { // it may have read from the wrong server
			own.done, own.anchor, sa.suspectOf(id).anchor = false, anchor, anchor
			return
		}
		if _, strayed := run.Use(); strayed {
			own.stray = func() error { return finish(run, true) }
			sa.suspectOf(id).calls = suspectCalls // other calls may arrive before this session resumes
		} else if isSample {
			_ = finish(run, !report.Partial && !scripts.RehearsalEnded(reply))
		}
	}).setup = true
}

// sourceOf returns the script that a call runs, or nil if it is unknown. If ready is false, the session is paused.
func (sa *scriptSampler) sourceOf(s *session, b *backend, r *affinity.Request) (text []byte, ready bool) {
	const step = "FUNCTION LIST"
	switch {
	case !isFunction(r):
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

// finisher returns the function that records a sample of a session's script, or asks for a rule if the script has left its slot. That
// function must be called on the loop, and returns the error that explains why there will be no rule.
func (sa *scriptSampler) finisher(s *session, r *affinity.Request) func(run *affinity.ScriptRun, complete bool) error {
	return sa.finisherOf(s, r.Cmd, scriptID(r))
}

func (sa *scriptSampler) finisherOf(s *session, cmd *command.Command, id uint64) func(run *affinity.ScriptRun, complete bool) error {
	l, origin, user := sa.l, s.origin(cmd), s.login.account
	return func(run *affinity.ScriptRun, complete bool) error {
		use, strayed := run.Use()
		if anchor := run.Anchor(); anchor != nil {
			sa.suspectOf(id).anchor = anchor
		}
		if !strayed {
			l.r.affinities.Finish(run, complete)
			return nil
		}
		l.r.affinities.Ran(affinity.Script{Name: use.Script, DB: use.Keys[0].DB}, true)
		known, refusal := sa.suspectOf(id), strayError(use)
		known.strayed, known.calls = true, 0
		if !l.r.automatic() {
			l.r.affinities.ObserveWithin(use, user)
			return l.locator.advise(use, refusal)
		}
		d := affinity.NewDemand(use, origin)
		switch _, reason := l.colocator.request(d, use); {
		case reason == nil, errors.Is(reason, affinity.ErrPlaced): // in the second case, it has got its rule meanwhile
			known.calls = suspectCalls
			return nil
		case errors.Is(reason, errRulePending):
			return reason
		default:
			return l.colocator.explain(refusal, use, d, reason)
		}
	}
}

// strayError returns the error for a script that has left its scope with the last of its keys.
func strayError(use affinity.Use) error {
	what := "the whole database"
	switch key := use.Keys[len(use.Keys)-1]; {
	case key.Prefix && len(key.Name) > 0:
		what = fmt.Sprintf("the keys that start with %.64q", key.Name)
	case key.Name != nil && !key.Prefix:
		what = fmt.Sprintf("the undeclared key %.64q", key.Name)
	}
	return fmt.Errorf("CROSSSLOT the script uses %s outside its slot: use a common hash tag", what)
}
