// Package peer is the port on which nodes of a cluster talk to each other: one
// listener and one dialer, both behind a challenge that proves knowledge of the
// cluster's secret, and encrypts what follows. It returns connections of two kinds, for Raft and for RPC.
// What is said on them is up to raftstore, the only caller.
//
// An unauthenticated client gets 32 random bytes and nothing else, whatever it sends: one forged
// AppendEntries with a huge term would stop a cluster for good.
package peer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// Kind says what a connection is for.
type Kind byte

const (
	// KindRaft carries hashicorp/raft's own messages.
	KindRaft Kind = 'R'
	// KindRPC carries commands of this project, as RESP.
	KindRPC Kind = 'C'
	// KindToken is for a node that is to get the secret. It proves that it knows a token, and
	// not the secret.
	KindToken Kind = 'T'
)

// Identity names a node: its ID, and the incarnation of its data directory.
type Identity struct {
	ID          string
	Incarnation string
}

// Config configures a Port.
type Config struct {
	// Addr is the address to bind, host:port; port 0 lets the system choose.
	Addr string
	// Secret is the cluster's secret; it may be empty.
	Secret []byte
	// Token is the name of a token, if Secret is the key of that instead. It is for Visit.
	Token string
	// TokenKey returns the key of a token, nil for one that is not known.
	TokenKey func(name string) []byte
	// Self is this node.
	Self Identity
	// HandshakeTimeout bounds the challenge, dialing not included.
	HandshakeTimeout time.Duration
	// MaxPending bounds the connections that have not passed the challenge yet. Beyond
	// that, each new one takes the place of another one, which is closed.
	MaxPending int
	Logger     *slog.Logger
}

// Port is the peer port of one node. One goroutine accepts connections, and each
// connection that has not passed the challenge yet has its own. Close waits for all
// of them.
type Port struct {
	cfg       Config
	ln        net.Listener
	own       ownCertificate
	clusterID atomic.Pointer[string]
	raft, rpc *queue
	newcomers *queue

	rejected atomic.Uint64
	lastLog  atomic.Int64 // Unix seconds of the last line about an unauthenticated client

	wg sync.WaitGroup
	// mu guards what follows.
	mu      sync.Mutex
	closed  bool
	pending map[net.Conn]struct{}
	conns   map[*conn]struct{}
}

// Listen binds the port and starts to accept. Connections are refused until
// SetCluster has been called.
func Listen(cfg Config) (*Port, error) {
	own, err := newCertificate()
	if err != nil {
		return nil, err
	}
	ln, err := net.Listen("tcp", cfg.Addr)
	if err != nil {
		return nil, fmt.Errorf("listen for peers on %s: %w", cfg.Addr, err)
	}
	p := &Port{
		cfg: cfg, ln: ln, own: own,
		raft: newQueue(ln.Addr()), rpc: newQueue(ln.Addr()), newcomers: newQueue(ln.Addr()),
		pending: map[net.Conn]struct{}{}, conns: map[*conn]struct{}{},
	}
	p.wg.Go(p.accept)
	return p, nil
}

// Addr returns the address that was bound.
func (p *Port) Addr() string { return p.ln.Addr().String() }

// SetCluster says which cluster this node is in, or is about to join.
func (p *Port) SetCluster(id string) { p.clusterID.Store(&id) }

// Raft returns a listener for the connections of KindRaft that have passed the
// challenge. Closing it closes neither the port nor its connections.
func (p *Port) Raft() net.Listener { return p.raft }

// RPC is like Raft, for KindRPC.
func (p *Port) RPC() net.Listener { return p.rpc }

// Newcomers is like Raft, for KindToken: who comes here has proven that it knows a token, and no more.
func (p *Port) Newcomers() net.Listener { return p.newcomers }

// Strangers returns how many connections have failed the challenge.
func (p *Port) Strangers() uint64 { return p.rejected.Load() }

// Close closes the listener and every connection, dialed ones too.
func (p *Port) Close() error {
	p.mu.Lock()
	if p.closed {
		p.mu.Unlock()
		return nil
	}
	p.closed = true
	err := p.ln.Close()
	for c := range p.pending {
		c.Close()
	}
	conns := p.conns
	p.conns = nil
	p.mu.Unlock()

	for c := range conns {
		c.Close()
	}
	// Close them before the wait: a goroutine may be handing a connection over.
	p.raft.Close()
	p.rpc.Close()
	p.newcomers.Close()
	p.wg.Wait()
	return err
}

func (p *Port) accept() {
	for {
		raw, err := p.ln.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			// Most likely there are no file descriptors left: wait until some are closed.
			p.cfg.Logger.Warn("cannot accept a peer connection", "error", err)
			time.Sleep(50 * time.Millisecond)
			continue
		}
		if !p.addPending(raw) {
			raw.Close()
			return
		}
		p.wg.Go(func() { p.welcome(raw) })
	}
}

// addPending registers a connection that has to pass the challenge. When there are
// too many, it closes one of the others: an unauthenticated client that opens connections and says
// nothing must not keep the peers out. It returns false when the port is closed.
func (p *Port) addPending(raw net.Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return false
	}
	if len(p.pending) >= p.cfg.MaxPending {
		for victim := range p.pending {
			victim.Close()
			delete(p.pending, victim)
			break
		}
	}
	p.pending[raw] = struct{}{}
	return true
}

// welcome challenges one connection and passes it on.
func (p *Port) welcome(raw net.Conn) {
	conn, said, err := p.challenge(raw)
	p.mu.Lock()
	delete(p.pending, raw)
	p.mu.Unlock()
	if err != nil {
		raw.Close()
		p.logRejected(raw, err)
		return
	}
	c := p.track(conn, said.from)
	if c == nil {
		return
	}
	queue := map[Kind]*queue{KindRaft: p.raft, KindRPC: p.rpc, KindToken: p.newcomers}[said.Kind()]
	if !queue.put(c) {
		c.Close()
	}
}

// logRejected writes at most one line per minute.
func (p *Port) logRejected(raw net.Conn, err error) {
	count := p.rejected.Add(1)
	now, last := time.Now().Unix(), p.lastLog.Load()
	if errors.Is(err, net.ErrClosed) || now-last < 60 || !p.lastLog.CompareAndSwap(last, now) {
		return
	}
	p.cfg.Logger.Warn("rejected a connection to the peer port", "from", raw.RemoteAddr().String(), "reason", err, "refused_so_far", count)
}

// Dial connects to the node with that identity at an address where it is expected.
// An empty incarnation matches any. If another node answers there, Dial fails.
func (p *Port) Dial(ctx context.Context, addr string, to Identity, kind Kind) (net.Conn, error) {
	raw, err := p.dial(ctx, addr, to, kind)
	if err != nil {
		return nil, err
	}
	if c := p.track(raw, to.ID); c != nil {
		return c, nil
	}
	return nil, fmt.Errorf("dial peer %s: %w", to.ID, net.ErrClosed)
}

// Visit is Dial for a node whose own port is not open yet. The caller must close the
// connection.
func Visit(ctx context.Context, cfg Config, cluster, addr string, to Identity) (net.Conn, error) {
	own, err := newCertificate()
	if err != nil {
		return nil, err
	}
	p := &Port{cfg: cfg, own: own}
	p.SetCluster(cluster)
	kind := KindRPC
	if cfg.Token != "" {
		kind = KindToken
	}
	return p.dial(ctx, addr, to, kind)
}

func (p *Port) dial(ctx context.Context, addr string, to Identity, kind Kind) (net.Conn, error) {
	raw, err := (&net.Dialer{}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("dial peer %s: %w", to.ID, err)
	}
	stop := context.AfterFunc(ctx, func() { raw.Close() })
	c, err := p.introduce(raw, to, kind)
	if !stop() && err == nil {
		err = context.Cause(ctx)
	}
	if err != nil {
		raw.Close()
		return nil, fmt.Errorf("peer %s at %s: %w", to.ID, addr, err)
	}
	return c, nil
}

// track wraps a connection, so that Port.Close closes it. It returns nil when the
// port is closed already.
func (p *Port) track(raw net.Conn, from string) *conn {
	c := &conn{Conn: raw, port: p, from: from}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		raw.Close()
		return nil
	}
	p.conns[c] = struct{}{}
	return c
}

// conn is a connection that has passed the challenge.
type conn struct {
	net.Conn
	port *Port
	from string
	once sync.Once
}

// From returns the ID of the node at the other end of a connection of a Port.
func From(c net.Conn) string {
	if c, ok := c.(*conn); ok {
		return c.from
	}
	return ""
}

func (c *conn) Close() error {
	c.once.Do(func() {
		c.port.mu.Lock()
		defer c.port.mu.Unlock()
		delete(c.port.conns, c)
	})
	return c.Conn.Close()
}

// queue is a net.Listener of connections that have been accepted elsewhere.
type queue struct {
	addr  net.Addr
	conns chan net.Conn
	done  chan struct{}
	once  sync.Once
}

func newQueue(addr net.Addr) *queue {
	return &queue{addr: addr, conns: make(chan net.Conn), done: make(chan struct{})}
}

// put hands a connection to Accept; false when the listener is closed.
func (q *queue) put(c net.Conn) bool {
	select {
	case q.conns <- c:
		return true
	case <-q.done:
		return false
	}
}

func (q *queue) Accept() (net.Conn, error) {
	select {
	case c := <-q.conns:
		return c, nil
	case <-q.done:
		return nil, net.ErrClosed
	}
}

func (q *queue) Close() error {
	q.once.Do(func() { close(q.done) })
	return nil
}

func (q *queue) Addr() net.Addr { return q.addr }
