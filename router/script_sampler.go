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

// A sampled script runs inside a scripts.Probe, and a sampled function is rehearsed (COMMANDS N5).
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
	maxCachedProbeBytes = 8 << 20
)

var sampleSeed = maphash.MakeSeed()

// scriptSampler detects scripts that access keys outside their slots (script-keys warn and check).
type scriptSampler struct {
	l         *loop
	schedules map[uint64]*sampleSchedule
	// paidUntil is when the sampling rate limiter will be fully refilled.
	paidUntil int64
	// probes caches the probes that were built from the current command catalog. probeBytes is their total size.
	probes     map[probeKey]*scripts.Probe
	probeBytes int
	catalog    *command.Catalog
	// suspects holds the scripts that have left their slot, or have no declared keys, by scriptID.
	suspects map[uint64]*suspect
	// scope is scratch space.
	scope topology.Scope
	// libraries is valid until librariesUntil.
	libraries      scripts.Libraries
	librariesUntil int64
}

type probeKey struct {
	sha      string
	compiled scripts.Compiled
	fence    bool
}

type sampleSchedule struct {
	taken int
	next  int64
	// sha is the script's digest once its text has been inspected, which sets the next three fields.
	sha string
	// confined is the result of scripts.IsConfined, escapes that of scripts.Escapes, and leaves that of scripts.LeavesDatabase.
	confined, escapes, leaves bool
	// compiled is the server's reply to Probe.CompileRequest.
	compiled scripts.Compiled
	// rehearsed is set once a rehearsal has returned.
	rehearsed bool
	backoff   rehearsalBackoff
	// copies is set once a rehearsal has shown that the script's COPY stays in its database.
	copies bool
	// raises is set after a rehearsal of a script that has no pcall, and so cannot hide an ACL denial.
	raises bool
}

// start returns the rewrite that samples a script call, or nil if it is sent unchanged. If ready is false, the session is paused.
func (sa *scriptSampler) start(s *session, b *backend, r *affinity.Request) (_ *rewrite, ready bool) {
	if !sa.l.table.Limits.SampleScripts {
		return nil, true
	}
	switch schedule := sa.scheduleOf(r, r.Args[1]); {
	case !sa.due(r, schedule):
		return nil, true
	case !sa.affords(schedule):
		if schedule.taken > 0 {
			schedule.next = sa.l.now + sampleCost
		}
		fallthrough
	case isFunction(r):
		return sa.skip(r), true
	default:
		return sa.probe(s, b, r, schedule)
	}
}

// isFunction reports whether a script call is FCALL or FCALL_RO.
func isFunction(r *affinity.Request) bool {
	return r.Cmd.Flags&(command.FlagScript|command.FlagScriptText) == 0
}

// due reports whether a call should be sampled.
func (sa *scriptSampler) due(r *affinity.Request, schedule *sampleSchedule) bool {
	return sa.l.now >= schedule.next && !sa.placesAll(r, schedule)
}

// placesAll reports whether a call is known to stay in its slot.
func (sa *scriptSampler) placesAll(r *affinity.Request, schedule *sampleSchedule) bool {
	_, whole := sa.l.table.Placement.DatabaseSlot(r.DB)
	return sa.isConfined(r, schedule) || whole && !schedule.leaves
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
			sa.schedules = map[uint64]*sampleSchedule{}
		}
		sa.schedules[id] = new(sampleSchedule)
	}
	return sa.schedules[id]
}

// isConfined reports whether a script is known to use only its declared keys.
func (sa *scriptSampler) isConfined(r *affinity.Request, schedule *sampleSchedule) bool {
	if schedule.sha != "" {
		return schedule.confined
	}
	if text := sa.textOf(r); text != nil {
		schedule.sha, schedule.confined, schedule.escapes, schedule.leaves = scripts.SHA(text), scripts.IsConfined(text), scripts.Escapes(text), scripts.LeavesDatabase(text)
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
	return !r.Cmd.Flags.Has(command.FlagReadonly) && !sa.l.table.Limits.ConfineScripts && !sa.l.checksScripts() &&
		(sa.l.hot == nil || !sa.isConfined(r, sa.scheduleOf(r, r.Args[1])))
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
func (sa *scriptSampler) skip(r *affinity.Request) *rewrite {
	script := r.Script()
	return &rewrite{finish: func(reply []byte) []byte {
		if !wasRejected(reply) {
			sa.l.r.affinities.Ran(script, false)
		}
		return reply
	}}
}

// probeOf returns a script's probe, from the cache if possible.
func (sa *scriptSampler) probeOf(key probeKey, script []byte) *scripts.Probe {
	known := sa.l.r.commands.Catalog()
	if probe := sa.probes[key]; probe != nil && known == sa.catalog {
		return probe
	}
	var probe *scripts.Probe
	switch {
	case key.compiled == rehearsed:
		probe = scripts.NewRehearsal(script, known)
	case key.fence:
		probe = scripts.NewFence(script, key.compiled, known)
	default:
		probe = scripts.NewProbe(script, key.compiled, known)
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

// wrapperOf returns the fence or the sampling probe for a call of EVAL or EVALSHA, or nil if there can be none. If ready is false, the
// session is paused.
func (sa *scriptSampler) wrapperOf(s *session, b *backend, r *affinity.Request, schedule *sampleSchedule, fence bool) (_ *scripts.Probe, ready bool) {
	text := sa.textOf(r)
	if text == nil || 2*len(text) > s.probeLimit() || len(sa.l.current)+len(s.txn.frames()) > maxProbeBytes {
		return nil, true
	}
	probe := sa.probeOf(probeKey{schedule.sha, schedule.compiled, fence}, text)
	if schedule.compiled == "" && !s.hasDone("compile "+schedule.sha) {
		resume := s.awaitStep("compile " + schedule.sha)
		b.request(probe.CompileRequest(), func(reply []byte) {
			if !resp.IsError(reply) {
				schedule.compiled = scripts.Compiled(reply)
			}
			resume()
		}).setup = true
		return nil, false
	}
	if schedule.compiled != scripts.Compiles && schedule.compiled != scripts.CompilesOnValkey {
		return nil, true
	}
	return probe, true
}

// probe samples EVAL or EVALSHA.
func (sa *scriptSampler) probe(s *session, b *backend, r *affinity.Request, schedule *sampleSchedule) (_ *rewrite, ready bool) {
	l := sa.l
	probe, ready := sa.wrapperOf(s, b, r, schedule, false)
	switch {
	case !ready:
		return nil, false
	case schedule.compiled == scripts.SyntaxError:
		schedule.next = l.now + sampleInterval
		return nil, true
	case probe == nil:
		sa.pay(schedule)
		return sa.skip(r), true
	}
	run, script := sa.newRun(r), r.Script()
	w := &rewrite{frame: probe.Request(r.Args, []byte(run.RulePrefix()))}
	if sa.pay(schedule); len(w.frame) > s.probeLimit() {
		return sa.skip(r), true
	}
	if r.Cmd.Flags.Has(command.FlagScript) {
		w.load = probe.LoadRequest()
	}
	if schedule.taken > 1 { // cache the script as EVAL would; skip the first call, since it may be a one-off and loaded scripts are never evicted
		l.scripts.ensureLoaded(b, []byte(script.Name))
	}
	null, finish := s.protocol.AppendAs(nil, resp.AppendNull(nil)), sa.finisher(s, r)
	w.finish = func(reply []byte) []byte {
		reply, report := probe.Unwrap(reply, null)
		if report != nil {
			run.AccessAll(sa.catalog, report.Commands)
			_ = finish(run, !report.Partial)
		} else if !wasRejected(reply) {
			l.r.affinities.Ran(script, false)
		}
		return reply
	}
	return w, true
}

// wasRejected reports whether a reply shows that the server did not start a script.
func wasRejected(reply []byte) bool {
	return resp.IsError(reply) && !ranScript.Match(reply) && (isTransient(reply) || rejection.Match(reply))
}

var (
	ranScript = regexp.MustCompile(`user_(script|function)`)
	rejection = regexp.MustCompile(`^-(NOSCRIPT|NOPERM|OOM|READONLY|EXECABORT|ERR (Function not found|Can not|Unexpected|Invalid|Unknown|unknown|Could not find))`)
)
