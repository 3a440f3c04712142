package warning

import (
	"fmt"
	"maps"
	"slices"

	"codis/migrate/probe"
	"codis/raftstore/topology"
	"codis/router/bytesize"
)

// nearlyFull is the fraction of maxmemory that triggers a notice.
const nearlyFull = 0.9

// refusals warns about requests that servers reject because of their own state.
func (c *collector) refusals() {
	full, misconfigured := map[int]float64{}, map[int]bool{}
	for _, e := range c.Errors {
		group := int(GroupOrZero(e))
		switch e.Code {
		case "OOM":
			full[group] = e.PerSecond
		case "MISCONF":
			misconfigured[group] = true
		}
		c.refused(e)
	}
	for _, id := range slices.Sorted(maps.Keys(c.State.Groups)) {
		g := c.State.Groups[id]
		c.memory(g, full[id])
		if c.Servers[g.Master].CannotPersist && !misconfigured[id] {
			c.refused(ErrorRate{Code: "MISCONF", Group: new(int64(id))})
		}
	}
}

// refused explains an error that is not the client's mistake. LOADING, CLUSTERDOWN and OOM have their own warnings.
func (c *collector) refused(e ErrorRate) {
	g := c.State.Groups[int(GroupOrZero(e))]
	p, who, master := Problem{Level: LevelCritical, Code: "refused", Subject: Cluster()}, "the cluster", "a master"
	if e.Group != nil {
		p.Subject, p.Group = Group(int(*e.Group)), int(*e.Group)
		who, master = fmt.Sprint("group ", *e.Group), "its master "+g.Master
	}
	switch {
	case e.Code == "MISCONF":
		p.Cause, p.Remedy = "rejects writes because "+master+" cannot persist to disk", Advise("free disk space and check its log")
		// Error rates may still include the previous master's errors after a switchover, so the probe must confirm that the current
		// master is failing.
		if c.Servers[g.Master].CannotPersist {
			p.Remedy = c.withRelief(p.Remedy, g)
		}
	case e.Code == "READONLY":
		p.Cause, p.Remedy = "rejects writes because "+master+" reports that it is a replica", Advise("see CODIS.GROUPS")
	case e.Code == "NOREPLICAS":
		p.Cause, p.Remedy = "rejects writes because too few replicas acknowledge them", Advise("check CODIS.GROUPS and the setting durability-replicas")
		if !c.managed(g.Master) {
			p.Remedy.Advice += ", and min-replicas-to-write on external masters"
		}
	case e.Code == "NOPERM" && e.Group == nil:
		p.Level, p.Cause, p.Remedy = LevelDegraded, "rejects commands from users who lack permission", Advise("check their rules with CODIS.USERS")
	case e.Code == "NOPERM":
		p.Level, p.Cause, p.Remedy = LevelDegraded, "rejects commands that its ACL denies to the cluster's user", Advise("grant them on the servers with ACL SETUSER")
	default:
		return
	}
	p.Cause = fmt.Sprintf("%s %s (%s)", who, p.Cause, rateText(e.Code, e.PerSecond))
	c.add(p)
}

func rateText(code string, rate float64) string {
	if rate == 0 {
		return "-" + code
	}
	return fmt.Sprintf("-%s %s per second", code, perSecond(rate))
}

// memory warns about a master at or near maxmemory. refused is its rate of OOM errors.
func (c *collector) memory(g topology.Group, refused float64) {
	h, share := c.Servers[g.Master], 0.0
	if h.State == probe.StateUp && h.MaxMemory > 0 && h.Policy == "noeviction" {
		share = float64(h.Counted) / float64(h.MaxMemory)
	}
	p := Problem{Level: LevelCritical, Code: "memory-full", Subject: Server(g.Master), Group: g.ID}
	limit, full := "maxmemory "+bytesize.Format(h.MaxMemory), fmt.Sprintf("group %d rejects writes because its master %s is out of memory", g.ID, g.Master)
	switch {
	case refused > 0:
		p.Cause = full + because(limit+", "+rateText("OOM", refused))
	case share > 1:
		p.Cause = full + because(limit)
	case share > nearlyFull:
		p.Level, p.Code = LevelNotice, "memory-high"
		p.Cause = fmt.Sprintf("group %d's master %s is nearly out of memory (%.0f %% of %s) and will reject writes at the limit", g.ID, g.Master, 100*share, limit)
	default:
		return
	}
	p.Remedy = Advise("raise its limit with CONFIG SET maxmemory on the group's servers, or add a group")
	if c.managed(g.Master) { // the node would revert a direct CONFIG SET
		p.Remedy = Advise("raise its limit, or add groups with CODIS.SCALE")
		if wanted := max(h.MaxMemory, h.Counted) * 3 / 2; wanted > 0 {
			size := fmt.Sprintf("%dmb", wanted>>20+1)
			p.Remedy = p.Remedy.Or("if the machines have "+size+" of memory for each server", Cmd("CODIS.SERVER.CONFIG", "SET", "maxmemory", size))
		}
	}
	if len(c.State.Groups) > 1 {
		p.Remedy = p.Remedy.Or("if the other groups have room", Cmd("CODIS.REBALANCE", "BY", "memory"))
	}
	c.add(p)
}
