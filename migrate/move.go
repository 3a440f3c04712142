package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"codis/migrate/fence"
	"codis/migrate/mover"
	"codis/migrate/redis"
	"codis/migrate/stream"
	"codis/migrate/tasks"
	"codis/raftstore/topology"
)

// batch is a batch of slots on its way: copied, cut, switched, and deleted at the source.
type batch struct {
	*run
	task
	epoch  uint64
	slots  [topology.SlotCount]bool
	mover  *mover.Mover
	only   mover.Filter
	claims *claims // only in a rule job
	// replicas are the target's replicas that the cutover waits for.
	replicas []string
	// setback is why the attempt before this one has failed, "" once this one has copied more keys than that.
	setback string
	// barrier and last are how long the last cut has waited for all nodes, and for the last keys.
	barrier, last time.Duration
}

// move takes some slots from one group to the other. If anything fails before the switch, they stay where they are, and
// their copies are dropped.
func (r *run) move(ctx context.Context, t task) error {
	s := r.c.store.State()
	unfollowed, err := r.prepare(ctx, s, &t)
	if err != nil {
		r.reach(t, 0)
		return err
	}
	b := &batch{run: r, task: t, slots: slotsOf(t.moves), setback: r.c.progressOf(t.job).reasonOf(t.taskKey)}
	if b.epoch, err = r.c.propose(ctx, topology.SlotsCopy{Job: t.job, Moves: t.moves}); err != nil {
		return stale(err)
	}
	if err = b.carry(ctx, s, unfollowed); b.claims == nil {
		r.learn(t, err)
	}
	if err != nil {
		r.reach(t, b.epoch)
		if ctx.Err() == nil { // it is refused if the slots have been switched
			_, _ = r.c.propose(ctx, topology.SlotsRelease{Job: t.job, Epoch: b.epoch})
		}
		return err
	}
	if rule := s.Jobs[t.job].Rule; rule != "" {
		r.c.log.Info("keys of a co-location rule migrated", "job", t.job, "epoch", b.epoch, "rule", rule, "from", t.from, "to", t.to)
	} else {
		r.c.log.Info("slots migrated", "job", t.job, "epoch", b.epoch, "slots", countOf(t.moves), "from", t.from, "to", t.to)
	}
	return r.cleaned(ctx, t, b.epoch, t.from, s.Groups[t.from].Promoted)
}

// errReplaced is returned when keys were deleted at a master that has a successor by now, or is about to get one.
var errReplaced = errors.New("its master has changed, and the new one may still have the copies")

// cleaned ends a batch whose keys were deleted at a group's master, the one since a promotion. That may finish the job, which then
// keeps its last reason.
func (r *run) cleaned(ctx context.Context, t task, epoch uint64, group int, since uint64) error {
	if s := r.c.store.State(); s.Groups[group].Promoted != since || promoting(s, group) {
		return fmt.Errorf("delete copies in group %d: %w", group, errReplaced)
	}
	if err := r.tell(ctx, t.job, r.c.progressOf(t.job).whyBut(t.taskKey)); err != nil {
		return err
	}
	_, err := r.c.propose(ctx, topology.SlotsCleaned{Job: t.job, Epoch: epoch})
	return stale(err)
}

// carry copies the batch, switches it, and deletes what is left at the source.
func (b *batch) carry(ctx context.Context, s *topology.State, unfollowed bool) (err error) {
	masters := [2]uint64{s.Groups[b.from].Promoted, s.Groups[b.to].Promoted} // one may lose its place and get it back
	before, stop := b.while(ctx, func(s *topology.State) bool {
		j := s.Jobs[b.job]
		_, there := j.Batch(b.epoch)
		return there && j.State != topology.JobCancelling && !promoting(s, b.from, b.to) &&
			masters == [2]uint64{s.Groups[b.from].Promoted, s.Groups[b.to].Promoted}
	})
	defer stop()
	name, ended := b.newName()
	defer ended()
	if s.Jobs[b.job].Rule != "" {
		if b.claims, err = b.openClaims(before, s, name); err != nil {
			return err
		}
		defer b.claims.close()
	}
	if err := b.open(before, s, name, unfollowed); err != nil {
		return err
	}
	defer b.mover.Close()
	if err = b.mover.Run(before); err == nil {
		err = b.change(before)
	}
	if err != nil {
		if b.claims != nil {
			_, _ = b.c.propose(ctx, topology.SlotsRelease{Job: b.job, Epoch: b.epoch}) // paused clients must not wait for settle
			b.claims.settle(ctx)
		}
		return err
	}
	b.c.progressOf(b.job).postponed.remove(&b.slots)
	if c := b.claims; c != nil {
		c.mu.Lock()
		err := b.dropReserved(ctx, c.target, b.task)
		if c.mu.Unlock(); err != nil {
			return err
		}
	}
	if err := b.adopted(ctx); err != nil {
		return err
	}
	if keep, err := b.keepsSource(ctx, b.to, b.epoch); keep || err != nil {
		return cmp.Or(err, tasks.ErrStale) // cleanUp takes over
	}
	if b.mover.Followers() < len(s.Groups[b.from].Servers)-1 { // a replica that has reconnected needs the deletions, too
		b.mover.SetFollowers(len(b.following(ctx, s, b.from)[b.from]))
	}
	return b.mover.Unlink(ctx) // also if the job is cancelled by now
}

// open takes both masters over and connects to them.
func (b *batch) open(ctx context.Context, s *topology.State, name string, unfollowed bool) (err error) {
	for _, group := range []int{b.from, b.to} {
		if err := b.takeOver(ctx, s, group); err != nil {
			return err
		}
	}
	cfg := mover.Config{
		From: b.c.options(s, b.from, s.Groups[b.from].Master, name), To: b.c.options(s, b.to, s.Groups[b.to].Master, name),
		Match: matchOf(s, b.task), Mark: string(fence.AppendFenceKey(nil, b.epoch)), Unfollowed: unfollowed, Only: b.only, Confirm: b.confirm, Limits: b.limits, Wait: b.allow,
		Placement: s.Placement(), Copied: b.count, Explain: func(reason string) { b.c.progressOf(b.job).say(b.taskKey, reason) },
	}
	cfg.MayEvict = func(policy string) bool { return mayEvict(b.c.store.State(), policy) }
	cfg.Events = func() bool { return givesEvents(b.c.store.State()) }
	if b.claims != nil {
		cfg.Claim, cfg.Flushed = b.claims.Claim, b.claims.Flushed
	} else if !unfollowed {
		index, err := b.index(ctx, s)
		if err != nil {
			return err
		}
		cfg.List = index.Keys(&b.slots)
	}
	following := b.following(ctx, s, b.from, b.to)
	cfg.Followers, b.replicas = len(following[b.from]), following[b.to]
	for _, addr := range b.replicas {
		cfg.Replicas = append(cfg.Replicas, b.c.options(s, b.to, addr, name))
	}
	for _, server := range s.Groups[b.to].Servers {
		if server.Addr != cfg.To.Addr && !slices.Contains(b.replicas, server.Addr) {
			cfg.Lagging = append(cfg.Lagging, b.c.options(s, b.to, server.Addr, name))
		}
	}
	b.mover, err = mover.Open(ctx, cfg)
	return err
}

// count counts keys that were copied.
func (b *batch) count(keys int, bytes int64) {
	progress := b.c.progressOf(b.job)
	progress.add(keys, bytes)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.copied[b.epoch] += keys
	if b.setback != "" && b.copied[b.epoch] > b.reached[b.taskKey] {
		progress.withdraw(b.taskKey, b.setback)
		b.setback = ""
	}
}

// reach records how many keys an attempt had copied when it failed; epoch is 0 if it had not begun to.
func (r *run) reach(t task, epoch uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.reached[t.taskKey] = r.copied[epoch]
}

// following returns the replicas of some groups that follow their masters, by group. Others can't be waited for.
func (r *run) following(ctx context.Context, s *topology.State, groups ...int) map[int][]string {
	var replicas []redis.Target
	var of []int
	for _, group := range groups {
		for _, server := range s.Groups[group].Servers {
			if server.Addr != s.Groups[group].Master {
				replicas, of = append(replicas, redis.TargetFor(s, group, server.Addr)), append(of, group)
			}
		}
	}
	addrs := map[int][]string{}
	for i, f := range redis.InspectAll(ctx, replicas) {
		group, err := of[i], f.Err
		if err == nil && f.Role == redis.RoleReplica && f.LinkUp {
			addrs[group] = append(addrs[group], replicas[i].Addr)
			continue
		}
		if err == nil {
			err = errors.New("it is not connected to its master")
		}
		r.c.log.Warn("a replica is not in sync; the migration continues without it", "group", group, "server", replicas[i].Addr, "error", err)
	}
	return addrs
}

// limits returns the settings that a mover goes by.
func (b *batch) limits() mover.Limits {
	state := b.c.store.State()
	s := state.Settings
	l := mover.Limits{Keys: s.Int("migrate-batch-keys"), Bytes: s.Bytes("migrate-batch-bytes"),
		Big: fence.Limits{Bytes: s.Bytes("migrate-big-bytes"), Elements: int64(s.Int("migrate-big-elements"))}}
	if keys, _ := rates(state, b.job); keys > 0 {
		l.Most = max(1, int(float64(keys)*burst.Seconds()))
	}
	return l
}

// allow waits while the job is paused, and for its limits.
func (b *batch) allow(ctx context.Context, keys int, bytes int64) error {
	for b.c.store.State().Jobs[b.job].State == topology.JobPaused {
		if err := sleep(ctx, limitLook); err != nil {
			return err
		}
	}
	return b.c.progressOf(b.job).limit.wait(ctx, b.c.store.State, b.job, keys, bytes)
}

// givesEvents says whether clients may hear of keys that are deleted.
func givesEvents(s *topology.State) bool { return s.Settings.Text("notify-keyspace-events") != "" }

// adopted waits until every node follows the table, if clients hear of deletions. By the table nodes know whether a key is
// gone, or has moved.
func (r *run) adopted(ctx context.Context) error {
	s := r.c.store.State()
	if !givesEvents(s) {
		return nil
	}
	_, err := r.c.barrier(ctx, s)
	return err
}

// barrier returns when all nodes work by a table, or have no lease any more: those it returns.
func (c *Controller) barrier(ctx context.Context, s *topology.State) (silent []topology.Node, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*s.Settings.Duration("lease")+time.Second) // enough for the end of a node's lease
	defer cancel()
	if silent, err = c.store.Barrier(ctx, s.Epoch); err != nil {
		return nil, fmt.Errorf("wait for all nodes: %w", err)
	}
	return silent, nil
}

// hangUp ends the connections of silent nodes, which have no lease any more, at a group's master.
func (c *Controller) hangUp(ctx context.Context, group int, silent []topology.Node) error {
	if len(silent) == 0 {
		return nil
	}
	ids := make([]string, len(silent))
	for i, node := range silent {
		ids[i] = node.ID
	}
	s := c.store.State()
	ended, err := redis.EndConnections(ctx, redis.TargetFor(s, group, s.Groups[group].Master), ids)
	if err != nil {
		return fmt.Errorf("group %d: %w", group, err)
	}
	c.log.Warn("closed connections of unreachable nodes", "group", group, "nodes", ids, "connections", ended)
	return nil
}

// follows says whether a group's master lets us follow its stream.
func (c *Controller) follows(ctx context.Context, s *topology.State, group int) error {
	f, err := stream.Open(ctx, c.options(s, group, s.Groups[group].Master, toolName), func(stream.Write) {})
	if err == nil {
		f.Close()
	}
	return err
}

// promoting says whether one of the groups is being given another master.
func promoting(s *topology.State, groups ...int) bool {
	for _, id := range groups {
		if s.Groups[id].Promotion != nil {
			return true
		}
	}
	return false
}

func slotsOf(moves []topology.SlotMove) (slots [topology.SlotCount]bool) {
	for _, i := range (topology.Batch{Ranges: moves}).Slots() {
		slots[i] = true
	}
	return slots
}

func countOf(moves []topology.SlotMove) int { return len(topology.Batch{Ranges: moves}.Slots()) }
