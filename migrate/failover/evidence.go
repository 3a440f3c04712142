package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"codis/migrate/fence"
	"codis/migrate/position"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// evidence is everything that is known about the data of a group whose master has restarted.
type evidence struct {
	s    *topology.State
	g    topology.Group
	seen map[string]probe.Health
	rule rule
	// copies is parallel to g.Servers.
	copies []dataCopy
	// written is this leader's last heartbeat that followed writes. Its Epoch is 0 if there is none.
	written position.Heartbeat
}

// dataCopy is a server and the position of its data.
type dataCopy struct {
	member
	at      position.Copy
	version string
	// loaded is the number of keys that it had when it started, including those that have expired since.
	loaded int64
	// identicalTo is the master's address if their contents were compared and found equal.
	identicalTo string
}

func (e evidence) master() dataCopy { return e.copies[indexOf(e.g, e.g.Master)] }

func (c dataCopy) readable() bool { return c.err == nil && !c.loading }

// gather queries all servers of a group. Probes are too old for this: a second of writes decides the order.
func (r *run) gather(ctx context.Context, s *topology.State, g topology.Group) evidence {
	e := evidence{s: s, g: g, seen: r.c.cfg.Watcher.Snapshot(), copies: make([]dataCopy, len(g.Servers))}
	e.rule = ruleOf(s, g, e.seen, since{now: time.Now()})
	e.rule.midSync = true // a replica keeps its data until it begins to load the master's
	r.mu.Lock()
	e.written = r.written[g.ID]
	r.mu.Unlock()
	var all sync.WaitGroup
	for i, server := range g.Servers {
		all.Go(func() {
			timeout := r.c.cfg.StepTimeout
			if !e.seen[server.Addr].State.Alive() {
				timeout /= 4 // clients are waiting
			}
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			e.copies[i] = inspectCopy(ctx, redis.TargetFor(s, g.ID, server.Addr), g)
		})
	}
	all.Wait()
	// Heartbeats of another cluster count only if there are no others, as after `codis recover`.
	ours := func(c dataCopy) bool { return c.at.Heartbeat != nil && c.at.Heartbeat.Origin == originOf(s, g) }
	for i, c := range e.copies {
		if !ours(c) && slices.ContainsFunc(e.copies, ours) {
			e.copies[i].at.Heartbeat = nil
		}
	}
	return e
}

func inspectCopy(ctx context.Context, t redis.Target, g topology.Group) dataCopy {
	c, err := redis.Dial(ctx, t)
	if err != nil {
		return dataCopy{member: member{addr: t.Addr, err: err}}
	}
	defer c.Close()
	var replies []resp.Reply
	err = withoutMaster(ctx, c, func() (err error) {
		if replies, err = c.Pipeline(ctx, []string{"INFO"}, []string{"GET", fence.GroupKey}, []string{"GET", fence.HeartbeatKey}); err != nil {
			return err
		}
		return cmp.Or(replies[0].Err(), replies[1].Err(), replies[2].Err())
	})
	se := (*resp.ServerError)(nil)
	if err != nil && (!errors.As(err, &se) || replies[0].Err() != nil || se.Code != "LOADING" && se.Code != "NOPERM") {
		return dataCopy{member: member{addr: t.Addr, err: redis.Explain(t.Addr, err)}}
	}
	promoted, _ := redis.ReadEpoch(replies[1]) // an unreadable key is no evidence
	return newCopy(g, resp.ParseInfo(replies[0].Text()), position.Copy{Addr: t.Addr, Promoted: promoted, Heartbeat: position.ParseHeartbeat(replies[2].Text())})
}

// newCopy adds a server's INFO to the values of its reserved keys.
func newCopy(g topology.Group, info resp.Info, at position.Copy) dataCopy {
	f := redis.ParseFacts(at.Addr, info)
	f.Promoted, f.HasHeartbeat = at.Promoted, at.Heartbeat != nil
	at.Keys, at.AOF = f.ClientKeys(), position.AOFOf(info)
	at.Persistent = at.Keys - volatileKeys(info)
	restarted, current := f.RunID != g.Servers[indexOf(g, at.Addr)].RunID, g.Servers[indexOf(g, g.Master)].ReplID
	if restarted {
		at.Expired = info.Int("expired_keys") + info.Int("evicted_keys")
		if at.AOF != nil && !f.AtLeast(7, 0) {
			at.AOF.Base = 0 // these versions report the whole file as its base after loading it
		}
	}
	switch {
	case f.Emptied, restarted && at.AOF != nil && !synced(f.Replication): // an AOF stores no offset
	case f.Role == redis.RoleMaster && (restarted || f.ReplID2 == current):
		at.ReplID, at.Offset = f.ReplID2, f.Offset2
	default:
		at.ReplID, at.Offset = f.ReplID, info.Int("master_repl_offset")
	}
	// A higher epoch is that of an abandoned promotion or of another cluster.
	if at.Promoted > g.Promoted || at.ReplID == current {
		at.Promoted = g.Promoted
	}
	return dataCopy{member: memberFrom(f, nil), at: at, version: f.Version, loaded: at.Keys + at.Expired + info.Int("rdb_last_load_keys_expired")}
}

// synced reports whether a replica has been connected to a master since it started.
func synced(r redis.Replication) bool { return r.Role == redis.RoleReplica && !r.NeverUp }

// volatileKeys counts the keys with a TTL in all databases.
func volatileKeys(info resp.Info) (total int64) {
	for field, value := range info {
		var keys, expires int64
		if _, err := fmt.Sscanf(value, "keys=%d,expires=%d", &keys, &expires); err == nil && strings.HasPrefix(field, "db") {
			total += expires
		}
	}
	return total
}
