// Package secured drives TLS on sockets that an event loop owns. To a handler such a connection
// looks like one of package poll, which knows nothing of it. So connections without TLS cost
// what they did. The handshake is done before, by package secure.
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
	// recordSize is more than a record takes, however it is packed.
	recordSize = 17 << 10
)

// Buffers are shared by all connections of one loop: they are in use only while one of them
// reads or writes.
type Buffers struct{ in, out []byte }

// Conn is a connection with TLS that an event loop owns. It is a poll.Handler to the loop, and to
// its own handler what a poll.Conn is to one. Its methods are for the loop's goroutine alone.
type Conn struct {
	*poll.Conn
	tls     *tls.Conn
	under   *secure.Socket
	buffers *Buffers
	handler poll.Handler
	ended   bool
	loop    *poll.Loop
	// backlog is shared output, and any output after it. It is encrypted only when the socket has room.
	backlog poll.Backlog
	// copied is the buffer for the backlog's output that is not shared.
	copied *poll.Shared
}

// Take hands a connection whose handshake is done over to a loop, as Loop.Take does.
func Take(l *poll.Loop, conn *tls.Conn, buffers *Buffers, register func(*Conn) poll.Handler) error {
	under, ok := conn.NetConn().(*secure.Socket)
	if !ok {
		return errors.New("the handshake was not done by package secure")
	}
	return l.Take(under.Conn, func(raw *poll.Conn) poll.Handler {
		under.Taken = true
		c := &Conn{Conn: raw, loop: l, tls: conn, under: under, buffers: buffers}
		c.handler = register(c)
		c.Readable(nil) // what came together with the end of the handshake causes no event
		return c
	})
}

// Readable implements poll.Handler. All that data has is decrypted, and given to the handler at
// once, since what is left in a buffer would cause no further event.
func (c *Conn) Readable(data []byte) {
	if c.buffers.in == nil {
		c.buffers.in = make([]byte, roundSize+recordSize)
	}
	c.under.In = data
	text, n := c.buffers.in, 0
	var err error
	for err == nil {
		if n == len(text) { // can't be, since records take more than what is in them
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
	c.flush() // TLS may have something of its own to say
	switch err {
	case secure.ErrNoMore:
	case io.EOF: // the other side has said that it sends no more
		c.PauseReading()
		c.Ended()
	default:
		c.Conn.Close()
	}
}

// Room implements poll.Handler. What is read has to be decrypted first.
func (c *Conn) Room() ([]byte, bool) { return nil, false }

// Drained implements poll.Handler.
func (c *Conn) Drained() {
	if c.sendBacklog(); c.Unsent() == 0 {
		c.handler.Drained()
	}
}

// Unsent is that of poll.Conn.
func (c *Conn) Unsent() int { return c.Conn.Unsent() + c.backlog.Len() }

// WriteShared is that of poll.Conn.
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

// Ended implements poll.Handler. The socket may end after TLS has.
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

// ResumeReading is that of poll.Conn.
func (c *Conn) ResumeReading() {
	if !c.ended {
		c.Conn.ResumeReading()
	}
}

// Write sends b, as poll.Conn does.
func (c *Conn) Write(b []byte) { c.WriteBoth(b, nil) }

// WriteBoth sends a and then b, as poll.Conn does.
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

// Give sends b, as poll.Conn does. It never keeps b.
func (c *Conn) Give(b []byte) (kept bool) {
	c.WriteBoth(b, nil)
	return false
}

// encrypt leaves less than roundSize unwritten.
func (c *Conn) encrypt(b []byte) {
	for len(b) > 0 {
		part := b[:min(len(b), roundSize)]
		c.begin()
		if _, err := c.tls.Write(part); err != nil {
			return // the connection is closed, or about to be
		}
		if b = b[len(part):]; len(c.under.Out) >= roundSize {
			c.flush()
		}
	}
}

// begin lends the connection the loop's buffer.
func (c *Conn) begin() {
	if c.under.Out == nil {
		c.under.Out, c.buffers.out = c.buffers.out[:0], nil
	}
}

// flush writes what TLS has gathered, and gives the buffer back.
func (c *Conn) flush() {
	if out := c.under.Out; out != nil {
		c.Conn.Write(out)
		c.under.Out, c.buffers.out = nil, out
	}
}

// CloseWrite is that of poll.Conn. The peer is told by TLS, too.
func (c *Conn) CloseWrite() {
	c.sayEnd()
	c.Conn.CloseWrite()
}

// Close is that of poll.Conn.
func (c *Conn) Close() {
	if c.Unsent() == 0 { // else it would not be delivered
		c.sayEnd()
	}
	c.backlog.Clear()
	c.Conn.Close()
}

func (c *Conn) sayEnd() {
	c.begin()
	_ = c.tls.CloseWrite() // it only adds to the buffer
	c.flush()
}
