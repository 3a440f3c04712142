package failover

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"codis/migrate/fence"
	"codis/migrate/position"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/migrate/tasks"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// setHeartbeat is a compare-and-set script that replaces ARGV[1] with ARGV[2], so that a delayed heartbeat cannot overwrite a later
// one. See setKey for why it starts with PERSIST.
const setHeartbeat = `redis.call('PERSIST',KEYS[1])
local old=redis.pcall('GET',KEYS[1])
if (type(old)=='string' and old or '')~=ARGV[1] then return 0 end
redis.call('SET',KEYS[1],ARGV[2])
return 1`

const (
	// sampleTimeout bounds how long a replica can delay a heartbeat.
	sampleTimeout = 500 * time.Millisecond
	// idleLimit is the maximum interval between two full samples of a group without writes.
	idleLimit = 5 * time.Second
	// While an AOF is new or being rewritten, up to settleTries heartbeats are written, settleInterval apart.
	settleInterval = 50 * time.Millisecond
	settleTries    = 10
)

// hasHeartbeat reports whether a group needs heartbeats, which show which copy of its data is newest, and date the journal. Nodes
// that predate state format 6 would count the heartbeat as a client key.
func hasHeartbeat(s *topology.State, g topology.Group) bool {
	return len(g.Servers) > 1 && s.Format >= 6 || s.Journaled(g.ID)
}

// heartbeatWriter maintains the reserved keys of one group. Only one step uses it at a time.
type heartbeatWriter struct {
	conns map[string]*resp.Client
	// last is the last heartbeat, and end the master's offset after it.
	last position.Heartbeat
	end  int64
	// changes is the master's count of changes after the last heartbeat. The offset of a master without a backlog does not advance.
	changes int64
	// runID is the process that received the last heartbeat.
	runID string
	// settled is the last time that sampling all servers found nothing to write. input is the group's membership at that time.
	settled time.Time
	input   any
	// labels holds the servers that were seen with the group's label, by address. labelOffset is a replication offset at or after
	// the write of the label.
	labels      map[string]labelSample
	labelOffset int64
	// deficits tracks the replicas that lack keys, by address.
	deficits map[string]deficit
}

// writeHeartbeat writes the group key and the heartbeat on a group's master. Both are rewritten regularly, because FLUSHALL and
// eviction delete them, scripts can alter them, and min-replicas-to-write can reject them. Only the recorded process is written to:
// on a restarted server, these keys would make old data look current.
func (r *reconciler) writeHeartbeat(ctx context.Context, a action) error {
	ctx, cancel := context.WithTimeout(ctx, r.c.cfg.StepTimeout)
	defer cancel()
	if r.idle(ctx, a) {
		return nil
	}
	m := &r.heartbeats
	m.settled = time.Time{}
	for range settleTries {
		s := r.c.store.State()
		g, ok := s.Groups[r.group]
		if !ok || g.Epoch != a.epoch || g.Promotion != nil {
			return tasks.ErrStale
		}
		m.keepOnly(g)
		settled, err := r.writeOnce(ctx, m, s, g)
		if err != nil {
			// No backoff: heartbeats must resume as soon as the master accepts writes. Other warnings report the master's state.
			r.c.log.Debug("cannot write the reserved keys", "group", g.ID, "server", g.Master, "error", err)
		}
		if settled && err == nil && !m.suspectsDeficit() && !m.awaitsAOF() {
			m.settled, m.input = time.Now(), a.input
		}
		if settled || err != nil {
			break
		}
		_ = period.Sleep(ctx, settleInterval)
	}
	return nil
}

// idle reports whether a group has not changed since its last heartbeat, so that sampling all of its servers can be skipped.
func (r *reconciler) idle(ctx context.Context, a action) bool {
	m, s := &r.heartbeats, r.c.store.State()
	g := s.Groups[r.group]
	if time.Since(m.settled) > idleLimit || m.input != a.input || g.Epoch != a.epoch || !hasHeartbeat(s, g) || g.HasRemote() {
		return false
	}
	replies, err := m.send(ctx, redis.TargetFor(s, g.ID, g.Master), []string{"INFO", "replication"}, commandStats)
	if err != nil {
		return false
	}
	if info := resp.ParseInfo(replies[0].Text()); info["master_replid"] != m.last.ReplID || info.Int("master_repl_offset") != m.end || info["repl_backlog_active"] == "0" {
		return false
	}
	if r.countSaves(g, replies[1]) {
		r.renewGuard()
	}
	return true
}

// writeOnce writes one heartbeat, and reports whether it describes the same AOFs as the previous one.
func (r *reconciler) writeOnce(ctx context.Context, m *heartbeatWriter, s *topology.State, g topology.Group) (settled bool, err error) {
	seen := r.c.cfg.Watcher.Snapshot()
	infos := m.sampleReplicas(ctx, s, g, seen) // sample replicas first, so that none is ahead of the master's sample
	master, recorded := redis.TargetFor(s, g.ID, g.Master), g.Servers[indexOf(g, g.Master)]
	replies, err := m.send(ctx, master, []string{"INFO"}, []string{"GET", fence.HeartbeatKey}, commandStats, []string{"GET", fence.GroupKey})
	if err != nil {
		return false, err
	}
	info := resp.ParseInfo(replies[0].Text())
	stored, _ := redis.ReadReserved(replies[1]) // send has checked it
	if m.verify(recorded, info); info["run_id"] != recorded.RunID || info["role"] != "master" || info["master_replid"] != recorded.ReplID {
		return false, nil
	}
	if r.countSaves(g, replies[2]) {
		r.renewGuard()
	}
	if g.Promoted != 0 {
		repair := []string{"EVAL", setKey, "1", fence.GroupKey, strconv.FormatUint(g.Promoted, 10), "0"}
		if epoch, _ := redis.ReadEpoch(replies[3]); epoch > g.Epoch && r.isTampered(ctx, m.conns[g.Master], epoch) {
			repair[5] = strconv.FormatUint(epoch, 10)
		}
		if _, err := m.send(ctx, master, repair); err != nil {
			return false, err
		}
	}
	infos[g.Master] = info
	origin, _ := position.ParseLabel(stored)
	label, labelling := topology.NormalizeLabel(origin), s.Format >= topology.IdentityFormat
	if labelling {
		if err := r.recordIdentity(ctx, g, m.identity(s, g, infos, label)); err != nil {
			return false, err
		}
	}
	if !hasHeartbeat(s, g) {
		if want := position.Label(s.Label(g.ID), g.Received); labelling && stored != want {
			_, err = m.send(ctx, master, []string{"EVAL", setHeartbeat, "1", fence.HeartbeatKey, stored, want})
		}
		return true, err
	}
	r.compareKeyCounts(ctx, m, g, infos)
	h, rewriting := newHeartbeat(s, g, infos)
	h.Down = disconnected(s, g, seen, info)
	h.Noisy = s.Settings.Int("durability-replicas") > 0 || h.NoisySince(m.last)
	previous := position.ParseHeartbeat(stored)
	if label != s.Label(g.ID) {
		previous = nil
	}
	if previous != nil && previous.Epoch > h.Epoch {
		if r.unchanged(action{epoch: g.Epoch})(ctx) != nil {
			return true, nil // written by a newer leader
		}
		previous = nil // altered by a script
	}
	if previous == nil && m.last.ReplID == h.ReplID { // the key was flushed
		previous = &m.last
	}
	if labelling { // older nodes would miscalculate the heartbeat's size
		h.Origin, h.At, h.Past = s.Label(g.ID), time.Now().UnixMilli(), previous.Continue(h.ReplID)
	}
	sameFiles := maps.EqualFunc(h.AOFs, m.last.AOFs, func(a, b position.AOF) bool { return a.Base == b.Base })
	unwritten := h.Offset == m.end && (info["repl_backlog_active"] != "0" || info.Int("rdb_changes_since_last_save") == m.changes)
	if unwritten && h.Epoch == m.last.Epoch && sameFiles && slices.Equal(h.Down, m.last.Down) && stored == m.last.String() && !g.HasRemote() {
		return !rewriting, nil // an idle group needs no disk writes, unless they measure the lag of a remote replica
	}
	replies, err = m.send(ctx, master, []string{"EVAL", setHeartbeat, "1", fence.HeartbeatKey, stored, h.String()}, []string{"INFO", "replication"}, []string{"INFO", "persistence"})
	if err != nil || replies[0].Int != 1 {
		return false, err
	}
	// Offsets cannot show the writes around the start of a new stream or AOF, and a save resets the count of changes.
	advanced := h.ReplID == m.last.ReplID && m.end > 0 && h.Offset-m.end > position.PingSize
	if advanced || recorded.RunID == m.runID && info.Int("rdb_changes_since_last_save") > m.changes {
		r.update(func(st *groupState) { st.written = h })
	}
	m.last, m.end = h, resp.ParseInfo(replies[1].Text()).Int("master_repl_offset")
	m.changes, m.runID = resp.ParseInfo(replies[2].Text()).Int("rdb_changes_since_last_save"), recorded.RunID
	if !sameFiles {
		m.end = -1 // force another sample, because the first write to a new AOF adds a SELECT
	}
	return sameFiles && !rewriting, nil
}

// newHeartbeat builds a heartbeat from the servers' INFO, by address. It leaves out an AOF whose rewrite has just
// begun, since a short rewrite ends before the next heartbeat.
//
// A heartbeat alone cannot order two AOFs that end within the same second, as is usual after a power loss. So it records each AOF's
// size. For a managed server, the node also counts the writes after the heartbeat before Redis starts (position.Tail).
func newHeartbeat(s *topology.State, g topology.Group, infos map[string]resp.Info) (h position.Heartbeat, rewriting bool) {
	master := infos[g.Master]
	h = position.Heartbeat{Origin: s.ClusterID + "/" + strconv.Itoa(g.ID), Epoch: g.Epoch, ReplID: master["master_replid"], Offset: master.Int("master_repl_offset"), AOFs: map[string]position.AOF{}}
	for addr, info := range infos {
		switch file := position.AOFOf(info); {
		case file == nil || info["master_replid"] != h.ReplID:
		case info["aof_rewrite_in_progress"] == "1" && info.Int("aof_current_rewrite_time_sec") <= 1 || info["aof_rewrite_scheduled"] == "1":
			rewriting = true
		default:
			h.AOFs[nameOf(s, addr)] = *file
		}
	}
	return h, rewriting
}

// disconnected returns the replicas that are down, but only if the remaining replicas account for all of the master's replication
// links. A replica that only this node cannot reach may still be replicating.
func disconnected(s *topology.State, g topology.Group, seen map[string]probe.Health, master resp.Info) (down []string) {
	unexplained := len(redis.Followers(master))
	for _, server := range g.Servers {
		switch h := seen[server.Addr]; {
		case server.Addr == g.Master:
		case h.State == probe.StateDown:
			down = append(down, nameOf(s, server.Addr))
		case h.State == probe.StateUp && h.LinkUp:
			unexplained--
		}
	}
	if unexplained > 0 {
		return nil
	}
	return down
}

// sampleReplicas returns the INFO of the reachable replicas, by address. Remote replicas have their own, longer timeout.
func (m *heartbeatWriter) sampleReplicas(ctx context.Context, s *topology.State, g topology.Group, seen map[string]probe.Health) map[string]resp.Info {
	infos := map[string]resp.Info{}
	sample := func(remote bool, timeout time.Duration) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		for _, server := range g.Servers {
			if server.Addr == g.Master || seen[server.Addr].Failures > 0 || g.Remote(server.Addr) != remote {
				continue
			}
			if replies, err := m.send(ctx, redis.TargetFor(s, g.ID, server.Addr), []string{"INFO"}); err == nil {
				infos[server.Addr] = resp.ParseInfo(replies[0].Text())
				m.verify(server, infos[server.Addr])
			}
		}
	}
	sample(true, 2*sampleTimeout)
	sample(false, sampleTimeout)
	return infos
}

// send runs commands on a cached connection, so all calls reach the same server process until the connection fails.
func (m *heartbeatWriter) send(ctx context.Context, t redis.Target, cmds ...[]string) (replies []resp.Reply, err error) {
	c := m.conns[t.Addr]
	if c == nil {
		if c, err = redis.Dial(ctx, t); err != nil {
			return nil, err
		}
		m.conns[t.Addr] = c
	}
	if replies, err = c.Pipeline(ctx, cmds...); err != nil {
		c.Close()
		delete(m.conns, t.Addr)
		return nil, err
	}
	for i, reply := range replies {
		if _, err := redis.ReadReserved(reply); err != nil {
			return nil, fmt.Errorf("%s: %w", cmds[i][0], err)
		}
	}
	return replies, nil
}

// verify closes a connection that has not reached the recorded process, because the address may lead to that process by now.
func (m *heartbeatWriter) verify(recorded topology.Server, info resp.Info) {
	if info["run_id"] != recorded.RunID {
		m.conns[recorded.Addr].Close()
		delete(m.conns, recorded.Addr)
	}
}

// keepOnly closes the connections to servers that are not in the group.
func (m *heartbeatWriter) keepOnly(g topology.Group) {
	for addr, c := range m.conns {
		if indexOf(g, addr) < 0 {
			c.Close()
			delete(m.conns, addr)
		}
	}
}

func (m *heartbeatWriter) close() { m.keepOnly(topology.Group{}) }

// membership summarizes the servers that a heartbeat describes. When it changes, the next heartbeat is written immediately,
// because a replica's new AOF cannot be compared with other copies until a heartbeat has recorded its size.
type membership struct {
	epoch  uint64
	linked int
	down   int
	synced time.Time
}

func (d *decision) membership() membership {
	m := membership{epoch: d.g.Epoch}
	for _, server := range d.g.Servers {
		h := d.o.seen[server.Addr]
		if h.LinkUp {
			m.linked++
		}
		if h.State == probe.StateDown {
			m.down++
		}
		if h.Synced.After(m.synced) {
			m.synced = h.Synced
		}
	}
	return m
}
