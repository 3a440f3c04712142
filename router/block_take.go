package router

import (
	"slices"
	"time"

	"codis/router/resp"
)

// The reply to a take may be the only copy of an element (COMMANDS B11). Takes therefore have their own connections, which stay open while
// the server hangs. An element whose client no longer waits is put back, and a client whose take may have been lost is disconnected.

// staleTake is the time after which a client that has half-closed its connection is assumed to have given up.
const staleTake = int64(500 * time.Millisecond)

// sendTake sends the non-blocking command for an entry. It calls done once, with a nil reply if there is none and the client can keep waiting.
func (w *blocked) sendTake(e *waitEntry, done func(reply []byte)) {
	if w.streams != nil && slices.ContainsFunc(w.entries, func(other *waitEntry) bool { return other.queue.slot != e.queue.slot }) {
		w.readStreams(done)
		return
	}
	l, s := w.s.l, w.s
	b := w.connection(e.queue.slot, !w.class.shared)
	if b == nil {
		done(nil)
		return
	}
	left, sent := false, l.now
	if w.takingAt, w.leaveTake = b.srv, nil; len(w.takes) > 1 {
		w.leaveTake = func() { left, w.leaveTake = true, nil; done(nil) }
	}
	w.send(b, e.queue.slot, e.take, l.ifUnconfirmed(w.cmd, errorUnlessEmpty), func(reply []byte, lost bool) {
		if !left {
			w.leaveTake = nil
		}
		switch popped := w.withKey && !isEmpty(reply) && !resp.IsError(reply); {
		case !w.class.shared && (lost && b.began || isUnreadable(reply) && w.validated), left && isUnconfirmed(reply):
			s.abort()
		case popped && s.ended && l.now-sent >= staleTake:
			w.putBack(b, e.queue, reply)
			s.abort()
		case popped && (s.blocked != w || left && w.taking):
			w.putBack(b, e.queue, reply)
		case popped && left:
			w.finish(withKey(e.queue.key.name, reply))
		case left, s.blocked != w:
		case lost:
			done(nil)
		default:
			done(reply)
		}
	})
}

// leaveHung lets a client continue with its keys in other groups while its take waits for a hung server.
func (w *blocked) leaveHung() {
	if w.leaveTake != nil && w.takingAt.hung && w.spansGroups() {
		w.leaveTake()
	}
}

func (w *blocked) spansGroups() bool {
	t := w.s.l.table
	return slices.ContainsFunc(w.entries, func(e *waitEntry) bool { return t.GroupOf(e.queue.slot) != t.GroupOf(w.entries[0].queue.slot) })
}

// putBack undoes a pop, on the same connection and before its slot can be handed over.
func (w *blocked) putBack(b *backend, q *waitQueue, popped []byte) {
	r, _, _ := resp.ParseReply(popped)
	args := []string{w.cmd.Name[1:2] + "push", q.key.name, r.Text()}
	if len(r.Array) == 2 {
		args = []string{"zadd", q.key.name, "nx", r.Array[1].Text(), r.Array[0].Text()}
	}
	check := func(reply []byte, lost bool) {
		if lost || resp.IsError(reply) {
			b.l.warn("an element that was popped for a blocked client could not be put back", "client", w.s.addr, "group", b.srv.Group, "reply", string(reply))
			w.s.abort()
		}
	}
	if b.state != backendReady {
		check(nil, true)
		return
	}
	w.send(b, q.slot, resp.AppendCommandStrings(nil, args...), ownReply, check)
}

// connection returns a connection to the master of one of the client's slots, or nil if there is none now.
func (w *blocked) connection(slot int, consumes bool) *backend {
	l := w.s.l
	if w.joint != nil {
		slot = w.jointSlot
	}
	r := l.table.Slots[slot]
	if r == nil || !l.leased() && l.needsLease(w.cmd) || consumes && l.servers[r.Master].lostSince != 0 {
		return nil
	}
	if w.s.path.key = w.s.poolKey(); consumes && w.class.keyType == "list" && !slices.ContainsFunc(w.entries, (*waitEntry).isUncounted) {
		w.s.path.key = w.entries[0].queue.poolKey() // a list's elements are the same in both protocols, so takes can share a write with probes
	}
	b, err := w.s.connectionFor(l.servers[r.Master], w.cmd, consumes)
	if err != nil {
		return nil
	}
	return b
}

// read sends a command that consumes nothing, or returns false.
func (w *blocked) read(slot int, frame []byte, done func(reply []byte, lost bool)) bool {
	b := w.connection(slot, false)
	if b != nil {
		w.send(b, slot, frame, ownReply, done)
	}
	return b != nil
}

// send sends an internal request in the client's protocol. lost means that the server did not reply.
func (w *blocked) send(b *backend, slot int, frame []byte, unconfirmed unconfirmedReply, done func(reply []byte, lost bool)) {
	l := w.s.l
	if w.joint != nil {
		slot = w.jointSlot
	}
	t := l.newRequest(nil, uint8(w.cmd.Family))
	t.unconfirmed, t.needsLease, t.values = unconfirmed, l.needsLease(w.cmd), 1
	t.then = func(l *loop, t *request, reply []byte) {
		if t.needsLease && !l.leased() { // the slot may have been reassigned
			w.s.abort()
		} else {
			done(reply, t.lost && !t.large) // the retry of a large request would be rejected too
		}
		l.freeRequest(t)
	}
	l.enter(t, slot)
	b.send(t, frame)
}
