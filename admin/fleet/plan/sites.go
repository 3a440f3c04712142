package plan

import (
	"fmt"
	"slices"
)

// Each site is planned as a cluster of its own, so a slow or full site never delays another one. At the site of its master, a group is
// planned as usual. Elsewhere it consists of remote replicas only:
//
//	standby site   one
//	primary site   enough to accept writes, after which package failover switches over
//	other sites    none

// sites returns the primary site, followed by the others that have a machine or a server.
func (c Cluster) sites() []string {
	var others []string
	for _, m := range c.Machines {
		others = append(others, m.Site)
	}
	for _, g := range c.Groups {
		for _, s := range g.Servers {
			others = append(others, s.Site)
		}
	}
	slices.Sort(others)
	return append([]string{c.Primary}, slices.DeleteFunc(slices.Compact(others), func(site string) bool { return site == c.Primary })...)
}

// at returns the part of the cluster that is at a site. Machines keep their indexes.
func (c Cluster) at(site string) Cluster {
	if c.Primary == "" {
		return c
	}
	part := c
	part.Machines, part.Groups, part.remote = slices.Clone(c.Machines), nil, site != c.Primary
	for i, m := range c.Machines {
		if m.Site != site {
			part.Machines[i] = Machine{ID: m.ID}
		}
	}
	for _, g := range c.Groups {
		g.Servers = slices.DeleteFunc(slices.Clone(g.Servers), func(s Server) bool { return s.Site != site })
		switch g.remote = g.Site != site; {
		case site == c.Primary:
			g.copies = c.Durability + 1
		case !g.remote:
			g.Problem = "its master is moving to site " + c.Primary
		case g.Master == "":
			continue
		case site == c.Standby:
			g.copies = 1
		}
		part.Groups = append(part.Groups, g)
	}
	return part
}

// Next returns the steps that are safe now. It does not modify c.
func Next(c Cluster) Round {
	if c.Primary == "" {
		return next(c)
	}
	var all Round
	primary := c.at(c.Primary)
	merge := func(r Round) {
		for _, step := range r.Steps {
			if !slices.ContainsFunc(all.Steps, func(s Step) bool { return s.Group == step.Group && c.SiteOf(s) != c.SiteOf(step) }) {
				all.Steps = append(all.Steps, step)
			}
		}
		for _, text := range r.Waiting {
			if !slices.Contains(all.Waiting, text) {
				all.Waiting = append(all.Waiting, text)
			}
		}
		all.NoRoom = append(all.NoRoom, r.NoRoom...)
	}
	var rounds []Round
	restarting := false
	for _, site := range c.sites()[1:] {
		part := c.at(site)
		if restarting {
			part.postponeRestarts()
		}
		// Remote replicas restart first, because a replica must not run an older version than its master.
		if !restarting && newPlanner(part).restarting != 0 {
			restarting = true
			primary.postponeRestarts()
			rounds = append(rounds, Round{Waiting: []string{fmt.Sprintf("the servers of site %s restart first", site)}})
		}
		if !c.Away[site] {
			rounds = append(rounds, next(part))
		}
	}
	merge(next(primary))
	for _, r := range rounds {
		merge(r)
	}
	return all
}

// ConvergedAtPrimary reports whether nothing is left to do at the primary site, apart from what Group.Busy delays.
func (c Cluster) ConvergedAtPrimary() bool { return next(c.at(c.Primary)).Converged() }

// SiteOf returns the site at which a step acts.
func (c Cluster) SiteOf(s Step) string {
	if s.Machine == NoMachine || s.Machine >= len(c.Machines) || s.Action == DeleteGroup || s.Action == Rebalance {
		return c.Primary
	}
	return c.Machines[s.Machine].Site
}

// postponeRestarts modifies the result of Cluster.at.
func (c Cluster) postponeRestarts() {
	for _, g := range c.Groups {
		for i := range g.Servers {
			g.Servers[i].Outdated = false
		}
	}
}

// Shortage explains why the groups of Round.NoRoom do not fit, and what to do.
func (c Cluster) Shortage(groups []int) string {
	if c.Primary == "" {
		return c.shortage(groups)
	}
	for _, site := range c.sites() {
		if part := c.at(site); !c.Away[site] && len(next(part).NoRoom) > 0 {
			return fmt.Sprintf("site %s has %s", site, part.shortage(next(part).NoRoom))
		}
	}
	return ""
}

// handOver simulates the switchovers to the primary site, and reports whether there was one.
func (c *Cluster) handOver() (moved bool) {
	for i := range c.Groups {
		g := &c.Groups[i]
		ready := func(s Server) bool { return s.Site == c.Primary && s.State == Ready }
		if g.Site != c.Primary && g.count(ready) > c.Durability {
			g.Site, g.Master, moved = c.Primary, g.find(ready).ID, true
		}
	}
	return moved
}
