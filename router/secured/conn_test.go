package secured_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"testing"
	"time"

	"codis/router/poll"
	"codis/router/secure"
	"codis/router/secure/securetest"
	"codis/router/secured"
)

// echo is a handler that sends its input back.
type echo struct{ conn *secured.Conn }

func (e *echo) Readable(data []byte) { e.conn.WriteBoth(data[:len(data)/2], data[len(data)/2:]) }
func (e *echo) Room() ([]byte, bool) { return nil, false }
func (e *echo) Drained()             {}
func (e *echo) Ended()               { e.conn.Close() }
func (e *echo) Closed(error)         {}

type rounds struct{}

func (rounds) BeginRound() {}
func (rounds) Free([]byte) {}
func (rounds) EndRound()   {}

// crypto/tls must resume correctly when a record arrives in pieces, down to single bytes. Data sent with the end of the handshake
// must not be stranded in a buffer.
func TestSplitAnywhere(t *testing.T) {
	t.Parallel()
	ca := securetest.NewAuthority(t)
	files := ca.Issue(t, nil)
	c, err := secure.Open(files, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	loop, err := poll.New(rounds{})
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- loop.Run() }()
	t.Cleanup(func() { loop.Stop(); <-done })
	var buffers secured.Buffers
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	go func() {
		raw, err := ln.Accept()
		if err != nil {
			return
		}
		conn, err := secure.Accept(context.Background(), raw, c.Config(secure.ClientsUnasked))
		if err == nil {
			err = secured.Take(loop, conn, &buffers, func(c *secured.Conn) poll.Handler { return &echo{c} })
		}
		if err != nil {
			t.Error(err)
		}
	}()
	addr := ln.Addr().String()
	raw, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	slow := &pieces{Conn: raw}
	conn, err := secure.Client{On: true, Files: files}.Shake(t.Context(), slow, addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(time.Minute))
	slow.left = 300
	text := bytes.Repeat([]byte("0123456789abcdef"), 64<<10) // 1 MB, many records
	for _, size := range []int{1, 100, 20_000, len(text)} {
		wrote := make(chan error, 1)
		go func() {
			_, err := conn.Write(text[:size])
			wrote <- err
		}()
		got := make([]byte, size)
		if _, err := io.ReadFull(conn, got); err != nil || !bytes.Equal(got, text[:size]) {
			t.Fatalf("%d bytes did not come back: %v", size, err)
		}
		if err := <-wrote; err != nil {
			t.Fatal(err)
		}
	}
	if err := conn.(*tls.Conn).CloseWrite(); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("the end came as %v", err)
	}
}

// pieces is a connection that writes its next left bytes one at a time.
type pieces struct {
	net.Conn
	left int
}

func (p *pieces) Write(b []byte) (int, error) {
	n := 0
	for ; p.left > 0 && n < len(b); n++ {
		if _, err := p.Conn.Write(b[n : n+1]); err != nil {
			return n, err
		}
		p.left--
		time.Sleep(10 * time.Microsecond) // keeps most bytes in separate segments
	}
	m, err := p.Conn.Write(b[n:])
	return n + m, err
}
