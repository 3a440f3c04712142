package router

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/internal/scripts"
	"codis/router/resp"
)

// A loop notices two kinds of server outage, and probes the server until it ends:
//
//   - Lost: a connection to a master has broken. It usually restarts or fails over within seconds, so new requests wait as they do for
//     a paused slot, which hides the outage from the application.
//   - Hung: a request or a dial has timed out. New requests fail immediately, because each would hold up its client's requests for
//     other groups for another timeout.

var errBackendHung = errors.New("an earlier request timed out and the server has not replied since, nothing was sent")

// outage is what a loop knows about a server's availability.
type outage struct {
	// lostSince is when the connection to the master broke, or 0 if requests are not waiting for it.
	lostSince int64
	// repliedAt is when the server last sent anything.
	repliedAt int64
	hung      bool
	probing   bool // a PING is in flight
}

// markLost records that a working connection to the master has broken.
func (s *server) markLost() {
	if s.role == routing.RoleMaster && !s.retired && s.lostSince == 0 {
		s.lostSince = s.l.now
	}
}

// markHung records a timeout. If the server has recently replied on another connection, the fault lies with the one connection.
func (s *server) markHung() {
	s.hung = s.repliedAt == 0 || s.l.now-s.repliedAt >= int64(s.l.table.Limits.BackendTimeout/2)
}

func (s *server) markReplied() { s.repliedAt, s.hung = s.l.now, false }

// isDown reports whether a request would probably wait or fail.
func (s *server) isDown() bool {
	return s.hung || s.lostSince != 0 || s.lastErr != nil && (s.l.now < s.retryAt || !s.health.Usable)
}

// probe pings a server that is lost or hung. It runs on each tick.
func (s *server) probe() {
	if s.role != routing.RoleMaster || s.l.now-s.lostSince >= int64(s.l.table.Limits.HoldDeadline) {
		s.lostSince = 0
	}
	if s.probing || s.retired || !s.hung && s.lostSince == 0 {
		return
	}
	if b, err := s.connect(&s.conns, 0); err == nil {
		s.probing = true
		b.request([]byte(pingFrame), func(reply []byte) {
			s.probing = false
			if s.lostSince != 0 && !resp.IsError(reply) { // an error means that the server is still loading its data
				s.lostSince = 0
				s.l.pauses.resumeAll()
			}
		}).setup = true
	}
}

// toolDialer returns a function like Router.dialTool that fails immediately for the servers that hang now.
func (l *loop) toolDialer() func(context.Context, routing.Target, int) (*resp.Client, error) {
	hung := slices.DeleteFunc(slices.Clone(l.servers), func(s *server) bool { return !s.hung })
	return func(ctx context.Context, at routing.Target, db int) (*resp.Client, error) {
		if slices.ContainsFunc(hung, func(s *server) bool { return s.Addr == at.Addr }) {
			return nil, fmt.Errorf("%s: %w", at.Addr, errBackendHung)
		}
		return l.r.dialTool(ctx, at, db)
	}
}

// healthyMaster returns a master that owns slots and is not known to be down, or nil. It prefers one that the node's probes find usable.
func (l *loop) healthyMaster() (found *server) {
	for _, index := range l.table.Owners {
		switch srv := l.servers[index]; {
		case srv.isDown() || slices.Contains(l.table.Promoting, srv.Group):
		case srv.health.Usable:
			return srv
		case found == nil:
			found = srv
		}
	}
	return found
}

// anyMaster returns the master for a request without keys. If there is none, taken is true if the client got an error, and false if the
// request is waiting.
func (s *session) anyMaster(cmd *command.Command) (srv *server, taken bool) {
	l := s.l
	if len(l.table.Owners) == 0 {
		s.fail(cmd, l.noOwner(0))
		return nil, true
	}
	unchecked := (cmd.RunsScript() || s.txn.hasScript()) && l.scriptMode() < scripts.Check // it may keep data on the first master
	if srv = l.healthyMaster(); srv != nil && !unchecked {
		return srv, false
	}
	for _, index := range l.table.Owners {
		if srv := l.servers[index]; !slices.Contains(l.table.Promoting, srv.Group) {
			return srv, false
		}
	}
	_, taken = s.awaitPromotion(cmd, allGroups)
	return nil, taken
}

// lostReply returns the reply for a request whose server failed. For PUBLISH that is 0 (COMMANDS P8).
func (s *session) lostReply(q *request, reply []byte) []byte {
	switch {
	case s.l.table.Limits.CloseOnLoss, q.muted:
		s.abort()
	case q.family == uint8(command.FamilyPubSub):
		return []byte(":0\r\n")
	}
	return reply
}

// unavailable replies to a request that is refused because of a temporary condition. It closes the connection instead if the error would
// not help: libraries repeat a subscription only after a disconnect, and CLIENT REPLY OFF would hide the loss. cmd may be nil.
func (s *session) unavailable(cmd *command.Command, reply []byte) {
	if s.muted() || cmd != nil && cmd.Local == command.LocalSubscribe {
		s.close()
		return
	}
	s.respond(cmd, reply)
}
