package warning

import (
	"fmt"
	"maps"
	"net"
	"slices"

	"codis/raftstore/topology"
)

// Placement warns about groups whose servers all share one host or zone. It does not warn if there is no alternative, as in a
// cluster on loopback addresses or in a single zone.
func Placement(s *topology.State) (list []Warning) {
	zones := map[string]bool{}
	for _, id := range s.NodesAt(s.Sites.Primary) {
		zones[s.Nodes[id].Zone] = true
	}
	for _, g := range s.Groups {
		for _, server := range g.Local().Servers {
			zones[server.Zone] = true
		}
	}
	delete(zones, "")
	for _, id := range slices.Sorted(maps.Keys(s.Groups)) {
		servers := s.Groups[id].Local().Servers
		if len(servers) < 2 {
			continue
		}
		p := Problem{Level: LevelNotice, Subject: Group(id), Group: id, Remedy: Advise("attach a replica elsewhere")}
		if s.Fleet.Manages(id) {
			p.Remedy = Advise("make room on a node elsewhere").Or("if such a node has room", Cmd("CODIS.SCALE"))
		}
		host := shared(servers, func(v topology.Server) string { return hostOf(v.Addr) })
		if host != "" && host != "localhost" && !net.ParseIP(host).IsLoopback() {
			p.Code, p.Cause = "shared-host", fmt.Sprintf("all servers of group %d are on host %s", id, host)
			list = append(list, p.Warning())
		} else if zone := shared(servers, func(v topology.Server) string { return v.Zone }); zone != "" && len(zones) > 1 {
			p.Code, p.Cause = "shared-zone", fmt.Sprintf("all servers of group %d are in zone %s", id, zone)
			list = append(list, p.Warning())
		}
	}
	return list
}

// shared returns the value that all servers have in common; empty if they differ.
func shared(servers []topology.Server, value func(topology.Server) string) string {
	if slices.ContainsFunc(servers, func(v topology.Server) bool { return value(v) != value(servers[0]) }) {
		return ""
	}
	return value(servers[0])
}
