// Package reload implements both ends of the Unix socket through which `codis reload` makes a node reload its configuration. Unlike
// SIGHUP, it returns the result. It needs no password, because the passwords may be what is broken: only the node's user can connect.
package reload

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"syscall"
	"time"
)

// The client sends request. The node replies with succeeded, or with failed and the cause, and closes the connection.
const (
	request   = "RELOAD\n"
	succeeded = "OK\n"
	failed    = "ERR "

	ioTimeout = 5 * time.Second
)

// ErrNoListener is returned by Request if no node listens on the socket.
var ErrNoListener = errors.New("no node listens there")

// Request makes the node that listens on path reload, and returns its result.
func Request(ctx context.Context, path string) error {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", path)
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED) {
		return fmt.Errorf("%s: %w", path, ErrNoListener)
	} else if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if _, err := io.WriteString(conn, request); err != nil {
		return err
	}
	reply, _ := io.ReadAll(conn) // an error leaves the reply incomplete
	if cause, is := strings.CutPrefix(string(reply), failed); is {
		return fmt.Errorf("the node keeps its previous configuration: %s", cause)
	}
	if string(reply) != succeeded {
		return fmt.Errorf("%s: the node did not report the result; check its log", path)
	}
	return nil
}

// Listen opens the socket, replacing one that a killed node has left behind.
func Listen(ctx context.Context, path string) (net.Listener, error) {
	if info, err := os.Lstat(path); err == nil && info.Mode()&os.ModeSocket != 0 {
		if conn, err := net.DialTimeout("unix", path, ioTimeout); err == nil {
			conn.Close()
		} else if errors.Is(err, syscall.ECONNREFUSED) {
			_ = os.Remove(path) // if this fails, so does Listen
		}
	}
	ln, err := new(net.ListenConfig).Listen(ctx, "unix", path)
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(path, 0o600); err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	return ln, nil
}

// Serve calls do for one request at a time, until ln is closed.
func Serve(ln net.Listener, do func() error) {
	for {
		conn, err := ln.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		} else if err != nil {
			time.Sleep(100 * time.Millisecond) // out of file descriptors
			continue
		}
		_ = conn.SetReadDeadline(time.Now().Add(ioTimeout))
		if line, _ := bufio.NewReader(conn).ReadSlice('\n'); string(line) == request {
			reply := succeeded
			if err := do(); err != nil {
				reply = failed + err.Error()
			}
			_ = conn.SetWriteDeadline(time.Now().Add(ioTimeout))
			_, _ = io.WriteString(conn, reply) // the client may have given up
		}
		conn.Close()
	}
}
