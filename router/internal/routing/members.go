package routing

import (
	"bytes"
	"cmp"
	"net"
	"slices"
	"strconv"
	"strings"
)

// WAIT counts every replica of a master, including detached, diverged and external ones. The router therefore sends INFO in the
// same write as each WAIT. The replicas that WAIT counted are the ones with the highest acknowledged offsets.

// Replica is an entry in a master's list of replicas.
type Replica struct {
	addr   string
	offset int64
}

// ParseReplicas parses the reply to INFO replication. It returns the online replicas, highest offset first.
func ParseReplicas(reply []byte) (list []Replica) {
	for line := range bytes.Lines(reply) {
		name, fields, _ := bytes.Cut(line, []byte(":"))
		if !bytes.HasPrefix(name, []byte("slave")) || !bytes.Contains(fields, []byte(",state=online,")) {
			continue
		}
		var f Replica
		var host, port string
		for field := range strings.SplitSeq(string(bytes.TrimSpace(fields)), ",") {
			switch key, value, _ := strings.Cut(field, "="); key {
			case "ip":
				host = value
			case "port":
				port = value
			case "offset":
				f.offset, _ = strconv.ParseInt(value, 10, 64)
			}
		}
		f.addr = net.JoinHostPort(host, port)
		list = append(list, f)
	}
	slices.SortFunc(list, func(a, b Replica) int { return cmp.Compare(b.offset, a.offset) })
	return list
}

// Members lists the replicas that count toward a group's durability; see Health.Announced.
type Members []string

// Among returns how many of the first n replicas are certain to be members of the group. If a member's address matches several
// replicas, the slowest one is assumed to be the member.
func (own Members) Among(replicas []Replica, n int64) (count int64) {
	left := slices.Clone(own)
	for i, f := range slices.Backward(replicas) {
		at := slices.Index(left, f.addr)
		if at < 0 {
			at = slices.Index(left, f.addr[strings.LastIndexByte(f.addr, ':'):])
		}
		if at < 0 {
			continue
		}
		if left = slices.Delete(left, at, at+1); int64(i) < n {
			count++
		}
	}
	return count
}

// AmongAny returns the minimum number of group members in any set of n replicas. WAITAOF needs this bound, because a master does
// not list its replicas' fsynced offsets. The set has no replica at or below the offset before, which precedes the awaited writes.
func (own Members) AmongAny(replicas []Replica, n, before int64) int64 {
	replicas = slices.DeleteFunc(slices.Clone(replicas), func(f Replica) bool { return f.offset <= before }) // such as a migration, or a site that is cut off
	all := int64(len(replicas))
	return max(0, min(n, all)-all+own.Among(replicas, all))
}
