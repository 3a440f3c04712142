package resptest

import (
	"cmp"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"codis/router/resp"
)

// Scripted is a fake server for behaviour that a real redis-server cannot produce on demand, such as invalid replies or indefinite
// loading.
type Scripted struct {
	Addr string
	// Accepted counts connections.
	Accepted atomic.Int64

	wg    sync.WaitGroup
	mu    sync.Mutex
	conns map[net.Conn]bool // nil once the server is stopped
}

// Script defines the behaviour of a Scripted server. Its functions write directly to the connection, and return false to close it.
// All fields are optional.
type Script struct {
	// Addr is the address to listen on. The default is a free loopback port.
	Addr string
	// Greet is called for each new connection, before any command.
	Greet func(conn net.Conn) bool
	// Command is called for each command.
	Command func(conn net.Conn, args []string) bool
}

// StartScripted starts a server, which is stopped when the test ends.
func StartScripted(tb testing.TB, script Script) *Scripted {
	tb.Helper()
	ln := Listen(tb, "tcp", cmp.Or(script.Addr, "127.0.0.1:0"))
	s := &Scripted{Addr: ln.Addr().String(), conns: make(map[net.Conn]bool)}
	s.wg.Go(func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			s.Accepted.Add(1)
			if s.keep(conn) {
				s.wg.Go(func() {
					s.serve(conn, script)
					s.drop(conn)
				})
			}
		}
	})
	tb.Cleanup(func() {
		_ = ln.Close()
		s.mu.Lock()
		conns := s.conns
		s.conns = nil
		s.mu.Unlock()
		for conn := range conns {
			_ = conn.Close()
		}
		s.wg.Wait()
	})
	return s
}

// HangUp closes every connection, as a server's timeout setting does.
func (s *Scripted) HangUp() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for conn := range s.conns {
		_ = conn.Close()
	}
}

func (s *Scripted) keep(conn net.Conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conns == nil {
		_ = conn.Close()
		return false
	}
	s.conns[conn] = true
	return true
}

func (s *Scripted) drop(conn net.Conn) {
	_ = conn.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.conns, conn)
}

// serve reads commands until the script or the peer closes the connection.
func (s *Scripted) serve(conn net.Conn, script Script) {
	if script.Greet != nil && !script.Greet(conn) {
		return
	}
	var scan resp.Scanner
	var in []byte
	buf := make([]byte, 64<<10)
	for {
		n, err := scan.Next(in)
		if err != nil {
			return
		}
		if n == 0 {
			m, err := conn.Read(buf)
			if err != nil {
				return
			}
			in = append(in, buf[:m]...)
			continue
		}
		var args []string
		for _, arg := range scan.Args() {
			args = append(args, string(arg))
		}
		if in = in[n:]; args == nil { // like Redis, ignore resp.EmptyLine
			continue
		}
		if script.Command == nil || !script.Command(conn, args) {
			return
		}
	}
}
