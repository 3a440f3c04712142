package scripts

import "codis/router/internal/analysis"

// Mode is the effective value of the setting script-keys.
type Mode uint8

const (
	Allow Mode = iota
	// Watch only records undeclared keys. It is warn without automatic rules, and both warn and check while one group has all keys.
	Watch
	// Warn also lets a call wait for the rule that a rehearsal reveals.
	Warn
	Check
	Deny
)

// Situation is everything that determines how a call runs.
type Situation struct {
	Mode  Mode
	Reach analysis.Reach
	// Writes is set if the call may change anything.
	Writes bool
	// Function is set for FCALL, and Outdated if the server may have another version of it than the analyzed one.
	Function, Outdated bool
	// Wrappable is set if the code can run inside a Wrapper, and Stateful if only as a rehearsal.
	Wrappable, Stateful bool
	// Unrouted is set if the call has no declared keys, and the analysis does not show its first key.
	Unrouted bool
	// Tracked is set if the client may cache the reply.
	Tracked bool
	// PubSub is set if the code may run PUBSUB, whose reply is wrong even with one group.
	PubSub bool

	// The remaining fields come from earlier calls. They never affect whether a call is checked.

	// Unexplored is set until several rehearsals have found nothing new.
	Unexplored bool
	// Lists is set if the script has run KEYS or SCAN.
	Lists bool
	// Strays is set if the script has left its slot, and no rule covers all keys of that kind.
	Strays bool
	// Idle is set if no rehearsal has seen an undeclared key, as when a queue was always empty.
	Idle bool
	// Slow is set if a rehearsal has blocked the server for long.
	Slow bool
	// Due is set if the sampling schedule selects this call, and Throttled while the loop has used up its samples and rehearsals.
	Due, Throttled bool
}

// Rehearsal says how far a call is run without its writes, in a request of its own.
type Rehearsal uint8

const (
	NoRehearsal Rehearsal = iota
	ToFirstKey
	ToEnd
)

// Decision says how a call runs. The zero value forwards it unchanged.
type Decision struct {
	Rehearsal Rehearsal
	// Fence stops the script before a command that leaves its scope.
	Fence bool
	// DryRun first runs the script without its writes, atomically with the real run, so that the fence stops it before any write.
	DryRun bool
	// Confine restricts the call to its scope by the server's ACL.
	Confine bool
	// Sample reports the keys outside the scope. Unchecked records that a sample was due, but impossible.
	Sample, Unchecked bool
	// Track reports all keys that were read. Invalidate flushes the client's cache instead.
	Track, Invalidate bool
	// Guard wraps the call even if nothing else does, so that its PUBSUB fails.
	Guard bool
}

// Wraps reports whether the call itself runs inside a Wrapper.
func (d Decision) Wraps() bool { return d.Fence || d.Sample || d.Track || d.Guard }

// Decide returns how a call runs.
func Decide(s Situation) (d Decision) {
	wraps := s.Wrappable && !s.Stateful
	d.Guard = wraps && s.PubSub && s.Mode == Watch
	if s.Tracked && (s.Reach != analysis.Declared || s.Outdated) {
		d.Track, d.Invalidate = wraps, !wraps
	}
	switch proven := s.Reach <= analysis.Inside; {
	case s.Mode == Deny:
		d.Confine = s.Reach != analysis.Declared || s.Function
		return d
	case s.Mode == Allow, proven && (s.Mode != Check || !s.Outdated):
		return d
	case proven:
		d.Fence, d.Confine = wraps, !wraps
		return d
	}
	rehearses, explores := false, s.Unexplored && (!s.Throttled || s.Strays)
	if s.Mode == Check {
		risky := s.Writes && (s.Strays || !s.Slow && (s.Reach == analysis.Outside || s.Unexplored || s.Idle && s.Due))
		d.Fence, d.DryRun, d.Confine = wraps, wraps && risky, !wraps
		rehearses = explores || s.Lists || risky && !wraps
	} else {
		d.Sample = s.Due && !s.Throttled && wraps && !s.Function // the sample of a function is its rehearsal
		d.Unchecked = s.Due && !d.Sample
		rehearses = !s.Slow && s.Due && !s.Throttled && (s.Function || s.Mode == Warn) || s.Mode == Warn && explores
	}
	switch {
	case !s.Wrappable:
	case rehearses:
		d.Rehearsal = ToEnd
	case s.Unrouted && s.Mode != Watch:
		d.Rehearsal = ToFirstKey
	}
	return d
}
