package router

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"syscall"
	"time"

	"codis/router/internal/proxied"
	"codis/router/poll"
	"codis/router/secured"
)

const (
	maxClientsText = "-ERR max number of clients reached\r\n"
	// handshakeTimeout limits the PROXY protocol header and the TLS handshake, during which the client already counts toward maxclients.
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
	if ln.port == sentinelPort && r.cfg.PinHosts != nil {
		r.spawn(r.pinHosts)
	}
	warned := time.Time{}
	for {
		// A burst must not outrun the loops, or an operator who connects at its end finds the reserve full.
		for r.reserve.displaced.Load() >= adminReserve/2 && r.sleep(ctx, time.Millisecond) {
		}
		conn, err := ln.Accept()
		switch {
		case err == nil:
			r.admit(conn, ln)
			continue
		case errors.Is(err, net.ErrClosed) || ctx.Err() != nil:
			return
		case errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE):
			r.reserve.exhausted.Store(time.Now().UnixMilli())
		}
		if time.Since(warned) > time.Minute {
			warned = time.Now()
			r.log.Error("failed to accept a client connection", "listener", ln.Addr().String(), "error", err)
		}
		if !r.sleep(ctx, acceptPause) {
			return
		}
	}
}

// admit counts a new connection, and determines the client's address if a load balancer has opened it.
func (r *Router) admit(conn net.Conn, at listener) {
	n := int(r.clients.Add(1))
	if ok, _ := r.hasCapacity(n, conn); !ok || !proxied.Trusted(conn, r.cfg.ProxyProtocolFrom) {
		r.assign(conn, at, n)
		return
	}
	r.handshake(func(ctx context.Context) {
		client, err := proxied.Accept(ctx, conn)
		if err == nil {
			r.assign(client, at, n)
			return
		}
		r.clients.Add(-1)
		_ = conn.Close()
		if l := r.loops[0]; !errors.Is(err, io.EOF) && !errors.Is(err, context.Canceled) { // a TCP health check sends nothing
			l.post(func() {
				l.warn("client refused: no valid PROXY protocol header", "from", clientAddr(conn), "error", err)
			})
		}
	})
}

// handshake runs f on a goroutine, so that a slow client does not delay the acceptor.
func (r *Router) handshake(f func(context.Context)) {
	r.accepting.Add(1)
	r.spawn(func(context.Context) {
		defer r.accepting.Done()
		ctx, cancel := context.WithTimeout(r.handshakes, handshakeTimeout)
		defer cancel()
		f(ctx)
	})
}

// assign passes the n-th client to an event loop or rejects it. A few extra connections beyond maxclients are reserved for operators;
// session.allowed restricts their commands.
func (r *Router) assign(conn net.Conn, at listener, n int) {
	ok, reserved := r.hasCapacity(n, conn)
	if !ok {
		if at.tls == nil { // a TLS client cannot read a plaintext error
			_ = conn.SetWriteDeadline(time.Now().Add(time.Second))
			_, _ = conn.Write([]byte(maxClientsText))
		}
		r.reject(conn)
		return
	}
	l := r.loops[r.nextLoop.Add(1)%int64(len(r.loops))]
	s := &session{
		l: l, id: r.clientIDs.next(time.Now()), reserved: reserved, discovery: discovery{port: at.port, version: r.nodes.Load().version},
		addr: clientAddr(conn), localAddr: conn.LocalAddr().String(),
	}
	s.reset()
	if reserved {
		r.reserve.add(s)
	}
	if at.tls == nil {
		s.begin(conn)
		return
	}
	r.handshake(func(ctx context.Context) {
		conn, err := r.handshakeLimit.Accept(ctx, conn, at.tls)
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
