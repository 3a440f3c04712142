package secure

import (
	"context"
	"crypto/tls"
	"net"
)

// Handshakes limits how many server handshakes compute concurrently, so that a reconnect storm leaves CPU time for other work. A handshake
// must hold a turn, which is a semaphore slot, to compute. It releases the turn while it waits for its client, so slow clients do not
// delay others.
type Handshakes struct {
	// first is the semaphore for handshakes in which the server has not yet sent anything, and later is the one for all others. With a single
	// semaphore, a handshake that is almost done would wait behind all new ones.
	first, later chan struct{}
}

// NewHandshakes returns a limit of n new handshakes at once.
func NewHandshakes(n int) *Handshakes {
	return &Handshakes{first: make(chan struct{}, n), later: make(chan struct{}, n)}
}

// Accept is like the function Accept, within the limit.
func (h *Handshakes) Accept(ctx context.Context, conn net.Conn, cfg *tls.Config) (*tls.Conn, error) {
	gated := &gatedConn{Conn: conn, ctx: ctx, turns: h.first, later: h.later}
	defer gated.release()
	secured, err := Accept(ctx, gated, cfg)
	if err == nil {
		secured.NetConn().(*Socket).Conn = conn
	}
	return secured, err
}

// gatedConn takes a turn after each read, and holds it until the next read or write.
type gatedConn struct {
	net.Conn
	ctx          context.Context
	turns, later chan struct{}
	holds        bool
	// hello is the unread rest of the client's first message. It is buffered because crypto/tls reads it in pieces, each of which would
	// otherwise wait for a turn.
	hello []byte
}

func (c *gatedConn) Read(b []byte) (n int, err error) {
	if len(c.hello) == 0 && c.turns == c.later {
		return c.readAndWait(b)
	}
	if len(c.hello) == 0 {
		c.hello = make([]byte, 4<<10)
		n, err = c.readAndWait(c.hello)
		c.hello = c.hello[:n]
	}
	n = copy(b, c.hello)
	c.hello = c.hello[n:]
	return n, err
}

func (c *gatedConn) readAndWait(b []byte) (int, error) {
	c.release()
	n, err := c.Conn.Read(b)
	if err != nil {
		return n, err
	}
	select {
	case c.turns <- struct{}{}:
		c.holds = true
		return n, nil
	case <-c.ctx.Done():
		return 0, c.ctx.Err()
	}
}

func (c *gatedConn) Write(b []byte) (int, error) {
	c.release()
	c.turns = c.later
	return c.Conn.Write(b)
}

func (c *gatedConn) release() {
	if c.holds {
		c.holds = false
		<-c.turns
	}
}
