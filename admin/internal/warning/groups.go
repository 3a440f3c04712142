package warning

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

// groups warns about unusable servers and missing redundancy.
func (c *collector) groups() {
	serving, mastersDown := 0, 0
	for _, id := range slices.Sorted(maps.Keys(c.State.Groups)) {
		g := c.State.Groups[id]
		if c.owned[id] > 0 {
			serving++
		} else if !c.filling(id) {
			c.add(Problem{Level: LevelNotice, Code: "group-empty", Subject: Group(id), Group: id,
				Cause: fmt.Sprintf("group %d has no slots", id), Remedy: c.emptyGroupRemedy(id)})
		}
		if len(g.Local().Servers) < 2 {
			cause := fmt.Sprintf("group %d has no replica: losing %s loses its data", id, g.Master)
			if g.HasRemote() {
				cause = fmt.Sprintf("group %d has no replica at site %s, so it cannot fail over", id, g.Site())
			}
			c.add(Problem{Level: LevelNotice, Code: "no-replica", Subject: Group(id), Group: id, Cause: cause, Remedy: c.addReplicaRemedy(id)})
		}
		if r := g.Rollback; r != nil {
			c.add(Problem{Level: LevelCritical, Code: "data-rollback", Subject: Group(id), Group: id,
				Cause:    fmt.Sprintf("group %d was rolled back by a restart at %s, so recent writes may be lost", id, time.UnixMilli(r.At).UTC().Format(time.RFC3339)),
				Evidence: []string{r.Evidence},
				Remedy:   Advise("check the data or restore a backup").Or("if the data is acceptable", Cmd("CODIS.GROUP", "ACK", id))})
		}
		for _, srv := range g.Servers {
			h, known := c.Servers[srv.Addr]
			switch h.Addr = srv.Addr; {
			case !known:
			case srv.Addr == g.Master:
				c.master(g, h)
			default:
				c.replica(g, h)
			}
			c.troubles(g, h)
		}
		if c.owned[id] > 0 && Unusable(c.Servers[g.Master].State) {
			mastersDown++
		}
	}
	if serving > 0 && mastersDown == serving {
		c.addOutage(Problem{Level: LevelDown, Code: "masters-down", Subject: Cluster(),
			Cause: "no group with slots has a usable master, so all keys are unavailable", Remedy: Advise("check the servers' machines and the network")}, c.machineOfAllMasters())
	}
}

// filling reports whether a migration or a scaling task is about to give a group slots or delete the group.
func (c *collector) filling(group int) bool {
	for _, j := range c.State.Jobs {
		if !j.State.Finished() && slices.ContainsFunc(j.Moves, func(m topology.SlotMove) bool { return m.To == group }) {
			return true
		}
	}
	task := c.State.Fleet.Task
	return task.Running() && (slices.Contains(task.Add, group) || slices.Contains(task.Remove, group))
}

func (c *collector) emptyGroupRemedy(group int) Remedy {
	r := Advise("assign some with CODIS.ASSIGN")
	if c.State.Unassigned() == 0 {
		r = Advise("it serves no keys").Or("if it should hold data", Cmd("CODIS.REBALANCE"))
	}
	if c.State.Fleet.Manages(group) { // deleting the group would stop its master
		return r
	}
	return r.Or("if it is no longer needed", Cmd("CODIS.GROUP", "DEL", group))
}

func (c *collector) addReplicaRemedy(group int) Remedy {
	switch {
	case !c.State.Fleet.Manages(group):
		return Advise("start another server, and add it with CODIS.GROUP ATTACH %d host:port", group)
	case c.State.Fleet.Replicas == 0 && !c.State.Fleet.Task.Running():
		return Advise("add a replica to each group").Or("if a second node has room", Cmd("CODIS.SCALE", "REPLICAS", 1))
	}
	return Advise("CODIS.SERVERS shows the progress of adding one")
}

// Unusable reports whether a server cannot be used. Unprobed and suspect servers are usable.
func Unusable(s probe.State) bool {
	return s != probe.StateUp && s != probe.StateUnknown && s != probe.StateSuspect
}

func (c *collector) managed(addr string) bool { return ManagerOf(c.State, addr) != "" }

// master warns about a group's master.
func (c *collector) master(g topology.Group, h probe.Health) {
	p := Problem{Level: LevelDegraded, Subject: Server(h.Addr), Group: g.ID}
	if c.owned[g.ID] > 0 {
		p.Level = LevelCritical
	}
	name := fmt.Sprintf("the master of group %d, %s,", g.ID, h.Addr)
	beingReplaced := g.Promotion != nil && g.Promotion.To != h.Addr
	switch {
	case h.State == probe.StateSyncing && c.promoting(g, h) && !beingReplaced: // the probe is from its time as a replica
	case Unusable(h.State):
		p.Code, p.Cause = "server-"+h.State.String(), fmt.Sprintf("%s is %s%s", name, h.State, errorOf(h))
		if slots := c.owned[g.ID]; slots > 0 {
			p.Cause += fmt.Sprintf(", so its %d slots are unavailable", slots)
		}
		p.Evidence, p.Remedy = c.copies(g), c.masterRemedy(g, h)
		c.addOutage(p, c.outages[p.Subject])
		return
	case c.leaseless():
	case h.State == probe.StateUp && h.Role == redis.RoleReplica && !c.promoting(g, h) && !c.hasAlarm(g.ID, h.Addr, "master-role"):
		p.Code, p.Cause = "master-role", name+" reports that it is a replica, so writes fail"
		p.Remedy = Advise("its role is restored automatically if it still has the group's data")
		if !c.managed(h.Addr) {
			p.Remedy.Advice += "; find out which client changed it"
		}
		c.add(p)
	}
	if h.Durable == redis.DurableNo {
		p.Level, p.Code, p.Cause = LevelNotice, "no-persistence", name+" has persistence disabled and would restart empty after a crash"
		p.Remedy = Advise("set appendonly yes, or disable automatic restarts")
		if c.managed(h.Addr) {
			p.Remedy = Advise("it was disabled with CONFIG SET: run CONFIG SET appendonly yes on the server")
		}
		c.add(p)
	}
}

// replica warns about one of a group's replicas.
func (c *collector) replica(g topology.Group, h probe.Health) {
	p := Problem{Level: LevelDegraded, Subject: Server(h.Addr), Group: g.ID}
	name, masterUp := fmt.Sprintf("the replica of group %d, %s,", g.ID, h.Addr), c.Servers[g.Master].State == probe.StateUp && !c.masterUnused(g)
	switch {
	case Unusable(h.State):
		p.Code, p.Cause = "server-"+h.State.String(), fmt.Sprintf("%s is %s%s", name, h.State, errorOf(h))
		p.Remedy = c.replicaRemedy(g, h)
		if c.lastLiveServer(g) && !g.Remote(h.Addr) {
			p.Evidence = []string{fmt.Sprintf("if %s fails now, no failover is possible", g.Master)}
		}
	case h.State != probe.StateUp, !masterUp: // too early to warn, or the replica will be reconfigured when the master returns
	case c.leaseless():
	case h.Role == redis.RoleMaster:
		p.Code, p.Cause = "replica-role", name+" reports that it is a master"
		p.Remedy = Advise("its role is restored automatically within seconds")
		if !c.managed(h.Addr) {
			p.Remedy.Advice += "; unless it was the master before a failover, find out which client changed it"
		}
	case !h.LinkUp:
		p.Code, p.Cause = "replica-link", name+" is not connected to its master"
		p.Remedy = Advise("check its log")
		if c.managed(h.Addr) {
			p.Remedy = Advise("it reconnects automatically; if this persists, check that its machine can reach %s", g.Master)
		}
	case g.Remote(h.Addr) && c.State.Settings.Text("read-from") == "master": // standby-lag covers it
	case h.Follows == g.Master && h.Stale(c.State.Settings.Duration("replica-max-delay")):
		p.Code, p.Cause = "replica-stale", name+" is further behind its master than replica-max-delay allows, so it serves no reads"
		p.Evidence = []string{fmt.Sprintf("its link is up, but a failover to it would lose the writes of at least the last %v", h.Delay.Round(time.Second))}
		p.Remedy = Advise("check its load, and the network between it and %s", g.Master)
	}
	if p.Code != "" {
		if work := c.plannedWork(g, h); work != "" {
			p.Level, p.Remedy = LevelNotice, Advise("this is expected during %s; no action is needed", work)
		}
		c.addOutage(p, c.outages[p.Subject])
	}
	if h.Diverged(g) {
		c.add(Problem{Level: LevelDegraded, Code: "replica-diverged", Subject: p.Subject, Group: g.ID,
			Cause:    name + " has diverged (it rejected replicated commands or lacks keys), so it is not promoted, read from, backed up or counted for durability",
			Evidence: c.copies(g), Remedy: c.divergedRemedy(g, h)})
	}
}

// lastLiveServer reports whether a group's master is its only server that is up.
func (c *collector) lastLiveServer(g topology.Group) bool {
	return !slices.ContainsFunc(g.Local().Servers, func(srv topology.Server) bool {
		return (c.Servers[srv.Addr].State == probe.StateUp) != (srv.Addr == g.Master)
	})
}
