package router

import (
	"bytes"
	"errors"
	"slices"
	"time"

	"codis/router/command"
	"codis/router/resp"
)

// A private connection is one that a single session has for a while, since the server
// remembers something between its commands. It is a connection like the shared ones: under
// the lease, with its requests counted as in flight. So holds, moves and failovers need no
// new case for it. Sessions use one after another.

const (
	// privateIdle is how long an unused one is kept.
	privateIdle = 30 * time.Second
	// watchTime is how long a session keeps its private connection for WATCH when there are
	// too few of them.
	watchTime = time.Second
)

// errPrivateUsed is returned when all private connections to a server are in use.
var errPrivateUsed = errors.New("all dedicated connections are in use (private-connections)")

// private returns a private connection for the session.
func (s *server) private(owner *session) (*backend, error) {
	at := owner.lane()
	for _, b := range s.privates {
		if b.owner == nil && b.lane == at {
			b.owner = owner
			return b, nil
		}
	}
	if len(s.privates) >= s.l.table.Limits.DedicatedConns {
		unused := slices.IndexFunc(s.privates, func(b *backend) bool { return b.owner == nil && b.fifo.len() == 0 })
		if unused < 0 {
			return nil, errPrivateUsed
		}
		s.privates[unused].giveUp(errBackendClosed) // it has another lane
	}
	b, err := s.newConn(at)
	if err != nil {
		return nil, err
	}
	b.owner, b.private = owner, true
	s.privates = append(s.privates, b)
	return b, nil
}

// watch is what a session watches until its next transaction ends. The server that has the
// keys notes their changes for the private connection b (COMMANDS T8 to T12).
type watch struct {
	// b is nil when the connection was needed elsewhere.
	b    *backend
	slot int
	keys int
	// since is when it began, and lapses what loop.lapses was then.
	since  int64
	lapses uint64
}

// holds says whether srv still notes every change since WATCH. If not, EXEC answers that a
// key may have changed, which is always right. To send it to another master would lose
// updates: nobody has noted what was written before.
// A connection of another protocol than the session's by now would give EXEC's reply in the wrong one.
func (w *watch) holds(srv *server, protocol resp.Protocol) bool {
	return w.b != nil && w.b.lane.protocol() == protocol && w.b.state == backendReady && w.b.srv == srv && w.b.l.leased() && w.lapses == w.b.l.lapses
}

// watchKeys answers WATCH.
func (s *session) watchKeys(cmd *command.Command, args [][]byte, frame []byte) (taken bool) {
	l := s.l
	if s.tx != nil {
		s.answer(cmd, []byte(watchLateText))
		return true
	}
	keys, err := cmd.AppendKeys(l.keys[:0], args)
	l.keys = keys[:0]
	slot := noSlot
	if err == nil {
		slot, err = slotOf(args, keys)
	}
	if err == nil && s.watch != nil && s.watch.slot != slot {
		err = errCrossSlot
	}
	if err != nil {
		s.fail(cmd, err)
		return true
	}
	srv, taken := s.masterOf(cmd, slot)
	if srv == nil {
		return taken
	}
	if s.watch == nil {
		b, err := srv.private(s)
		if err == errPrivateUsed && srv.endOldestWatch() {
			b, err = srv.private(s)
		}
		if err == errPrivateUsed {
			return s.awaitPrivate(cmd)
		}
		if err != nil {
			s.unserved(cmd, srv, err)
			return true
		}
		s.watch = &watch{b: b, slot: slot, since: l.now, lapses: l.lapses}
	}
	s.watch.keys += len(keys)
	if b := s.watch.b; b == nil || b.state == backendClosed || b.srv != srv { // EXEC will answer nil
		s.answer(cmd, []byte(okText))
		return true
	}
	q := s.newRequest(cmd)
	l.enter(q, slot)
	s.watch.send(q, s.db, frame)
	return true
}

// send sends a WATCH for keys of a database, which need not be the connection's.
func (w *watch) send(q *request, db int, frame []byte) {
	b := w.b
	if db == b.lane.db() {
		b.send(q, frame)
		return
	}
	var refusal []byte
	note := func(reply []byte) {
		if resp.IsError(reply) {
			refusal = bytes.Clone(reply)
		}
	}
	b.request(appendSelect(nil, db), note)
	b.request(frame, note)
	w.b = nil // nobody else gets the connection before it is known to be back in its database
	q.then = func(l *loop, q *request, reply []byte) {
		if note(reply); refusal == nil && b.owner.watch == w {
			w.b = b
		} else {
			l.post(func() { b.giveUp(errBackendClosed) })
		}
		if refusal != nil {
			reply = refusal
		}
		l.complete(q, reply)
	}
	b.send(q, appendSelect(nil, b.lane.db()))
}

// awaitPrivate makes a request wait until another session gives a private connection back.
func (s *session) awaitPrivate(cmd *command.Command) (answered bool) {
	if s.waitHeld(cmd, s.waitingSince(), errPrivateUsed.Error()) {
		return true
	}
	s.l.waiting[len(s.l.waiting)-1].until = s.l.now // no table tells when that is: the next tick looks
	return false
}

// unwatch ends the session's WATCH, if there is one, and gives the connection back.
func (s *session) unwatch() {
	if w := s.watch; w != nil {
		s.watch = nil
		w.release()
	}
}

// release gives the connection back, after an UNWATCH: nobody's transaction is to depend on
// what another session has watched.
func (w *watch) release() {
	b := w.b
	if b == nil {
		return
	}
	w.b, b.owner = nil, nil
	if b.state != backendClosed {
		b.sendOwn(unwatchFrame)
	}
}

const unwatchFrame = "*1\r\n$7\r\nUNWATCH\r\n"

// endOldestWatch takes the connection of the session that has watched for the longest time,
// if that is more than watchTime. Its EXEC will answer nil. Nobody's is taken while one waits only
// for its last reply.
func (s *server) endOldestWatch() bool {
	var oldest *watch
	for _, b := range s.privates {
		if b.owner == nil {
			return false
		}
		if w := b.owner.watch; w != nil && w.b == b && (oldest == nil || w.since < oldest.since) {
			oldest = w
		}
	}
	if oldest == nil || s.l.now-oldest.since < int64(watchTime) {
		return false
	}
	oldest.release()
	return true
}

// transactionConn returns the connection for the session's transaction.
func (s *session) transactionConn(srv *server, cmd *command.Command) (*backend, error) {
	if s.watch == nil {
		return s.connection(srv, cmd)
	}
	b := s.watch.b
	s.wrote |= setOf(srv.Group)
	if s.l.table.Limits.DurableReplicas > 0 {
		if b.durable == nil {
			b.durable = new(durable)
		}
		b.durable.writes = true
	}
	return b, nil
}

// sendOwn sends a command of the router's own, whose reply does not matter.
func (b *backend) sendOwn(frame string) {
	if len(frame) >= largeRequest && b.largeFor == 0 {
		return // the server might close the connection
	}
	q := b.l.newRequest(nil, 0)
	q.readonly, q.then = true, func(l *loop, q *request, _ []byte) { l.freeRequest(q) }
	b.send(q, []byte(frame))
}

// removePrivate forgets a private connection that has ended.
func (s *server) removePrivate(b *backend) {
	s.privates = slices.DeleteFunc(s.privates, func(other *backend) bool { return other == b })
}
