package router

import "codis/router/poll"

// A large value goes from the server's socket to that of the client within the kernel. This halves what it costs, since
// nothing copies its bytes. They are gathered in a pipe first, so that a client gets the whole reply or an error, and a slow
// one holds nobody up.
//
// Only the head of a reply is read where a large one is expected. If its rest can't be passed on, it is read, too.
//
// Requests are copied, since a server takes them in small pieces: up to some 128 KB it would cost more to pass them on.

const (
	// passedLeast is the size from which a reply is passed on, in bytes. Smaller ones are copied as fast or faster.
	passedLeast = 128 << 10
	// passedMost is about what a pipe has room for, if the reply comes in full pages.
	passedMost = 1 << 20
	// peekSize is how much of a reply is read first.
	peekSize = 512
)

// passable says whether nobody but the client needs the reply.
func passable(q *request) bool {
	return q != nil && q.sess != nil && q.then == nil && q.parent == nil && q.readonly && !q.silent && q.traced == nil
}

// pass has the rest of a reply gathered in a pipe, if it is a large value. b.in is the head.
func (b *backend) pass() {
	missing := b.scan.Need() - len(b.in)
	if b.in[0] != '$' || len(b.in) > peekSize || missing < passedLeast || missing > passedMost || !passable(b.fifo.peek()) ||
		b.durable != nil || b.srv.health.OutputLimit > 0 {
		return
	}
	if _, ok := b.fifo.peek().sess.conn.(*poll.Conn); !ok {
		return
	}
	if from, ok := b.conn.(*poll.Conn); ok && from.Divert(b.in, missing, b.passOn) {
		b.srv.stats.BytesIn -= uint64(len(b.in)) // they come again
		b.scan.Reset()
		b.l.pool.Put(b.in)
		b.in = nil
	}
}

// passOn gives a whole reply to the client that waits for it. It returns false if the reply has to go the usual way.
func (b *backend) passOn(p *poll.Pipe) bool {
	b.progress = b.l.now
	q := b.fifo.peek()
	if !passable(q) || q.sess.head != q || q.bound && !b.l.leased() {
		return false
	}
	b.fifo.pop()
	b.srv.stats.BytesIn += uint64(p.Len())
	took := b.l.now - q.start
	b.srv.stats.Observe(took, nil)
	if took+q.waited >= b.l.slowerThan {
		b.srv.noteSlow(q)
	}
	b.l.leave(q)
	b.l.stats.Observe(q.family, q.command, took+q.waited, nil)
	s := q.sess
	s.replySize += (p.Len() - s.replySize) / 8
	s.pop()
	s.pass(p)
	b.l.freeRequest(q)
	s.release()
	b.passes = true
	return true
}

// pass sends a reply that is in a pipe.
func (s *session) pass(p *poll.Pipe) {
	if len(s.out) > 0 {
		s.writeNow(nil)
	}
	s.l.stats.BytesOut += uint64(p.Len())
	s.conn.(*poll.Conn).Pass(p)
	s.checkOutput()
}
