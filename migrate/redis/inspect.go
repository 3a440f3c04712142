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

// masterProbeTimeout bounds the request to a replica's master. The master's address
// may mean nothing on this host, and then the request only costs time.
const masterProbeTimeout = time.Second

// Inspect asks a server who it is, and whether it can be used at all. If it answers
// but can't be used, the error (an *Error) comes with the facts that it gave.
// Inspect changes nothing on the server.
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
		askMaster(ctx, t, &f)
	} else {
		AskReserved(ctx, c, &f)
	}
	if f.Capabilities, err = AskCapabilities(ctx, c); err != nil {
		return f, Explain(t.Addr, err)
	}
	return f, nil
}

// Seen is what Inspect returns for one server.
type Seen struct {
	Facts
	Err error
}

// InspectAll inspects servers side by side, since one whose host is gone takes as long as a dial may. The answers are in the
// order of the targets.
func InspectAll(ctx context.Context, targets []Target) []Seen {
	seen := make([]Seen, len(targets))
	var all sync.WaitGroup
	for i, t := range targets {
		all.Go(func() { seen[i].Facts, seen[i].Err = Inspect(ctx, t) })
	}
	all.Wait()
	return seen
}

// Ask asks a server on an open connection who it is, in one round trip. Of its capabilities it asks the version and the limit of its memory only. Its
// errors are like those of Inspect.
func Ask(ctx context.Context, c *resp.Client) (Facts, error) {
	addr, sent := c.Addr(), time.Now()
	replies, err := c.Pipeline(ctx, []string{"PING"}, []string{"INFO"})
	rtt := time.Since(sent)
	if err != nil {
		return Facts{Addr: addr}, Explain(addr, err)
	}
	ping, info := replies[0], replies[1]
	if err := info.Err(); err != nil {
		// INFO is answered even while loading and while the master is away. So an error
		// here is about access or a blocking script. Otherwise this is no redis-server.
		e := Explain(addr, err).(*Error)
		if e.Kind == ErrCommand {
			e.Kind, e.Hint = ErrNotRedis, "check that a redis-server listens there"
		}
		return Facts{Addr: addr}, e
	}
	fields := resp.ParseInfo(info.Text())
	f := ParseFacts(addr, fields)
	if usec := fields.Int("server_time_usec"); usec > 0 {
		f.ClockSkew, f.ClockKnown = time.UnixMicro(usec).Sub(sent.Add(rtt/2)), true
	}
	return f, usable(f, fields, ping.Err())
}

// usable returns why a server can't be used, the most telling reason first; nil when
// it can.
func usable(f Facts, info resp.Info, ping error) error {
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
	// -MASTERDOWN is a replica that waits for its master, which the facts say
	// better. Others (PING forbidden or renamed) don't matter: INFO was answered.
	return nil
}

func notRedis(addr string) *Error {
	return &Error{Addr: addr, Kind: ErrNotRedis, Text: "it is not a redis-server",
		Hint: "check the address: INFO has no redis_version and role"}
}

// IsCodis recognizes this program by the fields that it adds to INFO: a node that is
// given as a backend would forward requests to itself.
func IsCodis(info resp.Info) bool {
	for field := range info {
		if strings.HasPrefix(field, "codis_") {
			return true
		}
	}
	return false
}

// askMaster asks a replica's master, at the address that the replica has for it.
// Names and addresses of one server differ from host to host, but its run ID does
// not. If the master can't be asked, the fields stay empty.
func askMaster(ctx context.Context, t Target, f *Facts) {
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

// ReadEpoch reads the value of the group's key. It returns 0 if there is no key, or
// if a replica without its master does not return it.
func ReadEpoch(r resp.Reply) (uint64, error) {
	if err := r.Err(); err != nil {
		if se := (*resp.ServerError)(nil); errors.As(err, &se) && se.Code == "MASTERDOWN" {
			return 0, nil
		}
		return 0, err
	}
	if r.IsNil() {
		return 0, nil
	}
	return strconv.ParseUint(r.Text(), 10, 64)
}

// AskReserved adds the permanent reserved keys to a server's facts. A key that cannot be read counts as absent: the first
// promotion will report the problem.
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

// Facts is what a server said about itself at one moment.
type Facts struct {
	// Addr is where it was asked.
	Addr string
	// RunID changes with each start of the process.
	RunID string
	Capabilities
	Replication
	// MasterRunID and MasterRole are what the server at MasterAddr said when it was
	// asked from here; empty when that address could not be asked.
	MasterRunID string
	MasterRole  Role
	// Loading says that it reads its data from disk: Keys are not complete.
	Loading        bool
	ClusterEnabled bool
	// Keys is the number of keys by database; databases without keys are absent. Memory is
	// what the server uses, in bytes.
	Keys   map[int]int64
	Memory int64
	// VolatileKeys counts the keys with a TTL, and VolatileHashes the hashes that have a field with one.
	VolatileKeys, VolatileHashes int64
	// Followers are the replicas that follow it or are about to, as it knows them.
	Followers []string
	// ClockSkew is the server's clock minus this node's. It may be wrong by half a
	// round trip. ClockKnown is false for servers before 6.2, whose INFO has no clock.
	ClockSkew  time.Duration
	ClockKnown bool
	// Promoted is the epoch in the group's key of a master: that of the last promotion that
	// the master or its predecessor has obeyed, in this cluster or another one. It is
	// 0 when there is no key.
	Promoted uint64
	// HasHeartbeat says that a master has fence.HeartbeatKey.
	HasHeartbeat bool
	// Label names the cluster and group of a master's data; empty if it has none.
	Label string
}

// TotalKeys is the number of keys in all databases.
func (f Facts) TotalKeys() int64 { return sum(f.Keys) }

func sum(byDatabase map[int]int64) (total int64) {
	for _, n := range byDatabase {
		total += n
	}
	return total
}

// ClientKeys leaves out the reserved keys that a server keeps after it has been in a group.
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

// ParseFacts reads the fields of INFO. They come from a socket, so nothing in them
// is trusted. Missing fields stay zero.
func ParseFacts(addr string, info resp.Info) Facts {
	f := Facts{
		Addr: addr, RunID: info["run_id"], Capabilities: capabilitiesOf(info), Memory: info.Int("used_memory"),
		Replication:    ParseReplication(info),
		Loading:        info["loading"] == "1",
		ClusterEnabled: info["cluster_enabled"] == "1" || info["redis_mode"] == "cluster",
		Keys:           ParseKeyspace(info),
		Followers:      followers(info, func(map[string]string) bool { return true }),
	}
	f.readMemory(info)
	f.VolatileKeys = sum(keyspaceField(info, "expires"))
	f.VolatileHashes = sum(keyspaceField(info, "subexpiry")) + sum(keyspaceField(info, "keys_with_volatile_items")) // Redis, Valkey
	return f
}

// ParseKeyspace reads fields such as db0:keys=1,expires=0,avg_ttl=0.
func ParseKeyspace(info resp.Info) map[int]int64 { return keyspaceField(info, "keys") }

// keyspaceField returns the positive values of one field of the keyspace section, by database.
func keyspaceField(info resp.Info, name string) map[int]int64 {
	keys := map[int]int64{}
	for field, value := range info {
		number, isDB := strings.CutPrefix(field, "db")
		db, err := strconv.Atoi(number)
		if !isDB || err != nil || db < 0 {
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
