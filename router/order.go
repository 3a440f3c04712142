package router

import (
	"codis/router/command"
	"codis/router/resp"
)

// A server runs the commands of one connection in order, and those of different connections in any order. All in-flight requests of
// a session therefore use the same path, and so the same connection to each server. A request that needs another path stays in the
// session's input until the earlier ones have completed.

// connPath selects one of a loop's connections to a server.
type connPath struct {
	key poolKey
	// durable selects the connection on which writes wait for replicas.
	durable bool
	// large selects the session's connection for large requests.
	large bool
	// exclusive is set for a request that uses a dedicated connection or takes several steps. The session has no other request in
	// flight meanwhile.
	exclusive bool
}

// pathOf returns the kind of connection that a command needs.
func (s *session) pathOf(cmd *command.Command) connPath {
	p := connPath{key: s.poolKey(), large: s.isLarge()}
	switch cmd.Policy {
	case command.PolicyBlock, command.PolicyScan, command.PolicyWatch, command.PolicyWait:
		p.exclusive = true
	case command.PolicyExec:
		p.exclusive = s.txn.watching()
	}
	// A read can share the connection of the durable writes before it, and need not wait for them.
	p.durable = s.path.durable && s.pending > 0 || s.l.table.Limits.DurableReplicas > 0 && isWrite(cmd)
	return p
}

// enterPath reports whether the session's next request may use the connections that p selects. If not, the session pauses until its
// earlier requests complete.
func (s *session) enterPath(p connPath) bool {
	if s.pending > 0 && (p != s.path || p.exclusive) {
		return s.awaitReplies()
	}
	s.path = p
	return true
}

// enterExclusive reports whether the next request can run with none of the session's other requests in flight, and pauses the
// session if not. It is for cases that pathOf cannot infer from the command.
func (s *session) enterExclusive() bool {
	return s.enterPath(connPath{key: s.poolKey(), large: s.isLarge(), exclusive: true})
}

// poolKey identifies the database and protocol that requests must have in common to share a connection (COMMANDS R1). For RESP2 it
// equals the database number.
type poolKey int

func (n poolKey) db() int { return int(n) % maxDatabases }

// trackedKeyBase is the first key of tracked connections, which receive RESP3 invalidations.
const trackedKeyBase = 2 * maxDatabases

func (n poolKey) tracked() bool { return n >= trackedKeyBase && n < listenerKey || n >= noLoopKeyBase }

// listenerKey selects the pub/sub connection, see pubsub_listener.go.
const listenerKey = 3 * maxDatabases

// broadcastKey selects the connection for CLIENT TRACKING BCAST, see tracking_broadcast.go.
const broadcastKey = 4 * maxDatabases

// noLoopKeyBase is the first key of the tracked connections that belong to one client with NOLOOP, see tracker.noLoopOwners.
const noLoopKeyBase = 5 * maxDatabases

// base returns the key of the same kind of connection to database 0.
func (n poolKey) base() poolKey { return n - poolKey(n.db()) }

func (n poolKey) protocol() resp.Protocol {
	if n >= maxDatabases {
		return resp.RESP3
	}
	return 0
}

// poolKey returns the pool key for the session's requests.
func (s *session) poolKey() poolKey {
	if s.tracking != nil && !s.tracking.broadcasts() {
		return poolKey(s.db) + s.tracking.keyBase()
	}
	if s.protocol == resp.RESP3 {
		return poolKey(s.db + maxDatabases)
	}
	return poolKey(s.db)
}
