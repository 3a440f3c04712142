package warning

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"codis/migrate/failover"
	"codis/migrate/probe"
	"codis/raftstore/topology"
)

// SiteCopy is the best copy of a group at a site. Its lag includes that of the site's slot table, because a newer table may have sent
// writes to another group.
type SiteCopy struct {
	Group int
	failover.SiteCopy
}

// CopiesAt returns the copy of each group at a site, in the order of the groups. It returns nil if the cluster has no sites.
func CopiesAt(obs Observation, site string) (list []SiteCopy) {
	if site == "" {
		return nil
	}
	table := tableAge(obs, site)
	for _, id := range slices.Sorted(maps.Keys(obs.State.Groups)) {
		g := obs.State.Groups[id]
		c := failover.CopyAt(obs.State, g, site, obs.Servers, obs.Now)
		if c.Lag >= 0 && g.Site() != site {
			c.Lag = max(c.Lag, table)
		}
		list = append(list, SiteCopy{id, c})
	}
	return list
}

// tableAge returns the age of the newest log at a site, as far as this node knows it.
func tableAge(obs Observation, site string) time.Duration {
	var newest int64
	var leaseAge time.Duration
	for _, id := range obs.State.NodesAt(site) {
		lease := obs.Status.Nodes[id]
		if newest, leaseAge = max(newest, lease.Appended), max(leaseAge, lease.Age); id == obs.Status.ID {
			newest = max(newest, obs.Status.Appended)
		}
	}
	if newest == 0 {
		return leaseAge // this leader has not reached any of them
	}
	return obs.Now.Sub(time.UnixMilli(newest))
}

// MeasuresLag reports whether a node probes the standby site often enough to know its lag.
func MeasuresLag(s *topology.State, node string, leads bool) bool {
	return s.Sites.Standby != "" && (leads || s.Nodes[node].Site == s.Sites.Standby)
}

// maxGroupsListed limits the evidence of a warning about all groups.
const maxGroupsListed = 5

// sites warns about the standby site, and replaces the warnings about the members of an unreachable site with a single one. It must run
// after the checks of nodes and servers.
func (c *collector) sites() {
	s, own := c.State, c.State.Nodes[c.Status.ID].Site
	if successor := s.Sites.Successor; successor != nil { // the other problems' remedies would act on the successor's servers
		c.list = nil
		c.add(Problem{Level: LevelDown, Code: "site-superseded", Subject: Cluster(),
			Cause: fmt.Sprintf("another site has taken over and promoted %s, so site %s has stopped serving", successor.Server, s.Sites.Primary),
			Remedy: Advise("move the clients to that site, and restore the link between the peer ports, so that these nodes rejoin").
				Or("if that site is permanently lost, and you accept losing its writes", Cmd("CODIS.SITE", "PROMOTE", s.Sites.Primary, "FORCE"))})
		return
	}
	for _, site := range s.SiteNames() {
		var former []string
		for _, n := range s.Sites.Former {
			if n.Site == site {
				former = append(former, n.ID)
			}
		}
		away := site != own && c.siteUnreachable(site)
		c.list = slices.DeleteFunc(c.list, func(w Warning) bool {
			return away && c.siteOf(w.Subject) == site && (own != s.Sites.Primary || w.Subject != Server(s.Groups[w.Group].Master))
		})
		if former != nil {
			p := Problem{Level: LevelDegraded, Code: "site-abandoned", Subject: Cluster(),
				Cause:  fmt.Sprintf("nodes of site %s have not returned since a forced promotion or recovery (%s)", site, strings.Join(former, ", ")),
				Remedy: Advise("start them or restore the link, and they rejoin; remove each one that is permanently lost with CODIS.NODE REMOVE id")}
			if s.Sites.FormerServing() == site {
				p.Evidence = []string{"if they are running, they still accept writes, which will be lost: keep clients away from them",
					"no server at that site replicates until most of them have rejoined or were removed"}
			}
			c.add(p)
		}
		stranded := func(g topology.Group) bool { return g.Site() == site && !s.Abandons(g) && c.owned[g.ID] > 0 }
		switch leader := s.Nodes[c.Status.LeaderID].Site; {
		case away && leader == own && slices.ContainsFunc(slices.Collect(maps.Values(s.Groups)), stranded): // after codis recover, or during a promotion
			c.add(Problem{Level: LevelCritical, Code: "site-unreachable", Subject: Cluster(), Cause: fmt.Sprintf("site %s is unreachable, and still has masters", site),
				Remedy: Advise("restore the link; if that site is lost, CODIS.SITE PROMOTE %s FORCE DRYRUN shows what replacing them would lose", own)})
		case former != nil:
		case away && site == s.Sites.Primary && own == s.Sites.Standby && c.Status.LeaderID == "":
			c.add(Problem{Level: LevelDown, Code: "site-unreachable", Subject: Cluster(), Cause: fmt.Sprintf("the primary site %s is unreachable from site %s", site, own),
				Remedy: Advise("restore the link; if that site is lost, CODIS.SITE PROMOTE %s FORCE DRYRUN shows what a takeover would lose", own)})
		case away:
			c.add(Problem{Level: LevelDegraded, Code: "site-unreachable", Subject: Cluster(), Cause: fmt.Sprintf("site %s is unreachable", site),
				Remedy: Advise("restore the link or start its machines, and it catches up")})
		}
	}
	if MeasuresLag(s, c.Status.ID, c.Status.LeaderID == c.Status.ID) && s.Sites.FormerServing() != s.Sites.Standby {
		c.standby(s.Sites.Standby)
	}
}

func (c *collector) standby(site string) {
	var missing, lagging []string
	limit := c.State.Settings.Duration("standby-max-lag")
	for _, copy := range CopiesAt(c.Observation, site) {
		if copy.Lag < 0 && c.owned[copy.Group] > 0 && (copy.Addr == "" || c.Servers[copy.Addr].State != probe.StateUnknown) {
			missing = append(missing, fmt.Sprintf("group %d: %s", copy.Group, copy.Why))
		} else if copy.Lag > limit {
			lagging = append(lagging, fmt.Sprintf("group %d: %v", copy.Group, copy.Lag.Round(time.Second)))
		}
	}
	if missing != nil {
		remedy := Advise("wait for the synchronization, which CODIS.SITES shows; attach a replica at that site to each external group")
		if len(c.State.NodesAt(site)) == 0 {
			remedy = Advise("start nodes with --site %s, or run CODIS.SITE STANDBY none", site)
		}
		c.add(Problem{Level: LevelDegraded, Code: "standby-incomplete", Subject: Cluster(), Evidence: missing[:min(len(missing), maxGroupsListed)],
			Cause:  fmt.Sprintf("the standby site %s lacks a copy (groups: %d)", site, len(missing)),
			Remedy: remedy})
	}
	if lagging != nil {
		c.add(Problem{Level: LevelDegraded, Code: "standby-lag", Subject: Cluster(), Evidence: lagging[:min(len(lagging), maxGroupsListed)],
			Cause:  fmt.Sprintf("the standby site %s lags by more than %v (standby-max-lag; groups: %d)", site, limit, len(lagging)),
			Remedy: Advise("check the link's bandwidth, and the clocks of both sites")})
	}
}

// UnreachableSites returns the other sites of which nothing responds.
func UnreachableSites(obs Observation) []string {
	c := &collector{Observation: obs, outages: outagesOf(obs)}
	return slices.DeleteFunc(slices.Clone(obs.State.SiteNames()), func(site string) bool { return !c.siteUnreachable(site) })
}

// siteUnreachable reports whether none of a site's nodes and servers is known to respond, and one is known not to.
func (c *collector) siteUnreachable(site string) bool {
	down := false
	for _, id := range c.State.NodesAt(site) {
		_, leased := c.Status.Nodes[id]
		if id == c.Status.LeaderID || leased && c.outages[Node(id)] == "" {
			return false
		}
		down = down || leased
	}
	for _, g := range c.State.Groups {
		for _, server := range g.At(site) {
			if c.Servers[server.Addr].State.Alive() {
				return false
			}
			down = down || c.Servers[server.Addr].Failures > 0
		}
	}
	return down
}

func (c *collector) siteOf(subject Subject) string {
	if subject == Node(subject.ID) {
		return c.State.SiteOf(subject.ID)
	}
	if _, server, known := c.State.FindServer(subject.ID); known && subject == Server(subject.ID) {
		return server.Site
	}
	return ""
}
