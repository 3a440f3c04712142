package warning

import (
	"fmt"
	"maps"
	"slices"
)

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
		c.eviction(g)
		c.resident(g)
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
