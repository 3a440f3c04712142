// Package wire provides TCP proxies that stall, delay and reset connections between local processes, for the chaos scenarios. It
// identifies the process that opened each connection, so the link between any two processes can be cut individually. It requires
// Linux, because it finds that process through /proc.
package wire

import (
	"errors"
	"fmt"
	"net"
	"sync"
	"time"
)

// Kind is the effect of a Fault.
type Kind string

const (
	// Freeze stalls both directions and keeps connections open. Data sent during the fault is delivered afterwards, even if the
	// sender has closed the connection, which produces late requests from clients that have timed out.
	Freeze Kind = "freeze"
	// FreezeReplies stalls only the data from the dialed process, so requests arrive but their replies do not.
	FreezeReplies Kind = "freeze-replies"
	// Reset breaks all connections and refuses new ones.
	Reset Kind = "reset"
	// Delay delays every byte by Fault.Delay, in both directions.
	Delay Kind = "delay"
)

// Fault describes a network fault and the links that it affects.
type Fault struct {
	Kind Kind
	// From is the dialing process and To is the dialed process. An empty name matches any process.
	From, To string
	Delay    time.Duration
}

func (f Fault) hits(c *conn) bool {
	return (f.From == "" || f.From == c.from) && (f.To == "" || f.To == c.to)
}

// Net is a set of proxies and their active faults.
type Net struct {
	// processes returns the names of the processes that may dial, by process ID.
	processes func() map[int]string
	wg        sync.WaitGroup

	mu        sync.Mutex
	closed    bool
	listeners []net.Listener
	conns     map[*conn]bool
	faults    map[*Fault]bool
	changed   chan struct{} // closed and replaced when faults change
}

// New returns a Net without proxies. processes is called for each connection.
func New(processes func() map[int]string) *Net {
	return &Net{processes: processes, conns: map[*conn]bool{}, faults: map[*Fault]bool{}, changed: make(chan struct{})}
}

// Proxy listens on the address listen and forwards to target, which is the address of the process named to.
func (n *Net) Proxy(to, listen, target string) error {
	l, err := net.Listen("tcp", listen)
	if err != nil {
		return fmt.Errorf("proxy to %s: %w", to, err)
	}
	n.mu.Lock()
	n.listeners = append(n.listeners, l)
	n.mu.Unlock()
	n.wg.Go(func() { n.accept(l, to, target) })
	return nil
}

func (n *Net) accept(l net.Listener, to, target string) {
	for {
		c, err := l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			time.Sleep(10 * time.Millisecond) // probably out of file descriptors
			continue
		}
		n.wg.Go(func() { n.serve(c.(*net.TCPConn), to, target) })
	}
}

// Apply starts a fault and returns a function that heals it.
func (n *Net) Apply(f Fault) (heal func()) {
	n.mu.Lock()
	n.faults[&f] = true
	n.notifyLocked()
	if f.Kind == Reset {
		for c := range n.conns {
			if f.hits(c) {
				c.reset()
			}
		}
	}
	n.mu.Unlock()
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(n.faults, &f)
		n.notifyLocked()
	}
}

func (n *Net) notifyLocked() {
	close(n.changed)
	n.changed = make(chan struct{})
}

// condition is the combined effect of all active faults on one connection.
type condition struct {
	frozen, frozenReplies, reset bool
	delay                        time.Duration
	changed                      <-chan struct{}
}

func (n *Net) condition(c *conn) condition {
	n.mu.Lock()
	defer n.mu.Unlock()
	now := condition{changed: n.changed}
	for f := range n.faults {
		if !f.hits(c) {
			continue
		}
		switch f.Kind {
		case Freeze:
			now.frozen = true
		case FreezeReplies:
			now.frozenReplies = true
		case Reset:
			now.reset = true
		case Delay:
			now.delay = max(now.delay, f.Delay)
		}
	}
	return now
}

// Close closes all proxies and connections.
func (n *Net) Close() {
	n.mu.Lock()
	n.closed = true
	for _, l := range n.listeners {
		l.Close()
	}
	for c := range n.conns {
		c.reset()
	}
	n.faults = map[*Fault]bool{}
	n.notifyLocked()
	n.mu.Unlock()
	n.wg.Wait()
}
