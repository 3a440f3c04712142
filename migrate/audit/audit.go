// Package audit reads the counters that show whether a server still holds the data it was sent.
// A successful write does not prove that: a master may evict the key, and a replica may reject
// the command while its offset advances. Backup, restore, copy and import use this package.
package audit

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"codis/migrate/redis"
	"codis/router/bytesize"
	"codis/router/resp"
)

var (
	// ErrEvicts is returned when a server has evicted keys, or would have to.
	ErrEvicts = errors.New("the data does not fit")
	// ErrDiverged is returned when a replica has rejected replicated commands.
	ErrDiverged = errors.New("diverged replica")
)

// Count is a number of keys, of which Expires have a TTL.
type Count struct {
	Keys    int64 `json:"keys"`
	Expires int64 `json:"expires"`
}

// Persistent returns the number of keys without a TTL.
func (c Count) Persistent() int64 { return c.Keys - c.Expires }

// Keyspace holds the key counts of the non-empty databases.
type Keyspace map[int]Count

// Total sums all databases.
func (k Keyspace) Total() (sum Count) {
	for _, c := range k {
		sum.Keys += c.Keys
		sum.Expires += c.Expires
	}
	return sum
}

// Sample is the state of a server at one instant.
type Sample struct {
	Addr, RunID string
	redis.Replication
	// Followers lists the addresses that the server's replicas have announced.
	Followers []string
	Keyspace  Keyspace
	// Evicted and Rejected count keys and replicated commands since startup or CONFIG RESETSTAT.
	Evicted, Rejected int64
	// Used is the memory that counts against MaxMemory, and Dataset the part that holds data.
	Used, Dataset, MaxMemory int64
	Policy                   string
}

// Take connects to a server and samples it.
func Take(ctx context.Context, t redis.Target) (Sample, error) {
	c, err := redis.Dial(ctx, t)
	if err != nil {
		return Sample{}, err
	}
	defer c.Close()
	return Read(ctx, c)
}

// Read samples a server over an open connection.
func Read(ctx context.Context, c *resp.Client) (Sample, error) {
	reply, err := c.Do(ctx, "INFO")
	if err != nil {
		return Sample{}, redis.Explain(c.Addr(), err)
	}
	info := resp.ParseInfo(reply.Text())
	s := Sample{
		Addr: c.Addr(), RunID: info["run_id"], Replication: redis.ParseReplication(info), Keyspace: Keyspace{},
		Followers: replicaAddrs(info), Evicted: info.Int("evicted_keys"), Rejected: info.Int("unexpected_error_replies"),
		Used:      info.Int("used_memory") - info.Int("mem_not_counted_for_evict"),
		MaxMemory: info.Int("maxmemory"), Policy: info["maxmemory_policy"],
	}
	s.Dataset = min(s.Used, info.Int("used_memory_dataset"))
	for db := range redis.ParseKeyspace(info) {
		var n Count
		if _, err := fmt.Sscanf(info["db"+strconv.Itoa(db)], "keys=%d,expires=%d", &n.Keys, &n.Expires); err != nil {
			return s, fmt.Errorf("server %s: parse INFO keyspace: %w", s.Addr, err)
		}
		s.Keyspace[db] = n
	}
	return s, nil
}

// replicaAddrs returns the addresses of the connected replicas. It omits stream readers, which announce no port.
func replicaAddrs(info resp.Info) []string {
	return slices.DeleteFunc(redis.ParseFacts("", info).Followers, func(addr string) bool { return strings.HasSuffix(addr, ":0") || strings.HasSuffix(addr, ":") })
}

// Evicts reports whether the server deletes keys when it reaches its memory limit.
func (s Sample) Evicts() bool { return s.MaxMemory > 0 && s.Policy != "noeviction" }

// Limit describes the server's memory limit for messages.
func (s Sample) Limit() string {
	return fmt.Sprintf("maxmemory %s, maxmemory-policy %s", bytesize.Format(s.MaxMemory), s.Policy)
}

// LostSince returns an error if the server has evicted keys or rejected replicated commands
// since an earlier sample.
func (s Sample) LostSince(before Sample) error {
	if s.RunID != before.RunID {
		before = Sample{} // a restart resets the counters
	}
	if n := s.Evicted - before.Evicted; n > 0 {
		return fmt.Errorf("%w: server %s evicted %d keys (%s); raise its maxmemory", ErrEvicts, s.Addr, n, s.Limit())
	}
	s.Rejected -= before.Rejected
	return s.Diverged()
}

// Diverged returns an error if the server is a replica that has rejected replicated commands.
func (s Sample) Diverged() error {
	if s.Role != redis.RoleReplica || s.Rejected <= 0 {
		return nil
	}
	return fmt.Errorf("%w: %s rejected %d replicated commands (unexpected_error_replies; its log names them); restart it empty, with its master's version and modules", ErrDiverged, s.Addr, s.Rejected)
}

// MinMemory returns a low estimate of the memory that a dataset needs on another server, whose
// version may store it more compactly.
func MinMemory(dataset int64) int64 { return dataset / 4 * 3 }
