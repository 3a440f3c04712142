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

// order is one change of a server's role. Each server obeys only orders of the
// highest epoch (SAFETY F3). The group's key has that epoch. The key is watched from
// before it is read until the role changes.
type order struct {
	// epoch is that of the promotion, or of the group's last change.
	epoch uint64
	// follow is the server to follow; nil: be a master, and set the key.
	follow *redis.Target
	// standalone ends replication without setting the key.
	standalone bool
	// full forces a full resynchronization.
	full bool
	// confirm proves, after the key is watched, that this node still leads. Whoever
	// leads after that changes the key of the server that it promotes, so the
	// transaction fails. This is needed where data may be wiped.
	confirm func(context.Context) error
	// overrule is an epoch of another cluster that the key may have. A promotion
	// replaces it. 0 means none. See promoting.promote.
	overrule uint64
	// limit is the maxmemory that the server gets together with its role as the master, in bytes, 0 for none; nil leaves it as
	// it is.
	limit *int64
}

// errFenced is returned when a server has obeyed a later promotion, or has obeyed one
// while the order was under way. The order has not changed the server.
var errFenced = errors.New("fenced by a later promotion")

// errUnsent is returned when an order was given up before anything was sent that
// changes a role.
var errUnsent = errors.New("nothing was changed")

// fenced is the errFenced for a key with a higher epoch than the order's.
type fenced struct {
	addr         string
	there, order uint64
}

func (f *fenced) Error() string {
	return fmt.Sprintf("server %s: %v: epoch %d, not %d", f.addr, errFenced, f.there, f.order)
}

func (f *fenced) Unwrap() error { return errFenced }

// setKey is a script. KEYS has the group's key. ARGV has the epoch, and the epoch of
// another cluster that may be replaced. It sets the key if there is none, or one of
// an earlier promotion. This has to be a script, because a replica takes no write into a
// transaction, not even after REPLICAOF NO ONE. PERSIST comes first, because it is a
// write that a full server does not refuse, and once a script has written, none of
// its writes is refused.
const setKey = `redis.call('PERSIST',KEYS[1])
local e=redis.call('GET',KEYS[1])
if e and e~=ARGV[2] and tonumber(e)>=tonumber(ARGV[1]) then return {ok='KEPT'} end
return redis.call('SET',KEYS[1],ARGV[1])`

// run gives the order on a connection that nothing else uses meanwhile.
func (o order) run(ctx context.Context, c *resp.Client) error {
	return withoutMaster(ctx, c, func() error { return o.attempt(ctx, c) })
}

// withoutMaster calls do. A replica that has lost its master may refuse that (replica-serve-stale-data no). Then it has to
// answer for as long as do takes, and do is called again.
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

func (o order) attempt(ctx context.Context, c *resp.Client) error {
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

// watch watches the key, and returns an error if a later promotion has set it.
func (o order) watch(ctx context.Context, c *resp.Client) error {
	replies, err := c.Pipeline(ctx, []string{"WATCH", fence.GroupKey}, []string{"GET", fence.GroupKey})
	if err != nil {
		return redis.Explain(c.Addr(), err)
	}
	if err := replies[0].Err(); err != nil {
		return redis.Explain(c.Addr(), err)
	}
	if err := replies[1].Err(); err != nil {
		return redis.Explain(c.Addr(), err)
	}
	there, err := redis.ReadEpoch(replies[1])
	if err != nil {
		return redis.Explain(c.Addr(), err)
	}
	if there > o.epoch && there != o.overrule {
		return &fenced{addr: c.Addr(), there: there, order: o.epoch}
	}
	return nil
}

func (o order) commands() ([][]string, error) {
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
	if o.full { // a master takes a new replication ID, which no other server can continue
		return [][]string{{"MULTI"}, {"REPLICAOF", "NO", "ONE"}, {"REPLICAOF", host, port}, {"EXEC"}}, nil
	}
	return [][]string{{"MULTI"}, {"REPLICAOF", host, port}, {"EXEC"}}, nil
}

// outcome reads the replies of commands.
func (o order) outcome(addr string, replies []resp.Reply) error {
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
		// The server may refuse to set the key (min-replicas-to-write). Then it is set later, see care.
		needed = needed[:len(needed)-1]
	}
	for _, r := range needed {
		if err := r.Err(); err != nil {
			return redis.Explain(addr, err)
		}
	}
	return nil
}

// order makes a server a replica of its group's master, and keeps it so over a
// restart. login are the credentials for the master.
func (r *run) order(ctx context.Context, c *resp.Client, group int, master redis.Target, login topology.Credentials, epoch uint64) error {
	if err := setMasterAuth(ctx, c, login); err != nil && login != master.Auth {
		_ = setMasterAuth(ctx, c, master.Auth) // where CONFIG is forbidden, its file may have them
	}
	_ = setMasterTLS(ctx, c, master) // the same
	confirm := func(ctx context.Context) error {
		if err := r.c.store.Confirm(ctx); err != nil {
			return err
		}
		// A server that was detached meanwhile may be in another group by now.
		if g, ok := r.c.store.State().Groups[group]; !ok || g.Promotion != nil || g.Master != master.Addr || indexOf(g, c.Addr()) < 0 {
			return tasks.ErrStale
		}
		return nil
	}
	if err := r.send(ctx, c, order{epoch: epoch, follow: &master, confirm: confirm}); err != nil {
		return err
	}
	_, _ = c.Do(ctx, "CONFIG", "REWRITE") // persistRoles retries and reports a failure
	return nil
}

// send orders a server to replicate, even if it is out of memory and so takes no transaction.
func (r *run) send(ctx context.Context, c *resp.Client, o order) error {
	err := o.run(ctx, c)
	if se := (*resp.ServerError)(nil); errors.As(err, &se) && (se.Code == "OOM" || se.Code == "EXECABORT") {
		return r.orderFull(ctx, c, o)
	}
	return err
}

// orderFull gives an order to a server that is out of memory. It lifts the server's
// limit meanwhile.
func (r *run) orderFull(ctx context.Context, c *resp.Client, o order) error {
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

// open connects to the server of an action, and returns the current state with the
// connection. It returns tasks.ErrStale if the group has changed since the action was
// decided.
func (r *run) open(ctx context.Context, a action) (*topology.State, *resp.Client, error) {
	s := r.c.store.State()
	g, ok := s.Groups[a.group]
	if !ok || g.Epoch != a.epoch || g.Promotion != nil {
		return nil, nil, tasks.ErrStale
	}
	c, err := redis.Dial(ctx, redis.TargetFor(s, g.ID, a.addr))
	return s, c, err
}

// replaced is a former master, the fork where its history left the new one's, and
// what it says now.
type replaced struct {
	group int
	fork  topology.Fork
	now   redis.Facts
}

// measure counts what a former master has that no other server has.
func measure(ctx context.Context, t redis.Target, old replaced) *topology.ForkMeasured {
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

func (r *run) commitLoss(ctx context.Context, m topology.ForkMeasured) error {
	if r.c.store.State().Admit(topology.Command{Body: m}) != nil { // older nodes know no count
		m.Note, m.Lost = m.Lost.String()+"; "+m.Note, nil
	}
	if _, err := r.c.propose(ctx, topology.Command{Body: m}); err != nil {
		return stale(err)
	}
	return nil
}

// lostBytes returns how much of its replication stream a replaced master had that no
// other server has, in bytes, according to the server itself; -1: not known. It also
// returns how that was found out.
func (old replaced) lostBytes() (int64, string) {
	f, now := old.fork, old.now
	least := ""
	if f.Seen > f.Offset {
		least = fmt.Sprintf("; its last known offset was %d, so at least %d bytes are missing", f.Seen, f.Seen-f.Offset)
	}
	switch {
	case now.ReplID == f.ReplID && (now.RunID == f.RunID || now.Role == redis.RoleMaster):
		return max(0, now.Offset-f.Offset), fmt.Sprintf("%s was at offset %d, the new master at %d", f.Addr, now.Offset, f.Offset)
	case now.ReplID2 == f.ReplID:
		// It was restarted, and has found its data up to this offset on its disk. It may have acknowledged more.
		return -1,
			fmt.Sprintf("%s restarted from data saved at offset %d, the new master was at %d%s", f.Addr, now.Offset2, f.Offset, least)
	}
	return -1, fmt.Sprintf("%s restarted without its replication offset%s", f.Addr, least)
}

// putBackMaster makes the group's master a master again.
func (r *run) putBackMaster(ctx context.Context, a action) error {
	ctx, cancel := context.WithTimeout(ctx, 2*r.c.cfg.StepTimeout)
	defer cancel()
	s, c, err := r.open(ctx, a)
	if err != nil {
		return err
	}
	defer c.Close()
	g := s.Groups[a.group]
	if err := (order{epoch: g.Epoch}).run(ctx, c); err != nil {
		return err
	}
	_, _ = c.Do(ctx, "CONFIG", "REWRITE")
	r.renewGuard(g.ID)
	r.noteOnce(ctx, a.key(), slog.LevelWarn, fmt.Sprintf("server %s is the master again: %s", a.addr, a.reason))
	r.c.cfg.Watcher.Look(a.addr)
	return nil
}

// beyond says whether an epoch that was read at a server is one that this cluster
// had not reached then. A promotion of this cluster is in the log before its key is at a
// server. So it is also before the entry that confirms that this node leads, and has
// been applied with that entry.
func (r *run) beyond(ctx context.Context, epoch uint64) bool {
	return r.c.store.Confirm(ctx) == nil && epoch > r.c.store.State().Epoch
}
