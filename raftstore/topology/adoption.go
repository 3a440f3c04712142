package topology

import (
	"fmt"
	"slices"
	"strings"
)

// AdoptionFormat is the first format in which managed servers can change their node and address.
const AdoptionFormat Format = 7

// ServerMove is the new node and address of a managed server.
type ServerMove struct {
	ID   string `json:"id"`
	Node string `json:"node"`
	Addr string `json:"addr"`
}

// ManagedMove records the new locations of managed servers. All changes apply atomically, so that servers can swap addresses. Each
// server keeps its role and its other metadata.
type ManagedMove struct {
	Servers []ServerMove `json:"servers"`
}

func (ManagedMove) typeName() string { return "managed-move" }
func (ManagedMove) since() Format    { return AdoptionFormat }

func (b ManagedMove) describe(s *State) string {
	var parts []string
	for _, move := range b.Servers {
		m, _ := s.Fleet.Server(move.ID)
		parts = append(parts, fmt.Sprintf("server %s of group %d is now at %s on node %s", m.ID, m.Group, m.Addr, m.Node))
	}
	return strings.Join(parts, "; ")
}

func (b ManagedMove) apply(s *State, _ Command, index uint64) *Error {
	renamed := map[int]renames{}
	for i, move := range b.Servers {
		m, listed := s.Fleet.Server(move.ID)
		switch _, member := s.Nodes[move.Node]; {
		case !listed:
			return refuse(CodeNoServer, "there is no managed server %q", clip(move.ID))
		case !member:
			return noNode(move.Node)
		case CheckAddr(move.Addr) != nil || slices.ContainsFunc(b.Servers[:i], func(o ServerMove) bool { return o.ID == m.ID }):
			return refuse(CodeBadArg, "managed server %s has an invalid address or is listed twice", m.ID)
		}
		if m.Phase == ServerMember && m.Addr != move.Addr {
			if renamed[m.Group] == nil {
				renamed[m.Group] = renames{}
			}
			renamed[m.Group][m.Addr] = move.Addr
		}
		// Keep the directory of a server that is not in a group and has changed nodes: any decision to delete it applied only to
		// the old node's copy.
		m.Keep = m.Keep || m.Phase != ServerMember && m.Node != move.Node
		m.Node, m.Addr = move.Node, move.Addr
		s.Fleet.put(m)
	}
	for id, r := range renamed {
		g := r.group(s.Groups[id])
		g.Epoch = index
		s.Groups[id] = g
	}
	for _, move := range b.Servers {
		if s.usersOf(move.Addr) > 1 {
			return refuse(CodeExists, "server %s already exists", move.Addr)
		}
	}
	return nil
}

// usersOf counts the servers, attached or managed, that use addr.
func (s *State) usersOf(addr string) (n int) {
	for _, g := range s.Groups {
		for _, server := range g.Servers {
			if server.Addr == addr {
				n++
			}
		}
	}
	for _, m := range s.Fleet.Servers {
		if m.Addr == addr && m.Phase != ServerMember {
			n++
		}
	}
	return n
}

// renames maps the former addresses of a group's servers to their new ones.
type renames map[string]string

func (r renames) addr(former string) string {
	if addr, renamed := r[former]; renamed {
		return addr
	}
	return former
}

// list renames addrs. It drops a detached server's address if another server has taken it.
func (r renames) list(addrs []string) (list []string) {
	taken := map[string]bool{}
	for _, addr := range r {
		taken[addr] = true
	}
	for _, addr := range addrs {
		if r[addr] != "" || !taken[addr] {
			list = append(list, r.addr(addr))
		}
	}
	return list
}

// group returns g with the new addresses. Losses are historical records and keep their original address.
func (r renames) group(g Group) Group {
	g.Master, g.Diverged = r.addr(g.Master), r.list(g.Diverged)
	g.Servers, g.Forks = slices.Clone(g.Servers), slices.Clone(g.Forks)
	for i := range g.Servers {
		g.Servers[i].Addr = r.addr(g.Servers[i].Addr)
	}
	for i := range g.Forks {
		g.Forks[i].Addr = r.addr(g.Forks[i].Addr)
	}
	if g.Promotion != nil {
		p := *g.Promotion
		p.From, p.To = r.addr(p.From), r.addr(p.To)
		g.Promotion = &p
	}
	if g.Identity != nil {
		id := *g.Identity
		id.Pending = r.list(id.Pending)
		g.Identity = &id
	}
	return g
}

// NodeReset removes a member that is about to rejoin without its Raft state. Unlike NodeRemove, it adds the node to Fleet.Awaited,
// so that its managed servers are not replaced.
type NodeReset struct {
	ID string `json:"id"`
}

func (NodeReset) typeName() string { return "node-reset" }
func (NodeReset) since() Format    { return AdoptionFormat }

func (b NodeReset) describe(s *State) string { return NodeRemove(b).describe(s) }

func (b NodeReset) apply(s *State, c Command, index uint64) *Error {
	if err := NodeRemove(b).apply(s, c, index); err != nil {
		return err
	}
	s.Fleet.Awaited = append(slices.Clone(s.Fleet.Awaited), b.ID)
	return nil
}

// Awaits reports whether a node is no longer a member, but is expected to return with its servers.
func (f Fleet) Awaits(node string) bool { return slices.Contains(f.Awaited, node) }

// settleAwaited removes nodes from Fleet.Awaited once they have rejoined or have no servers left.
func (s *State) settleAwaited() {
	var awaited []string
	for _, id := range s.Fleet.Awaited {
		_, member := s.Nodes[id]
		if !member && slices.ContainsFunc(s.Fleet.Servers, func(m ManagedServer) bool { return m.Node == id }) {
			awaited = append(awaited, id)
		}
	}
	s.Fleet.Awaited = awaited
}

// recoverFleet adds the nodes that a recovery has removed to Fleet.Awaited.
func (s *State) recoverFleet(removed []string) {
	s.Fleet.Awaited = slices.Concat(s.Fleet.Awaited, removed)
	if s.settleAwaited(); s.Fleet.Awaited != nil {
		s.Format = max(s.Format, AdoptionFormat) // safe, because the only remaining member supports this format
	}
	for _, m := range s.Fleet.Servers {
		// Keep the data, because the recovered state may be stale: a server that it lists as new may since have become a master.
		if m.Phase != ServerMember {
			m.Keep = true
			s.Fleet.put(m)
		}
	}
}
