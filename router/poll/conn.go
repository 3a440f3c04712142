package poll

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// Conn is one socket of a loop. Its methods are for the loop's goroutine alone.
type Conn struct {
	l       *Loop
	fd      int
	handler Handler
	// slot and generation are the token by which events find the connection.
	slot, generation int32
	// out are the bytes that the kernel has not taken yet, in chunks, and the first sent bytes of the first chunk,
	// which it has. unsent counts those it has not.
	out          []chunk
	sent, unsent int
	// armed says that the poller watches for room to write, paused that it does
	// not watch for bytes.
	armed, paused bool
	// diverted is what comes in at the moment, if that goes to a pipe; else nil.
	diverted *diversion
	// ended says that the peer sends no more.
	ended, closed bool
	broken        error
}

// Fd is the descriptor, for diagnosis.
func (c *Conn) Fd() int { return c.fd }

// Unsent is how many bytes wait for the peer to read, beyond what the kernel holds.
func (c *Conn) Unsent() int { return c.unsent }

// HasUnread says whether the kernel holds bytes of the peer.
func (c *Conn) HasUnread() bool {
	if c.closed {
		return false
	}
	var b [1]byte
	n, _, err := unix.Recvfrom(c.fd, b[:], unix.MSG_PEEK|unix.MSG_DONTWAIT)
	return err == nil && n > 0
}

// Write sends b, or keeps a copy of what the kernel does not take now. b may be
// reused when it returns. On a connection that is closed it does nothing.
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

// WriteBoth is Write of a and then b with one system call.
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

// keep stores bytes until the kernel takes them.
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

// Give is Write, but where the kernel does not take all, the connection keeps b itself instead of a copy. Then it
// returns true, and Rounds.Free is called with b when it is sent, or the connection is gone.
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

// awaitRoom has the poller tell when the kernel takes more.
func (c *Conn) awaitRoom() {
	if !c.armed {
		c.armed = true
		c.watch()
	}
}

// chunk is a part of what a connection has to send: bytes, or those of a pipe. given says that it came from Give.
type chunk struct {
	b      []byte
	given  bool
	pipe   *Pipe
	shared *Shared // the buffer that b is a part of, or nil
}

const (
	// chunkSize is how many bytes a chunk has at most that was not given.
	chunkSize = 256 << 10
	// freeChunks is how many a loop keeps.
	freeChunks = 8
)

// newChunk returns an empty chunk for n bytes and more. Few bytes get one that grows with them, so that a peer which is
// late by one message does not cost much.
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

// check returns how many bytes a system call has moved. An error other than EAGAIN and
// EINTR ends the connection.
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

// drain sends the bytes that have waited, when the socket has room again.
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

// read takes what has come in and gives it to the handler.
func (c *Conn) read() {
	if c.diverted != nil {
		c.gather(true)
		return
	}
	for n := 1; c.readOnce() && n < maxReads && !c.paused && !c.closed; n++ {
	}
}

// readOnce returns true if there is likely to be more.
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
		c.PauseReading() // at its end the socket stays readable for ever
		c.ended = true
		c.handler.Ended()
	default:
		c.check(0, err)
	}
	return false
}

// PauseReading leaves further bytes in the kernel, so that the peer has to wait.
func (c *Conn) PauseReading() {
	if !c.paused && !c.closed {
		c.paused = true
		c.watch()
	}
}

// ResumeReading ends PauseReading.
func (c *Conn) ResumeReading() {
	if c.paused && !c.closed && !c.ended {
		c.paused = false
		c.watch()
	}
}

// watch tells the poller what to watch for.
func (c *Conn) watch() {
	if err := c.l.poller.modify(c, !c.paused, c.armed); err != nil {
		c.fail(err)
	}
}

// CloseWrite tells the peer that nothing more will be sent; what it sends is still
// read. Unsent must be 0.
func (c *Conn) CloseWrite() {
	if !c.closed {
		_ = unix.Shutdown(c.fd, unix.SHUT_WR) // fails only when the peer has gone, and an event reports that
	}
}

// Close ends the connection in this round. What the kernel has taken is still
// delivered, what Unsent counts is not.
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

// SetKeepAlive has the kernel probe an idle TCP peer after so many seconds; on
// another kind of socket it does nothing.
func (c *Conn) SetKeepAlive(seconds int) { setKeepAlive(c.fd, seconds) }
