package router

import (
	"math"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"codis/raftstore/topology"
	"codis/router/command"
)

const (
	// adminReserve is the number of operator connections allowed beyond maxclients. localReserve is an additional allowance for
	// local clients.
	adminReserve = 16
	localReserve = 16
	// reservedIdle is the idle timeout for connections admitted beyond maxclients.
	reservedIdle = 10 * time.Second
	// ownFiles is the number of file descriptors set aside for servers, peers and logs.
	ownFiles = 512
)

// clientFiles returns the number of file descriptors available for clients.
func clientFiles() int {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return math.MaxInt32
	}
	files := int(min(uint64(limit.Cur), math.MaxInt32))
	return max(1, files-min(ownFiles, files/2))
}

// maxClients returns the maxclients setting, capped by the available file descriptors.
func (r *Router) maxClients() int {
	return min(r.table.Load().Limits.MaxClients, r.files)
}

// maxConnections adds to maxClients the connections that wait for their user's limit.
func (r *Router) maxConnections() int {
	return min(r.maxClients()+int(r.reserve.waiting.Load()), r.files)
}

// checkFiles warns if maxclients exceeds the available file descriptors.
func (r *Router) checkFiles(s *topology.State) {
	want := s.Settings.Int("maxclients")
	if want > r.files && want != r.warnedOf {
		r.warnedOf = want
		r.log.Warn("maxclients exceeds the file descriptor limit (ulimit -n), accepting fewer clients",
			"maxclients", want, "limit", r.files)
	}
}

// hasCapacity reports whether the n-th client may connect. reserved is set if it is admitted only as an operator beyond maxclients.
func (r *Router) hasCapacity(n int, conn net.Conn) (ok, reserved bool) {
	most := r.maxConnections()
	if n <= most {
		return true, false
	}
	r.reserve.reached.Store(time.Now().UnixMilli())
	most += 2 * adminReserve // displaced connections take a moment to close
	if isLocal(conn) {
		most += localReserve
	}
	return n <= most, true
}

func isLocal(conn net.Conn) bool {
	switch at := conn.RemoteAddr().(type) {
	case *net.TCPAddr:
		return at.IP.IsLoopback()
	case *net.UnixAddr:
		return true
	}
	return false
}

// limit recomputes whether the session's commands need an access check, and which user's limits apply.
func (s *session) limit() {
	if s.isOnLoop() {
		s.updateQuota()
	}
	s.limited = s.login.user == userNone || s.reserved || s.subs.active() || s.discovery.port != clientPort || s.login.account != nil && !s.login.account.Free()
}

// leaveReserve lifts the restrictions of a session admitted beyond maxclients, if the node is within that limit again.
func (s *session) leaveReserve() bool {
	if int(s.l.r.clients.Load()) > s.l.r.maxConnections() {
		return false
	}
	s.reserved = false
	s.limit()
	return true
}

// forOperators reports whether a command inspects the node or manages connections. Clients admitted beyond maxclients may use only
// such commands.
func forOperators(cmd *command.Command) bool {
	if cmd.Policy != command.PolicyLocal {
		return false
	}
	switch cmd.Local {
	case command.LocalAuth, command.LocalHello, command.LocalQuit, command.LocalInfo, command.LocalConfigGet, command.LocalCommand:
		return true
	}
	return strings.HasPrefix(cmd.Name, "client|") || strings.HasPrefix(cmd.Name, "slowlog|")
}

// reserve tracks the connections beyond the limit. It is safe for concurrent use.
type reserve struct {
	// reached is when the last one arrived, and exhausted when accept last lacked a file descriptor, in Unix milliseconds.
	reached, exhausted atomic.Int64
	// displaced counts the connections that their loops have yet to close.
	displaced atomic.Int32
	// waiting counts the connections beyond user-max-connections.
	waiting atomic.Int32

	mu     sync.Mutex // guards newest
	newest []*session
}

// add closes the oldest connection of a full reserve, unless an operator has run a CODIS command on it. Otherwise the idle
// connections of a pool would lock operators out.
func (v *reserve) add(s *session) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.newest = append(v.newest, s); len(v.newest) <= adminReserve {
		return
	}
	oldest := v.newest[0]
	v.newest = slices.Delete(v.newest, 0, 1)
	v.displaced.Add(1)
	oldest.l.post(func() {
		defer v.displaced.Add(-1)
		if oldest.l.sessions[oldest.id] == oldest && oldest.reserved && !oldest.operator.Load() && !oldest.leaveReserve() {
			oldest.refuse(nil)
		}
	})
}

// refuse closes a session that was admitted beyond the limit.
func (s *session) refuse(cmd *command.Command) {
	s.l.r.rejected.Add(1)
	s.unavailable(cmd, []byte(maxClientsText))
	s.close()
}

// ClientLimit returns the number of clients that the node accepts, whether the limit on open files is the reason, and whether a client
// has recently exceeded it.
func (r *Router) ClientLimit() (limit int, files, rejecting bool) {
	recent := func(at *atomic.Int64) bool { return time.Since(time.UnixMilli(at.Load())) < time.Minute }
	limit = r.maxClients()
	return limit, limit == r.files || recent(&r.reserve.exhausted), recent(&r.reserve.exhausted) || recent(&r.reserve.reached) && 10*r.clients.Load() > 9*int64(limit)
}
