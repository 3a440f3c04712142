package router

import (
	"codis/router/internal/buffer"
	"codis/router/internal/stats"
)

// release sends the completed replies at the head of the queue.
func (s *session) release() {
	for q := s.head; q != nil && q.state == requestDone; q = s.head {
		s.pop()
		reply := q.reply
		if len(reply) > buffer.MaxPooled {
			s.l.pool.Retire(reply)
			q.reply = nil
		}
		if !q.muted {
			s.write(reply)
		}
		s.l.freeRequest(q)
	}
	if s.finished() {
		s.markDirty()
	}
}

// muted reports whether CLIENT REPLY suppresses the reply to the current command.
func (s *session) muted() bool {
	return s.reply == replyOff || s.reply == replySkip
}

// shelve holds a reply until the earlier ones are sent. If that exceeds the client's output limit, it closes the session and frees
// the request.
func (s *session) shelve(q *request) {
	q.state = requestDone
	if s.shelved += len(q.reply); s.shelved > fairShare {
		s.checkOutput()
	}
}

// write buffers a reply until the end of the round, or writes it immediately if it is large.
func (s *session) write(reply []byte) {
	if len(reply) >= directWrite || len(s.out) >= outputHighWater/2 {
		s.writeNow(reply)
		return
	}
	s.out = s.l.pool.Append(s.out, reply)
	s.markDirty()
}

func (s *session) markDirty() {
	if !s.dirty {
		s.dirty = true
		s.l.dirtySessions = append(s.l.dirtySessions, s)
	}
}

// flush writes the buffered replies at the end of a round, and closes the session if it has finished.
func (s *session) flush() {
	s.dirty = false
	if s.closed {
		return
	}
	if len(s.out) > 0 && !s.awaitsExec() {
		s.writeNow(nil)
	}
	switch {
	case s.finished() && (s.unsent == 0 || s.aborted): // otherwise Drained schedules another flush
		s.l.closer.hangUp(s)
	case s.l.closer.draining && (s.atBoundary() || s.blocked != nil && !s.blocked.taking):
		s.conn.Close()
	}
}

// awaitsExec reports whether the output is just the OK and QUEUED replies of a transaction that is in flight. Its client has not waited
// for them, so they share a write with the reply to EXEC, as on Redis.
func (s *session) awaitsExec() bool {
	q := s.head
	return q != nil && q.transaction && len(s.out) == len(okText)+int(q.values)*len(queuedText) && string(s.out[:len(okText)]) == okText
}

// writeNow writes the buffered replies and reply in one system call. The connection copies any unsent remainder.
func (s *session) writeNow(reply []byte) {
	s.countOutput(len(s.out) + len(reply))
	if s.l.pool.IsRetired(reply) {
		s.conn.WriteBoth(s.out, nil)
		s.l.writeHuge(s.conn, reply)
	} else {
		s.conn.WriteBoth(s.out, reply)
	}
	s.l.pool.Put(s.out)
	s.out = nil
	s.checkOutput()
}

func (s *session) countOutput(n int) {
	s.l.stats.BytesOut += uint64(n)
	s.used.BytesOut += int64(n)
}

// checkOutput updates the count of unsent bytes. It closes a client that exceeds a limit, and pauses one that is not reading.
func (s *session) checkOutput() {
	unsent := s.conn.Unsent()
	s.unsent = unsent
	if unsent > 0 || s.stuckSince != 0 {
		s.noteReader(unsent)
	}
	waiting, limit := unsent+s.shelved, s.l.table.Limits.OutputBuffer
	if waiting > fairShare {
		s.l.memory.noteHolder(waiting)
	}
	switch {
	case s.login.user == userNone && waiting > fairShare: // CVE-2025-21605: unauthenticated clients must not be able to consume memory
		s.l.warn("client closed: output buffer limit for unauthenticated clients reached", "client", s.addr, "bytes", waiting)
		s.discard()
	case (s.subs.active() || s.monitor != nil) && int64(waiting) > s.l.table.Limits.SubscriberOutput:
		s.l.stats.Events[stats.OverOutputLimit]++
		s.l.warn("client closed: subscriber output buffer limit reached (pubsub-output-limit)", "client", s.addr, "bytes", waiting)
		s.discard()
	case limit > 0 && int64(waiting) > limit:
		s.l.stats.Events[stats.OverOutputLimit]++
		s.l.warn("client closed: output buffer limit reached", "client", s.addr, "bytes", waiting)
		s.discard()
	case waiting > fairShare && s.l.memory.free() < -s.l.memory.overdraft() && int64(waiting) > s.l.memory.overdraft():
		s.l.memory.logEviction(s, waiting) // cannot wait for the next budget check
		s.discard()
	case waiting > outputHighWater && s.pause&pauseOutput == 0:
		s.pause |= pauseOutput
		s.read() // see readAhead
	case waiting == 0 && s.pause&pauseOutput != 0:
		s.unpause(pauseOutput)
	}
}

// Drained implements poll.Handler.
func (s *session) Drained() {
	s.checkOutput()
	if s.finished() || s.l.closer.draining {
		s.markDirty()
	}
}

// close closes the session after its pending replies are sent.
func (s *session) close() {
	s.pause |= pauseClosing
	s.markDirty()
}

// abort closes the session at the end of the round, dropping its pending replies.
func (s *session) abort() {
	s.aborted = true
	s.forget()
	s.close()
}

// forget detaches the requests in flight, so that their replies are ignored.
func (s *session) forget() {
	for q := s.head; q != nil; {
		next := q.next
		q.next = nil
		q.sess, q.origin = nil, s
		if q.join != nil {
			s.l.splitter.dropReplies(q.join)
		}
		if q.state == requestDone {
			s.l.freeRequest(q)
		}
		q = next
	}
	s.head, s.tail, s.pending, s.shelved, s.work = nil, nil, 0, 0, nil
	if s.blocked != nil {
		s.blocked.leave()
	}
	s.txn.reset(s)
	s.l.tracker.disable(s)
	s.l.pubsub.leaveAll(s)
	s.monitor, s.writes.waiting = nil, nil
	s.l.pool.Put(s.out)
	s.l.pool.Put(s.in)
	s.out, s.in, s.inPos = nil, nil, 0
	s.joining, s.sent = 0, 0
	s.l.memory.charge(s)
}

// Closed implements poll.Handler.
func (s *session) Closed(error) {
	s.closed = true
	s.pause |= pauseClosing
	s.forget()
	s.unsent = 0
	if s.scan != nil {
		s.l.returnScanner(s.scan)
		s.scan = nil
	}
	s.leaveQuota()
	delete(s.l.sessions, s.id)
	s.l.r.clients.Add(-1)
}

// Ended implements poll.Handler. As in Redis, a half-closed client still gets its replies.
func (s *session) Ended() {
	s.ended = true
	if s.blocked != nil && !s.blocked.taking {
		s.abort() // as in Redis, a half-closed client consumes no more elements
		return
	}
	if s.lingers {
		s.conn.Close()
	}
	s.markDirty()
}

// finish stops reading, and closes the session after its received requests have completed.
func (s *session) finish() {
	s.conn.PauseReading()
	s.Ended()
}

// finished reports whether all replies are sent and the session is closing, or its client has half-closed and left no complete
// request.
func (s *session) finished() bool {
	return s.head == nil && (s.pause&pauseClosing != 0 ||
		s.ended && s.pause == 0 && (s.inPos == len(s.in) || s.scan != nil))
}

// discard closes the client immediately, and drops its unsent replies.
func (s *session) discard() {
	s.pause |= pauseClosing
	s.forget()
	s.conn.Close()
}
