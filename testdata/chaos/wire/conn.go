package wire

import (
	"net"
	"sync"
	"time"
)

// chunkSize is the maximum size of a chunk, and maxInFlight the maximum number of chunks queued in one direction.
const (
	chunkSize   = 32 << 10
	maxInFlight = 128
)

// conn is a proxied connection, made of a client side and a server side.
type conn struct {
	net            *Net
	from, to       string
	client, server *net.TCPConn
	closing        sync.Once
	gone           chan struct{} // closed by reset
}

type chunk struct {
	bytes []byte
	at    time.Time
}

// reset closes both sides with a TCP reset, which discards any bytes that have not been delivered.
func (c *conn) reset() { c.close(0) }

// close closes both sides. linger is as in net.TCPConn.SetLinger.
func (c *conn) close(linger int) {
	c.closing.Do(func() {
		close(c.gone)
		for _, half := range []*net.TCPConn{c.client, c.server} {
			_ = half.SetLinger(linger) // fails only if already closed
			half.Close()
		}
	})
}

func (n *Net) serve(client *net.TCPConn, to, target string) {
	from := openerOf(client, n.processes())
	c := &conn{net: n, from: from, to: to, client: client, gone: make(chan struct{})}
	if n.condition(c).reset {
		_ = client.SetLinger(0)
		client.Close()
		return
	}
	server, err := net.DialTimeout("tcp", target, 5*time.Second)
	if err != nil {
		_ = client.SetLinger(0)
		client.Close()
		return
	}
	c.server = server.(*net.TCPConn)
	n.mu.Lock()
	if n.closed {
		n.mu.Unlock()
		c.reset()
		return
	}
	n.conns[c] = true
	n.mu.Unlock()
	var wg sync.WaitGroup
	wg.Go(func() { c.pump(c.client, c.server, false) })
	c.pump(c.server, c.client, true)
	wg.Wait()
	c.reset()
	n.mu.Lock()
	delete(n.conns, c)
	n.mu.Unlock()
}

// pump forwards one direction until the source closes, and propagates the close after the last byte.
func (c *conn) pump(src, dst *net.TCPConn, replies bool) {
	queue := make(chan chunk, maxInFlight)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		defer close(queue)
		for {
			buf := make([]byte, chunkSize)
			n, err := src.Read(buf)
			if n > 0 {
				select {
				case queue <- chunk{buf[:n], time.Now()}:
				case <-c.gone:
					return
				}
			}
			if err != nil {
				return
			}
		}
	})
	for {
		select {
		case next, ok := <-queue:
			if !c.pass(next.at, ok, replies) {
				return
			}
			if !ok {
				if replies {
					c.close(-1) // the server has closed the connection, and the client must still get its last bytes
				} else {
					_ = dst.CloseWrite() // fails only if already closed
				}
				return
			}
			if _, err := dst.Write(next.bytes); err != nil {
				c.reset()
				return
			}
		case <-c.gone:
			return
		}
	}
}

// pass waits until the faults allow a chunk that arrived at the given time to be forwarded. It returns false if the connection
// closes first.
func (c *conn) pass(at time.Time, bytes, replies bool) bool {
	for {
		now := c.net.condition(c)
		wait := time.Duration(0)
		if bytes {
			wait = now.delay - time.Since(at)
		}
		var timer <-chan time.Time
		switch {
		case now.frozen || now.frozenReplies && replies:
		case wait > 0:
			timer = time.After(wait)
		default:
			return true
		}
		select {
		case <-timer:
		case <-now.changed:
		case <-c.gone:
			return false
		}
	}
}
