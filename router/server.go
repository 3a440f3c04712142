package router

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"codis/raftstore/period"
	"codis/router/internal/routing"
	"codis/router/internal/stats"
	"codis/router/resp"
)

// server is a loop's state for one Redis server.
type server struct {
	l *loop
	routing.Target
	stats *stats.Server
	// conns holds the shared connections by pool key, and durables those for writes that wait for replicas.
	conns, durables []*backend
	// takes and durableTakes are their equivalents for the pops of blocked clients.
	takes, durableTakes []*backend
	// dedicated holds the connections that one session at a time uses. See acquireDedicated.
	dedicated []*backend
	// larges are the connections for large requests, see readyLarge.
	larges []*backend
	// dialDelay is the backoff after the last failed dial, retryAt is the time of the next attempt, and lastErr is the latest error.
	dialDelay time.Duration
	retryAt   int64
	lastErr   error
	outage
	// runID is the server's run ID as of the last connection.
	runID string
	// stamp and part are scratch space for splitting a command. part is the index of this server's part, valid while stamp equals
	// splitter.stamp.
	stamp uint64
	part  int
	// role and recordedID are the server's role and run ID in the routing table. refused is the run ID of a restarted process that
	// the leader did not verify in time.
	role                routing.Role
	recordedID, refused string
	health              Health
	// roundTrip is the shortest time that the server has taken to answer, in nanoseconds.
	roundTrip int64
	functions serverFunctions
	// deniesTime is set if the server refuses the command TIME.
	deniesTime bool
	// unsettled lists the connections aborted with requests in flight. reaper kills them on the server, and is nil when idle.
	unsettled []unsettledConn
	reaper    *reaper
	// retired is set once the server has left the table. Its connections close when they are idle.
	retired bool
}

// connect returns the connection for a pool key, dialing if necessary. conns is one of the shared pools.
func (s *server) connect(conns *[]*backend, at poolKey) (*backend, error) {
	for int(at) >= len(*conns) {
		*conns = append(*conns, nil)
	}
	if b := (*conns)[at]; b != nil {
		return b, nil
	}
	b, err := s.newConn(at)
	if err == nil {
		if conns == &s.durables || conns == &s.durableTakes {
			b.durable = new(durable)
		}
		(*conns)[at], b.takes = b, conns == &s.takes || conns == &s.durableTakes
	}
	return b, err
}

// newConn starts dialing a connection.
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

// ready returns the connection for a pool key, or an error if it cannot accept a request now.
func (s *server) ready(at poolKey) (*backend, error) { return s.readyIn(&s.conns, at) }

// readyIn is like ready for any of the shared pools.
func (s *server) readyIn(conns *[]*backend, at poolKey) (*backend, error) {
	if s.hung {
		return nil, errBackendHung
	}
	b, err := s.connect(conns, at)
	if err == nil && b.busy() {
		err = errBackendBusy
	}
	return b, err
}

// backOff delays the next dial, exponentially in the number of consecutive failures.
func (s *server) backOff(err error) {
	s.dialDelay = period.Backoff{Min: backoffMin, Max: backoffMax}.After(s.dialDelay)
	s.retryAt = s.l.now + int64(s.dialDelay)
	s.lastErr = err
}

// allConns returns the server's connections, including those being dialed.
func (s *server) allConns() []*backend {
	var all []*backend
	for _, conns := range [][]*backend{s.conns, s.durables, s.takes, s.durableTakes, s.dedicated, s.larges} {
		for _, b := range conns {
			if b != nil {
				all = append(all, b)
			}
		}
	}
	return all
}

// appendError appends an error reply that names the group and the server. Errors from package resp already name the server.
func (s *server) appendError(dst []byte, err error) []byte {
	text := err.Error()
	if !strings.HasPrefix(text, s.Addr) {
		text = s.Addr + ": " + text
	}
	return resp.AppendError(dst, fmt.Sprintf("ERR group %d server %s", s.Group, text))
}

// closeIdle closes the idle connections of a retired server.
func (s *server) closeIdle() {
	for _, b := range s.allConns() {
		if b.fifo.len() == 0 && b.state == backendReady {
			b.abort(errBackendClosed)
		}
	}
}

var (
	// errBackendReplaced is returned for requests in flight on a master that is being failed over.
	errBackendReplaced = errors.New("the server is being replaced, outcome unknown")
	// errBackendAbandoned is returned for unsent requests to a master that is being failed over.
	errBackendAbandoned = errors.New("the server is being replaced, nothing was sent, try again")
)

// adoptRoles applies the roles of a new table. Requests to a master that is being failed over fail immediately and stop counting as
// in flight, because it discards their effects when it becomes a replica. If the failover is canceled, they count again.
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

// abandon fails all requests to a master that is being failed over.
func (s *server) abandon(was routing.Role) {
	s.stopReaping()
	if was == routing.RoleMaster {
		s.countUnsettled(-1)
	}
	s.abortAll()
	s.l.doubtWrites(setOf(s.Group))
	s.dialDelay, s.lastErr = 0, nil // the next master may have the same address
}

// abortAll fails all pending requests and closes the server's connections.
func (s *server) abortAll() {
	for _, b := range s.allConns() {
		if b.state == backendReady {
			b.abort(errBackendReplaced)
		} else {
			b.abort(errBackendAbandoned)
		}
	}
}

// forgetUnsettled drops the unsettled connections of a demoted master, which rejects late writes and discards earlier ones when it
// resyncs.
func (s *server) forgetUnsettled(was routing.Role) {
	s.stopReaping()
	if was != routing.RoleAbandoned {
		s.countUnsettled(-1)
	}
	s.unsettled = nil
}

// handOver is called when a server leaves the table. If only its user or TLS settings have changed, the new entry inherits the unsettled
// connections. Otherwise they are dropped.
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

// successor returns the table's server with the same group and address, or nil if there is none or it is a replica.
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
	if s.hung {
		return nil, errBackendHung
	}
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
		s.dedicated[unused].abort(errBackendClosed) // evict an idle connection with another pool key
	}
	b, err := s.newConn(at)
	if err != nil {
		return nil, err
	}
	b.owner, b.dedicated = owner, true
	s.dedicated = append(s.dedicated, b)
	return b, nil
}

func (s *server) removeDedicated(b *backend) {
	s.dedicated = slices.DeleteFunc(s.dedicated, func(other *backend) bool { return other == b })
}
