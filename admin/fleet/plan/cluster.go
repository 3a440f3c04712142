// Package plan decides where managed servers run, and computes the steps toward that layout. It is pure: package fleet describes
// the cluster, executes the steps from Next, and uses Simulate for dry runs and to reject layouts that do not fit.
package plan

import (
	"fmt"
	"slices"
)

// Cluster is the planner's input.
type Cluster struct {
	Machines []Machine
	Groups   []Group
	// External lists the IDs of external groups to delete after the rebalance.
	External []int
	// Replicas is the desired number of replicas per group. Durability is how many must stay in sync for writes to succeed.
	Replicas, Durability int
	// Rebalance means that the slots are not distributed yet.
	Rebalance bool
	// SpreadServers and SpreadMasters permit steps that only improve the balance.
	SpreadServers, SpreadMasters bool
	// Primary and Standby name sites, and are empty if there is none. No step is planned for the unreachable sites in Away.
	Primary, Standby string
	Away             map[string]bool
	// remote is set for the part of a cluster that is not at the primary site, which neither moves slots nor deletes groups.
	remote bool
}

// Machine is a node that can run servers.
type Machine struct {
	ID, Host, Zone, Site string
	// Capacity is how many servers it may run. Stopping counts those that have left their groups but still run.
	Capacity, Stopping int
	// Problem is the reason why the machine cannot take servers, or empty if it can.
	Problem string
	// Drained machines get no servers and give up their masters.
	Drained bool
	// Sick machines have a server that is unfit to be a master, or recently was. They get servers and masters only if no other can.
	Sick bool
}

// Group is a managed group, or one to create.
type Group struct {
	ID int
	// Master is the ID of a server; empty if the group has yet to be created.
	Master string
	// Servers are in the order of their creation.
	Servers []Server
	// Problem is why the group must not be changed, such as an unreachable master.
	Problem string
	// Busy is set while a step for the group is in progress. No further step is planned for the group, and no cluster-wide step
	// either.
	Busy bool
	// Empty groups have no slots, so their full syncs cost nothing.
	Empty bool
	// Remove marks a group to delete after the rebalance.
	Remove bool
	// Unfit is the set of machines whose Redis version cannot read the group's data.
	Unfit map[int]bool
	// Older is the set of machines whose Redis version cannot read the data of the group's newest server.
	Older map[int]bool
	// Site is the site of the master, or the primary site if the group has yet to be created.
	Site string

	// Cluster.at sets remote if the master is at another site, and copies to the number of servers that the group then needs.
	remote bool
	copies int
}

// NoMachine is the Machine of a server that no node supervises.
const NoMachine = -1

// Server is a server of a group.
type Server struct {
	ID, Site string
	// Machine is an index into Cluster.Machines, or NoMachine.
	Machine int
	State   State
	// Leaving servers are removed once the group is complete without them.
	Leaving bool
	// Outdated servers need a restart.
	Outdated bool
	// Newer is set if the server's version is too new for another server of the group to replicate from it.
	Newer bool
	// Forked is set for a former master that may have unreplicated writes.
	Forked bool
}

// State is the condition of a server.
//
//	Starting ─► Started ─► Syncing ─► Ready ◄─► Behind, Unavailable
type State uint8

const (
	// Starting means that the server's node has not started it yet.
	Starting State = iota
	// Started means that the server is running but not yet in its group.
	Started
	// Syncing means that the server is restarting, loading, or in its first full sync.
	Syncing
	// Ready means that the server is the master, or a replica that is in sync.
	Ready
	// Behind means that the server responds but is not in sync.
	Behind
	// Unavailable means that the server is down or unreachable.
	Unavailable
)

func (s State) String() string {
	return [...]string{"starting", "started", "syncing", "ready", "behind", "unavailable"}[s]
}

// Action is the kind of a Step.
type Action uint8

const (
	// Create starts an empty server on Machine. Server is the one that it replaces, if any.
	Create Action = iota
	// AddGroup creates the group with Server as its master.
	AddGroup
	// Attach makes Server a replica.
	Attach
	// Promote switches over to Server.
	Promote
	// Restart restarts the replica Server.
	Restart
	// Detach removes the replica Server.
	Detach
	// Rebalance assigns and migrates slots.
	Rebalance
	// DeleteGroup deletes a group without slots.
	DeleteGroup
)

// Step is one change to the cluster.
type Step struct {
	Action         Action
	Group, Machine int
	Server         string
}

// Describe returns a step as text.
func (c Cluster) Describe(s Step) string {
	switch s.Action {
	case Rebalance:
		return "distribute the slots"
	case DeleteGroup:
		return fmt.Sprintf("group %d: delete the group", s.Group)
	}
	verb := [...]string{Create: "start a server", AddGroup: "use the master", Attach: "attach the replica",
		Promote: "switch over to the replica", Restart: "restart the replica", Detach: "remove the replica"}[s.Action]
	return fmt.Sprintf("group %d: %s on %s", s.Group, verb, c.name(s.Machine))
}

// Spreading is the purpose of a switchover that only improves the balance.
const Spreading = "spreading the masters"

// SwitchoverPurpose returns the reason why Next has planned a Promote step for a group.
func (c Cluster) SwitchoverPurpose(group int) string {
	g := c.Groups[slices.IndexFunc(c.Groups, func(g Group) bool { return g.ID == group })]
	switch master := g.server(g.Master); {
	case master == nil: // an external master
	case master.Machine != NoMachine && c.Machines[master.Machine].Drained:
		return "draining " + c.name(master.Machine)
	case master.Leaving:
		return "moving the master off " + c.name(master.Machine)
	case master.Outdated:
		return "restarting the servers"
	}
	return Spreading
}

func (c Cluster) name(machine int) string {
	if machine == NoMachine {
		return "a removed or wiped node"
	}
	return "node " + c.Machines[machine].ID
}

func (g *Group) on(machine int) bool {
	for i := range g.Servers {
		if g.Servers[i].Machine == machine {
			return true
		}
	}
	return false
}

func (g *Group) find(match func(Server) bool) *Server {
	for i := range g.Servers {
		if match(g.Servers[i]) {
			return &g.Servers[i]
		}
	}
	return nil
}

func (g *Group) count(match func(Server) bool) (n int) {
	for _, s := range g.Servers {
		if match(s) {
			n++
		}
	}
	return n
}

func (g *Group) server(id string) *Server { return g.find(func(s Server) bool { return s.ID == id }) }

func staying(s Server) bool  { return !s.Leaving }
func outdated(s Server) bool { return s.Outdated && !s.Leaving }
