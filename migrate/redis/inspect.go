package redis

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync"
	"time"

	"codis/migrate/fence"
	"codis/migrate/position"
	"codis/router/resp"
)

// masterProbeTimeout bounds the query to a replica's master, whose address may not be reachable from this host.
const masterProbeTimeout = time.Second

// Inspect identifies a server and checks that the cluster can use it. If the server responds but is unusable, Inspect returns its
// facts along with an *Error. It does not modify the server.
func Inspect(ctx context.Context, t Target) (Facts, error) {
	c, err := Dial(ctx, t)
	if err != nil {
		return Facts{Addr: t.Addr}, err
	}
	defer c.Close()

	f, err := Ask(ctx, c)
	if err != nil {
		return f, err
	}
	if f.Role == RoleReplica {
		queryMaster(ctx, t, &f)
	} else {
		AskReserved(ctx, c, &f)
	}
	if f.Capabilities, err = AskCapabilities(ctx, c); err != nil {
		return f, Explain(t.Addr, err)
	}
	return f, nil
}

// Seen is the result of inspecting one server.
type Seen struct {
	Facts
	Err error
}

// InspectAll inspects servers concurrently, because an unreachable host takes a full dial timeout. The results are in the order of
// targets.
func InspectAll(ctx context.Context, targets []Target) []Seen {
	seen := make([]Seen, len(targets))
	var all sync.WaitGroup
	for i, t := range targets {
		all.Go(func() { seen[i].Facts, seen[i].Err = Inspect(ctx, t) })
	}
	all.Wait()
	return seen
}

// Ask queries a server's facts in one round trip. Of the capabilities, it fills in only the version and the memory limit. It
// returns the same errors as Inspect.
func Ask(ctx context.Context, c *resp.Client) (Facts, error) {
	addr, sent := c.Addr(), time.Now()
	replies, err := c.Pipeline(ctx, []string{"PING"}, []string{"INFO"})
	rtt := time.Since(sent)
	if err != nil {
		return Facts{Addr: addr}, Explain(addr, err)
	}
	ping, info := replies[0], replies[1]
	if err := info.Err(); err != nil {
		// INFO works even while the server is loading or its master is down. An error therefore means denied access, a blocking
		// script, or a peer that is not a redis-server.
		e := Explain(addr, err).(*Error)
		if e.Kind == ErrCommand {
			e.Kind, e.Hint = ErrNotRedis, "check that a redis-server listens there"
		}
		return Facts{Addr: addr}, e
	}
	fields := resp.ParseInfo(info.Text())
	f := ParseFacts(addr, fields)
	if usec := fields.Int("server_time_usec"); usec > 0 && rtt < 2*time.Second { // a stalled server may have read its clock at any time
		f.ClockSkew, f.ClockKnown = time.UnixMicro(usec).Sub(sent.Add(rtt/2)), true
	}
	return f, checkUsable(f, fields, ping.Err())
}

// checkUsable returns the most specific reason why a server cannot be used, or nil.
func checkUsable(f Facts, info resp.Info, ping error) error {
	switch version, ok := ParseVersion(f.Version); {
	case info["redis_mode"] == "sentinel", info["server_mode"] == "sentinel":
		return &Error{Addr: f.Addr, Kind: ErrSentinel, Text: "it is a Sentinel, not a data server",
			Hint: "specify the address of the redis-server that it monitors"}
	case IsCodis(info):
		return &Error{Addr: f.Addr, Kind: ErrNotRedis, Text: "it is a codis node", Hint: "specify the address of a redis-server"}
	case !ok, f.Role == RoleUnknown:
		return notRedis(f.Addr)
	case f.ClusterEnabled:
		return &Error{Addr: f.Addr, Kind: ErrClusterMode, Text: "it runs in cluster mode", Hint: "start it with cluster-enabled no"}
	case version.Less(MinVersion):
		return &Error{Addr: f.Addr, Kind: ErrVersion, Text: "version " + f.Version + " is too old to be served, but its data can be copied",
			Hint: "add a replica of version " + MinVersion.String() + " or later to take over from it: see codis docs codis3"}
	case f.Loading:
		return explainReply(f.Addr, &resp.ServerError{Code: "LOADING"})
	case ping == nil:
		return nil
	}
	e := Explain(f.Addr, ping).(*Error)
	switch e.Kind {
	case ErrLoading, ErrBusy, ErrAuth, ErrRefused:
		return e
	}
	// MASTERDOWN means that a replica is waiting for its master, which the facts already show. Other errors, such as a forbidden or
	// renamed PING, are harmless because INFO succeeded.
	return nil
}

func notRedis(addr string) *Error {
	return &Error{Addr: addr, Kind: ErrNotRedis, Text: "it is not a redis-server",
		Hint: "check the address: INFO has no redis_version and role"}
}

// IsCodis reports whether an INFO reply comes from a Codis node. A node attached as a backend would forward requests to itself.
func IsCodis(info resp.Info) bool {
	for field := range info {
		if strings.HasPrefix(field, "codis_") {
			return true
		}
	}
	return false
}

// queryMaster fills in the run ID and role of a replica's master, using the address that the replica reports. The run ID identifies
// a server even when its address differs between hosts. If the master is unreachable, both fields stay empty.
func queryMaster(ctx context.Context, t Target, f *Facts) {
	ctx, cancel := context.WithTimeout(ctx, masterProbeTimeout)
	defer cancel()
	t.Addr = f.MasterAddr
	c, err := Dial(ctx, t)
	if err != nil {
		return
	}
	defer c.Close()
	reply, err := c.Do(ctx, "INFO")
	if err != nil {
		return
	}
	master := ParseFacts(f.MasterAddr, resp.ParseInfo(reply.Text()))
	f.MasterRunID, f.MasterRole = master.RunID, master.Role
}

// ReadEpoch parses the value of fence.GroupKey. It returns 0 if the key is missing or malformed, or if a disconnected replica refuses
// to serve it.
func ReadEpoch(r resp.Reply) (uint64, error) {
	const maxDigits = 19
	text, err := ReadReserved(r)
	if se := (*resp.ServerError)(nil); errors.As(err, &se) && se.Code == "MASTERDOWN" || len(text) > maxDigits {
		return 0, nil
	}
	epoch, _ := strconv.ParseUint(text, 10, 64)
	return epoch, err
}

// ReadReserved parses the reply to GET for a reserved key. A key whose type a script has changed counts as missing.
func ReadReserved(r resp.Reply) (string, error) {
	err := r.Err()
	if se := (*resp.ServerError)(nil); errors.As(err, &se) && se.Code == "WRONGTYPE" {
		return "", nil
	} else if err != nil {
		return "", err
	}
	return r.Text(), nil
}

// AskReserved adds the values of the permanent reserved keys to f. An unreadable key is treated as absent; the first promotion will
// report the problem.
func AskReserved(ctx context.Context, c *resp.Client, f *Facts) {
	if r, err := c.Pipeline(ctx, []string{"GET", fence.GroupKey}, []string{"GET", fence.HeartbeatKey}); err == nil {
		f.Promoted, _ = ReadEpoch(r[0])
		f.HasHeartbeat = r[1].Err() == nil && !r[1].IsNil()
		f.Label, _ = position.ParseLabel(r[1].Text())
	}
}

func AskRunID(ctx context.Context, c *resp.Client) (string, error) {
	info, err := c.Do(ctx, "INFO", "server")
	if err != nil {
		return "", Explain(c.Addr(), err)
	}
	return resp.ParseInfo(info.Text())["run_id"], nil
}

// Facts is a snapshot of what a server reports about itself.
type Facts struct {
	// Addr is the address that was queried.
	Addr string
	// RunID changes every time the process starts.
	RunID string
	Capabilities
	Replication
	// MasterRunID and MasterRole are reported by the server at MasterAddr. They are empty if it is unreachable from this node.
	MasterRunID string
	MasterRole  Role
	// Loading is true while the server loads its data from disk, in which case Keys is incomplete.
	Loading        bool
	ClusterEnabled bool
	// Keys is the number of keys in each non-empty database. Memory is used_memory in bytes.
	Keys   map[int]int64
	Memory int64
	// VolatileKeys counts the keys with a TTL, and VolatileHashes counts the hashes with field TTLs.
	VolatileKeys, VolatileHashes int64
	// Followers lists the addresses of the connected replicas, including those that are still synchronizing.
	Followers []string
	// ClockSkew is the server's clock minus this node's, accurate to half a round trip. ClockKnown is false before Redis 6.2, whose
	// INFO does not include the time.
	ClockSkew  time.Duration
	ClockKnown bool
	// Promoted is the epoch stored in a master's fence.GroupKey, or 0 if there is none. It identifies the last promotion applied to
	// this data, possibly by another cluster.
	Promoted uint64
	// HasHeartbeat is true if a master has fence.HeartbeatKey.
	HasHeartbeat bool
	// Label identifies the cluster and group that a master's data belongs to. It is empty if the data is unlabeled.
	Label string
}

// TotalKeys returns the number of keys in all databases.
func (f Facts) TotalKeys() int64 { return sum(f.Keys) }

func sum(byDatabase map[int]int64) (total int64) {
	for _, n := range byDatabase {
		total += n
	}
	return total
}

// ClientKeys returns the number of keys, excluding the permanent reserved keys.
func (f Facts) ClientKeys() int64 {
	n := f.TotalKeys()
	if f.Promoted != 0 {
		n--
	}
	if f.HasHeartbeat {
		n--
	}
	return max(0, n)
}

// ParseFacts parses an INFO reply, which it treats as untrusted input. Missing fields stay zero.
func ParseFacts(addr string, info resp.Info) Facts {
	f := Facts{
		Addr: addr, RunID: info["run_id"], Capabilities: capabilitiesOf(info), Memory: info.Int("used_memory"),
		Replication:    ParseReplication(info),
		Loading:        info["loading"] == "1",
		ClusterEnabled: info["cluster_enabled"] == "1" || info["redis_mode"] == "cluster",
		Keys:           ParseKeyspace(info),
		Followers:      replicaAddrs(info, func(map[string]string) bool { return true }),
	}
	f.readMemory(info)
	f.VolatileKeys = VolatileKeys(info)
	f.VolatileHashes = sum(keyspaceField(info, "subexpiry")) + sum(keyspaceField(info, "keys_with_volatile_items")) // Redis and Valkey use different field names
	return f
}

// ParseKeyspace returns the key count of each non-empty database, from INFO fields such as db0:keys=1,expires=0,avg_ttl=0.
func ParseKeyspace(info resp.Info) map[int]int64 { return keyspaceField(info, "keys") }

// VolatileKeys returns the number of keys with a TTL in all databases.
func VolatileKeys(info resp.Info) int64 { return sum(keyspaceField(info, "expires")) }

// keyspaceField returns the positive values of one field of the keyspace section, by database.
func keyspaceField(info resp.Info, name string) map[int]int64 {
	keys := map[int]int64{}
	for field, value := range info {
		number, isDB := strings.CutPrefix(field, "db")
		if !isDB {
			continue
		}
		db, err := strconv.Atoi(number)
		if err != nil || db < 0 {
			continue
		}
		for part := range strings.SplitSeq(value, ",") {
			if count, ok := strings.CutPrefix(part, name+"="); ok {
				if n, err := strconv.ParseInt(count, 10, 64); err == nil && n > 0 {
					keys[db] = n
				}
			}
		}
	}
	return keys
}
