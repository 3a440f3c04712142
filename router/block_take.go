package router

import (
	"bytes"

	"codis/router/internal/stats"
	"codis/router/resp"
)

// A take is the non-blocking form of a client's command. A client has at most one in flight, so it gets at most one element.

// attempt is a client's own first try, whoever else waits for its keys (COMMANDS B3).
func (w *blocked) attempt() {
	if len(w.takes) == 1 {
		w.take(w.entries[0], func() { w.rest() })
		return
	}
	// The keys may be on several servers. One round trip finds those that exist.
	w.taking = true
	exists, missing := make([]bool, len(w.entries)), 1
	answered := func() {
		if missing--; missing == 0 && w.s.blocked == w {
			w.takeFirst(w.entries, exists)
		}
	}
	for i, e := range w.entries {
		if w.send(e.queue.slot, resp.AppendCommandStrings(nil, "EXISTS", e.queue.key.name), func(reply []byte, _ bool) {
			exists[i] = string(reply) != ":0\r\n"
			answered()
		}) {
			missing++
		}
	}
	answered()
}

// takeFirst takes from the first of the existing keys that has an element.
func (w *blocked) takeFirst(entries []*waitEntry, exists []bool) {
	for i, e := range entries {
		if exists[i] {
			w.take(e, func() { w.takeFirst(entries[i+1:], exists[i+1:]) })
			return
		}
	}
	w.validated = true
	w.rest()
}

// take sends a take. Unless that ends the client's wait, it calls next.
func (w *blocked) take(e *waitEntry, next func()) {
	covered := []*waitEntry{e}
	if len(w.takes) == 1 {
		covered = w.entries
	}
	for _, e := range covered {
		e.begin()
	}
	typed := e.queue.typed
	done := func(reply []byte, lost bool) {
		if w.s.blocked != w { // the client has disconnected, and the element is lost with it
			return
		}
		answered := !lost && (!isPassing(reply) || !w.waiting && isLasting(reply))
		if answered {
			if final := w.result(e, reply, typed); final != nil {
				w.finish(final)
				return
			}
			w.validated = w.validated || len(w.takes) == 1
		}
		for _, e := range covered {
			e.offered, e.queue.retry = false, e.queue.retry || !answered
		}
		next()
	}
	w.taking, w.slot = true, e.queue.slot
	if !w.send(e.queue.slot, e.take, done) {
		done(nil, true)
	}
}

// result returns the client's reply for that of a take; nil if the client keeps waiting. typed says that the key was known
// to have the right type.
func (w *blocked) result(e *waitEntry, reply []byte, typed bool) []byte {
	wrongType := bytes.HasPrefix(reply, []byte("-WRONGTYPE"))
	switch {
	case isNothing(reply):
		return nil
	case !resp.IsError(reply) && w.withKey:
		return withKey(e.queue.key.name, reply)
	case !resp.IsError(reply), !w.validated:
		return reply
	case w.class.grouped && (wrongType || bytes.HasPrefix(reply, []byte("-NOGROUP"))):
		return []byte(noGroupText)
	case w.class.grouped, w.moves() && (typed || !wrongType): // no element fixes the group or the destination
		return reply
	case w.class.shared && typed && len(w.entries) > 1: // another key's type would hide this stream's entries forever
		return reply
	}
	return nil
}

// rest follows a take that has found nothing, and handles what has happened meanwhile.
func (w *blocked) rest() {
	w.taking, w.waiting = false, true
	switch {
	case w.ending != nil:
		w.finish(w.ending)
	case w.s.ended:
		w.s.abort()
	}
	for len(w.deferred) > 0 && !w.taking && w.s.blocked == w {
		e := w.deferred[0]
		w.deferred, e.deferred = w.deferred[1:], false
		if e.missed {
			e.offer()
		}
		e.queue.settle()
	}
}

// isNothing reports whether a take has found nothing.
func isNothing(reply []byte) bool {
	return reply[0] == '_' || len(reply) > 2 && reply[1] == '-' && (reply[0] == '$' || reply[0] == '*') || string(reply) == "*0\r\n"
}

// isLasting reports whether an error may stand until an operator acts. As in Redis, a new request gets it, and a waiting
// client does not.
func isLasting(reply []byte) bool {
	return bytes.HasPrefix(reply, []byte("-MISCONF ")) || bytes.HasPrefix(reply, []byte("-BUSY "))
}

// isPassing says whether an error will pass by itself. A blocked client is not told: workers
// of many libraries end at any error (COMMANDS B8).
func isPassing(reply []byte) bool {
	if reply[0] != '-' {
		return false
	}
	switch stats.ErrorCode(reply) {
	case "LOADING", "READONLY", "MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN", "BUSY", "UNBLOCKED", "MISCONF":
		return true
	}
	return false
}

// withKey puts the key in front of what was taken: an element, or a member and its score.
func withKey(key string, reply []byte) []byte {
	n, header, isArray := resp.ArrayLen(reply)
	if !isArray {
		n, header = 1, 0
	}
	out := resp.AppendArray(make([]byte, 0, len(reply)+len(key)+32), n+1)
	return append(resp.AppendBulkString(out, key), reply[header:]...)
}

// send sends a request of the router's own for the client, in the client's protocol. done is
// told whether the request got no reply of the server. It returns false if nothing can be sent
// now.
func (w *blocked) send(slot int, frame []byte, done func(reply []byte, lost bool)) bool {
	l := w.s.l
	r := l.table.Slots[slot]
	if r == nil || !l.leased() && l.bound(w.cmd) {
		return false
	}
	b, err := w.s.connection(l.servers[r.Master], w.cmd)
	if err != nil {
		return false
	}
	t := l.newRequest(nil, uint8(w.cmd.Family))
	t.takes, t.bound = true, l.bound(w.cmd)
	t.then = func(l *loop, t *request, reply []byte) {
		lost := t.lost && !t.large  // a retry would be rejected too
		if t.bound && !l.leased() { // the slot may have been given away meanwhile
			if w.s.blocked == w {
				w.s.abort()
			}
		} else {
			done(reply, lost)
		}
		l.freeRequest(t)
	}
	l.enter(t, slot)
	b.send(t, frame)
	return true
}
