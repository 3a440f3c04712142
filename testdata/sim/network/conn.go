package network

import (
	"bytes"
	"io"
	"net"
	"os"
	"syscall"
	"time"
)

type listener struct {
	process *Process
	addr    *net.TCPAddr
	queue   []*conn
	wake    chan struct{}
	closed  bool
}

func (l *listener) Addr() net.Addr { return l.addr }

func (l *listener) Accept() (net.Conn, error) {
	for ; ; <-l.wake {
		l.process.lock()
		closed, queue := l.closed, l.queue
		l.queue = queue[min(1, len(queue)):]
		l.process.host.n.mu.Unlock()
		if closed {
			return nil, net.ErrClosed
		} else if len(queue) > 0 {
			return queue[0], nil
		}
	}
}

func (l *listener) Close() error {
	l.process.host.n.mu.Lock()
	defer l.process.host.n.mu.Unlock()
	l.close()
	return nil
}

func (l *listener) close() {
	if l.closed {
		return
	}
	for _, c := range l.queue {
		c.close()
	}
	l.closed, l.queue = true, nil
	delete(l.process.host.listeners, l.addr.Port)
	signal(l.wake)
}

// packet carries data, or ends the stream with err.
type packet struct {
	at   time.Time
	data []byte
	err  error
}

// conn is one end of a connection. Write never blocks, because synctest's clock stands still while a goroutine waits for a mutex that
// a blocked writer holds.
type conn struct {
	process *Process
	peer    *conn
	// port is the local port, and service the listener's.
	port, service int
	in, unsent    []packet
	deadline      time.Time
	closed, reset bool
	wake          chan struct{}
	timer         *time.Timer
}

func newConn(p *Process, port, service int) *conn {
	c := &conn{process: p, port: port, service: service, wake: make(chan struct{}, 1)}
	p.host.n.conns[c] = true
	return c
}

func (c *conn) Read(p []byte) (int, error) {
	for {
		n, until, err := c.poll(p)
		if n > 0 || err != nil {
			return n, err
		}
		if until.IsZero() {
			<-c.wake
			continue
		}
		if c.timer == nil {
			c.timer = time.NewTimer(0)
		}
		c.timer.Reset(time.Until(until))
		select {
		case <-c.wake:
			c.timer.Stop()
		case <-c.timer.C:
		}
	}
}

// poll reads without waiting. If there is nothing to read, it returns when to try again, or zero for no limit.
func (c *conn) poll(p []byte) (n int, until time.Time, err error) {
	c.process.lock()
	defer c.process.host.n.mu.Unlock()
	now := time.Now()
	if c.closed {
		return 0, now, net.ErrClosed
	} else if !c.deadline.IsZero() && !now.Before(c.deadline) {
		return 0, now, os.ErrDeadlineExceeded
	}
	for len(c.in) > 0 && n < len(p) && !c.in[0].at.After(now) {
		if next := &c.in[0]; next.err != nil && n == 0 {
			return 0, now, next.err
		} else if next.err != nil {
			break
		}
		m := copy(p[n:], c.in[0].data)
		if n, c.in[0].data = n+m, c.in[0].data[m:]; len(c.in[0].data) == 0 {
			c.in = c.in[1:]
		}
	}
	if len(c.in) > 0 && (c.deadline.IsZero() || c.in[0].at.Before(c.deadline)) {
		return n, c.in[0].at, nil
	}
	return n, c.deadline, nil
}

func (c *conn) Write(p []byte) (int, error) {
	n := c.process.host.n
	n.mu.Lock()
	defer n.mu.Unlock()
	if c.closed {
		return 0, net.ErrClosed
	}
	if len(p) > 0 {
		n.messages++
		c.send(packet{data: bytes.Clone(p)})
	}
	return len(p), nil
}

func (c *conn) send(p packet) {
	c.unsent = append(c.unsent, p)
	c.flush(0)
}

// flush delivers the unsent packets after a delay, unless the link drops them.
func (c *conn) flush(delay time.Duration) {
	from, to := c.process.host, c.peer.process.host
	n := from.n
	switch {
	case len(c.unsent) == 0:
		return
	case from.off, c.reset:
	case c.process.thawed != nil || n.hosts[to.ip] == nil || n.dropped(from.ip, to.ip, c.service):
		return
	case to.off: // another boot has the address
		c.receive(packet{err: syscall.ECONNRESET}, delay+2*n.latency(from, to))
	default:
		delay += n.latency(from, to)
		for _, p := range c.unsent {
			c.peer.receive(p, delay)
		}
	}
	if c.unsent = nil; c.closed {
		delete(n.conns, c)
	}
}

func (c *conn) receive(p packet, delay time.Duration) {
	if p.at = time.Now().Add(delay); !c.closed {
		c.in = append(c.in, p)
		signal(c.wake)
	}
}

func (c *conn) Close() error {
	c.process.host.n.mu.Lock()
	defer c.process.host.n.mu.Unlock()
	c.close()
	return nil
}

func (c *conn) close() {
	if !c.closed {
		c.closed, c.in = true, nil
		c.send(packet{err: io.EOF})
		signal(c.wake)
	}
}

func (c *conn) LocalAddr() net.Addr {
	return &net.TCPAddr{IP: net.ParseIP(c.process.host.ip), Port: c.port}
}

func (c *conn) RemoteAddr() net.Addr { return c.peer.LocalAddr() }

func (c *conn) SetDeadline(t time.Time) error { return c.SetReadDeadline(t) }

func (c *conn) SetWriteDeadline(time.Time) error { return nil }

func (c *conn) SetReadDeadline(t time.Time) error {
	c.process.host.n.mu.Lock()
	defer c.process.host.n.mu.Unlock()
	c.deadline = t
	signal(c.wake)
	return nil
}
