package redis

import (
	"context"
	"net"
	"strconv"
	"strings"
	"time"

	"codis/router/resp"
)

// Replication is the replication section of a server's INFO.
type Replication struct {
	Role Role
	// ReplID identifies the replication stream, and Offset is the position in it in bytes. Two servers with the same ReplID have
	// the same data up to the smaller Offset.
	ReplID string
	Offset int64
	// ReplID2 is the replication ID before the last promotion of this server or its master, or empty. The data up to Offset2 is
	// also valid under that ID.
	ReplID2 string
	Offset2 int64
	// Priority is the replica-priority setting. The lowest value is promoted first, and 0 is never promoted.
	Priority int
	// IdleFor is the time since a replica last received data from its master, or 0 if the link is down.
	IdleFor time.Duration
	// MasterAddr is the host:port that the replica is configured with, which may not be reachable from other hosts. It is empty on
	// a master.
	MasterAddr string
	// LinkUp is true if the replica is connected to its master and has finished its initial synchronization.
	LinkUp bool
	// LinkDownFor is how long the link has been down, or 0 if it is up or the duration is unknown. NeverUp is true if the link to
	// this master has never been up.
	LinkDownFor time.Duration
	NeverUp     bool
	// Syncing is true if a full resynchronization is requested or in progress. A replica with a wrong masterauth retries endlessly
	// and reports this between attempts. SyncRead and SyncTotal measure the transfer in bytes and are 0 if unknown; a diskless
	// transfer has no known total.
	Syncing             bool
	SyncRead, SyncTotal int64
	// Replicas is the number of connected replicas.
	Replicas int
	// Rejected counts the replicated commands that failed on a replica. Emptied is true if the replica dropped its data for a full
	// resynchronization that failed, but still reports its old replication ID. Both fields require the full INFO output.
	Rejected int64
	Emptied  bool
}

// ParseReplication parses INFO replication. Missing or malformed fields yield zero values.
func ParseReplication(info resp.Info) Replication {
	r := Replication{
		ReplID:   info["master_replid"],
		Replicas: int(info.Int("connected_slaves")),
	}
	if other := info["master_replid2"]; strings.Trim(other, "0") != "" {
		// second_repl_offset is the first offset that the two streams do not share.
		r.ReplID2, r.Offset2 = other, info.Int("second_repl_offset")-1
	}
	switch info["role"] {
	case "master":
		r.Role = RoleMaster
		r.Offset = info.Int("master_repl_offset")
	case "slave", "replica":
		r.Role = RoleReplica
		// slave_repl_offset is the applied offset. A replica's master_repl_offset describes the stream to its own replicas.
		r.Offset = info.Int("slave_repl_offset")
		r.MasterAddr = net.JoinHostPort(info["master_host"], info["master_port"])
		r.LinkUp = info["master_link_status"] == "up"
		r.Syncing = info["master_sync_in_progress"] == "1"
		r.Rejected = info.Int("unexpected_error_replies")
		r.Emptied = !r.LinkUp && r.Offset <= 1 && info.Int("master_repl_offset") > 1 && info["run_id"] != "" && len(ParseKeyspace(info)) == 0 &&
			info["total_net_repl_input_bytes"] != "0" // Redis 8 also restores the offset when it loads an AOF without keys
		r.Priority = 100 // the Redis default, used if the field is missing
		if text, ok := info["slave_priority"]; ok {
			r.Priority, _ = strconv.Atoi(text)
		}
		if !r.LinkUp {
			r.LinkDownFor, r.NeverUp = linkDownFor(info.Int("master_link_down_since_seconds"))
		} else {
			r.IdleFor = time.Duration(max(0, info.Int("master_last_io_seconds_ago"))) * time.Second
		}
		if r.Syncing {
			r.SyncTotal = max(0, info.Int("master_sync_total_bytes"))
			r.SyncRead = max(0, info.Int("master_sync_read_bytes"))
		}
	}
	return r
}

// Followers returns the host:port of each replica that WAIT may count: one that is online and acknowledges offsets. Stream readers
// such as slot migrations acknowledge offset 0 and are excluded. The address is the one that the replica announced, or else that of
// its connection.
func Followers(info resp.Info) []string {
	return replicaAddrs(info, func(fields map[string]string) bool { return fields["state"] == "online" && fields["offset"] != "0" })
}

// Stalled returns the addresses of the connected replicas that have missed an acknowledgement, which they send every second.
func Stalled(info resp.Info) []string {
	return replicaAddrs(info, func(fields map[string]string) bool { return fields["lag"] != "0" && fields["lag"] != "1" })
}

// Unsynchronized returns the addresses of the replicas that are receiving a snapshot, or waiting for one. It omits stream readers,
// which announce no port, and the main connection of Valkey's dual-channel replication.
func Unsynchronized(info resp.Info) []string {
	return replicaAddrs(info, func(fields map[string]string) bool {
		return fields["state"] != "online" && fields["port"] != "0" && fields["type"] != "main-channel"
	})
}

// replicaAddrs returns the addresses of the replicas whose INFO fields satisfy keep.
func replicaAddrs(info resp.Info, keep func(fields map[string]string) bool) []string {
	var list []string
	for i := range info.Int("connected_slaves") {
		fields := map[string]string{}
		for field := range strings.SplitSeq(info["slave"+strconv.FormatInt(i, 10)], ",") {
			name, value, _ := strings.Cut(field, "=")
			fields[name] = value
		}
		if keep(fields) {
			list = append(list, net.JoinHostPort(fields["ip"], fields["port"]))
		}
	}
	return list
}

// neverUp is the downtime in seconds that marks a link as never having been up. For such a link, servers before 7.0 report the time
// since 1970, and newer ones report -1.
const neverUp = 1_000_000_000

// linkDownFor returns 0 and true for a link that was never up.
func linkDownFor(seconds int64) (down time.Duration, never bool) {
	if seconds < 0 || seconds > neverUp {
		return 0, true
	}
	return time.Duration(seconds) * time.Second, false
}

func AskReplication(ctx context.Context, c *resp.Client) (Replication, error) {
	reply, err := c.Do(ctx, "INFO", "replication")
	if err != nil {
		return Replication{}, err
	}
	return ParseReplication(resp.ParseInfo(reply.Text())), nil
}

// Role is the replication role that a server reports.
type Role uint8

const (
	RoleUnknown Role = iota
	RoleMaster
	RoleReplica
)

func (r Role) String() string {
	switch r {
	case RoleMaster:
		return "master"
	case RoleReplica:
		return "replica"
	default:
		return "unknown"
	}
}

// WritesNeed is the legacy name of min-replicas-to-write, which every version since Redis 2.8 accepts.
const WritesNeed = "min-slaves-to-write"
