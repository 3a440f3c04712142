// Package poll is a level-triggered, single-goroutine event loop for non-blocking stream sockets. It passes input to handlers,
// queues output that the kernel does not accept, and calls a hook after each batch of events. It is independent of any protocol.
// The router's DESIGN.md explains why no library is used.
package poll

import (
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
)

// ErrClosed is returned by a stopped loop.
var ErrClosed = errors.New("the event loop has stopped")

const (
	// ReadSize is the size of a read in bytes, unless the handler supplies its own buffer.
	ReadSize = 256 << 10
	// maxReads is the maximum number of reads per connection and round.
	maxReads = 8
	// maxEvents is the maximum number of events per round.
	maxEvents = 256
)

// Handler receives a connection's events. Its methods run on the loop's goroutine, are never nested, and must not block.
type Handler interface {
	// Room returns the buffer for the next read, so that large values need not be copied, or nil to use the loop's buffer. If more
	// is true and the buffer fills, the loop reads again in the same round.
	Room() (room []byte, more bool)
	// Readable receives input. data is valid only during the call.
	Readable(data []byte)
	// Drained is called when the output queue becomes empty.
	Drained()
	// Ended is called once at EOF. The peer may still be reading, so the handler should write its pending output and then call
	// Close.
	Ended()
	// Closed is called once after the connection has closed, with a nil error if Close was the cause. It runs later in the round,
	// never inside Write or Close.
	Closed(err error)
}

// Rounds receives the start and end of each round, which handles one batch of events. Its methods run on the loop's goroutine.
type Rounds interface {
	// BeginRound is called before the events are handled.
	BeginRound()
	// Free returns a buffer that was passed to Conn.Give.
	Free(b []byte)
	// EndRound is called after the events and posted functions, and again if it closes connections.
	EndRound()
}

// Loop is an event loop. Its methods are safe for concurrent use unless documented otherwise.
type Loop struct {
	// held is the memory in output queues, see Held.
	held   int
	poller poller
	rounds Rounds
	buf    []byte
	events []event

	// conns is indexed by Conn.slot. free lists the slots that are not in use.
	conns []*Conn
	free  []int32
	// chunks is the free list for Conn.keep.
	chunks [][]byte
	// pipes is the free list of pipes. opened counts all open pipes, free or in use.
	pipes  []*Pipe
	opened int
	// closing lists the connections whose Closed is due in this round.
	closing []*Conn

	mu     sync.Mutex
	posted []func()
	ended  bool
	// spare is swapped with posted in each round, to avoid allocations.
	spare []func()
	awake atomic.Bool
	stop  bool

	mode waitMode
}

// waitMode holds the settings of SetLowLatency and OwnProcessor.
type waitMode struct{ lowLatency, ownProcessor bool }

// New returns a loop. Call Run to start it.
func New(rounds Rounds) (*Loop, error) {
	p, err := openPoller()
	if err != nil {
		return nil, fmt.Errorf("open the poller: %w", err)
	}
	return &Loop{poller: p, rounds: rounds, buf: make([]byte, ReadSize), events: make([]event, maxEvents)}, nil
}

// Run handles events until Stop. It closes every connection before it returns.
func (l *Loop) Run() error {
	for !l.stop {
		n, err := l.poller.wait(l.events, l.mode)
		if err != nil {
			l.end()
			return fmt.Errorf("wait for events: %w", err)
		}
		l.rounds.BeginRound()
		for i := range n {
			l.handle(&l.events[i])
		}
		l.runPosted()
		l.finishRound()
	}
	l.end()
	return nil
}

// SetLowLatency makes the loop wait in the kernel even under light load. That costs CPU, but other busy goroutines can delay a
// loop that is parked in Go's netpoller. It must be called on the loop's goroutine.
func (l *Loop) SetLowLatency(on bool) { l.mode.lowLatency = on }

// OwnProcessor lets a busy loop occupy one of GOMAXPROCS while it waits, which saves CPU time.
func (l *Loop) OwnProcessor() { l.Post(func() { l.mode.ownProcessor = true }) }

// Stop makes Run return after this round.
func (l *Loop) Stop() {
	l.Post(func() { l.stop = true })
}

// Discard releases a loop that was never run.
func (l *Loop) Discard() { l.end() }

// Post schedules f to run after the current round's events. If the loop has stopped, it returns false and f never runs.
func (l *Loop) Post(f func()) bool {
	l.mu.Lock()
	if l.ended {
		l.mu.Unlock()
		return false
	}
	l.posted = append(l.posted, f)
	l.mu.Unlock()
	if !l.awake.Swap(true) {
		l.poller.wake()
	}
	return true
}

func (l *Loop) runPosted() {
	if !l.awake.Load() {
		return
	}
	// Clear the flag before swapping the list, so that a later Post wakes the loop again.
	l.awake.Store(false)
	l.mu.Lock()
	l.posted, l.spare = l.spare[:0], l.posted
	l.mu.Unlock()
	for i, f := range l.spare {
		f()
		l.spare[i] = nil
	}
}

// handle processes one event, and ignores it if the connection has closed.
func (l *Loop) handle(e *event) {
	c := l.find(e)
	if c == nil {
		return
	}
	readable, writable, hangup := e.ready()
	if writable {
		c.drain()
	}
	switch {
	case c.closed:
	case (readable || hangup) && !c.paused:
		c.read()
	case hangup: // reading is paused, so no read would detect the disconnect
		c.fail(syscall.ECONNRESET)
	}
}

func (l *Loop) find(e *event) *Conn {
	slot, generation := e.token()
	if int(slot) >= len(l.conns) {
		return nil
	}
	if c := l.conns[slot]; c != nil && c.generation == generation && !c.closed {
		return c
	}
	return nil
}

// Take transfers the socket of conn to the loop, by duplicating the descriptor and closing conn. Unless Take fails, the loop then
// calls register, which returns the connection's handler.
func (l *Loop) Take(conn net.Conn, register func(*Conn) Handler) error {
	defer conn.Close()
	fd, err := dup(conn)
	if err != nil {
		return err
	}
	taken := l.Post(func() {
		c := l.add(fd)
		c.handler = register(c)
		if c.broken != nil {
			c.Close()
		}
	})
	if !taken {
		_ = syscall.Close(fd)
		return ErrClosed
	}
	return nil
}

func dup(conn net.Conn) (fd int, err error) {
	sc, ok := conn.(syscall.Conn)
	if !ok {
		return 0, fmt.Errorf("a %T has no descriptor", conn)
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return 0, err
	}
	var dupErr error
	err = raw.Control(func(old uintptr) { fd, dupErr = dupCloseOnExec(int(old)) })
	return fd, errors.Join(err, dupErr)
}

// add registers a descriptor and takes ownership of it.
func (l *Loop) add(fd int) *Conn {
	c := &Conn{l: l, fd: fd}
	if n := len(l.free); n > 0 {
		c.slot = l.free[n-1]
		l.free = l.free[:n-1]
	} else {
		c.slot = int32(len(l.conns))
		l.conns = append(l.conns, nil)
	}
	l.poller.generation++
	c.generation = l.poller.generation
	l.conns[c.slot] = c
	c.broken = l.poller.add(fd, c.slot, c.generation)
	return c
}

// finishRound calls EndRound until no more connections close, because Closed may queue work for EndRound.
func (l *Loop) finishRound() {
	for {
		l.finishClosing()
		l.rounds.EndRound()
		if len(l.closing) == 0 {
			return
		}
	}
}

// finishClosing releases the connections closed in this round and notifies their handlers, which may close more.
func (l *Loop) finishClosing() {
	for i := 0; i < len(l.closing); i++ {
		c := l.closing[i]
		l.conns[c.slot] = nil
		l.free = append(l.free, c.slot)
		_ = syscall.Close(c.fd) // also removes it from the poller
		c.drop(len(c.out))
		if c.diverted != nil {
			l.putPipe(c.diverted.pipe)
			c.diverted = nil
		}
		c.sent, c.unsent = 0, 0
		c.handler.Closed(c.broken)
		l.closing[i] = nil
	}
	l.closing = l.closing[:0]
}

// Trim closes the unused pipes. It must be called on the loop's goroutine.
func (l *Loop) Trim() {
	for _, p := range l.pipes {
		l.closePipe(p)
	}
	l.pipes = nil
}

// end closes all connections and the poller.
func (l *Loop) end() {
	l.mu.Lock()
	l.ended = true
	posted := l.posted
	l.posted = nil
	l.mu.Unlock()
	for _, f := range posted { // register pending connections, so that they are closed too
		f()
	}
	for _, c := range l.conns {
		if c != nil {
			c.Close()
		}
	}
	l.finishClosing()
	l.Trim()
	l.poller.close()
}
