package backup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"codis/admin"
	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/raftstore/period"
	"codis/router/bytesize"
	"codis/router/resp"
)

const (
	// outageLimit is how long requests are repeated while a node or a master is unavailable.
	outageLimit = time.Minute
	// checkEvery is the number of bytes that a rewind writes to a group before it checks its memory again.
	checkEvery = 4 << 20
)

// cluster is a client's connection to the running cluster. It is for one goroutine at a time.
type cluster struct {
	nodes func(context.Context) (resp.ClientOptions, error)
	conn  *pipeline.Conn
}

func (c *cluster) close() {
	if c.conn != nil {
		c.conn.Close()
		c.conn = nil
	}
}

// errRepeat is returned for a failure after which the requests can be sent again.
var errRepeat = errors.New("the data changed during the write")

// transientCodes are the error replies that a failover, a migration or a restart causes.
var transientCodes = []string{"TRYAGAIN", "CLUSTERDOWN", "LOADING", "BUSY", "READONLY", "MASTERDOWN", "NOREPLICAS"}

// isTransient reports whether repeating a request may help. A node reports a lost connection to a server without a code of its own.
func isTransient(err error) bool {
	refusal, refused := errors.AsType[*resp.ServerError](err)
	return !refused || slices.Contains(transientCodes, refusal.Code) || strings.HasPrefix(refusal.Text, "ERR group ") || strings.HasSuffix(refusal.Text, "outcome unknown")
}

// do calls work with a connection to a database, and again with a new one after a transient failure.
func (c *cluster) do(ctx context.Context, db int, work func(*pipeline.Conn) error) error {
	for start := time.Now(); ; {
		err := c.connect(ctx, db)
		if err == nil {
			if err = work(c.conn); err == nil {
				return nil
			}
		}
		c.close()
		if !isTransient(err) || time.Since(start) > outageLimit || period.Sleep(ctx, slowPoll) != nil {
			return err
		}
	}
}

func (c *cluster) connect(ctx context.Context, db int) error {
	if c.conn == nil {
		options, err := c.nodes(ctx)
		if err != nil {
			return err
		}
		options.Timeout = replyLimit
		if c.conn, err = pipeline.Dial(ctx, options); err != nil {
			return err
		}
		if _, err := c.conn.One(ctx, "READWRITE"); err != nil { // a replica may lack a key
			return err
		}
	}
	return c.conn.Select(ctx, db)
}

// query sends the commands that queue adds, and returns their replies. An error reply is returned as an error.
func (c *cluster) query(ctx context.Context, db int, queue func(*pipeline.Conn)) (replies [][]byte, err error) {
	err = c.do(ctx, db, func(conn *pipeline.Conn) (err error) {
		queue(conn)
		if replies, err = conn.Do(ctx); err != nil {
			return err
		}
		if at := slices.IndexFunc(replies, resp.IsError); at >= 0 {
			_, err = conn.Parse("read a key", replies[at])
		}
		return err
	})
	return replies, err
}

// write sends a batch, and returns how many of its keys were left alone because a client has created them since the preview.
func (c *cluster) write(ctx context.Context, b batch) (existing int64, err error) {
	repeated := false
	err = c.do(ctx, b.DB, func(conn *pipeline.Conn) error {
		defer func() { repeated = true }()
		for _, x := range b.Exchanges {
			conn.Requests(x.Requests, x.Count)
			replies, err := conn.Do(ctx)
			if err != nil {
				return err
			}
			for _, reply := range replies {
				switch {
				case bytes.HasPrefix(reply, []byte("-BUSYKEY")), reply[0] == '*' && bytes.HasSuffix(reply, []byte(notRenamed)), pipeline.IsNull(reply):
					if !repeated { // otherwise the first attempt has probably created it
						existing++
					}
				case resp.IsError(reply):
					_, err := conn.Parse("write a key", reply)
					return err
				case reply[0] == '*':
					if err := transactionError(reply, b.IsBig); err != nil {
						return err
					}
				}
			}
			if x.Last != "" && string(replies[len(replies)-1]) != x.Last {
				return errRepeat
			}
		}
		return nil
	})
	return existing, err
}

// transactionError returns the first error in the reply to the transaction of pieces.write, unless the value has just expired.
func transactionError(reply []byte, isBig bool) error {
	parsed, _, err := resp.ParseReply(reply)
	if isBig && len(parsed.Array) > 0 && parsed.Array[0].Int == 0 { // PERSIST has not found the pieces
		return errRepeat
	}
	for _, one := range parsed.Array {
		if one.Err() != nil && !strings.Contains(one.Text(), "no such key") {
			return fmt.Errorf("write a key: %w", one.Err())
		}
	}
	return err
}

// masters checks the memory of the cluster's masters.
type masters struct {
	Config
	// targets is keyed by group. It is nil until it has been read, and after a failure.
	targets map[int]redis.Target
	// evict is set if the masters may evict keys to make room.
	evict bool
}

// check returns an error unless each group has the memory that it needs.
func (m *masters) check(ctx context.Context, need usage) error {
	for start := time.Now(); ; {
		err := m.try(ctx, need)
		if !errors.Is(err, redis.ErrUnreachable) && !errors.Is(err, redis.ErrLoading) || time.Since(start) > outageLimit || period.Sleep(ctx, slowPoll) != nil {
			return err
		}
		m.targets = nil // a group may be failing over
	}
}

// dialects probes all masters, and returns the results by group.
func (m *masters) dialects(ctx context.Context) (map[int]mover.Dialect, error) {
	m.targets = nil
	if err := m.try(ctx, nil); err != nil {
		return nil, err
	}
	dialects := map[int]mover.Dialect{}
	for id, t := range m.targets {
		var err error
		if dialects[id], err = mover.AskDialect(ctx, t.Options("", 0, replyLimit)); err != nil {
			return nil, fmt.Errorf("check group %d: %w", id, redis.Explain(t.Addr, err))
		}
	}
	return dialects, nil
}

// checkWritable returns an error if a group with changes rejects writes for a lasting reason other than its memory.
func (m *masters) checkWritable(ctx context.Context, changes ...usage) error {
	dialects, err := m.dialects(ctx)
	for id, d := range dialects {
		hasChanges := slices.ContainsFunc(changes, func(u usage) bool { _, found := u[id]; return found })
		if hasChanges && d.Refusal != nil && d.Refusal.Code != "OOM" && !isTransient(d.Refusal) {
			return fmt.Errorf("group %d rejects writes: %v; see codis info", id, d.Refusal)
		}
	}
	return err
}

func (m *masters) try(ctx context.Context, need usage) error {
	if m.targets == nil {
		var e admin.Export
		var access admin.BackupAccess
		if err := cmp.Or(m.retry(ctx, &e, "CODIS.EXPORT"), m.retry(ctx, &access, "CODIS.BACKUP", "ACCESS")); err != nil {
			return err
		}
		m.targets = map[int]redis.Target{}
		for _, g := range e.Groups {
			t := m.target(g.Master)
			if slices.Contains(access.Groups, g.ID) {
				t.Auth.User, t.Auth.Password = "", access.Password
			}
			m.targets[g.ID] = t
		}
	}
	var groups []int
	for id := range m.targets {
		if need[id].Memory > 0 {
			groups = append(groups, id)
		}
	}
	return eachUntilError(ctx, groups, func(ctx context.Context, id int) error {
		conn, err := redis.Dial(ctx, m.targets[id])
		if err != nil {
			return fmt.Errorf("check the memory of group %d: %w", id, err)
		}
		defer conn.Close()
		reply, err := conn.Do(ctx, "INFO")
		if err != nil {
			return err
		}
		return checkMemory(id, resp.ParseInfo(reply.Text()), need[id].Memory, m.evict)
	})
}

// checkMemory returns an error unless a master has room for n more bytes of keys, and for the buffers that writing them needs.
func checkMemory(group int, info resp.Info, n int64, evict bool) error {
	limit, name := info.Int("maxmemory"), "its maxmemory"
	if limit == 0 {
		limit, name = info.Int("total_system_memory")/2, "half of its machine's memory" // the rest is for forks
	}
	free := limit - info.Int("used_memory") + info.Int("mem_not_counted_for_evict") - min(limit/20, 4*checkEvery)
	remedy := "raise maxmemory, add groups, or select fewer keys with --match"
	switch evictable := evictableMemory(info); {
	case evict:
		free += evictable
	case n <= free+evictable:
		remedy = "pass --make-room to let it evict other keys, or " + remedy
	default:
		remedy += "; with --exact, --make-room deletes the newer keys first"
	}
	if limit > 0 && n > free {
		return fmt.Errorf("group %d needs about %s more memory, and has %s to spare below %s, %s; %s",
			group, bytesize.Format(n), bytesize.Format(max(0, free)), name, bytesize.Format(limit), remedy)
	}
	return nil
}

// evictableMemory estimates how much memory a server's eviction policy can free.
func evictableMemory(info resp.Info) int64 {
	policy, data := info["maxmemory_policy"], info.Int("used_memory_dataset")
	if info.Int("maxmemory") == 0 || policy == "noeviction" {
		return 0
	}
	var keys, expires int64
	for _, db := range pipeline.Databases(info) {
		all, volatile := keyCounts(info, db.Number)
		keys, expires = keys+all, expires+volatile
	}
	if strings.HasPrefix(policy, "volatile-") {
		return int64(float64(data) * float64(expires) / float64(max(keys, 1)))
	}
	return data
}

// keyCounts returns the numbers of keys and of keys with a TTL in a database, given the keyspace section of INFO.
func keyCounts(info map[string]string, db int) (keys, expires int64) {
	_, _ = fmt.Sscanf(info[fmt.Sprint("db", db)], "keys=%d,expires=%d", &keys, &expires) // an empty database has no line
	return keys, expires
}
