package router

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"

	"codis/router/command"
	"codis/router/door"
	"codis/router/resp"
)

// The cluster-mode and Sentinel ports serve ordinary sessions with a few more commands (COMMANDS D). They are separate
// ports because some libraries probe every server for these modes, and change their behavior accordingly.

// portKind is the port that a session connected to.
type portKind uint8

const (
	clientPort portKind = iota
	clusterPort
	sentinelPort
)

// mode returns the name used by INFO and HELLO.
func (e portKind) mode() string { return [...]string{"standalone", "cluster", "sentinel"}[e] }

// nodes lists the nodes that serve clients. version increases with each change to the list.
type nodes struct {
	*door.Nodes
	version uint64
}

// discovery is a session's state on the cluster-mode and Sentinel ports.
type discovery struct {
	port portKind
	// version is the node list's version at the last MOVED reply. burst is the event loop round of that reply, or 0 once the
	// redirected pipeline has ended.
	version, burst uint64
}

// SetNodes sets the nodes that serve clients. The router takes ownership of the list.
func (r *Router) SetNodes(list []door.Node) {
	r.mu.Lock()
	defer r.mu.Unlock()
	before := r.nodes.Load()
	now := &nodes{door.NewNodes(list), before.version + 1}
	if now.Equal(before.Nodes) {
		return
	}
	r.nodes.Store(now)
	for _, l := range r.loops {
		l.post(func() { l.announceSwitches(before.Nodes, now.Nodes) })
	}
}

// intercept handles the commands that are specific to the session's port.
func (d *discovery) intercept(s *session, cmd *command.Command, args [][]byte) (replied bool) {
	switch d.port {
	case clusterPort:
		return d.interceptCluster(s, cmd, args)
	case sentinelPort:
		return d.interceptSentinel(s, cmd, args)
	}
	return false
}

func (d *discovery) interceptCluster(s *session, cmd *command.Command, args [][]byte) (replied bool) {
	switch {
	case !cmd.CheckArity(len(args)):
		return false
	case cmd.Name == "asking":
		s.respond(cmd, []byte(okText))
	case cmd.Local == command.LocalSelect && string(args[1]) != "0":
		s.respond(cmd, []byte("-ERR SELECT is not allowed in cluster mode\r\n"))
	case strings.HasPrefix(cmd.Name, "cluster|"):
		reply := s.l.r.nodes.Load().Cluster(s.l.r.cfg.NodeID, args)
		if reply == nil {
			reply = []byte("-ERR this CLUSTER subcommand is not supported by this proxy: manage the cluster with CODIS commands, see CODIS.HELP\r\n")
		}
		s.respondAs(cmd, reply)
	default:
		return d.redirect(s, cmd, args)
	}
	return true
}

// redirect replies MOVED to the first keyed command after the node list has changed, so that the client refreshes its slot map
// (COMMANDS D4). The target is this node, unless it has stopped serving. All commands received in the same socket read are
// redirected, so that a pipeline is retried in order.
func (d *discovery) redirect(s *session, cmd *command.Command, args [][]byte) (replied bool) {
	l, now := s.l, s.l.r.nodes.Load()
	if d.version == now.version && (d.burst == 0 || d.burst != l.rounds && s.scan == nil) {
		d.burst = 0
		return false
	}
	keys, err := cmd.AppendKeys(l.keys[:0], args)
	l.keys = keys[:0]
	if err != nil || len(keys) == 0 {
		return false
	}
	slot := door.KeySlot(args[keys[0]])
	to := now.Redirect(l.r.cfg.NodeID, slot)
	if to == "" {
		return false
	}
	d.version, d.burst = now.version, l.rounds
	s.respond(cmd, resp.AppendError(nil, fmt.Sprintf("MOVED %d %s", slot, to)))
	return true
}

// masterNames holds the names that Sentinel clients have queried, which +switch-master messages must use.
type masterNames struct {
	mu    sync.Mutex
	names []string // guarded by mu; replaced, never modified
}

const maxMasterNames = 64

func (m *masterNames) note(name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.names) < maxMasterNames && !slices.Contains(m.names, name) {
		m.names = append(m.names[:len(m.names):len(m.names)], name)
	}
}

func (m *masterNames) all() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.names
}

// interceptSentinel allows only the commands that a Sentinel has.
func (d *discovery) interceptSentinel(s *session, cmd *command.Command, args [][]byte) (replied bool) {
	switch {
	case !cmd.CheckArity(len(args)):
		return false
	case cmd.Local == command.LocalSubscribe:
		s.l.pubsub.subscribeLocally(s, cmd, args)
	case cmd.Flags.Has(command.FlagWhileSubscribed) || forOperators(cmd):
		return false
	default:
		s.respond(cmd, []byte("-ERR this is the Sentinel port: it provides node addresses and serves no data\r\n"))
	}
	return true
}

// sentinel handles SENTINEL.
func (d *discovery) sentinel(s *session, args [][]byte) {
	if len(args) == 3 {
		s.l.r.masterNames.note(string(args[2]))
	}
	reply := s.l.r.nodes.Load().Sentinel(s.l.r.cfg.NodeID, s.host(), args)
	if reply == nil {
		reply = s.nullArray()
	}
	s.respondAs(nil, reply)
}

// host returns the host part of the client's address.
func (s *session) host() string {
	host, _, _ := net.SplitHostPort(s.addr)
	return host
}

// announceSwitches sends +switch-master to the subscribed Sentinel clients whose node has changed.
func (l *loop) announceSwitches(before, now *door.Nodes) {
	names := l.r.masterNames.all()
	for _, s := range l.sessions {
		if s.discovery.port != sentinelPort {
			continue
		}
		for _, name := range names {
			text := now.Switch(before, s.host(), name)
			for sub := range s.subs.set {
				if message := sub.message(door.SwitchChannel, text); text != "" && message != nil {
					s.write(s.protocol.AppendAs(nil, message))
				}
			}
		}
	}
}
