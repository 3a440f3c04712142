package router

import (
	"bytes"
	"cmp"
	"math/rand/v2"
	"strconv"
	"time"

	"codis/router/resp"
)

// This file measures how long the servers work for each session, and limits the work that one session queues ahead of the others.
//
// A reply's latency says little about that, because it includes the network, fsync and every other client's requests. So a sample of the
// requests is sent between two TIME commands.

const (
	// timedEvery is the server time that a session uses between two timed requests. Timing one costs the server about a microsecond.
	timedEvery = int64(2 * time.Millisecond)
	// minCost is the lowest server time that a request is charged, in nanoseconds. TIME has a resolution of a microsecond, so a fast request
	// can measure as 0.
	minCost = 500
	// costSamples is about the number of samples in the moving average.
	costSamples = 8

	// A session may queue requests worth fairWork of server time on a shared connection, or worth fairTrips times the round-trip time if that
	// is more. A server with only this client is then idle for at most one round trip in fairTrips. maxFairWork caps the result, in case the
	// round trip was measured while the server was busy.
	fairWork    = int64(2 * time.Millisecond)
	maxFairWork = int64(20 * time.Millisecond)
	fairTrips   = 16
	// firstDepth is the maximum number of requests that a pipeline may queue until some of them have been timed. They may be much slower than
	// the session's earlier requests.
	firstDepth = 128
	// depthValid is how long a pipeline may exceed firstDepth after one of its requests has been timed.
	depthValid = int64(100 * time.Millisecond)
)

// cost is a session's estimate of the server time that one of its requests takes.
type cost struct {
	// nanos is the moving average, or 0 before the first sample.
	nanos int64
	// wait is the number of forwarded requests until the next one is timed.
	wait int64
	// deepUntil is the time until which the session's pipeline may exceed firstDepth.
	deepUntil int64
	// commands has a bit for each command that the session has pipelined. A command whose bit is not yet set resets deepUntil.
	commands uint64
	// resumeAt is the number of pending requests at which pauseShare ends.
	resumeAt int
}

// timing is the measurement of one request, which may go to several servers.
type timing struct {
	s *session
	// backends lists the connections that have got the first TIME.
	backends []*backend
	// missing counts the replies to TIME that are outstanding.
	missing int
	// micros is the sum of the second timestamps minus the sum of the first ones.
	micros int64
	// commands is the session's cost.commands if the request was far into a pipeline, and otherwise 0.
	commands uint64
	failed   bool
}

var timeFrame = resp.AppendCommandStrings(nil, "TIME")

// dispatchTimed is like dispatch, but measures the server time of the request.
func (s *session) dispatchTimed(args [][]byte, frame []byte) (taken bool) {
	l, spent := s.l, s.used.ServerNanos
	l.timed, s.cost.wait = s, 0
	taken = s.dispatch(args, frame)
	t := l.timing
	l.timed, l.timing = nil, nil
	if s.cost.wait < 0 { // a request was forwarded, and checkShare has not asked for another sample
		s.cost.wait = s.sampleGap()
	}
	if t == nil {
		return taken
	}
	s.used.ServerNanos = max(spent, s.reported.ServerNanos) // the measurement replaces the estimate that newRequest has added
	if t.failed = !taken; s.pending > firstDepth/2 {
		t.commands = s.cost.commands
	}
	s.cost.wait *= int64(len(t.backends))
	for _, b := range t.backends {
		if b.timing = false; b.state != backendClosed {
			t.send(b, +1).attached = true
		} else {
			t.failed = true
		}
	}
	return taken
}

// sampleGap returns how many requests to leave untimed. It is random, because clients may repeat a pattern.
func (s *session) sampleGap() int64 {
	return rand.Int64N(1 + 2*min(timedEvery/max(s.cost.nanos, minCost), s.used.Requests))
}

// startTiming sends the first TIME ahead of a request that dispatchTimed is queuing.
func (b *backend) startTiming(q *request) {
	l := b.l
	if !b.timing && b.canTime() {
		if l.timing == nil {
			l.timing = &timing{s: l.timed}
		}
		b.timing, l.timing.backends = true, append(l.timing.backends, b)
		l.timing.send(b, -1).attached = false
	}
	q.attached = q.attached || b.timing
}

// canTime reports whether b is a shared connection for ordinary requests to a server that permits TIME.
func (b *backend) canTime() bool {
	return b.srv.health.Usable && !b.srv.deniesTime && !b.dedicated && b.largeFor == 0 && b.key != listenerKey && b.key != broadcastKey
}

// send queues a TIME whose result is added to t.micros with the given sign.
func (t *timing) send(b *backend, sign int64) *request {
	t.missing++
	sent := b.l.now
	q := b.request(timeFrame, func(reply []byte) {
		micros, ok := parseTime(reply)
		if t.micros += sign * micros; !ok {
			t.failed = true
			b.srv.deniesTime = bytes.HasPrefix(reply, []byte("-NOPERM")) || bytes.HasPrefix(reply, []byte("-ERR unknown command"))
		} else {
			b.srv.noteRoundTrip(b.l.now - sent)
		}
		if t.missing--; t.missing == 0 && !t.failed {
			t.finish((b.l.now - sent) * int64(len(t.backends)))
		}
	})
	q.setup = true
	return q
}

func (s *server) noteRoundTrip(nanos int64) { s.roundTrip = min(cmp.Or(s.roundTrip, nanos), nanos) }

// finish records a measurement. It caps the result at limit nanoseconds, in case a server's clock has jumped.
func (t *timing) finish(limit int64) {
	s, nanos := t.s, max(min(t.micros*1000, limit), minCost)
	if s.used.ServerNanos += nanos; s.closed {
		s.report()
	}
	if s.cost.nanos == 0 {
		s.cost.nanos = nanos
	}
	s.cost.nanos += (nanos - s.cost.nanos) / costSamples
	s.cost.wait = min(s.cost.wait, 2*timedEvery/s.cost.nanos*int64(len(t.backends)))
	if t.commands != 0 && t.commands == s.cost.commands {
		s.cost.deepUntil = s.l.now + depthValid
	}
}

// parseTime returns the result of TIME in microseconds.
func parseTime(reply []byte) (micros int64, ok bool) {
	if !bytes.HasPrefix(reply, []byte("*2\r\n")) {
		return 0, false
	}
	for line := range bytes.Lines(reply[len("*2\r\n"):]) {
		if line[0] != '$' {
			n, err := strconv.ParseInt(string(bytes.TrimSpace(line)), 10, 64)
			micros, ok = micros*1e6+n, err == nil
		}
	}
	return micros, ok
}

// checkShare pauses a session that has queued its share of work on a connection, until half of its requests have completed.
func (s *session) checkShare(b *backend, command uint16) {
	if bit := uint64(1) << (command % 64); s.cost.commands&bit == 0 {
		s.cost.commands, s.cost.deepUntil = s.cost.commands|bit, 0
	}
	depth := min(s.pending, b.depth()) // at least the number of the session's requests on b
	full := int64(depth)*s.cost.nanos >= min(max(fairWork, fairTrips*b.srv.roundTrip), maxFairWork)
	needsSamples := s.l.now >= s.cost.deepUntil && depth >= firstDepth-costSamples
	if needsSamples && b.canTime() {
		s.cost.wait, full = 0, full || depth >= firstDepth
	}
	if full {
		s.throttle(pauseShare)
		s.cost.resumeAt = s.pending / 2
	}
}
