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
	"codis/raftstore/period"
	"codis/raftstore/topology"
)

// batch is a set of slots in migration. Its keys are copied, cut over, and then deleted on the source.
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
	// lastFailure is the reason why the previous attempt failed. It is cleared once this attempt has copied more keys.
	lastFailure string
	// barrier and last are the times that the latest cutover spent waiting for all nodes and copying the last keys.
	barrier, last time.Duration
	// marked is the time of the marker that the latest cutover of a rule job has written to the target, in Unix milliseconds.
	marked int64
}

// move migrates one batch of slots. If anything fails before the switch, the slots stay on the source and their copies are deleted.
func (r *run) move(ctx context.Context, t task) error {
	var s *topology.State
	var unfollowed bool
	err := r.untilPromoted(ctx, t, func(ctx context.Context) (err error) {
		s = r.c.store.State()
		unfollowed, err = r.prepare(ctx, s, &t)
		return err
	})
	if err != nil {
		r.recordAttempt(t, 0)
		return err
	}
	b := &batch{run: r, task: t, slots: slotsOf(t.moves), lastFailure: r.c.progressOf(t.job).reasonOf(t.taskKey)}
	if b.epoch, err = r.c.propose(ctx, topology.SlotsCopy{Job: t.job, Moves: t.moves}); err != nil {
		return stale(err)
	}
	if err = b.execute(ctx, s, unfollowed); b.claims == nil {
		r.adjustBatchSize(t, err)
	}
	if err != nil {
		r.recordAttempt(t, b.epoch)
		if ctx.Err() == nil { // the release is rejected if the slots have been switched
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

// errReplaced is returned when keys were deleted on a master that has been or is being replaced.
var errReplaced = errors.New("its master has changed, and the new one may still have the copies")

// cleaned completes a batch after its keys were deleted in a group. It fails if the group's promotion epoch no longer equals since.
// It reports progress first, because completing the batch may finish the job and freeze its Reason.
func (r *run) cleaned(ctx context.Context, t task, epoch uint64, group int, since uint64) error {
	if s := r.c.store.State(); s.Groups[group].Promoted != since || promoting(s, group) {
		return fmt.Errorf("delete copies in group %d: %w", group, errReplaced)
	}
	if err := r.reportNow(ctx, t.job, r.c.progressOf(t.job).whyExcept(t.taskKey)); err != nil {
		return err
	}
	_, err := r.c.propose(ctx, topology.SlotsCleaned{Job: t.job, Epoch: epoch})
	return stale(err)
}

// execute copies the batch, switches its slots, and deletes the keys on the source.
func (b *batch) execute(ctx context.Context, s *topology.State, unfollowed bool) (err error) {
	masters := [2]uint64{s.Groups[b.from].Promoted, s.Groups[b.to].Promoted} // epochs also detect a master that was demoted and promoted again
	before, stop := b.while(ctx, func(s *topology.State) bool {
		j := s.Jobs[b.job]
		_, present := j.Batch(b.epoch)
		return present && j.State != topology.JobCancelling && !promoting(s, b.from, b.to) &&
			masters == [2]uint64{s.Groups[b.from].Promoted, s.Groups[b.to].Promoted}
	})
	defer stop()
	if s.Jobs[b.job].Rule == "" {
		if !b.c.store.State().SameRules(s) { // an automatic rule was added while the batch was being prepared
			return tasks.ErrStale
		}
		before, stop = b.c.yield.interruptible(before)
		defer stop()
	}
	name, release := b.newName()
	defer release()
	if s.Jobs[b.job].Rule != "" {
		if b.claims, err = b.openClaims(before, s, name); err != nil {
			return err
		}
		defer func() {
			b.claims.close()
			for i, group := range b.claims.groups {
				b.noteQuarantined(ctx, group, b.claims.quarantined[i], conflicting)
			}
		}()
		if err := b.quarantineStale(before, s, name); err != nil {
			return err
		}
	}
	if err := b.open(before, s, name, unfollowed); err != nil {
		return err
	}
	defer b.mover.Close()
	if err = b.mover.Run(before); err == nil {
		err = b.cutOver(before)
	}
	if err != nil {
		if b.claims != nil {
			_, _ = b.c.propose(ctx, topology.SlotsRelease{Job: b.job, Epoch: b.epoch}) // resume paused clients before the slow claims cleanup
			b.claims.settle(ctx)
		}
		return err
	}
	b.c.progressOf(b.job).postponed.remove(&b.slots)
	_ = b.markCutover(ctx, b.to) // without it, a rewind relies on the server's clock
	if c := b.claims; c != nil {
		if now, _ := b.c.store.State().Jobs[b.job].Batch(b.epoch); now.Unconfirmed != nil {
			return tasks.ErrStale // a takeover may undo the switch, and then needs the claims; the cleanUp task finishes the batch
		}
		unlock := c.lock()
		err := b.dropReserved(ctx, c.target, b.task)
		if unlock(); err != nil {
			return err
		}
	}
	if err := b.awaitStandby(ctx, b.task, b.epoch); err != nil {
		return err
	}
	if err := b.awaitAdoption(ctx); err != nil {
		return err
	}
	if keep, err := b.keepsSource(ctx, b.to, b.epoch); keep || err != nil {
		return cmp.Or(err, tasks.ErrStale) // the cleanUp task finishes the batch
	}
	if b.mover.Followers() < len(s.Groups[b.from].Local().Servers)-1 { // a replica that has reconnected also needs the deletions
		b.mover.SetFollowers(len(b.inSyncReplicas(ctx, s, b.from)[b.from]))
	}
	if err := b.markCutover(ctx, b.from); err != nil {
		return err
	}
	return b.mover.Unlink(ctx) // even if the job has been cancelled since the switch
}

// open fences off former leaders on both masters and creates the mover.
func (b *batch) open(ctx context.Context, s *topology.State, name string, unfollowed bool) (err error) {
	for _, group := range []int{b.from, b.to} {
		if err := b.takeOver(ctx, s, group); err != nil {
			return err
		}
	}
	cfg := mover.Config{
		From: b.c.options(s, b.from, s.Groups[b.from].Master, name), To: b.c.options(s, b.to, s.Groups[b.to].Master, name),
		Match: matchOf(s, b.task), Mark: string(fence.AppendFenceKey(nil, b.epoch)), Unfollowed: unfollowed, Only: b.only, Confirm: b.confirm, Limits: b.limits, Wait: b.throttle,
		Standby: s.Sites.Standby != "", Placement: s.Placement(), Copied: b.count, Explain: func(reason string) { b.c.progressOf(b.job).setReason(b.taskKey, reason) },
	}
	cfg.MayEvict = func(policy string) bool { return mayEvict(b.c.store.State(), policy) }
	cfg.Events = func() bool { return eventsEnabled(b.c.store.State()) }
	if b.claims != nil {
		cfg.Claim, cfg.Flushed, cfg.SmallFits = b.claims.Claim, b.claims.Flushed, true
		cfg.List = b.ruleKeysIn(s, b.job, b.from, cfg.Match, b.to)
	} else if !unfollowed {
		index, err := b.index(ctx, s, b.job, b.from, b.epoch)
		if err != nil {
			return err
		}
		cfg.List = index.Keys(&b.slots)
	}
	following := b.inSyncReplicas(ctx, s, b.from, b.to)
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

// count records the progress of the copy.
func (b *batch) count(keys int, bytes int64) {
	progress := b.c.progressOf(b.job)
	progress.add(keys, bytes)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.copied[b.epoch] += keys
	if b.lastFailure != "" && b.copied[b.epoch] > b.reached[b.taskKey] {
		progress.withdraw(b.taskKey, b.lastFailure)
		b.lastFailure = ""
	}
}

// recordAttempt records the number of keys that a failed attempt had copied. epoch is 0 if copying had not started.
func (r *run) recordAttempt(t task, epoch uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.reached[t.taskKey] = r.copied[epoch]
}

// inSyncReplicas returns, by group, the local replicas that follow their masters. A migration does not wait for other replicas.
func (r *run) inSyncReplicas(ctx context.Context, s *topology.State, groups ...int) map[int][]string {
	var replicas []redis.Target
	var of []int
	for _, group := range groups {
		for _, server := range s.Groups[group].Local().Servers {
			if server.Addr != s.Groups[group].Master {
				replicas, of = append(replicas, redis.TargetFor(s, group, server.Addr)), append(of, group)
			}
		}
	}
	addrs := map[int][]string{}
	for i, f := range redis.InspectAll(ctx, replicas) {
		group, err := of[i], f.Err
		if err == nil && r.c.cfg.Stale != nil && r.c.cfg.Stale(replicas[i].Addr) {
			err = errors.New("it is further behind than replica-max-delay allows")
		}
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

// limits returns the mover's current settings.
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

// throttle blocks while the job is paused, and then until its rate limits permit the keys and bytes.
func (b *batch) throttle(ctx context.Context, keys int, bytes int64) error {
	for b.c.store.State().Jobs[b.job].State == topology.JobPaused {
		if err := period.Sleep(ctx, limitPoll); err != nil {
			return err
		}
	}
	return b.c.progressOf(b.job).limit.wait(ctx, b.c.store.State, b.job, keys, bytes)
}

// eventsEnabled reports whether clients may receive keyspace notifications.
func eventsEnabled(s *topology.State) bool { return s.Settings.Text("notify-keyspace-events") != "" }

// awaitAdoption waits until every node has adopted the current table, if keyspace notifications are enabled. Nodes need the table
// to distinguish a deleted key from a migrated one.
func (r *run) awaitAdoption(ctx context.Context) error {
	s := r.c.store.State()
	if !eventsEnabled(s) {
		return nil
	}
	_, err := r.c.barrier(ctx, s)
	return err
}

// barrier waits until every node has adopted s or lost its lease, and returns the nodes without a lease.
func (c *Controller) barrier(ctx context.Context, s *topology.State) (unreachable []topology.Node, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*s.Settings.Duration("lease")+time.Second) // long enough for a lease to expire
	defer cancel()
	if unreachable, err = c.store.Barrier(ctx, s.Epoch); err != nil {
		return nil, fmt.Errorf("wait for all nodes: %w", err)
	}
	return unreachable, nil
}

// disconnect kills the connections of nodes without a lease to a group's master.
func (c *Controller) disconnect(ctx context.Context, group int, unreachable []topology.Node) error {
	if len(unreachable) == 0 {
		return nil
	}
	ids := make([]string, len(unreachable))
	for i, node := range unreachable {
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

// checkStream returns an error unless the replication stream of a group's master can be read.
func (c *Controller) checkStream(ctx context.Context, s *topology.State, group int) error {
	f, err := stream.Open(ctx, c.options(s, group, s.Groups[group].Master, toolName), func(stream.Write) {})
	if err == nil {
		f.Close()
	}
	return err
}

// promoting reports whether one of the groups has a failover or switchover in progress.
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
