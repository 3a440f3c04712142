package failover

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"codis/migrate/fence"
	"codis/migrate/redis"
	"codis/migrate/tasks"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// check returns why the candidate can't be promoted. No node writes to the group at
// this point.
func (t *promoting) check(ctx context.Context) error {
	if t.Kind == topology.PromotionReplace {
		if t.before.Role != redis.RoleMaster && t.To != t.From {
			return fmt.Errorf("server %s: it is a replica of %s; use CODIS.GROUP PROMOTE for replicas", t.To, t.before.MasterAddr)
		}
		return nil
	}
	if err := t.checkChoice(ctx); err != nil {
		return err
	}
	if !t.Force {
		if err := t.run.checkFencesOn(ctx, t.candidate, t.s, t.g.ID); err != nil {
			return err
		}
	}
	if t.Kind == topology.PromotionSwitchover {
		t.durations.done("check")
		return t.catchUp(ctx)
	}
	return nil
}

// checkChoice checks the candidate once more: by now others may have more, or the
// candidate less.
func (t *promoting) checkChoice(ctx context.Context) error {
	now := time.Now()
	silence := now.Sub(time.UnixMilli(t.At)) + t.s.Settings.Duration("down-after")
	r := ruleOf(t.s, t.g, t.run.c.cfg.Watcher.Snapshot(), since{now, silence})
	r.force = t.Force
	if t.Kind == topology.PromotionFailover && !t.Force && hasRestarted(t.run.c.cfg.Watcher.Snapshot()[t.From], t.from) {
		if v := t.run.gather(ctx, t.s, t.g).judge(); v.winner != t.To {
			return fmt.Errorf("%w: %s", tasks.ErrStale, v.why)
		}
		return nil
	}
	if t.Kind != topology.PromotionFailover {
		r.origin = nil // nothing may be lost
	}
	// Why the promotion was begun is not known here. If the master has restarted, the
	// candidate may be about to follow it.
	r.midSync = t.Kind == topology.PromotionFailover
	if err := t.before.fit(r); err != nil {
		return fmt.Errorf("server %s cannot be promoted: %w", t.To, err)
	}
	if t.Kind != topology.PromotionFailover || t.Force {
		return nil
	}
	best, _ := choose(t.g, t.run.askMembers(ctx, t.s, t.g), r)
	if best.addr != "" && best.addr != t.To && best.common(r) > t.before.common(r) {
		return fmt.Errorf("%w: %s is ahead of %s", tasks.ErrStale, best.addr, t.To)
	}
	return nil
}

// pauseFor is how long the old master of a switchover lets writes wait. Nodes send
// none, but others may, and keys that expire are writes, too. The pause ends by
// itself.
const pauseFor = 2 * time.Second

// catchUp waits until the candidate has everything that the old master has. The old
// master's stream may go on while nobody writes (PING, expiry). But what was written
// before the hold is below the offset that it has now. It waits for no longer than half
// of StepTimeout, 1 s by default: clients wait as well, and give up after hold-deadline,
// 2 s by default.
func (t *promoting) catchUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, t.run.c.cfg.StepTimeout/2)
	defer cancel()
	var err error
	if t.old, t.early = t.early, nil; t.old == nil {
		if t.old, err = redis.Dial(ctx, t.target(t.From)); err != nil {
			return err
		}
	}
	_, err = t.old.Do(ctx, "CLIENT", "PAUSE", fmt.Sprint(pauseFor.Milliseconds()), "WRITE")
	t.paused = err == nil // Redis has this from 6.2 on
	master, err := redis.Ask(ctx, t.old)
	if err != nil {
		return err
	}
	if master.Role != redis.RoleMaster {
		return fmt.Errorf("server %s: it is no longer a master", t.From)
	}
	if !t.before.shares(master.ReplID) {
		return fmt.Errorf("server %s does not share the replication ID of %s", t.To, t.From)
	}
	poll := time.NewTicker(2 * time.Millisecond)
	defer poll.Stop()
	for {
		now, err := redis.Ask(ctx, t.candidate)
		switch {
		case err != nil:
			return err
		case now.Rejected > 0, lacksKeys(now, master):
			return fmt.Errorf("server %s cannot be promoted: %w", t.To, errDiverged)
		case now.Role == redis.RoleReplica && now.ReplID == master.ReplID && now.Offset >= master.Offset:
			t.before.Replication = now.Replication
			return nil
		}
		select {
		case <-poll.C:
		case <-ctx.Done():
			return fmt.Errorf("server %s is %d bytes behind and is not catching up: %w", t.To, master.Offset-now.Offset, context.Cause(ctx))
		}
	}
}

// databasesUsed is how many databases the first release used, which made the fences.
const databasesUsed = 16

// checkFences returns an error if a server lacks a fence or a moved set of the
// batches under way (SAFETY F6). When these were made, all replicas were waited for.
// So a replica without them is older than the last thing that it must know. After
// its promotion, fences would be missing that requests under way rely on.
func checkFences(ctx context.Context, c *resp.Client, s *topology.State, group int) error {
	for id, j := range s.Jobs {
		for _, b := range j.Batches {
			from, to := b.Pair()
			if b.Phase != topology.BatchMigrating || from != group && to != group {
				continue
			}
			check := fencesThere
			if to == group {
				check = movedThere
			}
			if err := check(ctx, c, b); err != nil {
				return fmt.Errorf("batch %d of job %d: %w", b.Epoch, id, err)
			}
		}
	}
	return nil
}

// fencesThere looks for X(epoch) in every database that nodes use.
func fencesThere(ctx context.Context, c *resp.Client, b topology.Batch) error {
	get := []string{"GET", string(fence.AppendFenceKey(nil, b.Epoch))}
	return eachDatabase(ctx, c, get, func(db int, r resp.Reply) error {
		if r.Text() != strconv.FormatUint(b.Epoch, 10) {
			return fmt.Errorf("the fence in database %d is missing", db)
		}
		return nil
	})
}

// movedThere looks for M(slot, epoch). These sets are always made in database 0, and
// in each other database that will get keys. If a database has one of them, it must
// have all.
func movedThere(ctx context.Context, c *resp.Client, b topology.Batch) error {
	exists := []string{"EXISTS"}
	for _, slot := range b.Slots() {
		exists = append(exists, string(fence.AppendMovedKey(nil, slot, b.Epoch)))
	}
	return eachDatabase(ctx, c, exists, func(db int, r resp.Reply) error {
		if missing := len(b.Slots()) - int(r.Int); missing > 0 && (r.Int > 0 || db == 0) {
			return fmt.Errorf("%d sets of migrated keys in database %d are missing", missing, db)
		}
		return nil
	})
}

// eachDatabase sends the same command in every database that the server has, and
// selects the first one again at the end.
func eachDatabase(ctx context.Context, c *resp.Client, command []string, look func(db int, r resp.Reply) error) error {
	cmds := make([][]string, 0, 2*databasesUsed+1)
	for db := range databasesUsed {
		cmds = append(cmds, []string{"SELECT", strconv.Itoa(db)}, command)
	}
	replies, err := c.Pipeline(ctx, append(cmds, []string{"SELECT", "0"})...)
	if err != nil {
		return redis.Explain(c.Addr(), err)
	}
	for db := range databasesUsed {
		if replies[2*db].Err() != nil {
			break // it has no more
		}
		r := replies[2*db+1]
		if err := r.Err(); err != nil {
			return redis.Explain(c.Addr(), err)
		}
		if err := look(db, r); err != nil {
			return err
		}
	}
	return nil
}
