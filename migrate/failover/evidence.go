package failover

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"codis/migrate/fence"
	"codis/migrate/internal/safety"
	"codis/migrate/position"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// evidence describes all copies of a group's data after its master has restarted.
type evidence struct {
	s    *topology.State
	g    topology.Group
	seen map[string]probe.Health
	rule criteria
	// copies is parallel to g.Servers.
	copies []dataCopy
	// written is the last heartbeat that this leader wrote after client writes. Its Epoch is 0 if there is none.
	written position.Heartbeat
}

// dataCopy is a server and the position of its data.
type dataCopy struct {
	member
	at      position.Copy
	version string
	// loaded is the number of keys at startup, including those that have expired since.
	loaded int64
	// identicalTo is the master's address if their contents were compared and found equal.
	identicalTo string
	// label names the group that the server's data belongs to; it is empty for unlabelled data. foreign is nil if the data belongs
	// to this group.
	label   string
	foreign *safety.Foreign
	// received is the epoch of the last cutover that the label records.
	received uint64
	// release is the product and version, for messages.
	release    string
	configFile string
	notDurable error
	// dataset is the size of the keys in memory, and backlogStart the first offset in the backlog.
	dataset, backlogStart int64
	uptime                time.Duration
}

func (e evidence) master() dataCopy { return e.copies[indexOf(e.g, e.g.Master)] }

func (e evidence) survey() *survey {
	v := &survey{s: e.s, g: e.g, seen: e.seen, copies: map[string]dataCopy{}}
	for _, c := range e.copies {
		v.copies[c.addr] = c
	}
	return v
}

func (c dataCopy) readable() bool { return c.err == nil && !c.loading }

// gather queries the local servers of a group. Probe results are not fresh enough, because the last second of writes decides which copy
// is newest.
func (r *reconciler) gather(ctx context.Context, s *topology.State, g topology.Group) evidence {
	g = g.Local()
	e := evidence{s: s, g: g, seen: r.c.cfg.Watcher.Snapshot(), copies: make([]dataCopy, len(g.Servers))}
	e.rule = criteriaFor(s, g, e.seen, outage{now: time.Now()})
	e.rule.midSync = true // a replica keeps its data until it begins to load the master's
	e.written = r.state().written
	var all sync.WaitGroup
	for i, server := range g.Servers {
		all.Go(func() {
			timeout := r.c.cfg.StepTimeout
			if !e.seen[server.Addr].State.Alive() {
				timeout /= 4 // clients are waiting
			}
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			e.copies[i] = inspectCopy(ctx, s, g, server.Addr)
		})
	}
	all.Wait()
	// Heartbeats of another cluster count only if there are no others, as after an import.
	ours := func(c dataCopy) bool { return c.at.Heartbeat != nil && c.at.Heartbeat.Origin == s.Label(g.ID) }
	for i, c := range e.copies {
		if !ours(c) && slices.ContainsFunc(e.copies, ours) {
			e.copies[i].at.Heartbeat = nil
		}
	}
	return e
}

// inspectCopy queries one server. A server with foreign data counts as unreachable, because the process with the group's data may
// still return.
func inspectCopy(ctx context.Context, s *topology.State, g topology.Group, addr string) dataCopy {
	t := redis.TargetFor(s, g.ID, addr)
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
		_, groupErr := redis.ReadReserved(replies[1])
		_, heartbeatErr := redis.ReadReserved(replies[2])
		return cmp.Or(replies[0].Err(), groupErr, heartbeatErr)
	})
	se := (*resp.ServerError)(nil)
	if err != nil && (!errors.As(err, &se) || replies[0].Err() != nil || se.Code != "LOADING" && se.Code != "NOPERM") {
		return dataCopy{member: member{addr: t.Addr, err: redis.Explain(t.Addr, err)}}
	}
	promoted, _ := redis.ReadEpoch(replies[1]) // an unreadable key is treated as missing
	stored, _ := redis.ReadReserved(replies[2])
	info := resp.ParseInfo(replies[0].Text())
	found := newCopy(s, g, redis.ParseFacts(addr, info), info, reserved{promoted: promoted, heartbeat: stored})
	if found.readable() && found.runID != g.Servers[indexOf(g, addr)].RunID {
		if m, managed := managedAt(s, addr); managed && m.RunsWith(found.configFile) && !synced(found.Replication) && !found.Emptied {
			setting, err := c.Do(ctx, "CONFIG", "GET", position.TailSetting)
			if err != nil || len(setting.Array) != 2 {
				return dataCopy{member: member{addr: t.Addr, err: redis.Explain(t.Addr, cmp.Or(err, resp.ErrProtocol))}}
			}
			if tail := position.ParseTail(setting.Array[1].Text()); tail != nil { // earlier versions set none
				tail.Partial = tail.Partial || found.Role == redis.RoleMaster
				found.at = found.at.WithTail(*tail)
			}
		}
		found.foreign = foreignData(s, g, found, func() (owners map[int]int) {
			return sampleOwners(ctx, c, s, redis.ParseKeyspace(info))
		})
	}
	if found.foreign != nil {
		found.err = errors.New("it has " + found.foreign.Whose)
	}
	return found
}

// reserved holds the values of a server's reserved keys.
type reserved struct {
	promoted  uint64
	heartbeat string
}

// nameOf returns a server's name in heartbeats. The ID of a managed server survives a change of its address.
func nameOf(s *topology.State, addr string) string {
	if m, managed := managedAt(s, addr); managed && s.Format >= topology.IdentityFormat {
		return m.ID
	}
	return addr
}

// newCopy combines a server's INFO with the values of its reserved keys.
func newCopy(s *topology.State, g topology.Group, f redis.Facts, info resp.Info, keys reserved) dataCopy {
	at := position.Copy{Addr: nameOf(s, f.Addr), Promoted: keys.promoted, Heartbeat: position.ParseHeartbeat(keys.heartbeat)}
	if h := at.Heartbeat; h != nil {
		h.Origin = topology.NormalizeLabel(h.Origin)
		if _, older := h.AOFs[f.Addr]; older { // state format 6 named servers by address
			at.Addr = f.Addr
		}
	}
	f.Promoted, f.HasHeartbeat = at.Promoted, keys.heartbeat != ""
	at.Keys, at.AOF = f.ClientKeys(), position.AOFOf(info)
	at.Persistent = at.Keys - f.VolatileKeys
	restarted, current := f.RunID != g.Servers[indexOf(g, f.Addr)].RunID, g.Servers[indexOf(g, g.Master)].ReplID
	removed := int64(0)
	if restarted {
		removed = info.Int("expired_keys") + info.Int("evicted_keys")
		at.Expired = removed + info.Int("expired_subkeys") + info.Int("expired_fields") // Redis and Valkey use different field names
		if at.AOF != nil && !f.AtLeast(7, 0) {
			at.AOF.Base = 0 // before Redis 7, the base size after a restart is the size of the whole file
		}
	}
	switch {
	case f.Emptied, restarted && at.AOF != nil && !synced(f.Replication): // an AOF stores no offset
	case f.Role == redis.RoleMaster && (restarted || f.ReplID2 == current):
		at.ReplID, at.Offset = f.ReplID2, f.Offset2
	default:
		at.ReplID, at.Offset = f.ReplID, info.Int("master_repl_offset")
	}
	// An epoch above the group's comes from an abandoned promotion or another cluster.
	if at.Promoted > g.Promoted || at.ReplID == current {
		at.Promoted = g.Promoted
	}
	origin, received := position.ParseLabel(keys.heartbeat)
	return dataCopy{
		member: memberFrom(f, nil), at: at, version: f.Version, loaded: at.Keys + removed + info.Int("rdb_last_load_keys_expired"),
		label: topology.NormalizeLabel(origin), received: received, release: f.Product + " " + cmp.Or(f.ProductVersion, f.Version),
		configFile: info["config_file"], notDurable: notDurable(f.Addr, info),
		dataset: info.Int("used_memory_dataset"), backlogStart: info.Int("repl_backlog_first_byte_offset"),
		uptime: time.Duration(info.Int("uptime_in_seconds")) * time.Second,
	}
}

// synced reports whether a replica has been connected to a master since it started.
func synced(r redis.Replication) bool { return r.Role == redis.RoleReplica && !r.NeverUp }
