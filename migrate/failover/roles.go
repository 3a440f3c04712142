package failover

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"

	"codis/migrate/fence"
	"codis/migrate/redis"
	"codis/migrate/tasks"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// roleChange is a fenced change of a server's replication role. A server applies it only if its group key holds no higher epoch
// (SAFETY F3). WATCH protects the key between the read and the transaction.
type roleChange struct {
	// epoch is the epoch of the promotion, or of the group's last change.
	epoch uint64
	// follow is the server to replicate from. If it is nil, the server becomes a master and its group key is set.
	follow *redis.Target
	// standalone stops replication without setting the key.
	standalone bool
	// full forces a full resynchronization.
	full bool
	// confirm is called after WATCH and checks that this node is still the leader. It is required whenever data may be overwritten.
	// If a later leader then promotes the server, the watched key changes and the transaction aborts.
	confirm func(context.Context) error
	// overrule is an epoch left in the group key by another cluster or a script, which this promotion may overwrite; 0 if there is
	// none. See promoting.promote.
	overrule uint64
	// limit, if not nil, is the maxmemory in bytes to set together with the master role. 0 means no limit.
	limit *int64
}

// errFenced is returned when a server has applied a later promotion, before or during the role change. The server was not modified.
var errFenced = errors.New("fenced by a later promotion")

// errUnsent is returned when a role change failed before any modifying command was sent.
var errUnsent = errors.New("nothing was changed")

// fenced is the form of errFenced for a group key that holds a higher epoch.
type fenced struct {
	addr          string
	stored, epoch uint64
}

func (f *fenced) Error() string {
	return fmt.Sprintf("server %s: %v: epoch %d, not %d", f.addr, errFenced, f.stored, f.epoch)
}

func (f *fenced) Unwrap() error { return errFenced }

// setKey is a script that sets the group key, KEYS[1], to the epoch ARGV[1] if the key is missing, malformed or lower, or equals
// ARGV[2], an overruled epoch. It must be a script, because a replica refuses to queue a write in MULTI, even after REPLICAOF NO ONE.
// It starts with PERSIST, a write that is allowed above maxmemory, because Redis rejects none of a script's writes after the first.
const setKey = `redis.call('PERSIST',KEYS[1])
local e=redis.pcall('GET',KEYS[1])
if type(e)=='string' and #e<20 and e:find('^%d+$') and tonumber(e)~=tonumber(ARGV[2]) and tonumber(e)>=tonumber(ARGV[1]) then return {ok='KEPT'} end
return redis.call('SET',KEYS[1],ARGV[1])`

// run applies the role change. It needs exclusive use of the connection.
func (o roleChange) run(ctx context.Context, c *resp.Client) error {
	return withoutMaster(ctx, c, func() error { return o.attempt(ctx, c) })
}

// withoutMaster calls do. If the server replies MASTERDOWN, it calls do again with replica-serve-stale-data temporarily enabled.
//
// The setting is not changed permanently, because other readers may rely on it.
func withoutMaster(ctx context.Context, c *resp.Client, do func() error) error {
	err := do()
	if se := (*resp.ServerError)(nil); !errors.As(err, &se) || se.Code != "MASTERDOWN" {
		return err
	}
	const setting = "replica-serve-stale-data"
	defer func() { _ = c.Undo(ctx, []string{"CONFIG", "SET", setting, "no"}) }()
	if err := configSet(ctx, c, setting, "yes"); err != nil {
		return fmt.Errorf("server %s rejects commands while its master is down (%s no), and that setting cannot be changed: %w", c.Addr(), setting, err)
	}
	return do()
}

func (o roleChange) attempt(ctx context.Context, c *resp.Client) error {
	if err := o.watch(ctx, c); err != nil {
		return fmt.Errorf("%w: %w", errUnsent, err)
	}
	if o.confirm != nil {
		if err := o.confirm(ctx); err != nil {
			return fmt.Errorf("%w: %w", errUnsent, err)
		}
	}
	cmds, err := o.commands()
	if err != nil {
		return fmt.Errorf("%w: %w", errUnsent, err)
	}
	replies, err := c.Pipeline(ctx, cmds...)
	if err != nil {
		return redis.Explain(c.Addr(), err)
	}
	return o.outcome(c.Addr(), replies)
}

// watch sends WATCH for the group key, and returns an error if a later promotion has set it.
func (o roleChange) watch(ctx context.Context, c *resp.Client) error {
	replies, err := c.Pipeline(ctx, []string{"WATCH", fence.GroupKey}, []string{"GET", fence.GroupKey})
	if err != nil {
		return redis.Explain(c.Addr(), err)
	}
	if err := replies[0].Err(); err != nil {
		return redis.Explain(c.Addr(), err)
	}
	if _, err := redis.ReadReserved(replies[1]); err != nil {
		return redis.Explain(c.Addr(), err)
	}
	stored, err := redis.ReadEpoch(replies[1])
	if err != nil {
		return redis.Explain(c.Addr(), err)
	}
	if stored > o.epoch && stored != o.overrule {
		return &fenced{addr: c.Addr(), stored: stored, epoch: o.epoch}
	}
	return nil
}

func (o roleChange) commands() ([][]string, error) {
	if o.standalone {
		return [][]string{{"MULTI"}, {"REPLICAOF", "NO", "ONE"}, {"EXEC"}}, nil
	}
	if o.follow == nil {
		cmds := [][]string{{"MULTI"}, {"REPLICAOF", "NO", "ONE"},
			{"EVAL", setKey, "1", fence.GroupKey, strconv.FormatUint(o.epoch, 10), strconv.FormatUint(o.overrule, 10)}, {"EXEC"}}
		if o.limit != nil {
			cmds = slices.Insert(cmds, 1, []string{"CONFIG", "SET", "maxmemory", strconv.FormatInt(*o.limit, 10)})
		}
		return cmds, nil
	}
	host, port, err := net.SplitHostPort(o.follow.Addr)
	if err != nil {
		return nil, err
	}
	if o.full { // REPLICAOF NO ONE assigns a new replication ID, which rules out a partial resynchronization
		return [][]string{{"MULTI"}, {"REPLICAOF", "NO", "ONE"}, {"REPLICAOF", host, port}, {"EXEC"}}, nil
	}
	return [][]string{{"MULTI"}, {"REPLICAOF", host, port}, {"EXEC"}}, nil
}

// outcome checks the replies to the transaction.
func (o roleChange) outcome(addr string, replies []resp.Reply) error {
	for _, r := range replies[:len(replies)-1] {
		if err := r.Err(); err != nil {
			return redis.Explain(addr, err)
		}
	}
	done := replies[len(replies)-1]
	if err := done.Err(); err != nil {
		return redis.Explain(addr, err)
	}
	if done.IsNil() {
		return fmt.Errorf("server %s: %w during the role change", addr, errFenced)
	}
	needed := done.Array
	if o.follow == nil && !o.standalone && len(needed) > 0 {
		// Setting the key can fail with min-replicas-to-write. The next heartbeat then sets it.
		needed = needed[:len(needed)-1]
	}
	for _, r := range needed {
		if err := r.Err(); err != nil {
			return redis.Explain(addr, err)
		}
	}
	return nil
}

// replicateFrom makes a server a replica of its group's master and persists that role. login holds the credentials for the master.
func (r *reconciler) replicateFrom(ctx context.Context, c *resp.Client, group int, master redis.Target, login topology.Credentials, epoch uint64) error {
	if err := setMasterAuth(ctx, c, login); err != nil && login != master.Auth {
		_ = setMasterAuth(ctx, c, master.Auth) // if CONFIG is forbidden, the credentials may be in the config file
	}
	_ = setMasterTLS(ctx, c, master) // a failure is not fatal here either
	confirm := func(ctx context.Context) error {
		if err := r.c.store.Confirm(ctx); err != nil {
			return err
		}
		// A server that was detached in the meantime may belong to another group now.
		if g, ok := r.c.store.State().Groups[group]; !ok || g.Promotion != nil || g.Master != master.Addr || indexOf(g, c.Addr()) < 0 {
			return tasks.ErrStale
		}
		return nil
	}
	if err := r.send(ctx, c, roleChange{epoch: epoch, follow: &master, confirm: confirm}); err != nil {
		return err
	}
	_, _ = c.Do(ctx, "CONFIG", "REWRITE") // persistRoles retries and reports a failure
	return nil
}

// send applies a role change, even on a server that rejects transactions because it is out of memory.
func (r *reconciler) send(ctx context.Context, c *resp.Client, o roleChange) error {
	err := o.run(ctx, c)
	if se := (*resp.ServerError)(nil); errors.As(err, &se) && (se.Code == "OOM" || se.Code == "EXECABORT") {
		return r.sendWithoutLimit(ctx, c, o)
	}
	return err
}

// sendWithoutLimit applies a role change with the server's maxmemory temporarily lifted.
func (r *reconciler) sendWithoutLimit(ctx context.Context, c *resp.Client, o roleChange) error {
	limit, err := c.Do(ctx, "CONFIG", "GET", "maxmemory")
	if err != nil || len(limit.Array) != 2 {
		return fmt.Errorf("server %s is out of memory, and its limit cannot be read: %w", c.Addr(), err)
	}
	defer func() {
		if err := c.Undo(ctx, []string{"CONFIG", "SET", "maxmemory", limit.Array[1].Text()}); err != nil {
			r.c.log.Warn("cannot restore maxmemory", "server", c.Addr(), "value", limit.Array[1].Text(), "error", err)
		}
	}()
	if _, err := c.Do(ctx, "CONFIG", "SET", "maxmemory", "0"); err != nil {
		return redis.Explain(c.Addr(), err)
	}
	return o.run(ctx, c)
}

// open dials the server of an action, and returns the current state and the connection. It returns tasks.ErrStale if the group has
// changed since the action was planned.
func (r *reconciler) open(ctx context.Context, a action) (*topology.State, *resp.Client, error) {
	s := r.c.store.State()
	g, ok := s.Groups[r.group]
	if !ok || g.Epoch != a.epoch || g.Promotion != nil {
		return nil, nil, tasks.ErrStale
	}
	c, err := redis.Dial(ctx, redis.TargetFor(s, g.ID, a.addr))
	return s, c, err
}

// formerMaster holds a former master's divergence point and its current state.
type formerMaster struct {
	group int
	fork  topology.Fork
	now   redis.Facts
}

// measure counts the writes that only a former master has.
func measure(ctx context.Context, t redis.Target, old formerMaster) *topology.ForkMeasured {
	m := &topology.ForkMeasured{Group: old.group, Epoch: old.fork.Epoch}
	m.LostBytes, m.Note = old.lostBytes()
	if m.LostBytes >= 0 && old.now.ReplID == old.fork.ReplID {
		if lost, writes, err := countLost(ctx, t, old.fork); err != nil {
			m.Note += fmt.Sprintf("; the writes cannot be counted: %v", err)
		} else if writes.Writes+writes.Deletions == 0 { // only heartbeats and PINGs
			m.LostBytes, m.Lost = 0, writes
		} else {
			m.LostBytes, m.Lost = lost.to-lost.from, writes
		}
	}
	return m
}

func (r *reconciler) commitLoss(ctx context.Context, m topology.ForkMeasured) error {
	if r.c.store.State().Admit(topology.Command{Body: m}) != nil { // older nodes cannot decode the write count
		m.Note, m.Lost = m.Lost.String()+"; "+m.Note, nil
	}
	return r.commit(ctx, m)
}

// lostBytes returns the number of replication stream bytes that exist only on the former master, or -1 if unknown, and an
// explanation.
func (old formerMaster) lostBytes() (int64, string) {
	f, now := old.fork, old.now
	least := ""
	if f.Seen > f.Offset {
		least = fmt.Sprintf("; its last known offset was %d, so at least %d bytes are missing", f.Seen, f.Seen-f.Offset)
	}
	switch {
	case now.ReplID == f.ReplID && (now.RunID == f.RunID || now.Role == redis.RoleMaster):
		return max(0, now.Offset-f.Offset), fmt.Sprintf("%s was at offset %d, the new master at %d", f.Addr, now.Offset, f.Offset)
	case now.ReplID2 == f.ReplID:
		// The server restarted from a snapshot at this offset, and may have acknowledged more.
		return -1,
			fmt.Sprintf("%s restarted from data saved at offset %d, the new master was at %d%s", f.Addr, now.Offset2, f.Offset, least)
	}
	return -1, fmt.Sprintf("%s restarted without its replication offset%s", f.Addr, least)
}

// restoreMaster restores the master role of a group's master.
func (r *reconciler) restoreMaster(ctx context.Context, a action) error {
	ctx, cancel := context.WithTimeout(ctx, 2*r.c.cfg.StepTimeout)
	defer cancel()
	s, c, err := r.open(ctx, a)
	if err != nil {
		return err
	}
	defer c.Close()
	g := s.Groups[r.group]
	if err := (roleChange{epoch: g.Epoch}).run(ctx, c); err != nil {
		return err
	}
	_, _ = c.Do(ctx, "CONFIG", "REWRITE")
	r.renewGuard()
	r.noteOnce(ctx, a.addr, slog.LevelWarn, fmt.Sprintf("server %s is the master again: %s", a.addr, a.reason))
	r.c.cfg.Watcher.Look(a.addr)
	return nil
}

// isForeignEpoch reports whether an epoch read from a server was set by another cluster. This cluster commits a promotion before it
// writes the key, so once Confirm has returned, the state includes every epoch that this cluster could have written.
func (r *reconciler) isForeignEpoch(ctx context.Context, epoch uint64) bool {
	return r.c.store.Confirm(ctx) == nil && epoch > r.c.store.State().Epoch
}

// isTampered reports whether a script wrote the epoch in a server's group key. Every promotion changes the replication ID, so another
// cluster cannot have promoted a server that still has a recorded ID, or that has been isolated since it started. Before the group's
// first promotion, the key can only have come with imported data.
func (r *reconciler) isTampered(ctx context.Context, c *resp.Client, epoch uint64) bool {
	now, err := redis.AskReplication(ctx, c)
	if err != nil || r.c.store.Confirm(ctx) != nil {
		return false
	}
	g := r.c.store.State().Groups[r.group]
	recorded := slices.ContainsFunc(g.Servers, func(v topology.Server) bool { return v.ReplID == now.ReplID })
	return g.Promoted != 0 && epoch > g.Epoch && (recorded || now.Role == redis.RoleReplica && now.NeverUp)
}
