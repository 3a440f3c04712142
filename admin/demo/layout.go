package demo

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strconv"
)

// Shape is the size and base port of a demo cluster.
type Shape struct {
	// Port is the first node's client port. Redis servers start at Port + 100.
	Port int `json:"port"`
	// Replicas is per group.
	Nodes    int `json:"nodes"`
	Groups   int `json:"groups"`
	Replicas int `json:"replicas"`
	// Standby adds a second site with the same number of nodes.
	Standby bool `json:"standby,omitempty"`
}

// The names of the sites of a demo with a standby.
const primarySite, standbySite = "east", "west"

func (s Shape) sites() int {
	if s.Standby {
		return 2
	}
	return 1
}

func (s Shape) allNodes() int { return s.Nodes * s.sites() }

// DefaultShape returns three nodes and two groups with one replica each.
func DefaultShape() Shape { return Shape{Port: 19000, Nodes: 3, Groups: 2, Replicas: 1} }

// Offsets from a node's client port.
const (
	serverOffset = 100
	peerOffset   = 10000
	httpOffset   = 20000
)

// maxCapacity is the limit of codis start --servers.
const maxCapacity = 48

// httpPort returns the first node's HTTP port. The default demo avoids Port + httpOffset, which is an ephemeral port on Linux and
// therefore often in use.
func (s Shape) httpPort() int {
	if s.Port == DefaultShape().Port {
		return 19500
	}
	return s.Port + httpOffset
}

func (s Shape) servers() int { return s.Groups * (s.sites() + s.Replicas) }

// capacity returns the number of servers that each node may run: its share of the demo's servers, plus two spare for scaling and
// replacements.
func (s Shape) capacity() int { return (s.Groups*(1+s.Replicas)+s.Nodes-1)/s.Nodes + 2 }

// manageable reports whether the nodes can run the servers. A group's servers never share a node.
func (s Shape) manageable() bool { return s.Replicas < s.Nodes && s.capacity() <= maxCapacity }

func (s Shape) validate() error {
	switch {
	case s.Nodes < 1 || s.Nodes > 50:
		return fmt.Errorf("%w: --nodes %d: must be 1 to 50", ErrInvalid, s.Nodes)
	case s.Groups < 1 || s.Groups > 50:
		return fmt.Errorf("%w: --groups %d: must be 1 to 50", ErrInvalid, s.Groups)
	case s.Replicas < 0 || s.Replicas > 5:
		return fmt.Errorf("%w: --replicas %d: must be 0 to 5", ErrInvalid, s.Replicas)
	case s.Port < 1 || s.Port+httpOffset+s.allNodes() > 65535:
		return fmt.Errorf("%w: --port %d: must be 1 to %d, because each node also listens on its port + %d and + %d",
			ErrInvalid, s.Port, 65535-httpOffset-s.allNodes(), peerOffset, httpOffset)
	case s.Standby && !s.manageable():
		return fmt.Errorf("%w: --sites 2 needs managed servers: use more --nodes, or fewer --replicas or --groups", ErrInvalid)
	}
	return nil
}

// layout lists the addresses of all processes. It is saved in the directory, because the replicated state refers to them.
type layout struct {
	Shape Shape  `json:"shape"`
	Nodes []node `json:"nodes"`
	// ServerPort is the nodes' --server-port. If it is 0, Groups lists external servers.
	ServerPort int     `json:"server_port,omitempty"`
	Groups     []Group `json:"groups,omitempty"`
}

type node struct {
	ID       string `json:"id"`
	Addr     string `json:"addr"`
	PeerAddr string `json:"peer_addr"`
	HTTPAddr string `json:"http_addr"`
	Site     string `json:"site,omitempty"`
}

func (l layout) managed() bool { return l.ServerPort != 0 }

// newLayout assigns each process its default port or, if that is busy, the next free one. The notes report the substitutions.
func newLayout(s Shape, free func(port int) bool) (layout, []string, error) {
	p := newPicker(free)
	// The picker keeps pointers into both slices, so they must not grow.
	l := layout{Shape: s, Nodes: make([]node, s.allNodes())}
	if !s.manageable() {
		l.Groups = make([]Group, s.Groups)
	}
	for i := range l.Nodes {
		n := &l.Nodes[i]
		id := fmt.Sprintf("n%d", i+1)
		n.ID = id
		if s.Standby {
			n.Site = []string{primarySite, standbySite}[i/s.Nodes]
		}
		p.want(s.Port+i, "node "+id, &n.Addr)
		p.want(s.Port+peerOffset+i, "node "+id+", peers", &n.PeerAddr)
		p.want(s.httpPort()+i, "node "+id+", HTTP", &n.HTTPAddr)
	}
	for i := range l.Groups {
		l.Groups[i] = Group{ID: i + 1, Servers: make([]string, 1+s.Replicas)}
		for j := range l.Groups[i].Servers {
			p.want(s.Port+serverOffset+i*(1+s.Replicas)+j, fmt.Sprintf("redis-server %d of group %d", j+1, i+1), &l.Groups[i].Servers[j])
		}
	}
	notes, err := p.pick()
	if err == nil && s.manageable() {
		l.ServerPort, err = p.block(s)
	}
	return l, notes, err
}

// all returns every address.
func (l layout) all() []string {
	var list []string
	for _, n := range l.Nodes {
		list = append(list, n.Addr, n.PeerAddr, n.HTTPAddr)
	}
	for _, g := range l.Groups {
		list = append(list, g.Servers...)
	}
	return list
}

// fits checks that a saved layout matches the options and that its ports are free. Other ports would not match the replicated
// state.
func (l layout) fits(s Shape, dir string, free func(port int) bool) error {
	if l.Shape != s {
		return fmt.Errorf("%w: the demo in %s was created with --port %d --nodes %d --groups %d --replicas %d --sites %d: omit these flags or use another --dir",
			ErrInvalid, dir, l.Shape.Port, l.Shape.Nodes, l.Shape.Groups, l.Shape.Replicas, l.Shape.sites())
	}
	for _, addr := range l.all() {
		port, err := strconv.Atoi(portOf(addr))
		if err != nil {
			return fmt.Errorf("%s: invalid address %q", layoutPath(dir), addr)
		}
		if !free(port) {
			return portInUse(port, dir)
		}
	}
	return nil
}

func portInUse(port int, dir string) error {
	return fmt.Errorf("port %d is in use, but the demo in %s needs it: stop the demo if it is still running, free the port, or use another --dir", port, dir)
}

func layoutPath(dir string) string { return filepath.Join(dir, "demo.json") }

func (l layout) save(dir string) error {
	text, err := json.MarshalIndent(l, "", "  ")
	if err != nil {
		return err
	}
	return os.WriteFile(layoutPath(dir), append(text, '\n'), 0o600)
}

func loadLayout(dir string) (l layout, found bool, err error) {
	text, err := os.ReadFile(layoutPath(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return layout{}, false, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &l)
	}
	if err == nil && (len(l.Nodes) == 0 || len(l.Groups) == 0 && !l.managed()) {
		err = errors.New("the file lists no nodes or no groups")
	}
	if err != nil {
		return layout{}, false, fmt.Errorf("%s: %w", layoutPath(dir), err)
	}
	return l, true, nil
}

func portOf(addr string) string {
	_, port, _ := net.SplitHostPort(addr) // generated addresses are valid
	return port
}

// picker assigns ports. It first grants the requested ports that are free, and then gives the remaining requests the next free
// ones.
type picker struct {
	free     func(port int) bool
	taken    map[int]bool // requested or assigned
	requests []portRequest
}

type portRequest struct {
	port  int
	owner string
	to    *string
}

func newPicker(free func(int) bool) *picker {
	return &picker{free: free, taken: map[int]bool{}}
}

func (p *picker) want(port int, owner string, to *string) {
	p.requests = append(p.requests, portRequest{port: port, owner: owner, to: to})
}

// pick fills in all addresses. The notes name the ports that were busy.
func (p *picker) pick() (notes []string, err error) {
	var displaced []portRequest
	for _, w := range p.requests {
		if p.taken[w.port] || !p.free(w.port) {
			displaced = append(displaced, w)
		} else {
			*w.to = loopback(w.port)
		}
		p.taken[w.port] = true
	}
	for _, w := range displaced {
		port := w.port
		for p.taken[port] || !p.free(port) {
			if port++; port > 65535 {
				return nil, fmt.Errorf("no free port at or above %d for %s: choose another --port", w.port, w.owner)
			}
		}
		p.taken[port] = true
		*w.to = loopback(port)
		notes = append(notes, fmt.Sprintf("port %d is in use: %s gets port %d", w.port, w.owner, port))
	}
	return notes, nil
}

// block returns the start of a run of free ports that is long enough for the managed servers.
func (p *picker) block(s Shape) (int, error) {
	first := s.Port + serverOffset
	for port := first; port <= 65535; port++ {
		if p.taken[port] || !p.free(port) {
			first = port + 1
		} else if port-first+1 == s.servers() {
			return first, nil
		}
	}
	return 0, errors.New("no free ports for the Redis servers: choose another --port")
}

func loopback(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }

// holder reserves ports by listening on them until their processes start, which can take seconds. The HTTP ports are in the
// ephemeral range, so the kernel could otherwise give them to outgoing connections.
type holder map[int]net.Listener

// take reserves a port, and reports whether it was available.
func (h holder) take(port int) bool {
	if h[port] != nil {
		return true
	}
	l, err := net.Listen("tcp", loopback(port))
	if err != nil {
		return false
	}
	h[port] = l
	return true
}

// release frees ports just before their process starts.
func (h holder) release(addrs ...string) {
	for _, addr := range addrs {
		if port, err := strconv.Atoi(portOf(addr)); err == nil && h[port] != nil {
			h[port].Close()
			delete(h, port)
		}
	}
}

// releaseAll frees all ports that are still reserved.
func (h holder) releaseAll() {
	for _, l := range h {
		l.Close()
	}
	clear(h)
}
