package router

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"codis/router/internal/routing"
	"codis/router/internal/stats"
	"codis/router/resp"
)

// server is one redis-server as one loop sees it.
type server struct {
	l *loop
	routing.Target
	stats *stats.Server
	// conns are the shared connections, one per pool key; durables take writes that
	// wait for replicas.
	conns, durables []*backend
	// dedicated are used by one session at a time, see acquireDedicated.
	dedicated []*backend
	// larges are the connections for large requests, see readyLarge.
	larges []*backend
	// failures counts the failed attempts to connect in a row, retryAt is the time of the
	// next one, and lastErr says why the last one failed.
	failures int
	retryAt  int64
	lastErr  error
	// lostSince is when the master was lost that requests wait for; 0 if none do.
	lostSince int64
	probing   bool // a PING to it is in flight
	// runID is the server's run ID as of the last connection.
	runID string
	// stamp and part are scratch of the command that is being split. part is the index of
	// this server's part, valid while stamp is that of the loop.
	stamp uint64
	part  int
	// Role and recordedID are the role and the run ID that the table has for this server.
	// refused is the run ID of a process that the table did not record in time.
	role                routing.Role
	recordedID, refused string
	// health is that of the table.
	health Health
	// unsettled were aborted with requests in flight. reaper kills them on the server, and is nil when idle.
	unsettled []unsettledConn
	reaper    *reaper
	// retired servers are out of the table; they close once nothing waits.
	retired bool
}

// connect returns the connection for a pool key, and opens one when there is none. conns
// is s.conns or s.durables.
func (s *server) connect(conns *[]*backend, at poolKey) (*backend, error) {
	for int(at) >= len(*conns) {
		*conns = append(*conns, nil)
	}
	if b := (*conns)[at]; b != nil {
		return b, nil
	}
	b, err := s.newConn(at)
	if err == nil {
		(*conns)[at] = b
	}
	return b, err
}

// newConn starts to make a connection.
func (s *server) newConn(at poolKey) (*backend, error) {
	if s.role == routing.RoleAbandoned {
		return nil, errBackendAbandoned
	}
	if s.lastErr != nil && s.l.now < s.retryAt {
		return nil, s.lastErr
	}
	b := &backend{l: s.l, srv: s, key: at, lapses: s.l.lapses}
	s.stats.Dials++
	s.l.r.spawn(b.dial)
	return b, nil
}

// ready returns the connection for a pool key, or an error when it can't take a request
// now.
func (s *server) ready(at poolKey) (*backend, error) {
	b, err := s.connect(&s.conns, at)
	if err == nil && b.busy() {
		err = errBackendBusy
	}
	return b, err
}

// backOff delays the next attempt to connect, longer after each failure in a row.
func (s *server) backOff(err error) {
	s.failures++
	delay := min(backoffMin<<min(s.failures-1, 10), backoffMax)
	s.retryAt = s.l.now + int64(delay)
	s.lastErr = err
}

// allConns returns the connections that the server has now; some may be opening.
func (s *server) allConns() []*backend {
	var all []*backend
	for _, conns := range [][]*backend{s.conns, s.durables, s.dedicated, s.larges} {
		for _, b := range conns {
			if b != nil {
				all = append(all, b)
			}
		}
	}
	return all
}

// appendError writes an error reply that names the group and the server. Errors of
// package resp name the server already.
func (s *server) appendError(dst []byte, err error) []byte {
	text := err.Error()
	if !strings.HasPrefix(text, s.Addr) {
		text = s.Addr + ": " + text
	}
	return resp.AppendError(dst, fmt.Sprintf("ERR group %d server %s", s.Group, text))
}

// closeIdle closes the connections of a retired server that owe nothing.
func (s *server) closeIdle() {
	for _, b := range s.allConns() {
		if b.fifo.len() == 0 && b.state == backendReady {
			b.abort(errBackendClosed)
		}
	}
}

var (
	// errBackendReplaced is returned to requests that were in flight at a master that
	// is being replaced.
	errBackendReplaced = errors.New("the server is being replaced, outcome unknown")
	// errBackendAbandoned is returned to requests that waited for a connection to such a
	// master.
	errBackendAbandoned = errors.New("the server is being replaced, nothing was sent, try again")
)

// adoptRoles applies the roles of a new table. Requests to an abandoned master fail immediately and stop counting as
// in flight, since it discards their effects as a replica. If it remains the master, they count again.
func (l *loop) adoptRoles(t *routing.Table) {
	for i, s := range l.servers {
		was := s.role
		s.role = t.Roles[i]
		if s.role == was {
			continue
		}
		switch {
		case s.role == routing.RoleAbandoned:
			s.abandon(was)
		case s.role == routing.RoleReplica:
			s.forgetUnsettled(was)
		case was == routing.RoleAbandoned:
			s.countUnsettled(+1)
			s.reap()
		}
	}
}

// abandon breaks off all that is in flight at the server.
func (s *server) abandon(was routing.Role) {
	s.stopReaping()
	if was == routing.RoleMaster {
		s.countUnsettled(-1)
	}
	s.abortAll()
	s.l.doubtWrites(setOf(s.Group))
	s.failures, s.lastErr = 0, nil // the next master may have the same address
}

// abortAll answers all requests that wait at the server with an error.
func (s *server) abortAll() {
	for _, b := range s.allConns() {
		if b.state == backendReady {
			b.abort(errBackendReplaced)
		} else {
			b.abort(errBackendAbandoned)
		}
	}
}

// forgetUnsettled is for a demoted master: it rejects late writes, and its resync discards earlier ones.
func (s *server) forgetUnsettled(was routing.Role) {
	s.stopReaping()
	if was != routing.RoleAbandoned {
		s.countUnsettled(-1)
	}
	s.unsettled = nil
}

// handOver is called for a server that has left the table. If the table has the same
// redis-server with other credentials, that successor takes over the unsettled connections. Else they
// are forgotten.
func (s *server) handOver() {
	successor := s.successor()
	if successor == nil {
		s.forgetUnsettled(s.role)
		return
	}
	s.stopReaping()
	if s.role == routing.RoleAbandoned && successor.role != routing.RoleAbandoned {
		s.countUnsettled(+1)
	} else if s.role != routing.RoleAbandoned && successor.role == routing.RoleAbandoned {
		s.countUnsettled(-1)
	}
	successor.unsettled = append(successor.unsettled, s.unsettled...)
	s.unsettled = nil
	successor.reap()
}

// successor returns the table's server with the same group and address; nil when there is
// none, or when it is a replica.
func (s *server) successor() *server {
	for _, other := range s.l.servers {
		if other.Group == s.Group && other.Addr == s.Addr && other.role != routing.RoleReplica {
			return other
		}
	}
	return nil
}

// dedicatedIdle is how long an unused dedicated connection stays open.
const dedicatedIdle = 30 * time.Second

// errNoDedicated is returned when all dedicated connections to a server are in use.
var errNoDedicated = errors.New("all dedicated connections are in use (private-connections)")

// acquireDedicated returns a connection for one session, for commands with server-side state. Leases and in-flight
// counts apply as on shared connections.
func (s *server) acquireDedicated(owner *session) (*backend, error) {
	at := owner.poolKey()
	for _, b := range s.dedicated {
		if b.owner == nil && b.key == at {
			b.owner = owner
			return b, nil
		}
	}
	if len(s.dedicated) >= s.l.table.Limits.DedicatedConns {
		unused := slices.IndexFunc(s.dedicated, func(b *backend) bool { return b.owner == nil && b.fifo.len() == 0 })
		if unused < 0 {
			return nil, errNoDedicated
		}
		s.dedicated[unused].abort(errBackendClosed) // it has another pool key
	}
	b, err := s.newConn(at)
	if err != nil {
		return nil, err
	}
	b.owner, b.dedicated = owner, true
	s.dedicated = append(s.dedicated, b)
	return b, nil
}

// removeDedicated forgets a dedicated connection that has ended.
func (s *server) removeDedicated(b *backend) {
	s.dedicated = slices.DeleteFunc(s.dedicated, func(other *backend) bool { return other == b })
}
