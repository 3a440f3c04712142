package failover

import (
	"context"
	"fmt"
	"time"

	"codis/migrate/redis"
	"codis/migrate/tasks"
	"codis/raftstore/topology"
)

// check returns an error if the candidate cannot be promoted. It runs after the barrier, so no node is writing to the group.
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
		if err := t.catchUp(ctx); err != nil {
			return err
		}
		t.endStream(ctx)
	}
	return nil
}

// checkChoice validates the candidate again, because offsets may have changed since it was chosen.
func (t *promoting) checkChoice(ctx context.Context) error {
	now := time.Now()
	down := now.Sub(time.UnixMilli(t.At)) + t.s.Settings.Duration("down-after")
	r := criteriaFor(t.s, t.g, t.run.c.cfg.Watcher.Snapshot(), outage{now, down})
	r.force = t.Force
	if t.Kind == topology.PromotionFailover && !t.Force && hasRestarted(t.run.c.cfg.Watcher.Snapshot()[t.From], t.from) {
		if v := t.run.gather(ctx, t.s, t.g).judge(); v.winner != t.To {
			return fmt.Errorf("%w: %s", tasks.ErrStale, v.why)
		}
		return nil
	}
	if t.Kind != topology.PromotionFailover {
		r.origin = nil // a switchover must be lossless
	}
	// The cause of the failover is not known here. If the master has restarted, the candidate may have started to synchronize with
	// it.
	r.midSync = t.Kind == topology.PromotionFailover
	if err := t.before.checkEligible(r); err != nil {
		return fmt.Errorf("server %s cannot be promoted: %w", t.To, err)
	}
	if t.Kind != topology.PromotionFailover || t.Force {
		return nil
	}
	best, _ := choose(t.g, t.run.queryMembers(ctx, t.s, t.g), r)
	if best.addr != "" && best.addr != t.To && best.commonOffset(r) > t.before.commonOffset(r) {
		return fmt.Errorf("%w: %s is ahead of %s", tasks.ErrStale, best.addr, t.To)
	}
	return nil
}

// pauseFor is the duration of the CLIENT PAUSE WRITE on the old master of a switchover. Nodes have stopped writing by then, but
// external clients and key expiry have not.
const pauseFor = 2 * time.Second

// catchUp waits until the candidate has reached the old master's current offset, which covers every write made before the pause.
// The stream may keep growing with PINGs and expiries. The wait is limited to half of StepTimeout, 1 s by default, because paused
// clients time out after hold-deadline, 2 s by default.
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
	t.paused = err == nil // requires Redis 6.2
	master, err := redis.Ask(ctx, t.old)
	if err != nil {
		return err
	}
	if master.Role != redis.RoleMaster {
		return fmt.Errorf("server %s: it is no longer a master", t.From)
	}
	if !t.before.sharesStream(master.ReplID) {
		return fmt.Errorf("server %s does not share the replication ID of %s", t.To, t.From)
	}
	if err := checkClocksOf(memberFrom(master, nil), t.before, t.run.c.cfg.Watcher.Snapshot()[t.From]); err != nil {
		return fmt.Errorf("server %s cannot be promoted: %w", t.To, err)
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

// endStream disconnects the replicas of an old master at another site, and waits until the candidate has noticed. A master without
// replicas sends no PING. Across a slow link, one would often be sent before the old master is demoted, and every server that
// received it would need a full synchronization. A failure risks only that. After an abort, keepGuard readmits the replicas.
func (t *promoting) endStream(ctx context.Context) {
	gd := t.run.guardOf(t.s, t.g)
	if !t.g.Remote(t.To) || !gd.installed || gd.refused != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, t.run.c.cfg.StepTimeout/2)
	defer cancel()
	if t.run.withdraw(ctx, t.old, gd, []string{"CLIENT", "KILL", "TYPE", "replica"}) != nil {
		return
	}
	for end := time.Now().Add(linkPoll); time.Now().Before(end); time.Sleep(2 * time.Millisecond) { // poll, because Redis sends no notification
		if now, err := redis.Ask(ctx, t.candidate); err != nil || !now.LinkUp {
			return
		}
	}
}
