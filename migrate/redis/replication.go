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
	// ReplID names the history of writes that Offset counts in bytes: two servers
	// with the same ReplID have the same data up to the smaller Offset.
	ReplID string
	Offset int64
	// ReplID2 names the history that this server had before its last promotion, or
	// before it followed a promoted server. Up to Offset2 its data belongs to that
	// history, too. It is empty when there is none.
	ReplID2 string
	Offset2 int64
	// Priority is the replica-priority that the operator has set: the lowest is
	// promoted first, 0 never.
	Priority int
	// IdleFor is how long a replica's link has brought nothing; 0 when the link is
	// down.
	IdleFor time.Duration
	// MasterAddr is host:port as the replica was told it; the host may be a name
	// or an address that means nothing elsewhere. Empty on a master.
	MasterAddr string
	// LinkUp says that the replica is connected to its master and past its sync.
	LinkUp bool
	// LinkDownFor is how long the link has been down; 0 when it is up or this is not
	// known. NeverUp says that the link to this master has never been up.
	LinkDownFor time.Duration
	NeverUp     bool
	// Syncing says that a full copy is asked for or under way. A replica that its
	// master refuses (wrong masterauth) asks over and over, and says so between
	// its attempts. SyncRead and SyncTotal are the copy's bytes, 0 when the server
	// does not know: a diskless copy has no known size.
	Syncing             bool
	SyncRead, SyncTotal int64
	// Replicas is the number of servers that follow this one.
	Replicas int
	// Rejected counts the replicated commands that a replica has answered with an error. Emptied says that it has dropped
	// its data for a full resynchronization that failed, but still reports its old replication ID. Both need all of INFO.
	Rejected int64
	Emptied  bool
}

// ParseReplication reads the fields of INFO replication. Missing or strange
// fields give zero values: the bytes come from a socket.
func ParseReplication(info resp.Info) Replication {
	r := Replication{
		ReplID:   info["master_replid"],
		Replicas: int(info.Int("connected_slaves")),
	}
	if other := info["master_replid2"]; strings.Trim(other, "0") != "" {
		// The field is the first offset that is not common.
		r.ReplID2, r.Offset2 = other, info.Int("second_repl_offset")-1
	}
	switch info["role"] {
	case "master":
		r.Role = RoleMaster
		r.Offset = info.Int("master_repl_offset")
	case "slave", "replica":
		r.Role = RoleReplica
		// This is what the replica has applied. Its master_repl_offset is about the
		// stream to its own replicas.
		r.Offset = info.Int("slave_repl_offset")
		r.MasterAddr = net.JoinHostPort(info["master_host"], info["master_port"])
		r.LinkUp = info["master_link_status"] == "up"
		r.Syncing = info["master_sync_in_progress"] == "1"
		r.Rejected = info.Int("unexpected_error_replies")
		r.Emptied = !r.LinkUp && r.Offset <= 1 && info.Int("master_repl_offset") > 1 && info["run_id"] != "" && len(ParseKeyspace(info)) == 0
		r.Priority = 100 // Redis's default, for a server that does not say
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

// Followers returns the replicas that a master's WAIT may count, as host:port: those that are past their copy and tell how far
// they are. What only reads the stream, as a move of slots does, tells nothing. Both are as the replica has announced them, or
// as the master sees its connection.
func Followers(info resp.Info) []string {
	return followers(info, func(fields map[string]string) bool { return fields["state"] == "online" && fields["offset"] != "0" })
}

// followers returns the replicas that are chosen by their fields.
func followers(info resp.Info, chosen func(fields map[string]string) bool) []string {
	var list []string
	for i := range info.Int("connected_slaves") {
		fields := map[string]string{}
		for field := range strings.SplitSeq(info["slave"+strconv.FormatInt(i, 10)], ",") {
			name, value, _ := strings.Cut(field, "=")
			fields[name] = value
		}
		if chosen(fields) {
			list = append(list, net.JoinHostPort(fields["ip"], fields["port"]))
		}
	}
	return list
}

// neverUp is longer than any link was down, in seconds. If a link was never up,
// servers before 7.0 count from 1970, and newer ones say -1.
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

// Role is a redis-server's part in replication, as it says itself.
type Role uint8

const (
	// RoleUnknown is the role of a server that has not said it.
	RoleUnknown Role = iota
	// RoleMaster takes writes.
	RoleMaster
	// RoleReplica follows another server.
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

// WritesNeed is the setting for how many replicas a master needs to accept writes. Every version since 2.8 knows this name.
const WritesNeed = "min-slaves-to-write"
