package cli

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"codis/admin"
	"codis/raftstore/topology"
)

// changeSitesAndFollow changes the roles of sites, and shows the progress until the new role is in effect.
func (s *session) changeSitesAndFollow(op *admin.Operation, args []string) error {
	var change admin.SiteChange
	if _, err := s.queryJSON(op, args, &change); err != nil {
		return err
	}
	for _, note := range change.Notes {
		s.progress(toCLISyntax(note))
	}
	var last admin.Sites
	blocked := 0
	text, err := poll(s, "CODIS.SITES", func(all admin.Sites) (lines []string, done bool, err error) {
		at := slices.IndexFunc(all.Sites, func(site admin.Site) bool { return site.Name == change.Site })
		switch last = all; {
		case !all.Live || all.Epoch < change.Epoch:
			return []string{waitingForLeader}, false, nil
		case change.Site == topology.NoSite:
			return nil, true, nil
		case op.Sub == "STANDBY" && at >= 0 && all.Sites[at].Role == "standby":
			for _, g := range all.Sites[at].Groups {
				if g.Why != "" && (g.Managed || g.Addr != "") {
					lines = append(lines, fmt.Sprintf("group %d: %s", g.Group, g.Why))
				}
			}
			return lines, lines == nil, nil
		case op.Sub == "STANDBY" || at != 0:
			return nil, false, fmt.Errorf("the role of site %s has changed again; see codis sites", change.Site)
		}
		if blocked++; len(all.Blocked) == 0 {
			blocked = 0
		}
		return slices.Concat(all.Moving, all.Blocked), len(all.Moving) == 0 && (blocked == 0 || blocked > blockedPolls), nil
	})
	switch {
	case err != nil:
		return err
	case s.json:
		err = s.printJSON(text)
	default:
		err = s.printSites(last)
	}
	if blocked > 0 {
		err = errors.Join(err, fmt.Errorf("not every group has a master at site %s; codis info shows what to do", change.Site))
	}
	return err
}

// blockedPolls is how often a group must be found blocked before a promotion is reported as incomplete. The server may be restarting.
const blockedPolls = 25

func (s *session) printSites(all admin.Sites) error {
	if len(all.Sites) == 0 {
		return s.printLines("no node has a site; see codis docs sites")
	}
	lag := func(seconds *float64) string {
		if seconds == nil {
			return ""
		}
		return fmt.Sprintf("%.1fs", *seconds)
	}
	sites, groups := [][]string{{"SITE", "ROLE", "NODES", "UP", "VOTERS", "MASTERS", "LAG", "CAN TAKE OVER"}}, [][]string{{"SITE", "GROUP", "REPLICA", "LINK", "LAG"}}
	var lines []string
	for _, site := range all.Sites {
		can := ""
		if site.Role != "primary" {
			can = either(&site.CanTakeOver, "yes", "no")
		}
		sites = append(sites, []string{site.Name, site.Role, fmt.Sprint(site.Nodes), optional(site.NodesUp), fmt.Sprint(site.Voters), fmt.Sprint(site.Masters), lag(site.LagSeconds), can})
		for _, g := range site.Groups {
			if g.Addr != "" {
				groups = append(groups, []string{site.Name, fmt.Sprint(g.Group), string(g.Addr), either(&g.Connected, "up", "down"), lag(g.LagSeconds)})
			}
		}
		if site.Role == "none" {
			lines = append(lines, fmt.Sprintf("site %s is not the standby; codis site standby %[1]s keeps a replica of every group there", site.Name))
			continue
		}
		for _, why := range site.Why {
			lines = append(lines, fmt.Sprintf("site %s cannot take over: %s", site.Name, why))
		}
		if len(site.Former) > 0 {
			lines = append(lines, fmt.Sprintf("nodes of site %s that have not rejoined: %s", site.Name, strings.Join(site.Former, ", ")))
		}
	}
	if lines = slices.Concat(lines, all.Moving, all.Blocked); !all.Live {
		lines = append(lines, "the leader is unreachable, so this is the queried node's view")
	}
	err := s.printTable(sites)
	if len(groups) > 1 {
		err = errors.Join(err, s.printLines(""), s.printTable(groups))
	}
	if len(lines) > 0 {
		err = errors.Join(err, s.printLines(append([]string{""}, lines...)...))
	}
	return err
}

// withSites adds a SITE column before the column named ZONE, if any row has a site.
func withSites(table [][]string, sites []string) [][]string {
	if slices.ContainsFunc(sites, func(site string) bool { return site != "" }) {
		at := slices.Index(table[0], "ZONE")
		for i, site := range append([]string{"SITE"}, sites...) {
			table[i] = slices.Insert(table[i], at, site)
		}
	}
	return table
}
