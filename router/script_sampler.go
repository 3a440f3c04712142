package router

import (
	"bytes"
	"hash/maphash"
	"regexp"
	"slices"
	"time"

	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/command"
	"codis/router/internal/scripts"
	"codis/router/resp"
)

// A sampled script runs inside a scripts.Probe, and a sampled function under MONITOR (COMMANDS N5). Other calls are sent
// unchanged.
const (
	// A loop samples the first calls of each script, and then one per sampleInterval.
	firstSamples   = 16
	sampleInterval = int64(time.Second)
	// Sampling is rate-limited per loop to one sample per sampleCost, with bursts of up to sampleBurst.
	sampleCost        = int64(100 * time.Millisecond)
	sampleBurst       = 500
	maxSampledScripts = 4096
	// maxProbeBytes bounds the copy of a call, which is outside the memory budget.
	maxProbeBytes = 16 << 20
	// probeMargin is how many bytes a probe may exceed largeRequest by and still use a shared connection.
	probeMargin = 32 << 10
	// maxCachedProbeBytes bounds the size of a loop's cached probes.
	maxCachedProbeBytes = 1 << 20
)

var (
	sampleSeed    = maphash.MakeSeed()
	selectCommand = regexp.MustCompile(`(?i)["']select["']`)
)

// scriptSampler detects scripts that access keys outside their slots (script-keys warn).
type scriptSampler struct {
	l         *loop
	schedules map[uint64]*sampleSchedule
	// paidUntil is when the sampling rate limiter will be fully refilled.
	paidUntil int64
	// probes caches the probes that were built from the current command catalog. probeBytes is their total size.
	probes     map[probeKey]*scripts.Probe
	probeBytes int
	catalog    *command.Catalog
	// suspects holds the number of calls that are still to be rehearsed regardless of the schedule, by scriptID.
	suspects map[uint64]int
	// libraries is valid until librariesUntil.
	libraries      scripts.Libraries
	librariesUntil int64
}

type probeKey struct {
	sha      string
	compiled scripts.Compiled
}

type sampleSchedule struct {
	taken int
	next  int64
	// confined is the result of scripts.IsConfined, once inspected is set.
	confined, inspected bool
	// selects is set if the script mentions SELECT, its only way to reach keys outside a database rule.
	selects bool
	// loops is set if the text has a loop.
	loops bool
	// compiled is the server's reply to Probe.CompileRequest.
	compiled scripts.Compiled
	// quickBytes is the size of the largest call of a function that was quick, or -1 after a slow one.
	quickBytes int
	// slow is set after a slow rehearsal.
	slow bool
}

// start returns the rewrite that samples a script call, or nil if it is sent unchanged. If ready is false, the session is paused.
func (sa *scriptSampler) start(s *session, b *backend, r *affinity.Request) (_ *rewrite, ready bool) {
	l := sa.l
	if !l.table.Limits.SampleScripts {
		return nil, true
	}
	schedule := sa.scheduleOf(r, r.Args[1])
	switch {
	case !sa.clearOfMonitors(s, r, schedule):
		return nil, false
	case !sa.due(r, schedule):
		return nil, true
	case !sa.affords(schedule):
		return sa.skip(r, schedule), true
	case r.Cmd.Flags.Has(command.FlagScriptText), r.Cmd.Flags.Has(command.FlagScript):
		return sa.probe(s, b, r, schedule)
	}
	return sa.monitor(s, b.srv, r, schedule)
}

// due reports whether a call should be sampled.
func (sa *scriptSampler) due(r *affinity.Request, schedule *sampleSchedule) bool {
	return sa.l.now >= schedule.next && !sa.placesAll(r, schedule)
}

// placesAll reports whether a call is known to stay in its slot.
func (sa *scriptSampler) placesAll(r *affinity.Request, schedule *sampleSchedule) bool {
	_, whole := sa.l.table.Placement.DatabaseSlot(r.DB)
	return sa.isConfined(r, schedule) || whole && !schedule.selects
}

// scriptID identifies the script or function of a call, in its database.
func scriptID(r *affinity.Request) uint64 { return maphash.Bytes(sampleSeed, r.Args[1]) + uint64(r.DB) }

// scheduleOf returns a call's sampling schedule. Calls are scheduled separately by argument count, which often selects a branch of
// the script, and by whether an argument has a hash tag, since a key built from it has a different slot. For the same reason, they are
// scheduled by the rule of their first key.
func (sa *scriptSampler) scheduleOf(r *affinity.Request, script []byte) *sampleSchedule {
	id := maphash.Bytes(sampleSeed, script) + uint64(r.DB<<8+min(len(r.Args), 32))
	if r.Cmd.RunsScript() && slices.ContainsFunc(r.Args[3+len(r.Keys):], looksTagged) {
		id = ^id
	}
	if p := sa.l.table.Placement; p != nil && len(r.Keys) > 0 {
		if _, rule := p.Locate(r.DB, r.Args[r.Keys[0]]); rule != nil {
			id += uint64(1+rule.Slot) << 32
		}
	}
	if sa.schedules[id] == nil {
		if sa.schedules == nil || len(sa.schedules) >= maxSampledScripts {
			sa.schedules, sa.suspects = map[uint64]*sampleSchedule{}, map[uint64]int{}
		}
		sa.schedules[id] = new(sampleSchedule)
	}
	return sa.schedules[id]
}

// isConfined reports whether a script is known to use only its declared keys.
func (sa *scriptSampler) isConfined(r *affinity.Request, schedule *sampleSchedule) bool {
	if !schedule.inspected {
		text := sa.textOf(r)
		schedule.confined, schedule.inspected = text != nil && scripts.IsConfined(text), true
		schedule.selects, schedule.loops = selectCommand.Match(text), luaLoop.Match(text)
	}
	return schedule.confined
}

// textOf returns the script of a call, or nil for a function or an unknown script.
func (sa *scriptSampler) textOf(r *affinity.Request) []byte {
	switch {
	case r.Cmd.Flags.Has(command.FlagScriptText):
		return r.Args[1]
	case r.Cmd.Flags.Has(command.FlagScript):
		return sa.l.r.scripts.Text(string(r.Args[1]))
	}
	return nil
}

// mayWriteAnyKey reports whether a call could change a hot key outside its slot.
func (sa *scriptSampler) mayWriteAnyKey(r *affinity.Request) bool {
	return !r.Cmd.Flags.Has(command.FlagReadonly) && !sa.l.table.Limits.ConfineScripts && (sa.l.hot == nil || !sa.isConfined(r, sa.scheduleOf(r, r.Args[1])))
}

// looksTagged reports whether an argument has a hash tag, is short and is not JSON.
func looksTagged(arg []byte) bool {
	return len(arg) <= 256 && len(topology.HashTag(arg)) < len(arg) && bytes.IndexByte(arg, '"') < 0
}

func (sa *scriptSampler) affords(schedule *sampleSchedule) bool {
	burst := int64(sampleBurst)
	if schedule.taken > 0 {
		burst /= 2 // reserve half of the burst for scripts not yet sampled
	}
	return sa.paidUntil <= sa.l.now+burst*sampleCost
}

func (sa *scriptSampler) pay(schedule *sampleSchedule) {
	sa.paidUntil = max(sa.paidUntil, sa.l.now) + sampleCost
	if schedule.taken++; schedule.taken >= firstSamples {
		schedule.next = sa.l.now + sampleInterval
	}
}

// skip returns a rewrite that only records that the script has run unchecked.
func (sa *scriptSampler) skip(r *affinity.Request, schedule *sampleSchedule) *rewrite {
	if schedule.taken > 0 {
		schedule.next = sa.l.now + sampleCost
	}
	script := r.Script()
	return &rewrite{finish: func(reply []byte) []byte {
		if !wasRejected(reply) {
			sa.l.r.affinities.Ran(script, false)
		}
		return reply
	}}
}

// probeOf returns a script's probe, from the cache if possible.
func (sa *scriptSampler) probeOf(key probeKey, text []byte) *scripts.Probe {
	known := sa.l.r.commands.Catalog()
	if probe := sa.probes[key]; probe != nil && known == sa.catalog {
		return probe
	}
	var probe *scripts.Probe
	if key.compiled == rehearsed {
		probe = scripts.NewRehearsal(text, known)
	} else {
		probe = scripts.NewProbe(text, key.compiled, known)
	}
	if sa.probeBytes += probe.Size(); sa.probes == nil || known != sa.catalog || sa.probeBytes > maxCachedProbeBytes {
		sa.probes, sa.probeBytes, sa.catalog = map[probeKey]*scripts.Probe{}, probe.Size(), known
	}
	if probe.Size() <= maxCachedProbeBytes {
		sa.probes[key] = probe
	}
	return probe
}

// probeLimit returns the maximum size of a probe on the session's current connection.
func (s *session) probeLimit() int {
	if s.path.large {
		return maxProbeBytes
	}
	return largeRequest + probeMargin
}

// probe samples EVAL or EVALSHA.
func (sa *scriptSampler) probe(s *session, b *backend, r *affinity.Request, schedule *sampleSchedule) (_ *rewrite, ready bool) {
	l, text, limit := sa.l, sa.textOf(r), s.probeLimit()
	if text == nil || 2*len(text) > limit || len(l.current)+len(s.txn.frames()) > maxProbeBytes {
		return sa.skip(r, schedule), true
	}
	script := r.Script()
	probe := sa.probeOf(probeKey{script.Name, schedule.compiled}, text)
	if step := "compile " + script.Name; schedule.compiled == "" && !s.hasDone(step) {
		resume := s.awaitStep(step)
		b.request(probe.CompileRequest(), func(reply []byte) {
			if !resp.IsError(reply) {
				schedule.compiled = scripts.Compiled(reply)
			}
			resume()
		}).setup = true
		return nil, false
	}
	if schedule.compiled == scripts.SyntaxError {
		schedule.next = l.now + sampleInterval
		return nil, true
	}
	run := affinity.NewScriptRun(l.table.Placement, r)
	load, frame := probe.Request(r.Args, run.RulePrefix())
	if sa.pay(schedule); schedule.compiled != scripts.Compiles && schedule.compiled != scripts.CompilesOnValkey || len(frame) > limit {
		return sa.skip(r, schedule), true
	}
	if schedule.taken > 1 { // cache the script as EVAL would; skip the first call, since it may be a one-off and loaded scripts are never evicted
		l.scripts.ensureLoaded(b, []byte(script.Name))
	}
	null, finish := s.protocol.AppendAs(nil, resp.AppendNull(nil)), sa.finisher(s, r)
	return &rewrite{load, frame, func(reply []byte) []byte {
		reply, report := probe.Unwrap(reply, null)
		if report != nil {
			run.AccessAll(sa.catalog, report.Commands)
			finish(run, !report.Partial)
		} else if !wasRejected(reply) {
			l.r.affinities.Ran(script, false)
		}
		return reply
	}}, true
}

// wasRejected reports whether a reply shows that the server did not start a script.
func wasRejected(reply []byte) bool {
	return resp.IsError(reply) && !ranScript.Match(reply) && (isTransient(reply) || rejection.Match(reply))
}

var (
	ranScript = regexp.MustCompile(`user_(script|function)`)
	rejection = regexp.MustCompile(`^-(NOSCRIPT|NOPERM|OOM|READONLY|EXECABORT|ERR (Function not found|Can not|Unexpected|Invalid|Unknown|unknown|Could not find))`)
)
