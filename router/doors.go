package router

import (
	"fmt"
	"net"
	"strings"
	"sync"

	"codis/router/command"
	"codis/router/door"
	"codis/router/resp"
)

// A node may have ports for clients in cluster mode, and for clients that ask a Sentinel (COMMANDS D).
// They are ports of their own: some libraries ask every server whether it is one of these, and then
// treat it so. Whoever comes in there is a session like others, that is told a few things more.

// entrance is the port that a session came in at.
type entrance uint8

const (
	fromClients entrance = iota
	fromClusterClients
	fromSentinelClients
)

// mode is what INFO and HELLO call it.
func (e entrance) mode() string { return [...]string{"standalone", "cluster", "sentinel"}[e] }

// nodes are those that serve clients, as this node knows them. number counts the changes.
type nodes struct {
	*door.Nodes
	number uint64
}

// redirects is what a session in cluster mode knows.
type redirects struct {
	// knows is the number of the nodes that it was last told of, and burst the round in which it
	// was; 0 when that is over.
	knows, burst uint64
}

// SetNodes says which nodes serve clients. The router takes the list over.
func (r *Router) SetNodes(list []door.Node) {
	r.mu.Lock()
	defer r.mu.Unlock()
	before := r.nodes.Load()
	now := &nodes{door.NewNodes(list), before.number + 1}
	if now.Equal(before.Nodes) {
		return
	}
	r.nodes.Store(now)
	for _, l := range r.loops {
		l.post(func() { l.tellSwitches(before.Nodes, now.Nodes) })
	}
}

// atDoor answers what is special at the port that the session came in at.
func (s *session) atDoor(cmd *command.Command, args [][]byte) (answered bool) {
	switch s.entrance {
	case fromClusterClients:
		return s.inClusterMode(cmd, args)
	case fromSentinelClients:
		return s.askingSentinel(cmd, args)
	}
	return false
}

func (s *session) inClusterMode(cmd *command.Command, args [][]byte) (answered bool) {
	switch {
	case !cmd.CheckArity(len(args)):
		return false
	case cmd.Name == "asking":
		s.answer(cmd, []byte(okText))
	case cmd.Local == command.LocalSelect && string(args[1]) != "0":
		s.answer(cmd, []byte("-ERR SELECT is not allowed in cluster mode\r\n"))
	case strings.HasPrefix(cmd.Name, "cluster|"):
		reply := s.l.r.nodes.Load().Cluster(s.l.r.cfg.NodeID, args)
		if reply == nil {
			reply = []byte("-ERR this CLUSTER subcommand is not supported by this proxy: manage the cluster with CODIS commands, see CODIS.HELP\r\n")
		}
		s.answerAs(cmd, reply)
	default:
		return s.redirect(cmd, args)
	}
	return true
}

// redirect answers the first command with keys that comes after a change of the nodes: with
// -MOVED, to this node itself, or to another one if this one does not serve any more. The client asks
// for the nodes again then, and repeats the command. Many libraries would use a dead node for seconds
// otherwise (COMMANDS D4). What has come in the same piece gets the same answer, so that all of a
// pipeline is repeated, in its order.
func (s *session) redirect(cmd *command.Command, args [][]byte) (answered bool) {
	l, now := s.l, s.l.r.nodes.Load()
	if s.knows == now.number && (s.burst == 0 || s.burst != l.rounds && s.scan == nil) {
		s.burst = 0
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
	s.knows, s.burst = now.number, l.rounds
	s.answer(cmd, resp.AppendError(nil, fmt.Sprintf("MOVED %d %s", slot, to)))
	return true
}

// masterNames are the names that clients have asked Sentinels for, since they are told of changes by
// these. There is no more than a few; beyond maxMasterNames they are not remembered.
type masterNames struct {
	mu    sync.Mutex
	names []string // guarded by mu; replaced, never modified
}

const maxMasterNames = 64

func (m *masterNames) note(name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, known := range m.names {
		if known == name {
			return
		}
	}
	if len(m.names) < maxMasterNames {
		m.names = append(m.names[:len(m.names):len(m.names)], name)
	}
}

func (m *masterNames) all() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.names
}

// askingSentinel lets through only what a Sentinel has, too.
func (s *session) askingSentinel(cmd *command.Command, args [][]byte) (answered bool) {
	switch {
	case !cmd.CheckArity(len(args)):
		return false
	case cmd.Local == command.LocalSubscribe:
		s.awaitSwitches(cmd, args)
	case cmd.Flags.Has(command.FlagWhileSubscribed) || forOperators(cmd):
		return false
	default:
		s.answer(cmd, []byte("-ERR this is the Sentinel port: it provides node addresses and serves no data\r\n"))
	}
	return true
}

// sentinel answers SENTINEL.
func (s *session) sentinel(args [][]byte) {
	if len(args) == 3 {
		s.l.r.masterNames.note(string(args[2]))
	}
	reply := s.l.r.nodes.Load().Sentinel(s.l.r.cfg.NodeID, s.host(), args)
	if reply == nil {
		reply = s.nullArray()
	}
	s.answerAs(nil, reply)
}

// host is the address of the client's machine.
func (s *session) host() string {
	host, _, _ := net.SplitHostPort(s.addr)
	return host
}

// awaitSwitches subscribes to what this node itself tells, as a Sentinel does. No server hears of it.
func (s *session) awaitSwitches(cmd *command.Command, args [][]byte) {
	if s.overSubscribed(cmd, args) {
		return
	}
	var out []byte
	for _, name := range args[1:] {
		sub := subscription{kindOf(cmd.Name), string(name)}
		s.addSub(sub)
		out = s.appendEvent(out, sub.kind.prefix()+"subscribe", sub)
	}
	s.limit()
	s.answer(cmd, out)
}

// tellSwitches tells the clients of this loop that wait for it which node they are to use now.
func (l *loop) tellSwitches(before, now *door.Nodes) {
	names := l.r.masterNames.all()
	for _, s := range l.sessions {
		if s.entrance != fromSentinelClients {
			continue
		}
		for _, name := range names {
			text := now.Switch(before, s.host(), name)
			for sub := range s.subs {
				if text != "" {
					s.tellSwitch(sub, text)
				}
			}
		}
	}
}

func (s *session) tellSwitch(sub subscription, text string) {
	message := resp.AppendBulkString(resp.AppendPush(nil, 3), "message")
	switch {
	case sub.kind == toPattern && command.Glob(sub.name, door.SwitchChannel):
		message = resp.AppendBulkString(resp.AppendPush(nil, 4), "pmessage")
		message = resp.AppendBulkString(message, sub.name)
	case sub != subscription{toChannel, door.SwitchChannel}:
		return
	}
	message = resp.AppendBulkString(resp.AppendBulkString(message, door.SwitchChannel), text)
	s.write(s.protocol.AppendAs(nil, message))
}
