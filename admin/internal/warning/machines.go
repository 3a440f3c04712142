package warning

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"

	"codis/migrate/probe"
	"codis/raftstore/topology"
)

// outages maps each unreachable node or server to its machine, which is identified by a node ID or, failing that, a host.
type outages map[Subject]string

// ifMachineLost is the condition of all remedies for an unreachable machine, so that ByMachine can combine them.
const ifMachineLost = "if the machine is permanently lost"

// outagesOf finds the machines that are down. A managed server belongs to its node. Anything else is attributed to its
// host only if no node or server on that host responds.
func outagesOf(obs Observation) outages {
	o := outages{}
	alive, names := map[string]bool{}, map[string]string{} // by host
	for _, id := range slices.Backward(slices.Sorted(maps.Keys(obs.State.Nodes))) {
		host := hostOf(obs.State.Nodes[id].Addr)
		if slices.Contains(obs.Status.Unreachable, id) || obs.Status.Nodes[id].Age > obs.State.Settings.Duration("lease") {
			o[Node(id)], names[host] = id, id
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
	for node := range o {
		if host := hostOf(obs.State.Nodes[node.ID].Addr); !alive[host] {
			o[node] = names[host]
		}
	}
	for _, id := range obs.State.Fleet.Awaited {
		o[Node(id)] = id
	}
	for addr, h := range obs.Servers {
		if h.State != probe.StateDown {
			continue
		}
		if node := ManagerOf(obs.State, addr); node != "" {
			o[Server(addr)] = o[Node(node)]
		} else if !alive[hostOf(addr)] {
			o[Server(addr)] = names[hostOf(addr)]
		}
	}
	return o
}

// machineOfAllMasters returns the unreachable machine that hosts the masters of all groups with slots, or "" if there is none.
func (c *collector) machineOfAllMasters() string {
	var machines []string
	for id := range c.owned {
		machines = append(machines, c.outages[Server(c.State.Groups[id].Master)])
	}
	if machines = slices.Compact(machines); len(machines) != 1 {
		return ""
	}
	return machines[0]
}

// ByMachine replaces the warnings that one unreachable machine causes with a single one, for display. The input must
// be sorted, and the result is too.
func ByMachine(warnings []Warning) (list []Warning) {
	caused := map[string][]Warning{}
	for _, w := range warnings {
		caused[w.Machine] = append(caused[w.Machine], w)
	}
	for _, w := range warnings {
		switch all := caused[w.Machine]; {
		case w.Machine == "" || len(all) == 1:
			list = append(list, w)
		case all != nil:
			list, caused[w.Machine] = append(list, machineWarning(all)), nil
		}
	}
	return list
}

// machineWarning summarizes an outage. Only warnings about unavailable keys, and those without a subject, keep their text.
func machineWarning(all []Warning) Warning {
	first := all[0]
	p := Problem{Level: first.Level, Code: first.Code, Subject: first.Subject, Remedy: Advise("bring the machine back, with its node and servers")}
	var parts []string
	for _, w := range all {
		if w.Remedy == nil {
			p.Evidence = append(p.Evidence, w.Text)
			continue
		}
		switch w.Subject.Kind {
		case "node":
			parts = append(parts, "node "+w.Subject.ID)
		case "server":
			parts = append(parts, fmt.Sprintf("server %s of group %d", w.Subject.ID, w.Group))
		}
		if w.Level.rank() >= LevelCritical.rank() {
			p.Evidence = append(p.Evidence, joinNonEmpty("; ", w.Cause, strings.Join(w.Observations(), "; "), w.Remedy.Advice))
		} else if w.Subject.Kind == "node" {
			p.Evidence = append(p.Evidence, w.Observations()...)
		}
		if w.Code == "node-awaited" { // use this warning's advice, because just starting the node is not enough
			p.Remedy.Advice = w.Remedy.Advice
		}
		p.Remedy = p.Remedy.Run(w.Remedy.Commands...)
		for _, a := range w.Remedy.Alternatives {
			p.Remedy.addAlternative(a)
		}
	}
	slices.Sort(parts)
	p.Cause = fmt.Sprintf("machine %s is unreachable%s", joinNonEmpty(" at ", first.Machine, first.Host), because(strings.Join(slices.Compact(parts), ", ")))
	w := p.Warning()
	w.Machine, w.Host = first.Machine, first.Host
	return w
}

// addAlternative merges alternatives that have the same condition.
func (r *Remedy) addAlternative(a Alternative) {
	at := slices.IndexFunc(r.Alternatives, func(other Alternative) bool { return other.Condition == a.Condition })
	if at < 0 {
		at, r.Alternatives = len(r.Alternatives), append(r.Alternatives, Alternative{Condition: a.Condition})
	}
	r.Alternatives[at].Commands = union(r.Alternatives[at].Commands, a.Commands)
}

// hostOfMachine returns the host of a node, which may have been removed. It returns "" for any other name.
func hostOfMachine(s *topology.State, id string) string {
	addr := s.Nodes[id].Addr
	if at := slices.IndexFunc(s.Fleet.Servers, func(m topology.ManagedServer) bool { return m.Node == id }); addr == "" && at >= 0 {
		addr = s.Fleet.Servers[at].Addr
	}
	if host := hostOf(addr); host != id {
		return host
	}
	return ""
}

func hostOf(addr string) string {
	host, _, _ := net.SplitHostPort(addr)
	return host
}

// managedServer returns the active managed server at an address.
func managedServer(s *topology.State, addr string) (topology.ManagedServer, bool) {
	for _, m := range s.Fleet.Servers {
		if m.Addr == addr && m.Active() {
			return m, true
		}
	}
	return topology.ManagedServer{}, false
}

// ManagerOf returns the node that runs a server; empty for an external server.
func ManagerOf(s *topology.State, addr string) string {
	m, _ := managedServer(s, addr)
	return m.Node
}
