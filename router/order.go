package router

import (
	"codis/router/command"
	"codis/router/internal/routing"
)

// A server runs the commands of one connection in order, and those of different connections in any order. Hence the one
// ordering rule: all in-flight requests of a session use the same path, and so the same connection to each server. A request
// that needs another path stays in the session's input until the earlier ones are answered.

// connPath selects one of a loop's connections to a server.
type connPath struct {
	lane lane
	// durable selects the connection on which writes wait for replicas.
	durable bool
	// large selects the session's connection for large requests.
	large bool
	// exclusive is for a request that uses a dedicated connection or takes several steps. Nothing else is in flight with it.
	exclusive bool
}

// pathOf returns the path that a command needs.
func (s *session) pathOf(cmd *command.Command) connPath {
	p := connPath{lane: s.lane(), large: s.isLarge()}
	switch cmd.Policy {
	case command.PolicyBlock, command.PolicyScan, command.PolicyWatch, command.PolicyWait:
		p.exclusive = true
	case command.PolicyExec:
		p.exclusive = s.watch != nil
	}
	// A read can share the connection of the durable writes before it, and need not wait for them.
	p.durable = s.path.durable && s.pending > 0 || s.l.table.Limits.DurableReplicas > 0 && isWrite(cmd)
	return p
}

// enterPath reports whether the session's next request may use a path now. If not, the session pauses.
func (s *session) enterPath(p connPath) bool {
	if s.pending > 0 && (p != s.path || p.exclusive) {
		return s.awaitReplies()
	}
	s.path = p
	return true
}

// enterExclusive is enterPath for a request whose command alone does not show that it needs an exclusive path.
func (s *session) enterExclusive() bool {
	return s.enterPath(connPath{lane: s.lane(), large: s.isLarge(), exclusive: true})
}

// connection returns the connection to a server on the session's path.
func (s *session) connection(srv *server, cmd *command.Command) (*backend, error) {
	durable := false
	if isWrite(cmd) {
		s.wrote |= setOf(srv.Group)
		durable = s.l.table.Limits.DurableReplicas > 0
	}
	var b *backend
	var err error
	waits := (durable || s.path.durable) && srv.role != routing.RoleReplica
	switch {
	case s.path.large:
		b, err = srv.readyLarge(s.id, s.path.lane, waits)
	case waits:
		b, err = srv.readyDurable(s.path.lane)
	default:
		return srv.ready(s.path.lane)
	}
	if err == nil && durable && waits {
		b.durable.writes = true
	}
	return b, err
}
