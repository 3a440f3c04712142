package router

import (
	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// A master whose connection breaks has restarted, or is dead, and then a replica takes its place within a second or two.
// Requests for it wait until it is known which, as they do for slots on hold: nothing of them was sent. Most libraries
// give errors to their application, and some workers end at one that they don't know. What a server had when it was lost
// gets an error, since its outcome is unknown.

// lose notes that a connection has broken over which the server had answered.
func (s *server) lose() {
	if s.role == routing.RoleMaster && !s.retired && s.lostSince == 0 {
		s.lostSince = s.l.now
	}
}

// seek asks a lost server for a sign of life. At a tick it is asked again. Past hold-deadline nobody waits for it any more.
func (s *server) seek() {
	if s.lostSince == 0 {
		return
	}
	if s.role != routing.RoleMaster || s.l.now-s.lostSince >= int64(s.l.table.Limits.HoldDeadline) {
		s.lostSince = 0
		return
	}
	if s.seeking {
		return
	}
	if b, err := s.ready(0); err == nil {
		s.seeking = true
		b.request([]byte(pingFrame), func(reply []byte) {
			s.seeking = false
			if s.lostSince != 0 && !resp.IsError(reply) { // not while it loads its data
				s.lostSince = 0
				s.l.resumeWaiting()
			}
		})
	}
}

// unserved answers a request that can't be sent to its server.
func (s *session) unserved(cmd *command.Command, srv *server, err error) {
	if s.l.table.Limits.CloseOnLoss {
		s.close()
		return
	}
	s.answer(cmd, srv.appendError(nil, err))
}

// awaits says whether the session's next request waits for a server that was lost.
func (s *session) awaits(srv *server) bool {
	return srv.lostSince != 0 && srv.role == routing.RoleMaster && s.waitSince(srv.lostSince)
}

// waitSince makes the session's next request wait until hold-deadline has passed since a time, if there is room for it.
func (s *session) waitSince(since int64) bool {
	l := s.l
	limits := &l.table.Limits
	deadline := since + int64(limits.HoldDeadline)
	if l.now >= deadline || len(l.waiting) >= limits.HoldRequests || l.heldBytes >= limits.HoldBytes {
		return false
	}
	s.holdUntil(deadline)
	return true
}

// answerLost returns what the client gets for a request that a server was lost with. For a message that is 0 (COMMANDS P8).
func (s *session) answerLost(q *request, reply []byte) []byte {
	switch {
	case s.l.table.Limits.CloseOnLoss:
		s.abort()
	case q.family == uint8(command.FamilyPubSub):
		return []byte(":0\r\n")
	}
	return reply
}
