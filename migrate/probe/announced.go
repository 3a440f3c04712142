package probe

import (
	"net"
	"slices"
	"strconv"

	"codis/raftstore/topology"
)

// Announced returns the host:port under which a group's master lists each replica, keyed by the replica's configured address.
// Behind NAT, the master sees a different host than this node does. A connected replica is then matched by its port, and the result
// is ":port" unless exactly one of the master's remaining replicas has that port.
func Announced(g topology.Group, seen map[string]Health) map[string]string {
	master := seen[g.Master]
	names, left := map[string]string{}, slices.Clone(master.Followers)
	var translated []Health
	for _, server := range g.Servers {
		h := seen[server.Addr]
		if server.Addr == g.Master || h.Version == "" {
			continue
		}
		ip, port := h.announced()
		names[server.Addr] = net.JoinHostPort(ip, port)
		if at := slices.IndexFunc(left, func(addr string) bool { host, _, _ := net.SplitHostPort(addr); return host == ip && h.hasPortOf(addr) }); at >= 0 {
			names[server.Addr] = left[at]
			left = slices.Delete(left, at, at+1)
		} else if h.State.Alive() && h.LinkUp && h.ReplID == master.ReplID {
			translated = append(translated, h)
		}
	}
	for _, h := range translated {
		_, port := h.announced()
		fitting := slices.DeleteFunc(slices.Clone(left), func(addr string) bool { return !h.hasPortOf(addr) })
		if len(fitting) > 0 {
			_, port, _ = net.SplitHostPort(fitting[0])
		}
		if names[h.Addr] = ":" + port; len(fitting) == 1 {
			names[h.Addr] = fitting[0]
		}
	}
	return names
}

// hasPortOf reports whether the master might list this replica under the port of addr. A replica is listed under the port in its
// INFO or, if it replicates over a separate TLS port, under the port that nodes connect to.
func (h Health) hasPortOf(addr string) bool {
	_, port, _ := net.SplitHostPort(addr)
	_, own := h.announced()
	_, dialed, _ := net.SplitHostPort(h.Addr)
	return port == own || port == dialed
}

// announced returns the address that a replica announces to its master.
func (h Health) announced() (ip, port string) {
	ip, port = h.IP, strconv.Itoa(h.Port)
	if h.AnnounceIP != "" {
		ip = h.AnnounceIP
	}
	if h.AnnouncePort != 0 {
		port = strconv.Itoa(h.AnnouncePort)
	}
	return ip, port
}
