package fleet

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"slices"
	"time"

	"codis/admin/fleet/plan"
	"codis/admin/fleet/supervisor"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

// maxLag is the maximum replication lag, in bytes, at which a replica counts as ready. MayStop makes an exact check before a server
// is stopped.
const maxLag = 64 << 20

// View is a snapshot of the state, the nodes' reports and the probes. Its methods are pure.
type View struct {
	State *topology.State
	// Reports is keyed by node ID, and Health by address.
	Reports map[string]supervisor.Report
	Health  map[string]probe.Health
	// The gone and stalled sets hold the IDs of servers that have been down for too long and syncing for too long, respectively.
	gone, stalled map[string]bool
	// failures has the error of each node on which a new server has just failed.
	failures map[string]string
	held     func(addr string) bool
}

// with returns a copy of the view that uses the given layout.
func (v View) with(l topology.Layout) View {
	s := *v.State
	s.Fleet.Layout = l
	v.State = &s
	return v
}

// Status returns what a server's node reports about it.
func (v View) Status(m topology.ManagedServer) supervisor.Status {
	return v.Reports[m.Node].Servers[m.ID]
}

// orphaned reports whether a server's node was removed or has lost the server's directory.
func (v View) orphaned(m topology.ManagedServer) bool {
	return v.removed(m.Node) || v.Status(m).Lost
}

// removed reports whether a node has left the cluster and is not expected to return.
func (v View) removed(node string) bool {
	_, member := v.State.Nodes[node]
	return !member && !v.State.Awaits(node)
}

// Machines returns the IDs of the nodes that run servers or offer to, sorted.
func (v View) Machines() []string {
	ids := slices.Concat(slices.Collect(maps.Keys(v.Reports)), slices.Collect(maps.Keys(v.State.Fleet.Drains)))
	for _, m := range v.State.Fleet.Servers {
		ids = append(ids, m.Node)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

func hostOf(addr string) string {
	host, _, _ := net.SplitHostPort(addr)
	return host
}

func recordOf(g topology.Group, addr string) topology.Server {
	for _, s := range g.Servers {
		if s.Addr == addr {
			return s
		}
	}
	return topology.Server{}
}

func (v View) release(addr string) supervisor.Release {
	switch h := v.Health[addr]; {
	case h.ProductVersion != "":
		return supervisor.Release(h.Product + " " + h.ProductVersion)
	case h.Version != "":
		return supervisor.Release("redis " + h.Version)
	}
	return ""
}

// problem returns the reason why a group's master may lack the group's newest data, or "". The failover controller must resolve the
// problem before the group is changed.
func (v View) problem(g topology.Group) string {
	switch h := v.Health[g.Master]; {
	case g.Promotion != nil:
		return "a promotion is in progress"
	case h.State != probe.StateUp && h.State != probe.StateUnknown:
		return fmt.Sprintf("its master %s is %s", g.Master, h.State)
	case h.Role != redis.RoleMaster || h.RunID != recordOf(g, g.Master).RunID:
		return fmt.Sprintf("its master %s is being checked", g.Master)
	}
	return ""
}

// Condition returns the state of an active server.
func (v View) Condition(m topology.ManagedServer) plan.State {
	g, h, task := v.State.Groups[m.Group], v.Health[m.Addr], v.State.Fleet.Task
	recorded := recordOf(g, m.Addr).RunID
	switch {
	case m.Phase == topology.ServerNew && v.Status(m).RunID == "":
		return plan.Starting
	case m.Phase == topology.ServerNew:
		return plan.Started
	case task.Restarting == m.ID:
		return plan.Syncing
	case m.Addr == g.Master && v.problem(g) == "", v.inSync(m):
		return plan.Ready
	case v.Status(m).Lost: // whatever answers at its address is another server
		return plan.Unavailable
	case v.held != nil && v.held(m.Addr): // a held replica is not syncing, so it must not delay the syncs of other groups
		return plan.Behind
	case !v.stalled[m.ID] && (h.State == probe.StateUnknown || h.State == probe.StateLoading || recorded != h.RunID && h.State.Alive()):
		return plan.Syncing
	case h.State == probe.StateUp || h.State == probe.StateSyncing:
		return plan.Behind
	}
	return plan.Unavailable
}

func (v View) inSync(m topology.ManagedServer) bool {
	g, h := v.State.Groups[m.Group], v.Health[m.Addr]
	return h.FreshReplica(g.Master, maxLag) && !h.Diverged(g) && h.RunID == recordOf(g, m.Addr).RunID
}

// cluster returns the planner's input.
func (v View) cluster() plan.Cluster {
	f := v.State.Fleet
	c := plan.Cluster{
		Replicas: f.Replicas, Durability: int(v.State.Settings.Int("durability-replicas")), Rebalance: f.Task.Rebalance,
		SpreadServers: f.Task.Running() && f.Task.Kind == topology.TaskScale, SpreadMasters: f.Spread || f.Task.Running(),
		Primary: v.State.Sites.Primary, Standby: v.standby(), Away: v.away(),
	}
	index := map[string]int{}
	for _, id := range v.Machines() {
		if v.removed(id) {
			continue
		}
		node := v.State.Nodes[id]
		report, up := v.Reports[id]
		_, drained := f.Drains[id]
		machine := plan.Machine{ID: id, Host: hostOf(node.Addr), Zone: node.Zone, Site: v.siteOfNode(id), Capacity: report.Capacity, Drained: drained, Problem: cmp.Or(report.Problem, v.failures[id])}
		if !up {
			machine.Problem = "unreachable"
		}
		index[id], c.Machines = len(c.Machines), append(c.Machines, machine)
	}
	members := map[int][]topology.ManagedServer{}
	for _, id := range f.Task.Add {
		if _, exists := v.State.Groups[id]; !exists {
			members[id] = nil
		}
	}
	for _, m := range f.Servers {
		if m.Active() {
			members[m.Group] = append(members[m.Group], m)
			if at, known := index[m.Node]; known && v.Health[m.Addr].OnProbation(time.Now()) {
				c.Machines[at].Sick = true
			}
		} else if !v.attached(m) && !v.orphaned(m) {
			c.Machines[index[m.Node]].Stopping++
		}
	}
	for _, id := range slices.Sorted(maps.Keys(members)) {
		c.Groups = append(c.Groups, v.group(id, members[id], index))
	}
	for _, id := range f.Task.Remove {
		if _, exists := v.State.Groups[id]; exists && members[id] == nil {
			c.External = append(c.External, id)
		}
	}
	return c
}

func (v View) group(id int, members []topology.ManagedServer, machines map[string]int) plan.Group {
	f := v.State.Fleet
	group := plan.Group{ID: id, Empty: slotsOf(v.State, id) == 0, Remove: slices.Contains(f.Task.Remove, id), Unfit: map[int]bool{}, Older: map[int]bool{}}
	g, exists := v.State.Groups[id]
	if group.Site = cmp.Or(g.Site(), v.State.Sites.Primary); exists {
		group.Master, group.Problem = g.Master, v.problem(g) // an external master has no server ID, so use its address
	}
	data := v.release(g.Master)
	for _, m := range members {
		replaced := slices.ContainsFunc(members, func(o topology.ManagedServer) bool { return o.Replaces == m.ID })
		s := plan.Server{
			ID: m.ID, Site: v.siteOf(m), Machine: machines[m.Node], State: v.Condition(m), Outdated: slices.Contains(f.Task.Pending, m.ID),
			Forked: forked(v.State, m), Leaving: replaced || v.gone[m.ID] || f.Drains[m.Node].All,
			Newer: slices.ContainsFunc(members, func(o topology.ManagedServer) bool {
				own := cmp.Or(v.release(o.Addr), v.Status(o).Release) // after a restart, a report may be older than the probe
				return own != "" && !own.Reads(cmp.Or(v.release(m.Addr), v.Status(m).Release))
			}),
		}
		if v.orphaned(m) {
			s.Machine, s.Leaving = plan.NoMachine, true
		}
		if m.Addr == g.Master {
			group.Master = m.ID
		}
		group.Servers = append(group.Servers, s)
	}
	for node, i := range machines {
		if r := v.Reports[node].Release; r != data && !r.Reads(data) {
			group.Unfit[i] = true
		}
		group.Older[i] = slices.ContainsFunc(members, func(m topology.ManagedServer) bool {
			own, theirs := v.Reports[node].Release, cmp.Or(v.release(m.Addr), v.Status(m).Release)
			return own != "" && own != theirs && !own.Reads(theirs)
		})
	}
	return group
}

func slotsOf(s *topology.State, group int) (n int) {
	for i := range s.Slots {
		if s.Slots[i].Group == group {
			n++
		}
	}
	return n
}

// Drained reports whether a drained node can be taken down: it has no master, and each of its groups has enough other
// servers in sync to accept writes. A full drain also waits until its servers are removed.
func (v View) Drained(node string) bool {
	f := v.State.Fleet
	drain, draining := f.Drains[node]
	_, up := v.Reports[node]
	return draining && !slices.ContainsFunc(f.Servers, func(m topology.ManagedServer) bool {
		if m.Node != node {
			return false
		}
		if drain.All || m.Phase != topology.ServerMember {
			return drain.All && (up || m.Active())
		}
		return v.State.Groups[m.Group].Master == m.Addr || v.needed(m, f.Drains)
	})
}

// needed reports whether m's group would have too few ready servers to accept writes if m and all drained nodes were down.
func (v View) needed(m topology.ManagedServer, drains map[string]topology.Drain) bool {
	return v.readyWithout(m, drains) <= v.State.Settings.Int("durability-replicas")
}

// readyWithout counts the other ready servers of m's group at its master's site. It omits those on drained nodes, which are about to go down.
func (v View) readyWithout(m topology.ManagedServer, drains map[string]topology.Drain) (others int) {
	for _, o := range v.State.Fleet.Servers {
		if _, drained := drains[o.Node]; !drained && o.ID != m.ID && o.Group == m.Group && o.Active() && v.Condition(o) == plan.Ready && !v.State.Groups[o.Group].Remote(o.Addr) {
			others++
		}
	}
	return others
}

// StopRisk returns the reason why a group cannot do without a node's servers now, or "". Unlike Drained, it accepts masters on the
// node, and a group whose other servers are all ready: waiting cannot improve a layout that has too few replicas.
func (v View) StopRisk(node string) string {
	f := v.State.Fleet
	for _, m := range f.Servers {
		if m.Node != node || m.Phase != topology.ServerMember {
			continue
		}
		// While the master is in doubt, no replica is ready, and any running server may have the newest data.
		running := v.Health[m.Addr].State.Alive() || v.Status(m).PID != 0
		useful := v.Condition(m) == plan.Ready || running && v.problem(v.State.Groups[m.Group]) != ""
		if g := v.State.Groups[m.Group]; g.Remote(m.Addr) && v.problem(g) == "" {
			continue // it counts for neither failover nor durability
		}
		if others := v.readyWithout(m, f.Drains); useful && v.needed(m, f.Drains) && others < f.Replicas {
			return fmt.Sprintf("group %d needs its server %s (other servers in sync: %d)", m.Group, m.Addr, others)
		}
		if why := v.othersUnfit(m); useful && why != "" {
			return fmt.Sprintf("group %d needs its server %s, because %s", m.Group, m.Addr, why)
		}
	}
	return ""
}

// othersUnfit returns a reason if m is the only server of its group that is fit to be the master, and there are others.
func (v View) othersUnfit(m topology.ManagedServer) (why string) {
	if v.Health[m.Addr].Unfit() != "" {
		return ""
	}
	for _, server := range v.State.Groups[m.Group].Local().Servers {
		if h := v.Health[server.Addr]; h.Unfit() != "" {
			why = fmt.Sprintf("%s is unfit: %s", server.Addr, h.Unfit())
		} else if server.Addr != m.Addr && h.State.Alive() {
			return ""
		}
	}
	return why
}

// Settled reports whether the managed servers match the layout and no task is running.
func (v View) Settled() bool {
	return !v.State.Fleet.Task.Running() && len(v.Unconfirmed()) == 0 && plan.Next(v.cluster()).Converged()
}

// Unconfirmed describes the conditions of Settled that the planner does not wait for, at most one per node.
func (v View) Unconfirmed() (lines []string) {
	away := v.away()
	for _, m := range v.State.Fleet.Servers {
		switch status := v.Status(m); {
		case away[v.siteOf(m)]:
		case m.Active() && (status.PID == 0 || status.RunID != v.Health[m.Addr].RunID):
			lines = append(lines, fmt.Sprintf("waiting for node %s to report that its servers are running", m.Node))
		case !m.Active() && v.removed(m.Node) && !v.attached(m):
			lines = append(lines, fmt.Sprintf("dropping the servers of the removed node %s", m.Node))
		case m.Phase == topology.ServerRetired && status.Lost: // its directory is deleted, and its record is next
			lines = append(lines, fmt.Sprintf("node %s is removing a server", m.Node))
		}
	}
	slices.Sort(lines)
	return slices.Compact(lines)
}
