package router

import (
	"bytes"
	"errors"
	"slices"

	"codis/router/resp"
)

// A large request has a connection to itself. On a shared one, other clients would wait for its transfer, and would lose
// their replies if the server closed the connection for exceeding proto-max-bulk-len or client-query-buffer-limit.

// largeRequest is the size from which a request or transaction is large. Neither server limit can be below 1 MB, and the
// query buffer also holds what the server reads ahead.
const largeRequest = 1<<20 - 64<<10

var errLargeClosed = errors.New("connection lost during a large request (check the server's proto-max-bulk-len and client-query-buffer-limit), outcome unknown")

var errLargeEvicted = errors.New("large request aborted because the proxy's memory is exhausted (node-memory-limit), outcome unknown")

// isLarge reports whether the request that is being dispatched is large.
func (s *session) isLarge() bool {
	size := len(s.l.current)
	if s.tx != nil { // the server also counts a pointer for each queued argument
		size += 2 * len(s.tx.frames)
	}
	return size >= largeRequest
}

// readyLarge returns the connection that has a client's large requests in flight, or else an idle or new one.
func (s *server) readyLarge(client int64, at lane, isDurable bool) (*backend, error) {
	var found *backend
	for _, b := range s.larges {
		if b.lane != at || (b.durable != nil) != isDurable {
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

// ownClient is the client ID of the router's own large requests.
const ownClient = -1

// readyFor is ready for a request of the router's own that may be large.
func (s *server) readyFor(at lane, size int) (*backend, error) {
	if size >= largeRequest {
		return s.readyLarge(ownClient, at, false)
	}
	return s.ready(at)
}

func (s *server) removeLarge(b *backend) {
	s.larges = slices.DeleteFunc(s.larges, func(other *backend) bool { return other == b })
}

// mayBeRejected reports whether the server may close the connection because of a request's size. That says nothing about
// the server's health.
func (b *backend) mayBeRejected() bool { return b.largeFor != 0 || b.private && b.sentLarge }

// isProtocolError reports whether the server closes the connection after this reply.
func isProtocolError(reply []byte) bool {
	return resp.IsError(reply) && bytes.HasPrefix(reply, []byte("-ERR Protocol error"))
}
