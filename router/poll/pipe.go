package poll

import "syscall"

// Pipe holds bytes that are spliced from one socket to another without a copy. It is available only on Linux.
type Pipe struct {
	from, to int // descriptors
	held     int
}

const (
	// maxPipes is the maximum number of pipes per loop. If none is free, input is read normally.
	maxPipes = 32
	// pipeSize is a pipe's capacity: 256 network fragments of up to one page. It is Linux's limit for unprivileged users.
	pipeSize = 1 << 20
)

// Len returns the number of bytes in the pipe.
func (p *Pipe) Len() int { return p.held }

// fill splices up to n bytes from a socket.
func (p *Pipe) fill(fd, n int) (int, error) {
	n, err := splice(fd, p.to, n)
	p.held += n
	return n, err
}

// drain splices the pipe's content to a socket.
func (p *Pipe) drain(fd int) (int, error) {
	n, err := splice(p.from, fd, p.held)
	p.held -= n
	return n, err
}

// getPipe returns an empty pipe, or nil if none is available.
func (l *Loop) getPipe() *Pipe {
	if n := len(l.pipes); n > 0 {
		p := l.pipes[n-1]
		l.pipes = l.pipes[:n-1]
		return p
	}
	if l.opened == maxPipes {
		return nil
	}
	from, to, err := openPipe(pipeSize)
	if err != nil {
		return nil
	}
	l.opened++
	return &Pipe{from: from, to: to}
}

// putPipe releases a pipe, discarding any content.
func (l *Loop) putPipe(p *Pipe) {
	if p.held == 0 {
		l.pipes = append(l.pipes, p)
		return
	}
	l.closePipe(p)
}

func (l *Loop) closePipe(p *Pipe) {
	_ = syscall.Close(p.from)
	_ = syscall.Close(p.to)
	l.opened--
}

// diversion is a message whose remainder is being spliced into a pipe.
type diversion struct {
	pipe *Pipe
	left int // bytes still expected
	pass func(*Pipe) bool
}

// Divert collects a message in a pipe. head is the part that the handler has already read, and left is the number of bytes still to
// come. Divert then calls pass, which may forward the pipe with Pass. If pass returns false or the pipe is too small, the handler
// receives the whole message, starting with head. Divert returns false if no pipe is available.
func (c *Conn) Divert(head []byte, left int, pass func(*Pipe) bool) bool {
	if c.diverted != nil || c.closed {
		return false
	}
	p := c.l.getPipe()
	if p == nil {
		return false
	}
	n, err := write(p.to, head)
	if p.held = max(n, 0); err != nil || n < len(head) {
		c.l.putPipe(p)
		return false
	}
	c.diverted = &diversion{pipe: p, left: left, pass: pass}
	return true
}

// Missing returns the number of bytes that the current diversion still expects.
func (c *Conn) Missing() int {
	if c.diverted == nil {
		return 0
	}
	return c.diverted.left
}

// gather splices the available input into the diversion's pipe. readable is set if the poller has just reported input.
func (c *Conn) gather(readable bool) {
	d := c.diverted
	for d.left > 0 {
		n, err := d.pipe.fill(c.fd, d.left)
		switch {
		case err == nil && n > 0:
			d.left -= n
			readable = false
			continue
		case err == syscall.EAGAIN && !readable, err == syscall.EINTR:
			return
		}
		// The pipe is full or the peer has closed. A normal read will distinguish the two.
		c.undivert()
		return
	}
	if !d.pass(d.pipe) {
		c.undivert()
		return
	}
	c.diverted = nil
}

// undivert cancels the diversion and passes its bytes to the handler.
func (c *Conn) undivert() {
	d := c.diverted
	for d.pipe.held > 0 && !c.closed {
		n, err := read(d.pipe.from, c.l.buf)
		if err != nil {
			c.fail(err)
			break
		}
		d.pipe.held -= n
		c.handler.Readable(c.l.buf[:n])
	}
	c.l.putPipe(d.pipe)
	c.diverted = nil
}

// Pass sends a pipe's content and takes ownership of the pipe.
func (c *Conn) Pass(p *Pipe) {
	if c.closed {
		c.l.putPipe(p)
		return
	}
	if c.unsent == 0 {
		c.check(p.drain(c.fd))
	}
	if c.closed || p.held == 0 {
		c.l.putPipe(p)
		return
	}
	c.out = append(c.out, chunk{pipe: p})
	c.unsent += p.held
	c.l.held += p.held
	c.awaitRoom()
}
