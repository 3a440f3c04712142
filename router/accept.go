package router

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/poll"
	"codis/router/secure"
	"codis/router/secured"
)

const (
	maxClientsText = "-ERR max number of clients reached\r\n"
	// handshakeTimeout limits the TLS handshake, during which the client already counts toward maxclients.
	handshakeTimeout = 10 * time.Second
	// acceptPause is the delay after an accept error, which usually means that file descriptors are exhausted.
	acceptPause = 50 * time.Millisecond
)

// listener is a client listener. tls is nil for plaintext.
type listener struct {
	net.Listener
	port portKind
	tls  *tls.Config
}

// accept distributes new clients over the loops. It retries after errors, such as descriptor exhaustion.
func (r *Router) accept(ctx context.Context, ln listener) {
	warned := time.Time{}
	for {
		conn, err := ln.Accept()
		switch {
		case err == nil:
			r.admit(conn, ln)
			continue
		case errors.Is(err, net.ErrClosed) || ctx.Err() != nil:
			return
		case time.Since(warned) > time.Minute:
			warned = time.Now()
			r.log.Error("failed to accept a client connection", "listener", ln.Addr().String(), "error", err)
		}
		if !r.sleep(ctx, acceptPause) {
			return
		}
	}
}

// admit assigns a client to an event loop or rejects it. A few extra connections beyond maxclients are reserved for operators;
// session.allowed restricts their commands.
func (r *Router) admit(conn net.Conn, at listener) {
	ok, reserved := r.hasCapacity(int(r.clients.Add(1)), conn)
	if !ok {
		if at.tls == nil { // a TLS client cannot read a plaintext error
			_ = conn.SetWriteDeadline(time.Now().Add(time.Second))
			_, _ = conn.Write([]byte(maxClientsText))
		}
		r.reject(conn)
		return
	}
	id := r.nextID.Add(1)
	l := r.loops[int(id)%len(r.loops)]
	s := &session{
		l: l, id: id, reserved: reserved, discovery: discovery{port: at.port, version: r.nodes.Load().version},
		addr: clientAddr(conn), localAddr: conn.LocalAddr().String(),
	}
	s.reset()
	if at.tls == nil {
		s.begin(conn)
		return
	}
	r.accepting.Add(1)
	r.spawn(func(context.Context) {
		defer r.accepting.Done()
		ctx, cancel := context.WithTimeout(r.handshakes, handshakeTimeout)
		defer cancel()
		conn, err := secure.Accept(ctx, conn, at.tls)
		if err != nil {
			r.clients.Add(-1)
			l.post(func() { l.warn("client refused: the TLS handshake failed", "client", s.addr, "error", err) })
			return
		}
		s.begin(conn)
	})
}

// begin registers the session's connection with its loop.
func (s *session) begin(conn net.Conn) {
	err := s.l.take(conn, func(c socket) poll.Handler {
		s.opened(c)
		return s
	})
	if err != nil {
		s.l.r.reject(conn)
		s.l.log.Error("failed to register a client connection", "client", s.addr, "error", err)
	}
}

// take transfers a connection to the loop. TLS is transparent to the handler.
func (l *loop) take(conn net.Conn, register func(socket) poll.Handler) error {
	if conn, ok := conn.(*tls.Conn); ok {
		return secured.Take(l.poll, conn, &l.secured, func(c *secured.Conn) poll.Handler { return register(c) })
	}
	return l.poll.Take(conn, func(c *poll.Conn) poll.Handler { return register(c) })
}

func (r *Router) reject(conn net.Conn) {
	r.clients.Add(-1)
	r.rejected.Add(1)
	_ = conn.Close()
}

// clientAddr returns the address shown by CLIENT LIST. As in Redis, a Unix socket appears as its path with port 0.
func clientAddr(conn net.Conn) string {
	if _, unix := conn.RemoteAddr().(*net.UnixAddr); unix {
		return conn.LocalAddr().String() + ":0"
	}
	return conn.RemoteAddr().String()
}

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
	most := r.maxClients()
	if n <= most {
		return true, false
	}
	most += adminReserve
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

// limit recomputes whether the session's commands need an access check.
func (s *session) limit() {
	s.limited = s.login.user == userNone || s.reserved || s.subs.active() || s.discovery.port != clientPort || s.login.account != nil && !s.login.account.Free()
}

// leaveReserve lifts the restrictions of a session admitted beyond maxclients, if the node is within that limit again.
func (s *session) leaveReserve() bool {
	if int(s.l.r.clients.Load()) > s.l.r.maxClients() {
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

// ListenUnix listens on a Unix socket. It replaces a stale socket file, but not one that another process is listening on.
func ListenUnix(ctx context.Context, path string) (net.Listener, error) {
	var lc net.ListenConfig
	ln, err := lc.Listen(ctx, "unix", path)
	if err == nil {
		return ln, nil
	}
	conn, dialErr := net.DialTimeout("unix", path, time.Second)
	switch {
	case dialErr == nil:
		_ = conn.Close()
		return nil, fmt.Errorf("listen for clients on %s (--unix): the socket is in use by another process", path)
	case !errors.Is(dialErr, syscall.ECONNREFUSED): // another process may be listening with a full backlog
		return nil, fmt.Errorf("listen for clients on %s (--unix): %w", path, err)
	}
	if info, statErr := os.Stat(path); statErr != nil || info.Mode()&os.ModeSocket == 0 {
		return nil, fmt.Errorf("listen for clients on %s (--unix): %w", path, err)
	}
	if err := os.Remove(path); err != nil {
		return nil, fmt.Errorf("remove stale socket %s (--unix): %w", path, err)
	}
	if ln, err = lc.Listen(ctx, "unix", path); err != nil {
		return nil, fmt.Errorf("listen for clients on %s (--unix): %w", path, err)
	}
	return ln, nil
}
