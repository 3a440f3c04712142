package warning

import (
	"maps"
	"net"
	"slices"

	"codis/raftstore/topology"
)

// Placement warns about groups that one failure would take out entirely. Clusters on loopback addresses, and clusters
// in a single zone, have no alternative.
func Placement(s *topology.State) []Warning {
	w := &collector{}
	zones := map[string]bool{}
	for _, n := range s.Nodes {
		zones[n.Zone] = true
	}
	for _, g := range s.Groups {
		for _, server := range g.Servers {
			zones[server.Zone] = true
		}
	}
	delete(zones, "")
	for _, id := range slices.Sorted(maps.Keys(s.Groups)) {
		servers, fix := s.Groups[id].Servers, "attach a replica elsewhere"
		if len(servers) < 2 {
			continue
		}
		if s.Fleet.Manages(id) {
			fix = "make room on a node elsewhere, then run CODIS.SCALE"
		}
		host := shared(servers, func(v topology.Server) string { return hostOf(v.Addr) })
		if host != "" && host != "localhost" && !net.ParseIP(host).IsLoopback() {
			w.add(LevelNotice, "shared-host", "all servers of group %d are on host %s; %s", id, host, fix)
		} else if zone := shared(servers, func(v topology.Server) string { return v.Zone }); zone != "" && len(zones) > 1 {
			w.add(LevelNotice, "shared-zone", "all servers of group %d are in zone %s; %s", id, zone, fix)
		}
	}
	return w.list
}

// shared returns the value that all servers have in common; empty if they differ.
func shared(servers []topology.Server, value func(topology.Server) string) string {
	if slices.ContainsFunc(servers, func(v topology.Server) bool { return value(v) != value(servers[0]) }) {
		return ""
	}
	return value(servers[0])
}
