package config

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/router/resp/resptest"
)

// logText collects log output that a test reads concurrently.
type logText struct {
	mu   sync.Mutex
	text bytes.Buffer // guarded by mu
}

func (l *logText) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *logText) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// occupyPort opens an outgoing connection and returns its local address. It uses an otherwise unused loopback IP, so that lingering
// sockets of other tests cannot hold the same address.
func occupyPort(t *testing.T) (addr string, end func()) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 77, 1)}}
	c, err := dialer.Dial("tcp", ln.Addr().String())
	if err != nil {
		resptest.Unavailable(t, "only Linux has all of 127.0.0.0/8: %v", err)
	}
	end = func() {
		_ = c.(*net.TCPConn).SetLinger(0) // avoid TIME_WAIT
		c.Close()
	}
	t.Cleanup(end)
	return c.LocalAddr().String(), end
}

// TestReserveWaitsForEphemeralPort checks that Reserve waits for the port and logs how to avoid the conflict.
func TestReserveWaitsForEphemeralPort(t *testing.T) {
	t.Parallel()
	addr, end := occupyPort(t)
	cfg := DefaultConfig()
	cfg.Addr, cfg.PeerAddr, cfg.HTTPAddr = "127.0.0.1:0", addr, "127.0.0.1:0"
	var log logText
	type result struct {
		ports *Ports
		err   error
	}
	done := make(chan result, 1)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	go func() {
		ports, err := Reserve(ctx, &cfg, slog.New(slog.NewTextHandler(&log, nil)))
		done <- result{ports, err}
	}()
	for !strings.Contains(log.String(), "ip_local_reserved_ports="+addr[strings.LastIndex(addr, ":")+1:]) {
		select {
		case r := <-done:
			t.Fatalf("it did not wait: %v", r.err)
		case <-time.After(10 * time.Millisecond): // poll the log
		}
	}
	end()
	r := <-done
	if r.err != nil {
		t.Fatal(r.err)
	}
	defer r.ports.Release()
	if got := r.ports.Peer.Addr().String(); got != addr {
		t.Errorf("listens on %s", got)
	}
	if text := log.String(); !strings.Contains(text, "--peer-addr") || !strings.Contains(text, "the port is free now") {
		t.Errorf("log:\n%s", text)
	}
}

// TestHTTPPortOpensLate checks that startup does not wait for the HTTP port, which opens once it is free.
func TestHTTPPortOpensLate(t *testing.T) {
	t.Parallel()
	addr, end := occupyPort(t)
	cfg := DefaultConfig()
	cfg.Addr, cfg.PeerAddr, cfg.HTTPAddr = "127.0.0.1:0", "127.0.0.1:0", addr
	ctx, cancel := context.WithCancel(t.Context())
	ports, err := Reserve(ctx, &cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(ports.Release)
	if cfg.HTTPAddr != addr {
		t.Errorf("the address became %s, want %s", cfg.HTTPAddr, addr)
	}
	cancel() // startup is complete
	accepted := make(chan error, 2)
	go func() {
		for range 2 {
			c, err := ports.HTTP.Accept()
			if err == nil {
				c.Close()
			}
			accepted <- err
		}
	}()
	end()
	var c net.Conn
	resptest.WaitFor(t, "the port to be opened when it is free", func() bool {
		c, err = net.Dial("tcp", addr) // no timeout: an abandoned dial could still be accepted
		return err == nil
	})
	defer c.Close()
	if err := <-accepted; err != nil {
		t.Fatal(err)
	}
	ports.HTTP.Close()
	if err := <-accepted; err == nil {
		t.Error("a closed listener has accepted")
	}
}

func TestCloseInterruptsLateListener(t *testing.T) {
	t.Parallel()
	addr, _ := occupyPort(t)
	l, err := newLateListener(t.Context(), addr, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() {
		_, err := l.Accept()
		done <- err
	}()
	l.Close()
	if err := <-done; err == nil {
		t.Error("a closed listener has accepted")
	}
}

// TestAddressOfAnotherMachine checks the error for a listen address that is not local, a common mix-up with --join.
func TestAddressOfAnotherMachine(t *testing.T) {
	cfg := DefaultConfig()
	cfg.Addr, cfg.PeerAddr, cfg.HTTPAddr = "192.0.2.1:0", "127.0.0.1:0", "127.0.0.1:0" // TEST-NET-1
	_, err := Reserve(t.Context(), &cfg, slog.New(slog.DiscardHandler))
	if err == nil || !strings.Contains(err.Error(), "--addr 192.0.2.1:0: this machine has no such address") {
		t.Errorf("got %v", err)
	}
}

// TestOnlyTLSSurvivesBinding uses hosts that a listener spells differently. The node would otherwise serve plaintext.
func TestOnlyTLSSurvivesBinding(t *testing.T) {
	t.Parallel()
	for _, addr := range []string{"localhost:0", "[127.0.0.1]:0"} {
		cfg := Config{Addr: addr, TLS: TLS{Addr: addr}, PeerAddr: addr, HTTPAddr: addr}
		ports, err := Reserve(t.Context(), &cfg, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		if ports.Release(); !cfg.OnlyTLS() {
			t.Errorf("%s: got --addr %s and --tls-addr %s", addr, cfg.Addr, cfg.TLS.Addr)
		}
	}
}
