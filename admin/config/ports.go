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
)

// Ports holds the listeners of a node from the check whether their addresses are free
// until their servers take them over. Reserve leaves Unix nil; the caller may set it. TLS, Cluster
// and Sentinel are nil if the node has no such port.
type Ports struct{ Client, TLS, Peer, HTTP, Unix, Cluster, Sentinel net.Listener }

// Release closes the listeners that nobody has taken over.
func (p *Ports) Release() {
	for _, l := range []net.Listener{p.Client, p.TLS, p.Peer, p.HTTP, p.Unix, p.Cluster, p.Sentinel} {
		if l != nil {
			l.Close() // those that were taken over are closed already
		}
	}
}

// Reserve listens on all addresses of a node before anything else is touched. It replaces
// port 0 by the real port, which other nodes must be told.
//
// The kernel may have lent a port to an outgoing connection. Reserve waits for such a
// port, except for that of HTTP, which opens later, when it is free: a node that restarts
// should serve and vote meanwhile.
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
		if errors.Is(err, errLent) {
			if want.to == &p.HTTP {
				l, err = newLateListener(ctx, want.addr, log)
			} else {
				l, err = listen(ctx, want.addr, log)
			}
		}
		if err != nil {
			p.Release()
			if errors.Is(err, errLent) {
				return nil, fmt.Errorf("%s %s: %w for %v; %s", want.flag, want.addr, err, portPatience, lentAdvice(want.addr))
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
	if cfg.OnlyTLS() {
		cfg.TLS.Addr = p.Client.Addr().String()
	}
	*cfg = cfg.Bound(p.Client.Addr().String(), p.Peer.Addr().String(), p.HTTP.Addr().String())
	for addr, l := range map[*string]net.Listener{&cfg.TLS.Addr: p.TLS, &cfg.ClusterAddr: p.Cluster, &cfg.SentinelAddr: p.Sentinel} {
		if l != nil {
			*addr = l.Addr().String()
		}
	}
	return p, nil
}

// errLent is returned when a port is in use although nobody listens on it.
var errLent = errors.New("the port is in use as an ephemeral port")

// lentAdvice says how to avoid this for good.
func lentAdvice(addr string) string {
	_, port, _ := net.SplitHostPort(addr)
	return fmt.Sprintf("choose a port outside /proc/sys/net/ipv4/ip_local_port_range, or reserve this one: "+
		"sysctl -w net.ipv4.ip_local_reserved_ports=%s (a list)", port)
}

// stillWaiting is how often listen logs that it waits.
const stillWaiting = 10 * time.Second

// portPatience is how long listen waits for a port that the kernel has lent to an
// outgoing connection. Such a connection can keep the port for a minute after its end.
const portPatience = 70 * time.Second

// tryListen listens on addr. It returns errLent when the port is in use and nobody
// listens on it: the default ports are in the range from which the kernel takes ports for
// outgoing connections.
func tryListen(ctx context.Context, addr string) (net.Listener, error) {
	var lc net.ListenConfig
	l, err := lc.Listen(ctx, "tcp", addr)
	if !errors.Is(err, syscall.EADDRINUSE) {
		return l, err
	}
	if conn, dialErr := net.DialTimeout("tcp", addr, time.Second); dialErr == nil {
		conn.Close()
		return nil, err
	}
	return nil, errLent
}

// listen listens on addr, and waits for the port if it is lent.
func listen(ctx context.Context, addr string, log *slog.Logger) (net.Listener, error) {
	var said time.Time
	for end := time.Now().Add(portPatience); ; {
		l, err := tryListen(ctx, addr)
		if !errors.Is(err, errLent) {
			if err == nil && !said.IsZero() {
				log.Info("the port is free now", "addr", addr)
			}
			return l, err
		}
		if time.Now().After(end) {
			return nil, errLent
		}
		if time.Since(said) >= stillWaiting {
			said = time.Now()
			log.Warn("waiting for the port, which is in use as an ephemeral port", "addr", addr, "advice", lentAdvice(addr))
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(200 * time.Millisecond):
		}
	}
}

// lateListener stands for a listener whose port the kernel has lent to an outgoing
// connection. Accept waits for the port and then opens it.
type lateListener struct {
	addr net.Addr
	log  *slog.Logger
	// ctx ends when Close is called.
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
	// ctx is for the start of the node only, and the listener outlives that.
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

// open waits for the port, however long that takes.
func (l *lateListener) open() (net.Listener, error) {
	opened, err := listen(l.ctx, l.addr.String(), l.log)
	for errors.Is(err, errLent) {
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

// Close implements net.Listener. It also ends a call of Accept that waits for the port.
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
