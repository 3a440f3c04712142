// Package network is an in-memory TCP network for testing/synctest. It has hosts, processes, DNS names and links that drop packets.
// As in TCP, dropped data is sent again once the link works.
package network

import (
	"context"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
	"syscall"
	"time"
)

const (
	siteLatency = 10 * time.Millisecond
	// retransmit is the maximum delay before dropped data is sent again.
	retransmit = time.Second
	// keepAlive is how long an idle connection takes to notice that its peer has rebooted.
	keepAlive = 15 * time.Second
	firstPort = 32768
)

// Network connects hosts. One mutex guards everything in this package.
type Network struct {
	mu             sync.Mutex
	random         *rand.Rand
	hosts          map[string]*Host // the running ones, by IP address
	names          map[string]string
	drops, rejects map[*Drop]bool
	conns          map[*conn]bool
	messages       int
}

// New returns a network without hosts.
func New(seed uint64) *Network {
	return &Network{random: rand.New(rand.NewPCG(seed, 0)), hosts: map[string]*Host{}, names: map[string]string{},
		drops: map[*Drop]bool{}, rejects: map[*Drop]bool{}, conns: map[*conn]bool{}}
}

// Messages returns the number of writes to connections so far.
func (n *Network) Messages() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.messages
}

// SetName makes a DNS name resolve to an IP address.
func (n *Network) SetName(name, ip string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.names[name] = ip
}

// Drop reports whether packets between two IP addresses are dropped. port is the listener's, whichever end sends.
type Drop func(from, to string, port int) bool

// Cut starts to drop packets, and returns the function that ends it.
func (n *Network) Cut(d Drop) (heal func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.drops[&d] = true
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(n.drops, &d)
		n.resend()
	}
}

// Reject resets the connections that d matches, and refuses new ones until heal is called, as a firewall can.
func (n *Network) Reject(d Drop) (heal func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.rejects[&d] = true
	for c := range n.conns {
		if n.rejected(c.process.host.ip, c.peer.process.host.ip, c.service) {
			c.unsent, c.reset = nil, true
			c.receive(packet{err: syscall.ECONNRESET}, 0)
		}
	}
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(n.rejects, &d)
	}
}

func (n *Network) rejected(a, b string, port int) bool {
	return matches(n.rejects, a, b, port) || matches(n.rejects, b, a, port)
}

func (n *Network) dropped(from, to string, port int) bool { return matches(n.drops, from, to, port) }

func matches(rules map[*Drop]bool, from, to string, port int) bool {
	for d := range rules {
		if from != to && (*d)(from, to, port) {
			return true
		}
	}
	return false
}

func (n *Network) resend() {
	for c := range n.conns {
		c.flush(time.Duration(n.random.Int64N(int64(retransmit))))
	}
}

func (n *Network) latency(a, b *Host) time.Duration {
	d := time.Duration(50+n.random.IntN(400)) * time.Microsecond
	if b != nil && a.site != b.site {
		d += siteLatency
	}
	return d
}

// Host is one boot of a machine.
type Host struct {
	n         *Network
	ip, site  string
	listeners map[int]*listener
	processes []*Process
	nextPort  int
	off       bool
}

// Boot starts a host at an address that no running host has.
func (n *Network) Boot(ip, site string) *Host {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.hosts[ip] != nil {
		panic("network: " + ip + " is in use")
	}
	h := &Host{n: n, ip: ip, site: site, listeners: map[int]*listener{}, nextPort: firstPort}
	n.hosts[ip] = h
	n.resend()
	time.AfterFunc(keepAlive, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		for c := range n.conns {
			if c.peer.process.host.off {
				c.send(packet{data: []byte{}})
			}
		}
	})
	return h
}

// PowerOff ends the host's processes without a packet to their peers.
func (h *Host) PowerOff() {
	h.n.mu.Lock()
	defer h.n.mu.Unlock()
	h.off = true
	delete(h.n.hosts, h.ip)
	for _, p := range h.processes {
		p.kill()
	}
}

// Process owns connections and listeners. It implements resp.Network.
type Process struct {
	host   *Host
	dead   bool
	thawed chan struct{} // nil unless frozen
}

// Spawn starts a process.
func (h *Host) Spawn() *Process {
	h.n.mu.Lock()
	defer h.n.mu.Unlock()
	p := &Process{host: h, dead: h.off}
	h.processes = append(h.processes, p)
	return p
}

// Kill closes the process's sockets, and fails its later calls.
func (p *Process) Kill() {
	p.host.n.mu.Lock()
	defer p.host.n.mu.Unlock()
	p.kill()
}

func (p *Process) kill() {
	p.dead = true
	for _, l := range p.host.listeners {
		if l.process == p {
			l.close()
		}
	}
	frozen := p.thawed != nil
	p.thaw()
	for c := range p.host.n.conns {
		if c.process == p {
			if frozen {
				c.unsent = nil
			}
			c.close()
		}
	}
}

// Freeze stops the process at its next read, accept or dial, and delays what it writes. Its timers keep running.
func (p *Process) Freeze() {
	p.host.n.mu.Lock()
	defer p.host.n.mu.Unlock()
	if p.thawed == nil && !p.dead {
		p.thawed = make(chan struct{})
	}
}

// Thaw undoes Freeze.
func (p *Process) Thaw() {
	p.host.n.mu.Lock()
	defer p.host.n.mu.Unlock()
	p.thaw()
	for c := range p.host.n.conns {
		if c.process == p {
			c.flush(0)
		}
	}
}

func (p *Process) thaw() {
	if p.thawed != nil {
		close(p.thawed)
		p.thawed = nil
	}
}

// Running waits while the process is frozen, and reports whether it is still alive.
func (p *Process) Running() bool {
	p.lock()
	defer p.host.n.mu.Unlock()
	return !p.dead
}

// lock takes the network's mutex once the process is not frozen.
func (p *Process) lock() {
	for p.host.n.mu.Lock(); p.thawed != nil; p.host.n.mu.Lock() {
		thawed := p.thawed
		p.host.n.mu.Unlock()
		<-thawed
	}
}

// Reaches reports whether the process could exchange data with a listener now.
func (p *Process) Reaches(addr string) bool {
	p.host.n.mu.Lock()
	defer p.host.n.mu.Unlock()
	h, port, _ := p.route(addr)
	return p.thawed == nil && h != nil && h.listeners[port] != nil && h.listeners[port].process.thawed == nil
}

// route returns the host at an address, or nil if it does not respond.
func (p *Process) route(addr string) (h *Host, port int, err error) {
	n, own := p.host.n, p.host.ip
	ip, number, err := net.SplitHostPort(addr)
	port, _ = strconv.Atoi(number)
	switch name := ip; {
	case err != nil:
		return nil, 0, err
	case p.dead:
		return nil, 0, net.ErrClosed
	case ip == "127.0.0.1" || ip == "0.0.0.0":
		ip = own
	case net.ParseIP(name) == nil:
		if ip = n.names[name]; ip == "" {
			return nil, 0, &net.DNSError{Err: "no such host", Name: name, IsNotFound: true}
		}
	}
	if n.rejected(own, ip, port) {
		return nil, port, syscall.ECONNREFUSED
	}
	if n.dropped(own, ip, port) || n.dropped(ip, own, port) {
		return nil, port, nil
	}
	return n.hosts[ip], port, nil
}

// DialContext connects to a listener. It retries once per second while the host does not respond.
func (p *Process) DialContext(ctx context.Context, _, addr string) (net.Conn, error) {
	n := p.host.n
	p.lock()
	h, _, _ := p.route(addr)
	wait := 2 * n.latency(p.host, h)
	n.mu.Unlock()
	for ; ; wait = retransmit {
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return nil, &net.OpError{Op: "dial", Net: "tcp", Err: ctx.Err()}
		}
		if c, err := p.connect(addr); err != nil {
			return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
		} else if c != nil {
			return c, nil
		}
	}
}

func (p *Process) connect(addr string) (*conn, error) {
	p.lock()
	defer p.host.n.mu.Unlock()
	h, port, err := p.route(addr)
	if h == nil {
		return nil, err
	}
	l := h.listeners[port]
	if l == nil {
		return nil, syscall.ECONNREFUSED
	}
	p.host.nextPort++
	client, server := newConn(p, p.host.nextPort, port), newConn(l.process, port, port)
	client.peer, server.peer = server, client
	l.queue = append(l.queue, server)
	signal(l.wake)
	return client, nil
}

// Listen opens a port on all of the host's addresses.
func (p *Process) Listen(_ context.Context, _, addr string) (net.Listener, error) {
	p.host.n.mu.Lock()
	defer p.host.n.mu.Unlock()
	ip, number, err := net.SplitHostPort(addr)
	port, _ := strconv.Atoi(number)
	switch {
	case err != nil:
		return nil, err
	case p.dead:
		return nil, net.ErrClosed
	case p.host.listeners[port] != nil:
		return nil, syscall.EADDRINUSE
	}
	l := &listener{process: p, addr: &net.TCPAddr{IP: net.ParseIP(ip), Port: port}, wake: make(chan struct{}, 1)}
	p.host.listeners[port] = l
	return l, nil
}

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
