package router

import (
	"bytes"
	"cmp"
	"net"
	"slices"
	"strconv"
	"strings"

	"codis/router/resp"
)

// WAIT counts every replica of a master: also one that was detached, has diverged, or never was in the group. So each WAIT
// is followed by INFO in the same write. The replicas that WAIT has counted are those with the highest acknowledged offsets.

var followersFrame = resp.AppendCommandStrings(nil, "INFO", "replication")

// follower is a replica as its master lists it.
type follower struct {
	addr   string
	offset int64
}

// parseFollowers reads the reply to followersFrame. It returns the online replicas, the most advanced first.
func parseFollowers(reply []byte) (list []follower) {
	for line := range bytes.Lines(reply) {
		name, fields, _ := bytes.Cut(line, []byte(":"))
		if !bytes.HasPrefix(name, []byte("slave")) || !bytes.Contains(fields, []byte(",state=online,")) {
			continue
		}
		var f follower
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
	slices.SortFunc(list, func(a, b follower) int { return cmp.Compare(b.offset, a.offset) })
	return list
}

// ownReplicas are the replicas that count for a group's durability, see Health.Announced.
type ownReplicas []string

// among returns how many of the first n followers are certainly own replicas. Where several followers fit one name, the
// slowest is taken to be the own one.
func (own ownReplicas) among(followers []follower, n int64) (count int64) {
	left := slices.Clone(own)
	for i, f := range slices.Backward(followers) {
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

// amongAny is among for any n followers. WAITAOF needs it, because a master does not list the offsets on its replicas' disks.
func (own ownReplicas) amongAny(followers []follower, n int64) int64 {
	followers = slices.DeleteFunc(slices.Clone(followers), func(f follower) bool { return f.offset == 0 }) // such as a migration's reader
	all := int64(len(followers))
	return max(0, min(n, all)-all+own.among(followers, all))
}
