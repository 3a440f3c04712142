package router

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"codis/router/command"
	"codis/router/internal/users"
	"codis/router/resp"
)

// This file enforces the settings user-max-requests and user-max-connections. A request over a limit waits in its session's input.

const (
	// quotaInterval is the mean interval at which a loop serves the sessions that wait for their user's limit.
	quotaInterval = 4 * time.Millisecond
	// seatWait is how long a connection beyond user-max-connections may wait for another one to close. Meanwhile it does not
	// count toward maxclients.
	seatWait = 10 * time.Second
)

// quota holds a session's state for enforcing the limits of its user.
type quota struct {
	// user is nil before authentication.
	user *users.Quota
	// rate is the user's limit in requests per second, or 0.
	rate int
	// credit is the number of requests that the session has already been granted.
	credit int
	// seated is set once the connection has been admitted under user-max-connections. The field since is when it first tried.
	seated bool
	since  int64
	// waiting is set while the connection is counted in reserve.waiting.
	waiting bool
	// checked is set if each request must pass admitRequest.
	checked bool
	// pausedAt is the time up to which the current wait has been added to ThrottledNanos.
	pausedAt int64
}

// updateQuota applies the limits of the session's current user.
func (s *session) updateQuota() {
	q, name, limits := &s.quota, s.login.name(), &s.l.table.Limits
	if q.user != nil && (s.login.user == userNone || q.user.Name != name) {
		s.leaveQuota()
		*q = quota{}
	}
	if s.login.user == userNone || s.closed {
		return
	}
	if q.user == nil {
		q.user, q.since = s.l.r.quotas.Of(name), s.l.now
	}
	q.rate, q.seated = limits.UserRequests[name], q.seated || q.user.Connect(limits.UserConnections[name])
	q.checked = q.rate > 0 || !q.seated
	s.setWaiting(!q.seated)
}

// setWaiting records whether the connection waits because of user-max-connections. Afterwards, maxclients applies to it again.
func (s *session) setWaiting(waiting bool) {
	switch r := s.l.r; {
	case waiting == s.quota.waiting:
	case waiting:
		r.reserve.waiting.Add(1)
	default:
		if r.reserve.waiting.Add(-1); int(r.clients.Load()) > r.maxConnections() {
			s.reserved, s.limited = true, true
		}
	}
	s.quota.waiting = waiting
}

// leaveQuota ends the session's use of its user's limits.
func (s *session) leaveQuota() {
	if s.report(); s.quota.seated {
		s.quota.user.Disconnect()
	}
	s.quota.seated = false
	s.setWaiting(false)
}

// admitRequest reports whether the user's limits let a request start now. If not, it pauses the session.
func (s *session) admitRequest(args [][]byte) bool {
	l, q := s.l, &s.quota
	cmd := (*command.Catalog)(nil).Find(args)
	switch {
	case s.waitsSince != 0 || l.closer.draining: // a request that has waited for something else was admitted before
		return true
	case cmd == nil && isNodeCommand(args[0]) || cmd != nil && forOperators(cmd):
		return true
	case !q.seated:
	case q.credit > 0:
		q.credit--
		return true
	case len(l.throttled[q.user]) == 0 && q.user.Take(1, q.rate, l.now) > 0:
		return true
	}
	if l.throttled == nil {
		l.throttled = map[*users.Quota][]*session{}
		l.scheduleQuotas()
	}
	line := q.user
	if !q.seated {
		line, s.lastCommand = nil, cmd
	}
	l.throttled[line], q.pausedAt = append(l.throttled[line], s), l.now
	s.throttle(pauseQuota)
	return false
}

// scheduleQuotas schedules a call of serveQuotas. The delay is random, because all loops share a user's tokens, and a loop that always ran
// first would take them all.
func (l *loop) scheduleQuotas() {
	time.AfterFunc(quotaInterval/2+rand.N(quotaInterval), func() { l.post(l.serveQuotas) })
}

// serveQuotas resumes the sessions that their users' limits permit, oldest first.
func (l *loop) serveQuotas() {
	for user, line := range l.throttled {
		line = slices.DeleteFunc(line, func(s *session) bool {
			if s.ended && !l.closer.draining { // the client has given up, so a late request could overwrite newer data or consume a job
				s.close()
			}
			return s.isPausedFor(pauseClosing)
		})
		granted := 0
		if user != nil && len(line) > 0 && line[0].quota.rate > 0 {
			granted = user.Take(len(line)*maxPipeline, line[0].quota.rate, l.now)
		}
		var still []*session
		for i, s := range line {
			if !s.quota.seated {
				s.awaitSeat()
			}
			s.quota.credit = (granted + len(line) - 1 - i) / len(line)
			s.used.ThrottledNanos += l.now - s.quota.pausedAt
			if user == nil {
				s.used.SeatNanos += l.now - s.quota.pausedAt
			}
			s.quota.pausedAt, s.active = l.now, l.now
			gotSeat := user == nil && s.quota.seated
			unlimited := !s.quota.checked
			if s.quota.credit > 0 || unlimited || gotSeat || l.closer.draining {
				s.unthrottle(pauseQuota)
			} else {
				still = append(line[:len(still)], s)
			}
		}
		if l.throttled[user] = still; still == nil {
			delete(l.throttled, user)
		}
	}
	if len(l.throttled) > 0 {
		l.scheduleQuotas()
	} else {
		l.throttled = nil
	}
}

// awaitSeat tries again to count a connection toward user-max-connections, and closes it after seatWait, or if file descriptors are scarce.
func (s *session) awaitSeat() {
	if s.updateQuota(); s.quota.user == nil || s.quota.seated || s.l.now-s.quota.since < int64(seatWait) && int(s.l.r.clients.Load()) < s.l.r.files*3/4 {
		return
	}
	s.l.r.rejected.Add(1)
	s.unavailable(s.lastCommand, resp.AppendError(nil, fmt.Sprintf("ERR max number of clients reached for user %s on this node (user-max-connections)", s.quota.user.Name)))
	s.close()
}
