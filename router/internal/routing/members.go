package routing

import (
	"bytes"
	"cmp"
	"net"
	"slices"
	"strconv"
	"strings"
)

// WAIT counts every replica of a master: also one that was detached, has diverged, or never was in the group. So each WAIT
// is followed by INFO in the same write. The replicas that WAIT has counted are those with the highest acknowledged offsets.

// Replica is a replica as its master lists it.
type Replica struct {
	addr   string
	offset int64
}

// ParseReplicas reads the reply to INFO replication. It returns the online replicas, the most advanced first.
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

// Members are the replicas that count for a group's durability, see Health.Announced.
type Members []string

// Among returns how many of the first n replicas are certainly own replicas. Where several replicas fit one name, the
// slowest is taken to be the own one.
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

// AmongAny is Among for any n replicas. WAITAOF needs it, because a master does not list the offsets on its replicas' disks.
func (own Members) AmongAny(replicas []Replica, n int64) int64 {
	replicas = slices.DeleteFunc(slices.Clone(replicas), func(f Replica) bool { return f.offset == 0 }) // such as a migration's reader
	all := int64(len(replicas))
	return max(0, min(n, all)-all+own.Among(replicas, all))
}
