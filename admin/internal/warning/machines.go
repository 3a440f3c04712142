package warning

import (
	"maps"
	"net"
	"slices"

	"codis/migrate/probe"
	"codis/raftstore/topology"
)

// outages attributes unreachable nodes and servers to machines, which are named by a node ID or else by their host.
type outages struct {
	byNode, byServer map[string]string
}

// outagesOf finds the machines that are down. A managed server belongs to its node. Anything else is attributed to its
// host only if no node or server on that host responds.
func outagesOf(obs Observation) outages {
	o := outages{byNode: map[string]string{}, byServer: map[string]string{}}
	alive, names := map[string]bool{}, map[string]string{} // by host
	for _, id := range slices.Backward(slices.Sorted(maps.Keys(obs.State.Nodes))) {
		host := hostOf(obs.State.Nodes[id].Addr)
		if slices.Contains(obs.Status.Unreachable, id) || obs.Status.Nodes[id].Age > obs.State.Settings.Duration("lease") {
			o.byNode[id], names[host] = id, id
		} else {
			alive[host] = true
		}
	}
	for addr, h := range obs.Servers {
		host := hostOf(addr)
		if alive[host] = alive[host] || h.State.Alive(); names[host] == "" {
			names[host] = host
		}
	}
	for id := range o.byNode {
		if host := hostOf(obs.State.Nodes[id].Addr); !alive[host] {
			o.byNode[id] = names[host]
		}
	}
	for addr, h := range obs.Servers {
		if h.State != probe.StateDown {
			continue
		}
		if node := managerOf(obs.State, addr); node != "" {
			o.byServer[addr] = o.byNode[node]
		} else if !alive[hostOf(addr)] {
			o.byServer[addr] = names[hostOf(addr)]
		}
	}
	return o
}

// attribute sets the machine of the last warning.
func (w *collector) attribute(machine string) { w.list[len(w.list)-1].Machine = machine }

func hostOf(addr string) string {
	host, _, _ := net.SplitHostPort(addr)
	return host
}

// managerOf returns the node that runs a server; empty for an external server.
func managerOf(s *topology.State, addr string) string {
	for _, m := range s.Fleet.Servers {
		if m.Addr == addr && m.Active() {
			return m.Node
		}
	}
	return ""
}
