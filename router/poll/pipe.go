package poll

import "syscall"

// Pipe holds bytes that go from one socket to another without being copied: the kernel hands its pages on. Only Linux has
// that.
type Pipe struct {
	from, to int // descriptors
	held     int
}

const (
	// maxPipes is how many a loop has at most. Bytes that find none are read as all others.
	maxPipes = 32
	// pipeSize is what a pipe has room for: 256 pieces, each a page or less, as they came from the network. Linux allows no
	// more to ordinary users.
	pipeSize = 1 << 20
)

// Len is how many bytes it holds.
func (p *Pipe) Len() int { return p.held }

// fill takes bytes from a socket, at most n.
func (p *Pipe) fill(fd, n int) (int, error) {
	n, err := splice(fd, p.to, n)
	p.held += n
	return n, err
}

// drain gives bytes to a socket.
func (p *Pipe) drain(fd int) (int, error) {
	n, err := splice(p.from, fd, p.held)
	p.held -= n
	return n, err
}

// getPipe returns an empty pipe; nil if there is none.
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

// putPipe takes a pipe back. What it still holds is lost.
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

// diversion is something whose rest comes into a pipe.
type diversion struct {
	pipe *Pipe
	left int // bytes to come
	pass func(*Pipe) bool
}

// Divert is called by a handler that was given head, the first bytes of something of which left more are to come. These
// are gathered in a pipe, behind head. Then pass may give the pipe to another connection, see Pass. If it returns false
// instead, or if the pipe is too small, the handler is given everything from head on, as if it had just come in. Divert
// returns false if there is no pipe.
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

// Missing is how many bytes of a diversion are still to come.
func (c *Conn) Missing() int {
	if c.diverted == nil {
		return 0
	}
	return c.diverted.left
}

// gather takes what has come of a diversion. told says that the poller has just announced bytes.
func (c *Conn) gather(told bool) {
	d := c.diverted
	for d.left > 0 {
		n, err := d.pipe.fill(c.fd, d.left)
		switch {
		case err == nil && n > 0:
			d.left -= n
			told = false
			continue
		case err == syscall.EAGAIN && !told, err == syscall.EINTR:
			return
		}
		// The pipe is full, or the peer sends no more: the next read finds out.
		c.undivert()
		return
	}
	if !d.pass(d.pipe) {
		c.undivert()
		return
	}
	c.diverted = nil
}

// undivert gives the handler what a diversion has gathered.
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

// Pass sends what a pipe holds, and takes the pipe.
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
