package poll

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// Conn is a socket owned by a loop. Its methods must be called on the loop's goroutine.
type Conn struct {
	l       *Loop
	fd      int
	handler Handler
	// slot and generation identify the connection in poller events.
	slot, generation int32
	// out is the output queue. sent is the written prefix of its first chunk, and unsent the number of bytes left.
	out          []chunk
	sent, unsent int
	// armed is set while the poller watches for writability. paused is set while it does not watch for readability.
	armed, paused bool
	// diverted is non-nil while input is being spliced into a pipe.
	diverted *diversion
	// ended is set once the peer has half-closed the connection.
	ended, closed bool
	broken        error
}

// Fd returns the file descriptor, for diagnostics.
func (c *Conn) Fd() int { return c.fd }

// Unsent returns the number of queued bytes that have not been written to the socket.
func (c *Conn) Unsent() int { return c.unsent }

// HasUnread reports whether the socket's receive buffer has data.
func (c *Conn) HasUnread() bool {
	if c.closed {
		return false
	}
	var b [1]byte
	n, _, err := unix.Recvfrom(c.fd, b[:], unix.MSG_PEEK|unix.MSG_DONTWAIT)
	return err == nil && n > 0
}

// Write sends b and queues a copy of any remainder, so b may be reused. It does nothing on a closed connection.
func (c *Conn) Write(b []byte) {
	if c.closed || len(b) == 0 {
		return
	}
	n := 0
	if c.Unsent() == 0 {
		n = c.check(write(c.fd, b))
	}
	c.keep(b[n:])
}

// WriteBoth is like Write for a followed by b, in one system call.
func (c *Conn) WriteBoth(a, b []byte) {
	switch {
	case c.closed:
		return
	case c.Unsent() > 0 || len(a) == 0 || len(b) == 0:
		c.Write(a)
		c.Write(b)
		return
	}
	n := c.check(writev(c.fd, a, b))
	if n < len(a) {
		c.keep(a[n:])
		c.keep(b)
		return
	}
	c.keep(b[n-len(a):])
}

// keep appends a copy of b to the output queue.
func (c *Conn) keep(b []byte) {
	if c.closed || len(b) == 0 {
		return
	}
	c.unsent += len(b)
	for len(b) > 0 {
		last := len(c.out) - 1
		if last < 0 || c.out[last].given || c.out[last].shared != nil || c.out[last].pipe != nil || len(c.out[last].b) >= chunkSize {
			c.out = append(c.out, chunk{b: c.l.newChunk(len(b))})
			last++
			c.l.held += cap(c.out[last].b)
		}
		to := &c.out[last].b
		n := min(len(b), chunkSize-len(*to))
		c.l.held -= cap(*to)
		*to = append(*to, b[:n]...)
		c.l.held += cap(*to)
		b = b[n:]
	}
	c.awaitRoom()
}

// Give is like Write, but may queue b itself instead of a copy. If so, it returns true, and b is passed to Rounds.Free once it is
// sent or the connection closes.
func (c *Conn) Give(b []byte) (kept bool) {
	if c.closed {
		return false
	}
	n := 0
	if c.unsent == 0 {
		n = c.check(write(c.fd, b))
		if c.closed || n == len(b) {
			return false
		}
		c.sent = n
	}
	c.out = append(c.out, chunk{b: b, given: true})
	c.unsent += len(b) - n
	c.awaitRoom()
	return true
}

// awaitRoom subscribes to writability events.
func (c *Conn) awaitRoom() {
	if !c.armed {
		c.armed = true
		c.watch()
	}
}

// chunk is an element of the output queue: either bytes or a pipe. The field given is set if the bytes came from Give.
type chunk struct {
	b      []byte
	given  bool
	pipe   *Pipe
	shared *Shared // the buffer that b is a part of, or nil
}

const (
	// chunkSize is the maximum size of a copied chunk.
	chunkSize = 256 << 10
	// freeChunks is the maximum length of a loop's chunk free list.
	freeChunks = 8
)

// newChunk returns an empty chunk for at least n bytes. Small chunks grow on demand, so that a peer lagging by one message uses
// little memory.
func (l *Loop) newChunk(n int) []byte {
	last := len(l.chunks) - 1
	switch {
	case n < chunkSize/4:
		return nil
	case last < 0:
		return make([]byte, 0, chunkSize)
	}
	b := l.chunks[last]
	l.chunks = l.chunks[:last]
	return b
}

// drop removes the first n chunks.
func (c *Conn) drop(n int) {
	for _, sent := range c.out[:n] {
		switch {
		case sent.pipe != nil:
			c.l.held -= sent.pipe.held
			c.l.putPipe(sent.pipe)
		case sent.given:
			c.l.rounds.Free(sent.b)
		case sent.shared != nil:
			sent.shared.dequeued()
		default:
			c.l.held -= cap(sent.b)
			if cap(sent.b) == chunkSize && len(c.l.chunks) < freeChunks {
				c.l.chunks = append(c.l.chunks, sent.b[:0])
			}
		}
	}
	clear(c.out[:n])
	if c.out = c.out[n:]; len(c.out) == 0 {
		c.out = nil
	}
}

// check returns the byte count of a system call. An error other than EAGAIN or EINTR fails the connection.
func (c *Conn) check(n int, err error) int {
	switch err {
	case nil:
		return n
	case syscall.EAGAIN, syscall.EINTR:
	default:
		c.fail(err)
	}
	return 0
}

// drain writes the output queue when the socket becomes writable.
func (c *Conn) drain() {
	for c.unsent > 0 {
		first := &c.out[0]
		if p := first.pipe; p != nil {
			n := c.check(p.drain(c.fd))
			c.l.held -= n
			if c.unsent -= n; p.held > 0 {
				return
			}
			c.drop(1)
			continue
		}
		next := c.nextBytes()
		n := c.check(write(c.fd, next))
		c.unsent -= n
		for c.sent += n; c.sent > 0 && c.sent >= len(c.out[0].b); c.drop(1) {
			c.sent -= len(c.out[0].b)
		}
		if n < len(next) {
			return
		}
	}
	c.armed = false
	c.watch()
	c.handler.Drained()
}

// nextBytes returns the start of the queue. It joins small chunks in the loop's read buffer to save system calls.
func (c *Conn) nextBytes() []byte {
	const most = 64 << 10
	first := c.out[0].b[c.sent:]
	if len(c.out) == 1 || len(first) > most/4 {
		return first
	}
	joined := append(c.l.buf[:0], first...)
	for _, next := range c.out[1:] {
		if next.pipe != nil || len(joined) == most {
			break
		}
		joined = append(joined, next.b[:min(len(next.b), most-len(joined))]...)
	}
	return joined
}

// read passes the available input to the handler.
func (c *Conn) read() {
	if c.diverted != nil {
		c.gather(true)
		return
	}
	for n := 1; c.readOnce() && n < maxReads && !c.paused && !c.closed; n++ {
	}
}

// readOnce performs one read and reports whether more input is likely.
func (c *Conn) readOnce() bool {
	buf, more := c.handler.Room()
	if len(buf) == 0 {
		buf = c.l.buf
	}
	n, err := read(c.fd, buf)
	switch {
	case err == nil && n > 0:
		c.handler.Readable(buf[:n])
		if c.diverted != nil {
			c.gather(false)
			return false
		}
		return more && n == len(buf)
	case err == nil:
		c.PauseReading() // a socket at EOF stays readable forever
		c.ended = true
		c.handler.Ended()
	default:
		c.check(0, err)
	}
	return false
}

// PauseReading stops reading, which applies backpressure to the peer.
func (c *Conn) PauseReading() {
	if !c.paused && !c.closed {
		c.paused = true
		c.watch()
	}
}

// ResumeReading undoes PauseReading.
func (c *Conn) ResumeReading() {
	if c.paused && !c.closed && !c.ended {
		c.paused = false
		c.watch()
	}
}

// watch updates the connection's event mask.
func (c *Conn) watch() {
	if err := c.l.poller.modify(c, !c.paused, c.armed); err != nil {
		c.fail(err)
	}
}

// CloseWrite half-closes the connection. Unsent must be 0.
func (c *Conn) CloseWrite() {
	if !c.closed {
		_ = unix.Shutdown(c.fd, unix.SHUT_WR) // fails only if the peer has disconnected, which an event reports
	}
}

// Close closes the connection in this round. Bytes already written to the socket are delivered, and queued bytes are dropped.
func (c *Conn) Close() {
	c.drop(len(c.out))
	c.sent, c.unsent = 0, 0
	if !c.closed {
		c.closing()
	}
}

func (c *Conn) fail(err error) {
	if !c.closed {
		c.broken = err
		c.closing()
	}
}

func (c *Conn) closing() {
	c.closed = true
	c.l.closing = append(c.l.closing, c)
}

// SetKeepAlive enables TCP keepalive with the given idle time. It does nothing on other sockets.
func (c *Conn) SetKeepAlive(seconds int) { setKeepAlive(c.fd, seconds) }
