package warning

import (
	"fmt"
	"slices"

	"codis/migrate/probe"
	"codis/raftstore/topology"
)

// removeNodeHint returns a command that removes an unreachable node, with FORCE where it would be refused otherwise.
func removeNodeHint(obs Observation, id string) string {
	s := obs.State
	inUse := slices.ContainsFunc(s.Fleet.Servers, func(m topology.ManagedServer) bool {
		return m.Node == id && m.Phase == topology.ServerMember && (obs.Servers[m.Addr].State.Alive() || s.Groups[m.Group].Master == m.Addr)
	})
	if inUse || s.Settings.Text("on-quorum-loss") == "serve" {
		return fmt.Sprintf("CODIS.NODE REMOVE %s FORCE", id)
	}
	return fmt.Sprintf("CODIS.NODE REMOVE %s", id)
}

// replaceReplicaHint explains how to replace a replica that is down.
func replaceReplicaHint(obs Observation, g topology.Group, addr string) string {
	s := obs.State
	if g.Promotion != nil || obs.Servers[g.Master].State == probe.StateDown {
		return "restart the server, which may have data that the group needs"
	}
	detach := fmt.Sprintf("CODIS.GROUP DETACH %d %s", g.ID, addr)
	if noFailoverHint(obs, g) != "" || len(g.Servers) == 2 { // it is the last replica, or will be once the others are detached
		detach += " FORCE"
	}
	switch {
	case managerOf(s, addr) == "":
		return "restart the server, or attach a replacement and run " + detach
	case !s.Settings.Bool("server-automation"):
		return "to have it replaced, run CODIS.CONFIG SET server-automation yes"
	}
	return fmt.Sprintf("if a node has room, it is replaced after %s, or immediately with %s", s.Settings.Duration("server-replace-after"), detach)
}

func addReplicaHint(s *topology.State, group int) string {
	switch {
	case !s.Fleet.Manages(group):
		return fmt.Sprintf("add one with CODIS.GROUP ATTACH %d host:port", group)
	case s.Fleet.Replicas == 0:
		return "with room on a second node, add one with CODIS.SCALE REPLICAS 1"
	}
	return "CODIS.SERVERS shows the progress of adding one"
}

func credentialsHint(s *topology.State, group int) string {
	if s.Fleet.Manages(group) { // CODIS.GROUP AUTH would be refused
		return "set its requirepass to the password in servers/password in a node's directory"
	}
	return fmt.Sprintf("set its credentials with CODIS.GROUP AUTH %d [user] password", group)
}

func addSlotsHint(s *topology.State) string {
	if s.Unassigned() == 0 {
		return "migrate some with CODIS.REBALANCE"
	}
	return "assign some with CODIS.ASSIGN"
}

func addMemoryHint(s *topology.State, g topology.Group) string {
	if managerOf(s, g.Master) != "" { // CONFIG SET would not last
		return "raise its limit with CODIS.SERVER.CONFIG SET maxmemory size, or migrate slots away: CODIS.REBALANCE BY memory"
	}
	return "raise its limit with CONFIG SET maxmemory, or migrate slots away: CODIS.REBALANCE BY memory"
}
