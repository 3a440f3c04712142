package trial

import (
	"context"
	"fmt"
	"maps"
	"os"
	"strconv"
	"sync"

	"codis/admin/demo"
	"codis/router/resp"
	"codis/testdata/chaos/wire"
	"codis/testdata/lab"
)

// site is the cluster under test. Every link between two of its processes passes through a proxy, whereas clients connect to the
// nodes directly.
type site struct {
	lab    *lab.Lab
	data   string // directory of the servers' data
	net    *wire.Net
	nodes  []*member
	groups []*group

	mu   sync.Mutex
	pids map[int]string // names of the running members by process ID
}

// member is a process that faults can target.
type member struct {
	name      string // n1 for a node, s2a for a server of group 2
	addr      string // the direct address, bypassing the proxy
	proxyAddr string // the proxy address, which other members use
	file      string // a server's config file
	process
	// busy is held while a fault targets the process, so that faults on it do not overlap.
	busy sync.Mutex
}

// process is a lab.Node or a lab.Redis.
type process interface {
	PID() int
	Start(context.Context) error
	Stop(context.Context)
	Kill()
}

// group holds the servers of a replication group, any of which may be the master.
type group struct {
	id      int
	servers []*member
}

func newSite(ctx context.Context, o Options, l *lab.Lab) (*site, error) {
	s := &site{lab: l, data: dataDir(), pids: map[int]string{}}
	s.net = wire.New(s.processes)
	for id := 1; id <= o.Groups; id++ {
		g := &group{id: id}
		for i := range 1 + o.Replicas {
			m, err := s.startServer(ctx, o, fmt.Sprintf("s%d%c", id, 'a'+i))
			if err != nil {
				return s, err
			}
			g.servers = append(g.servers, m)
		}
		s.groups = append(s.groups, g)
	}
	for i := range o.Nodes {
		if err := s.startNode(ctx, o, fmt.Sprintf("n%d", i+1)); err != nil {
			return s, err
		}
	}
	return s, s.form(ctx, o)
}

// dataDir creates a directory on tmpfs for the servers' data, where fsync is free and data survives kill -9. It returns "" if
// /dev/shm is unavailable.
func dataDir() string {
	dir, err := os.MkdirTemp("/dev/shm", "codis-chaos-")
	if err != nil {
		return ""
	}
	return dir
}

// close stops the processes and proxies, and removes the servers' data.
func (s *site) close() {
	s.lab.Stop()
	s.net.Close()
	if s.data != "" {
		os.RemoveAll(s.data)
	}
}

// startServer starts a redis-server with appendfsync always. An acknowledged write must therefore survive kill -9 of its master,
// unless a replica is promoted.
func (s *site) startServer(ctx context.Context, o Options, name string) (*member, error) {
	r, err := s.lab.StartRedis(ctx, lab.RedisSpec{Name: name, Path: o.RedisServer, Dir: s.data, More: []string{
		"--repl-timeout", "10", "--repl-ping-replica-period", "1", "--appendonly", "yes", "--appendfsync", "always"}})
	if err != nil {
		return nil, err
	}
	m := &member{name: name, addr: r.Addr, file: r.Conf, process: r}
	s.register(m)
	m.proxyAddr, err = s.proxy(name, r.Addr)
	return m, err
}

func (s *site) startNode(ctx context.Context, o Options, id string) error {
	spec := lab.NodeSpec{ID: id, Path: o.Codis, AdvertisePeer: s.proxy, More: []string{"--loops", strconv.Itoa(o.Loops), "--pprof"}}
	if len(s.nodes) > 0 {
		spec.Join = s.nodes[0].addr
	}
	n, err := s.lab.StartNode(ctx, spec)
	if err != nil {
		return err
	}
	m := &member{name: id, addr: n.Addr, process: n}
	s.register(m)
	s.nodes = append(s.nodes, m)
	return nil
}

// proxy starts a proxy to a process and returns the proxy's address.
func (s *site) proxy(name, addr string) (string, error) {
	port, err := lab.FreePort()
	if err != nil {
		return "", err
	}
	return lab.Address(port), s.net.Proxy(name, lab.Address(port), addr)
}

// register records a member's process ID, by which the proxies identify its connections.
func (s *site) register(m *member) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.pids, func(_ int, name string) bool { return name == m.name })
	s.pids[m.PID()] = m.name
}

func (s *site) processes() map[int]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.pids)
}

// form creates the groups, assigns the slots and applies the settings.
func (s *site) form(ctx context.Context, o Options) error {
	var groups []demo.Group
	for _, g := range s.groups {
		made := demo.Group{ID: g.id}
		for _, m := range g.servers {
			made.Servers = append(made.Servers, m.proxyAddr)
		}
		groups = append(groups, made)
	}
	if err := lab.Form(ctx, s.addrs(), groups); err != nil {
		return err
	}
	for name, value := range o.settings() {
		if _, err := s.send(ctx, s.nodes[0], "CODIS.CONFIG", "SET", name, value); err != nil {
			return err
		}
	}
	return nil
}

func (s *site) addrs() []string {
	addrs := make([]string, len(s.nodes))
	for i, n := range s.nodes {
		addrs[i] = n.addr
	}
	return addrs
}

// send sends one command directly to a process.
func (s *site) send(ctx context.Context, m *member, cmd ...string) (resp.Reply, error) {
	return lab.Do(ctx, m.addr, adminTimeout, cmd...)
}

// sendAny sends a command to each node in turn until one executes it.
func (s *site) sendAny(ctx context.Context, cmd ...string) (reply resp.Reply, err error) {
	for _, n := range s.nodes {
		if reply, err = s.send(ctx, n, cmd...); err == nil {
			return reply, nil
		}
	}
	return reply, err
}

// leader returns the leader according to the first node that knows one, or nil.
func (s *site) leader(ctx context.Context) *member {
	for _, n := range s.nodes {
		reply, err := s.send(ctx, n, "CODIS.NODES")
		if err != nil {
			continue
		}
		for _, row := range reply.Array {
			fields := lab.Fields(row)
			if fields["role"] == "leader" {
				return s.node(fields["id"])
			}
		}
	}
	return nil
}

func (s *site) node(id string) *member {
	for _, n := range s.nodes {
		if n.name == id {
			return n
		}
	}
	return nil
}

// owners returns the group of each slot.
func (s *site) owners(ctx context.Context) (map[int]int, error) {
	reply, err := s.sendAny(ctx, "CODIS.SLOTS")
	if err != nil {
		return nil, err
	}
	owners := map[int]int{}
	for _, row := range reply.Array { // start end phase group ...
		for slot := row.Array[0].Int; slot <= row.Array[1].Int; slot++ {
			owners[int(slot)] = int(row.Array[3].Int)
		}
	}
	return owners, nil
}
