package router

import (
	"bufio"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"codis/router/resp"
	"codis/router/resp/resptest"
)

// fakeScript defines a fake server's behavior. Nil hooks do nothing, and a hook that returns false closes the connection.
type fakeScript struct {
	accepted func(conn net.Conn) bool
	command  func(conn net.Conn, args []string) bool
}

// fakeServer is a scripted server that handles the connection handshake. served counts the commands after it.
type fakeServer struct {
	*resptest.Scripted
	served atomic.Int64
}

func startFake(tb testing.TB, script fakeScript) *fakeServer {
	tb.Helper()
	f := new(fakeServer)
	f.Scripted = resptest.StartScripted(tb, resptest.Script{Greet: script.accepted, Command: func(conn net.Conn, args []string) bool {
		if reply := setUpReply(args); reply != "" {
			return say(conn, reply)
		}
		f.served.Add(1)
		return script.command != nil && script.command(conn, args)
	}})
	return f
}

// setUpReply returns the reply to a handshake command or a marker, or "".
func setUpReply(args []string) string {
	if len(args) > 1 && strings.EqualFold(args[0], "CLIENT") && strings.EqualFold(args[1], "ID") {
		return ":7\r\n"
	}
	if len(args) == 1 && len(args[0]) == tokenSize {
		return "-ERR unknown command " + args[0] + "\r\n"
	}
	switch strings.ToUpper(args[0]) {
	case "AUTH", "SELECT", "CLIENT":
		return "+OK\r\n"
	case "MULTI", "HELLO":
		return "+OK\r\n"
	case "ECHO":
		return bulk(args[1])
	case "EXEC":
		return "*0\r\n"
	case "INFO":
		return string(resp.AppendBulkString(nil, "# Server\r\nrun_id:fake\r\n"))
	}
	return ""
}

// say writes text and reports whether it succeeded, for use as a hook's result.
func say(conn net.Conn, text string) bool {
	_, err := conn.Write([]byte(text))
	return err == nil
}

// dialAddr is like dialWire for any address.
func dialAddr(tb testing.TB, addr string) *wire {
	tb.Helper()
	return dialNetwork(tb, "tcp", addr)
}

func dialNetwork(tb testing.TB, network, addr string) *wire {
	tb.Helper()
	conn := resptest.Dial(tb, network, addr)
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	return &wire{tb: tb, conn: conn, r: bufio.NewReaderSize(conn, 64<<10)}
}

// readErr is like read but returns errors, for use outside the test's goroutine.
func (w *wire) readErr() (resp.Reply, error) {
	var scan resp.ReplyScanner
	for want := 1; ; want = w.r.Buffered() + 1 {
		if _, err := w.r.Peek(min(want, w.r.Size())); err != nil {
			return resp.Reply{}, err
		}
		buf, _ := w.r.Peek(w.r.Buffered())
		n, err := scan.Next(buf)
		if err != nil {
			return resp.Reply{}, err
		}
		if n > 0 {
			r, _, err := resp.ParseReply(append([]byte(nil), buf[:n]...))
			_, _ = w.r.Discard(n)
			return r, err
		}
	}
}
