// Package peer implements the port between the nodes of a cluster. Its listener and dialer authenticate each other with the cluster
// secret and encrypt the connection. Package raftstore, the only caller, defines the messages.
//
// An unauthenticated client receives 32 random bytes and nothing else, because one forged AppendEntries with a huge term would stop
// a cluster permanently.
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

	"codis/router/resp"
)

// Kind identifies the protocol spoken on a connection.
type Kind byte

const (
	// KindRaft carries hashicorp/raft's own messages.
	KindRaft Kind = 'R'
	// KindRPC carries raftstore's RESP commands.
	KindRPC Kind = 'C'
	// KindToken lets a joining node redeem a token for the secret. It authenticates with the token's key.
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
	// Secret is the cluster's secret; it may be empty. Port.SetSecrets replaces it.
	Secret []byte
	// Token is the name of a join token, for Visit. If set, Secret is that token's key.
	Token string
	// TokenKey returns a token's key, or nil if the token is unknown.
	TokenKey func(name string) []byte
	// Superseded, if set, is called when a node of a cluster that was recovered from this one connects. It must not block.
	Superseded func()
	// Network opens connections and listeners. If it is nil, the operating system's network is used.
	Network resp.Network
	// Self is this node.
	Self Identity
	// HandshakeTimeout limits the handshake, excluding the dial.
	HandshakeTimeout time.Duration
	// MaxPending is the maximum number of unauthenticated connections. At the limit, each new connection evicts an existing one.
	MaxPending int
	Logger     *slog.Logger
}

func (c Config) network() resp.Network {
	return resp.NetworkOf(resp.WithNetwork(context.Background(), c.Network))
}

// Port is a node's peer port. It runs one goroutine to accept connections and one per handshake in progress, and Close waits for
// all of them.
type Port struct {
	cfg       Config
	ln        net.Listener
	own       ownCertificate
	clusterID atomic.Pointer[string]
	secrets   atomic.Pointer[[][]byte] // nil until SetSecrets
	raft, rpc *queue
	newcomers *queue

	rejected atomic.Uint64
	lastLog  atomic.Int64 // when a rejection was last logged, in Unix seconds

	wg sync.WaitGroup
	// mu guards the fields below.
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
	ln, err := cfg.network().Listen(context.Background(), "tcp", cfg.Addr)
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

// SetCluster sets the ID of the cluster that this node belongs to or is joining.
func (p *Port) SetCluster(id string) { p.clusterID.Store(&id) }

// Raft returns a listener for authenticated KindRaft connections. Closing it closes neither the port nor its connections.
func (p *Port) Raft() net.Listener { return p.raft }

// RPC returns the listener for authenticated KindRPC connections; see Port.Raft.
func (p *Port) RPC() net.Listener { return p.rpc }

// Newcomers returns the listener for KindToken connections. Its clients have proven only that they know a token's key.
func (p *Port) Newcomers() net.Listener { return p.newcomers }

// Strangers returns the number of connections that failed the handshake.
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
	// Close the queues before waiting, since a goroutine may be blocked in put.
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
			// Probably out of file descriptors; wait for some to be released.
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

// addPending registers an unauthenticated connection, evicting another at the limit so that idle clients cannot lock peers out. It
// returns false if the port is closed.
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

// welcome authenticates a connection and passes it to the listener for its kind.
func (p *Port) welcome(raw net.Conn) {
	c, err := p.challenge(raw)
	p.mu.Lock()
	delete(p.pending, raw)
	p.mu.Unlock()
	if err != nil {
		raw.Close()
		p.logRejected(raw, err)
		return
	}
	if !p.track(c) {
		return
	}
	queue := map[Kind]*queue{KindRaft: p.raft, KindRPC: p.rpc, KindToken: p.newcomers}[c.kind]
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

// Dial connects to addr and fails unless the node there has the given identity. An empty incarnation matches any.
func (p *Port) Dial(ctx context.Context, addr string, to Identity, kind Kind) (net.Conn, error) {
	c, err := p.dial(ctx, addr, to, kind)
	if err != nil {
		return nil, err
	}
	if !p.track(c) {
		return nil, fmt.Errorf("dial peer %s: %w", to.ID, net.ErrClosed)
	}
	return c, nil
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
	c, err := p.dial(ctx, addr, to, kind)
	if err != nil {
		return nil, err
	}
	return c.Conn, nil
}

// dial connects with the first secret that the peer accepts.
func (p *Port) dial(ctx context.Context, addr string, to Identity, kind Kind) (*conn, error) {
	var err error
	for _, secret := range p.currentSecrets() {
		c := &conn{port: p, from: to.ID, kind: kind, secret: secret}
		if c.Conn, err = p.dialWith(ctx, secret, addr, to, kind); err == nil {
			return c, nil
		} else if !errors.Is(err, ErrRefused) {
			break
		}
	}
	return nil, err
}

func (p *Port) dialWith(ctx context.Context, secret []byte, addr string, to Identity, kind Kind) (net.Conn, error) {
	raw, err := p.cfg.network().DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("dial peer %s: %w", to.ID, err)
	}
	stop := context.AfterFunc(ctx, func() { raw.Close() })
	c, err := p.introduce(raw, secret, to, kind)
	if !stop() && err == nil {
		err = context.Cause(ctx)
	}
	if err != nil {
		raw.Close()
		return nil, fmt.Errorf("peer %s at %s: %w", to.ID, addr, err)
	}
	return c, nil
}

// track registers a connection, so that Close and SetSecrets can close it. It closes the connection and returns false if one of
// them was called during the handshake.
func (p *Port) track(c *conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed || !p.accepts(c) {
		c.Conn.Close()
		return false
	}
	p.conns[c] = struct{}{}
	return true
}

// conn is an authenticated connection.
type conn struct {
	net.Conn
	port *Port
	from string
	kind Kind
	// secret is the key with which the handshake was authenticated.
	secret []byte
	once   sync.Once
}

// From returns the ID of the remote node. c must have been accepted or dialed by a Port.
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

// put passes a connection to Accept. It returns false if the listener is closed.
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
