// Package secured runs TLS on sockets owned by an event loop. It wraps package poll, so that plaintext connections pay nothing for
// it. Package secure performs the handshake beforehand.
package secured

import (
	"crypto/tls"
	"errors"
	"io"

	"codis/router/poll"
	"codis/router/secure"
)

const (
	// roundSize is how many bytes are encrypted before they are written.
	roundSize = 256 << 10
	// recordSize exceeds the size of any TLS record.
	recordSize = 17 << 10
)

// Buffers is shared by all connections of a loop. A connection uses it only during a read or write.
type Buffers struct{ in, out []byte }

// Conn is a TLS connection owned by an event loop. It acts as a poll.Handler toward the loop and as a poll.Conn toward its own
// handler. Only the loop's goroutine may call its methods.
type Conn struct {
	*poll.Conn
	tls     *tls.Conn
	under   *secure.Socket
	buffers *Buffers
	handler poll.Handler
	ended   bool
	loop    *poll.Loop
	// backlog queues shared output and anything written after it. It is encrypted only when the socket has room.
	backlog poll.Backlog
	// copied holds the part of the backlog that is not shared.
	copied *poll.Shared
}

// Take hands a connection to a loop after its handshake, like Loop.Take.
func Take(l *poll.Loop, conn *tls.Conn, buffers *Buffers, register func(*Conn) poll.Handler) error {
	under, ok := conn.NetConn().(*secure.Socket)
	if !ok {
		return errors.New("the handshake was not done by package secure")
	}
	return l.Take(under.Conn, func(raw *poll.Conn) poll.Handler {
		under.Taken = true
		c := &Conn{Conn: raw, loop: l, tls: conn, under: under, buffers: buffers}
		c.handler = register(c)
		c.Readable(nil) // data that arrived with the end of the handshake triggers no event
		return c
	})
}

// Readable implements poll.Handler. It decrypts and delivers all of data, because bytes left in a buffer would trigger no further
// event.
func (c *Conn) Readable(data []byte) {
	if c.buffers.in == nil {
		c.buffers.in = make([]byte, roundSize+recordSize)
	}
	c.under.In = data
	text, n := c.buffers.in, 0
	var err error
	for err == nil {
		if n == len(text) { // unreachable: plaintext is shorter than its records
			err = io.ErrShortBuffer
			break
		}
		var more int
		more, err = c.tls.Read(text[n:])
		n += more
	}
	if n > 0 {
		c.handler.Readable(text[:n])
	}
	c.flush() // reading may have produced TLS messages
	switch err {
	case secure.ErrNoMore:
	case io.EOF: // the peer sent close_notify
		c.PauseReading()
		c.Ended()
	default:
		c.Conn.Close()
	}
}

// Room implements poll.Handler. It offers no buffer, because input must be decrypted first.
func (c *Conn) Room() ([]byte, bool) { return nil, false }

// Drained implements poll.Handler.
func (c *Conn) Drained() {
	if c.sendBacklog(); c.Unsent() == 0 {
		c.handler.Drained()
	}
}

// Unsent is like poll.Conn.Unsent.
func (c *Conn) Unsent() int { return c.Conn.Unsent() + c.backlog.Len() }

// WriteShared is like poll.Conn.WriteShared.
func (c *Conn) WriteShared(s *poll.Shared, part []byte) {
	c.backlog.Push(s, part)
	c.sendBacklog()
}

func (c *Conn) sendBacklog() {
	const step = 64 << 10
	for c.backlog.Len() > 0 && c.Conn.Unsent() == 0 {
		if c.encrypt(c.backlog.Pop(step)); len(c.under.Out) >= step {
			c.flush()
		}
	}
	c.flush()
}

// Ended implements poll.Handler. It is called twice if EOF follows close_notify.
func (c *Conn) Ended() {
	if !c.ended {
		c.ended = true
		c.handler.Ended()
	}
}

// Closed implements poll.Handler.
func (c *Conn) Closed(err error) {
	c.backlog.Clear()
	c.handler.Closed(err)
}

// ResumeReading is like poll.Conn.ResumeReading.
func (c *Conn) ResumeReading() {
	if !c.ended {
		c.Conn.ResumeReading()
	}
}

// Write is like poll.Conn.Write.
func (c *Conn) Write(b []byte) { c.WriteBoth(b, nil) }

// WriteBoth is like poll.Conn.WriteBoth.
func (c *Conn) WriteBoth(a, b []byte) {
	for _, part := range [...][]byte{a, b} {
		if c.backlog.Len() == 0 || len(part) == 0 {
			c.encrypt(part)
			continue
		}
		c.copied, part = c.loop.Extend(c.copied, part)
		c.backlog.Push(c.copied, part)
		c.copied.Release()
	}
	c.flush()
}

// Give is like poll.Conn.Give, but never keeps b.
func (c *Conn) Give(b []byte) (kept bool) {
	c.WriteBoth(b, nil)
	return false
}

// encrypt encrypts b, flushing whenever roundSize bytes have accumulated.
func (c *Conn) encrypt(b []byte) {
	for len(b) > 0 {
		part := b[:min(len(b), roundSize)]
		c.begin()
		if _, err := c.tls.Write(part); err != nil {
			return // the connection is closed or closing
		}
		if b = b[len(part):]; len(c.under.Out) >= roundSize {
			c.flush()
		}
	}
}

// begin borrows the loop's output buffer.
func (c *Conn) begin() {
	if c.under.Out == nil {
		c.under.Out, c.buffers.out = c.buffers.out[:0], nil
	}
}

// flush writes the encrypted output and returns the buffer to the loop.
func (c *Conn) flush() {
	if out := c.under.Out; out != nil {
		c.Conn.Write(out)
		c.under.Out, c.buffers.out = nil, out
	}
}

// CloseWrite is like poll.Conn.CloseWrite, and also sends close_notify.
func (c *Conn) CloseWrite() {
	c.sendCloseNotify()
	c.Conn.CloseWrite()
}

// Close is like poll.Conn.Close.
func (c *Conn) Close() {
	if c.Unsent() == 0 { // close_notify would never be delivered behind unsent data
		c.sendCloseNotify()
	}
	c.backlog.Clear()
	c.Conn.Close()
}

func (c *Conn) sendCloseNotify() {
	c.begin()
	_ = c.tls.CloseWrite() // only appends to the buffer
	c.flush()
}
