package config

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"syscall"
	"time"

	"codis/raftstore/period"
	"codis/router/resp"
)

// Ports holds a node's listeners until their servers take ownership. Reserve leaves Unix nil, for the caller to set. TLS, Cluster
// and Sentinel are nil unless configured.
type Ports struct{ Client, TLS, Peer, HTTP, Unix, Cluster, Sentinel net.Listener }

// Release closes all listeners.
func (p *Ports) Release() {
	for _, l := range []net.Listener{p.Client, p.TLS, p.Peer, p.HTTP, p.Unix, p.Cluster, p.Sentinel} {
		if l != nil {
			l.Close() // harmless if its server has already closed it
		}
	}
}

// Reserve opens all listeners of a node before anything else is started. It replaces port 0 in cfg with the actual port, which is
// advertised to other nodes.
//
// If a port is in use as an ephemeral port, Reserve waits for it. The HTTP port is the exception: it opens in the background, so
// that a restarting node can serve and vote in the meantime.
func Reserve(ctx context.Context, cfg *Config, log *slog.Logger) (*Ports, error) {
	p := &Ports{}
	for _, want := range []struct {
		flag, addr string
		to         *net.Listener
	}{{"--addr", cfg.Addr, &p.Client}, {"--tls-addr", cfg.TLS.Addr, &p.TLS}, {"--peer-addr", cfg.PeerAddr, &p.Peer}, {"--http-addr", cfg.HTTPAddr, &p.HTTP},
		{"--cluster-addr", cfg.ClusterAddr, &p.Cluster}, {"--sentinel-addr", cfg.SentinelAddr, &p.Sentinel}} {
		if want.addr == "" || want.to == &p.TLS && cfg.OnlyTLS() {
			continue
		}
		log := log.With("flag", want.flag)
		l, err := tryListen(ctx, want.addr)
		if errors.Is(err, errEphemeral) {
			if want.to == &p.HTTP {
				l, err = newLateListener(ctx, want.addr, log)
			} else {
				l, err = listen(ctx, want.addr, log)
			}
		}
		if err != nil {
			p.Release()
			if errors.Is(err, errEphemeral) {
				return nil, fmt.Errorf("%s %s: %w for %v; %s", want.flag, want.addr, err, portTimeout, ephemeralAdvice(want.addr))
			}
			if errors.Is(err, syscall.EADDRINUSE) {
				return nil, fmt.Errorf("%s %s: the port is in use by another process; stop it or choose another port", want.flag, want.addr)
			}
			if errors.Is(err, syscall.EADDRNOTAVAIL) {
				return nil, fmt.Errorf("%s %s: this machine has no such address; specify this node's listen address, not another node's", want.flag, want.addr)
			}
			return nil, fmt.Errorf("%s %s: %w", want.flag, want.addr, err)
		}
		*want.to = l
	}
	onlyTLS := cfg.OnlyTLS()
	*cfg = cfg.Bound(p.Client.Addr().String(), p.Peer.Addr().String(), p.HTTP.Addr().String())
	if onlyTLS {
		cfg.TLS.Addr = cfg.Addr
	}
	for addr, l := range map[*string]net.Listener{&cfg.TLS.Addr: p.TLS, &cfg.ClusterAddr: p.Cluster, &cfg.SentinelAddr: p.Sentinel} {
		if l != nil {
			*addr = l.Addr().String()
		}
	}
	return p, nil
}

// errEphemeral is returned when a port is in use but has no listener.
var errEphemeral = errors.New("the port is in use as an ephemeral port")

// ephemeralAdvice explains how to avoid conflicts with ephemeral ports.
func ephemeralAdvice(addr string) string {
	_, port, _ := net.SplitHostPort(addr)
	return fmt.Sprintf("choose a port outside /proc/sys/net/ipv4/ip_local_port_range, or reserve this one: "+
		"sysctl -w net.ipv4.ip_local_reserved_ports=%s (a list)", port)
}

// waitLogInterval is the time between log messages while listen waits for a port.
const waitLogInterval = 10 * time.Second

// portTimeout is how long listen waits for a port that is in use as an ephemeral port. A closed connection can hold its port for a
// minute in TIME_WAIT.
const portTimeout = 70 * time.Second

// tryListen listens on addr. It returns errEphemeral if the port is in use without a listener, which can happen because some
// default ports are in the kernel's ephemeral range.
func tryListen(ctx context.Context, addr string) (net.Listener, error) {
	l, err := resp.NetworkOf(ctx).Listen(ctx, "tcp", addr)
	if !errors.Is(err, syscall.EADDRINUSE) {
		return l, err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if conn, dialErr := resp.NetworkOf(ctx).DialContext(ctx, "tcp", addr); dialErr == nil {
		conn.Close()
		return nil, err
	}
	return nil, errEphemeral
}

// listen listens on addr, waiting up to portTimeout while the port is in use as an ephemeral port.
func listen(ctx context.Context, addr string, log *slog.Logger) (net.Listener, error) {
	var logged time.Time
	for end := time.Now().Add(portTimeout); ; {
		l, err := tryListen(ctx, addr)
		if !errors.Is(err, errEphemeral) {
			if err == nil && !logged.IsZero() {
				log.Info("the port is free now", "addr", addr)
			}
			return l, err
		}
		if time.Now().After(end) {
			return nil, errEphemeral
		}
		if time.Since(logged) >= waitLogInterval {
			logged = time.Now()
			log.Warn("waiting for the port, which is in use as an ephemeral port", "addr", addr, "advice", ephemeralAdvice(addr))
		}
		if period.Sleep(ctx, 200*time.Millisecond) != nil {
			return nil, ctx.Err()
		}
	}
}

// lateListener is a listener for a port that is currently in use as an ephemeral port. Accept waits for the port and then opens it.
type lateListener struct {
	addr net.Addr
	log  *slog.Logger
	// ctx is cancelled by Close.
	ctx    context.Context
	cancel context.CancelFunc

	mu     sync.Mutex
	opened net.Listener // guarded by mu
}

func newLateListener(ctx context.Context, addr string, log *slog.Logger) (*lateListener, error) {
	resolved, err := net.ResolveTCPAddr("tcp", addr)
	if err != nil {
		return nil, err
	}
	l := &lateListener{addr: resolved, log: log}
	// ctx covers only the node's startup, which the listener outlives.
	l.ctx, l.cancel = context.WithCancel(context.WithoutCancel(ctx))
	return l, nil
}

// Accept implements net.Listener. Only one goroutine may call it.
func (l *lateListener) Accept() (net.Conn, error) {
	l.mu.Lock()
	opened := l.opened
	l.mu.Unlock()
	if opened == nil {
		var err error
		if opened, err = l.open(); err != nil {
			return nil, err
		}
	}
	return opened.Accept()
}

// open waits for the port without a timeout.
func (l *lateListener) open() (net.Listener, error) {
	opened, err := listen(l.ctx, l.addr.String(), l.log)
	for errors.Is(err, errEphemeral) {
		opened, err = listen(l.ctx, l.addr.String(), l.log)
	}
	if err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.ctx.Err(); err != nil {
		opened.Close()
		return nil, err
	}
	l.opened = opened
	return opened, nil
}

// Close implements net.Listener. It also interrupts an Accept that is waiting for the port.
func (l *lateListener) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cancel()
	if l.opened == nil {
		return nil
	}
	return l.opened.Close()
}

// Addr implements net.Listener.
func (l *lateListener) Addr() net.Addr { return l.addr }
