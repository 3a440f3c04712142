package router

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"codis/raftstore/period"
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
	// settled is when Sentinel clients may learn of the list.
	settled time.Time
	// announced is closed once the loops have been notified of the list. It is nil for the initial, empty list.
	announced chan struct{}
}

const (
	// switchDelay is the time that a stopping node gets to close its busy connections between requests (COMMANDS D8). It is below
	// 100 ms, a common timeout for Sentinel queries.
	switchDelay = 50 * time.Millisecond
	// maxPinnedHosts bounds the list that each node sends to the others.
	maxPinnedHosts = 4096
)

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
	now := &nodes{door.NewNodes(list), before.version, before.settled, make(chan struct{})}
	if !now.Equal(before.Nodes) {
		now.version++
	}
	if now.Len() < before.Len() {
		now.settled = time.Now().Add(switchDelay)
	}
	r.nodes.Store(now)
	if r.stopped {
		return
	}
	announce := func() {
		for _, l := range r.loops {
			l.post(func() { l.announceSwitches(before.Nodes, now.Nodes) })
		}
		close(now.announced)
	}
	if before.announced == nil {
		announce()
		return
	}
	r.spawn(func(ctx context.Context) {
		<-before.announced
		r.sleep(ctx, time.Until(now.settled))
		announce()
	})
}

// pinHosts keeps Config.PinHosts up to date. It checks soon after a client connects or the node list changes, because a restarting node
// can be back within a second.
func (r *Router) pinHosts(ctx context.Context) {
	var pinned string
	var seen [2]uint64
	for ticks := 0; r.sleep(ctx, period.Left(time.Now(), tickInterval)); ticks++ {
		changes := [2]uint64{uint64(r.nextLoop.Load()), r.nodes.Load().version}
		if changes == seen && ticks%rateTicks != 0 {
			continue
		}
		seen = changes
		if hosts := r.ownHosts(ctx); hosts != pinned {
			pinned = hosts
			r.cfg.PinHosts(hosts)
		}
	}
}

// ownHosts returns the hosts that are both assigned and connected to this node (COMMANDS D7). It returns none while several nodes are
// down: otherwise the first node to serve after an outage would keep all clients.
func (r *Router) ownHosts(ctx context.Context) string {
	r.mu.Lock()
	members, now := r.state.Nodes, r.nodes.Load()
	r.mu.Unlock()
	down := -now.Len()
	for _, member := range members {
		if member.Site == members[r.cfg.NodeID].Site {
			down++
		}
	}
	connected := map[string]bool{}
	collect := func(l *loop) {
		for _, s := range l.sessions {
			if s.discovery.port == clientPort {
				connected[s.host()] = true
			}
		}
	}
	if down > 1 || r.eachLoop(ctx, collect) != nil {
		return ""
	}
	maps.DeleteFunc(connected, func(host string, _ bool) bool { return now.NodeFor(host).ID != r.cfg.NodeID })
	hosts := slices.Sorted(maps.Keys(connected))
	return strings.Join(hosts[:min(len(hosts), maxPinnedHosts)], " ")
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
	r, now := s.l.r, s.l.r.nodes.Load()
	reply := now.Sentinel(r.cfg.NodeID, s.host(), args)
	if reply == nil {
		reply = s.nullArray()
	}
	if !time.Now().Before(now.settled) {
		s.respondAs(nil, reply)
		return
	}
	reply = s.protocol.AppendAs(nil, reply)
	s.inBackground(&codisCommand, func(ctx context.Context) []byte {
		r.sleep(ctx, time.Until(now.settled))
		return reply
	})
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
		if s.discovery.port != sentinelPort || !s.subs.active() {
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
