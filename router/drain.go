package router

import (
	"context"
	"time"
)

const (
	// drainingText is the reply to PING during shutdown, so that load balancers and connection pools drop the node. redis-py drops
	// a connection only for the LOADING error code.
	drainingText = "-LOADING this node is shutting down, connect to another one\r\n"
	// leaveTime is how long Drain waits for clients to become idle. Stop closes the remaining ones.
	leaveTime = time.Second
	// lingerTime is how long a closing session with unread input waits for the client to read its last replies.
	lingerTime = 500 * time.Millisecond
)

// Drain begins a graceful shutdown: Ready and PING fail, so that load balancers notice. After drain-delay it stops
// accepting clients, and closes each one once it is idle. It returns when all are closed, at most leaveTime after the
// delay, or when ctx is done. A second call returns immediately.
func (r *Router) Drain(ctx context.Context) {
	if r.draining.Swap(true) {
		return
	}
	r.sleep(ctx, r.table.Load().Limits.DrainDelay)
	r.closeListeners()
	if !r.startedLoops {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, leaveTime)
	defer cancel()
	r.closeClients(ctx, (*session).markDirty) // flush closes idle sessions
}

// sleep waits for d. It returns false if ctx is done or the router stops first.
func (r *Router) sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-r.ctx.Done():
	case <-time.After(d):
		return true
	}
	return false
}

func (r *Router) closeListeners() {
	r.cancelHandshakes()
	for _, ln := range r.listeners {
		_ = ln.Close()
	}
}

// Stop waits for in-flight requests or ctx, closes all connections, and waits for the router's goroutines. It ignores
// drain-delay. A second call returns nil immediately.
func (r *Router) Stop(ctx context.Context) error {
	r.mu.Lock()
	stopped := r.stopped
	r.stopped = true
	r.mu.Unlock()
	if stopped {
		return nil
	}
	r.draining.Store(true)
	r.closeListeners()
	if r.startedLoops {
		r.closeClients(ctx, (*session).finish)
		r.handOverScripts(ctx)
	}
	r.cancel()
	r.wg.Wait()
	for _, l := range r.loops {
		if r.startedLoops {
			l.poll.Stop()
		} else {
			l.poll.Discard()
		}
	}
	r.running.Wait()
	return nil
}

// closeClients calls begin for every session, and waits until all have closed.
func (r *Router) closeClients(ctx context.Context, begin func(*session)) {
	r.accepting.Wait() // a client accepted later would not be closed
	_ = r.eachLoop(ctx, func(l *loop) {
		l.closer.draining = true
		for _, s := range l.sessions {
			begin(s)
		}
	})
	for r.clients.Load() > 0 && r.sleep(ctx, 5*time.Millisecond) { // sessions close on their own loops
	}
}

// atBoundary reports whether the session is idle: it has no pending request, unread input or unsent reply.
func (s *session) atBoundary() bool {
	return s.head == nil && s.pause == 0 && s.scan == nil && s.inPos == len(s.in) &&
		s.unsent == 0 && !s.conn.HasUnread()
}

// closer closes a loop's sessions without losing their last replies.
type closer struct {
	l *loop
	// draining is set during shutdown, when each session is closed once it is idle.
	draining  bool
	lingering []lingering
}

// hangUp closes a session after its last reply. Closing a socket with unread input resets the connection and can lose replies, so
// in that case the session half-closes and lingers.
func (c *closer) hangUp(s *session) {
	switch {
	case s.lingers:
	case s.refused && !s.ended && !s.aborted && !c.draining:
		c.linger(s, refusalTime)
	case !c.draining || s.aborted || !s.conn.HasUnread():
		s.conn.Close()
	default:
		c.linger(s, lingerTime)
	}
}

// refusalTime is how long a refused client may take to send the rest of its request and read the error.
const refusalTime = 5 * time.Second

func (c *closer) linger(s *session, d time.Duration) {
	s.lingers = true
	s.pause |= pauseClosing // discard further input
	c.lingering = append(c.lingering, lingering{s, c.l.now + int64(d)})
	s.conn.CloseWrite()
	s.conn.ResumeReading()
}

// lingering is a session that waits for its client to close the connection.
type lingering struct {
	s     *session
	until int64
}

// tick closes the sessions whose linger time has expired.
func (c *closer) tick() {
	for len(c.lingering) > 0 && c.l.now >= c.lingering[0].until {
		c.lingering[0].s.conn.Close()
		c.lingering = c.lingering[1:]
	}
}
