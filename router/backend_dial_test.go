package router

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/router/secure/securetest"
)

// TestHandshakeWaitsForBusyServer checks that backend-timeout applies to a server that accepts connections but replies late.
func TestHandshakeWaitsForBusyServer(t *testing.T) {
	t.Parallel()
	r, _ := newHalfFake(t, fakeScript{
		accepted: func(net.Conn) bool { time.Sleep(400 * time.Millisecond); return true }, // busy for longer than the dial timeout
		command:  func(c net.Conn, _ []string) bool { return say(c, bulk("v")) },
	})
	setting(t, r, "backend-dial-timeout", "100ms")
	w, got := dialWire(t, r), ""
	resptest.WaitFor(t, "a TCP connection", func() bool {
		got = w.do("GET", keysOf(r, 1, 1, "a")[0])
		return !strings.Contains(got, ": dial: ")
	})
	if got != bulk("v") {
		t.Errorf("got %q", got)
	}
}

// TestHandshakeTimesOut checks that a server that never replies does not block clients forever.
func TestHandshakeTimesOut(t *testing.T) {
	t.Parallel()
	fake := startFake(t, fakeScript{accepted: func(c net.Conn) bool { _, _ = io.Copy(io.Discard, c); return false }})
	r := newRouter(t, Config{Loops: 1}, withSettings(t, newState(t, fake.Addr), "backend-dial-timeout", "100ms", "backend-timeout", "200ms"))
	if got := dialWire(t, r).do("GET", "k"); !strings.HasPrefix(got, "-ERR group 1 server "+fake.Addr) {
		t.Errorf("got %q", got)
	}
}

func TestTLSHandshakeWaitsForBusyServer(t *testing.T) {
	t.Parallel()
	files := securetest.NewAuthority(t).Issue(t, nil)
	cert, err := tls.LoadX509KeyPair(files.Cert, files.Key)
	if err != nil {
		t.Fatal(err)
	}
	fake := startFake(t, fakeScript{accepted: func(c net.Conn) bool {
		time.Sleep(400 * time.Millisecond) // busy for longer than the dial timeout
		_, _ = io.Copy(io.Discard, tls.Server(c, &tls.Config{Certificates: []tls.Certificate{cert}}))
		return false
	}})
	opts := resp.ClientOptions{Addr: fake.Addr, DialTimeout: 100 * time.Millisecond, Timeout: testTimeout}
	opts.TLS.On, opts.TLS.Unverified = true, true
	var client *resp.Client
	resptest.WaitFor(t, "a TCP connection", func() bool {
		client, err = resp.Dial(t.Context(), opts)
		return !errors.As(err, new(*resp.DialError))
	})
	if err != nil {
		t.Fatal(err)
	}
	client.Close()
}
