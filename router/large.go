package router

import (
	"bytes"
	"errors"
	"slices"

	"codis/router/poll"
	"codis/router/resp"
)

// A large request has a connection to itself. On a shared one, other clients would wait for its transfer, and would lose
// their replies if the server closed the connection for exceeding proto-max-bulk-len or client-query-buffer-limit.

// largeRequest is the minimum size of a request or transaction that gets its own connection. It is just under 1 MB, the lowest
// allowed proto-max-bulk-len and client-query-buffer-limit, to leave room for input that the server reads ahead.
const largeRequest = 1<<20 - 64<<10

var errLargeClosed = errors.New("connection lost during a large request (check the server's proto-max-bulk-len and client-query-buffer-limit), outcome unknown")

var errLargeEvicted = errors.New("large request aborted because the proxy's memory is exhausted (node-memory-limit), outcome unknown")

// isLarge reports whether the request that is being dispatched is large.
func (s *session) isLarge() bool {
	return len(s.l.current)+2*len(s.txn.frames()) >= largeRequest // the server also counts a pointer per queued argument
}

// readyLarge returns the connection that has a client's large requests in flight, or else an idle or new one.
func (s *server) readyLarge(client int64, at poolKey, isDurable bool) (*backend, error) {
	if s.hung {
		return nil, errBackendHung
	}
	var found *backend
	for _, b := range s.larges {
		if b.key != at || (b.durable != nil) != isDurable {
			continue
		}
		if b.largeFor == client {
			return b, nil
		}
		if found == nil && b.fifo.len() == 0 {
			found = b
		}
	}
	if found == nil {
		var err error
		if found, err = s.newConn(at); err != nil {
			return nil, err
		}
		if isDurable {
			found.durable = new(durable)
		}
		s.larges = append(s.larges, found)
	}
	found.largeFor = client
	return found, nil
}

// ownClient is the client ID used for the router's internal large requests.
const ownClient = -1

// readyFor is like ready for an internal request that may be large.
func (s *server) readyFor(at poolKey, size int) (*backend, error) {
	if size >= largeRequest {
		return s.readyLarge(ownClient, at, false)
	}
	return s.ready(at)
}

func (s *server) removeLarge(b *backend) {
	s.larges = slices.DeleteFunc(s.larges, func(other *backend) bool { return other == b })
}

// mayBeRejected reports whether the server may close the connection because of a request's size, which does not indicate a server
// failure.
func (b *backend) mayBeRejected() bool { return b.largeFor != 0 || b.dedicated && b.sentLarge }

// isProtocolError reports whether the server closes the connection after this reply.
func isProtocolError(reply []byte) bool {
	return resp.IsError(reply) && bytes.HasPrefix(reply, []byte("-ERR Protocol error"))
}

// A large reply is spliced from the server's socket to the client's, which halves its cost. It is collected in a pipe first, so
// that the client gets the whole reply or an error, and a slow client delays no others. When a large reply is expected, only its
// first bytes are read; the rest is read normally if it cannot be spliced. Requests are always copied: servers read them in small
// pieces, which makes splicing slower than copying below about 128 KB.

const (
	// minSpliced is the smallest reply for which splicing is faster than copying.
	minSpliced = 128 << 10
	// maxSpliced is roughly the capacity of a pipe, if the reply arrives in full pages.
	maxSpliced = 1 << 20
	// peekSize is how much of a reply is read first.
	peekSize = 512
)

// spliceable reports whether the proxy can forward the reply without reading it.
func spliceable(q *request) bool {
	return q != nil && q.sess != nil && q.then == nil && q.parent == nil && q.readonly && !q.muted && q.traced == nil
}

// startSplice diverts the rest of a large bulk reply into a pipe. b.in holds the reply's head.
func (b *backend) startSplice() {
	missing := b.scan.Need() - len(b.in)
	if b.in[0] != '$' || len(b.in) > peekSize || missing < minSpliced || missing > maxSpliced || !spliceable(b.fifo.peek()) || b.durable != nil {
		return
	}
	if _, ok := b.fifo.peek().sess.conn.(*poll.Conn); !ok {
		return
	}
	if from, ok := b.conn.(*poll.Conn); ok && from.Divert(b.in, missing, b.finishSplice) {
		b.srv.stats.BytesIn -= uint64(len(b.in)) // these bytes are counted again with the whole reply
		b.scan.Reset()
		b.l.pool.Put(b.in)
		b.in = nil
	}
}

// finishSplice forwards a complete reply from the pipe to its client. It returns false if the reply must be read normally instead.
func (b *backend) finishSplice(p *poll.Pipe) bool {
	b.progress = b.l.now
	q := b.fifo.peek()
	if !spliceable(q) || q.sess.head != q || q.needsLease && !b.l.leased() {
		return false
	}
	if b.pop(p.Len()); q.fallback != fallbackNone {
		b.l.endFallback(q)
	}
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
	s.splice(p)
	b.l.freeRequest(q)
	s.release()
	b.splices = true
	return true
}

// splice sends a reply that is in a pipe.
func (s *session) splice(p *poll.Pipe) {
	if len(s.out) > 0 {
		s.writeNow(nil)
	}
	s.countOutput(p.Len())
	s.conn.(*poll.Conn).Pass(p)
	s.checkOutput()
}
