package migrate

import (
	"context"
	"fmt"

	"codis/migrate/failover"
	"codis/migrate/fence"
	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/migrate/tasks"
	"codis/raftstore/topology"
)

// cleanUp deletes a batch's keys from the group that does not serve its slots: either the source's keys, if a leader was deposed
// after the switch, or the copies of an abandoned migration. Clients cannot reach these keys, and the job keeps the slots until
// they are deleted.
func (r *run) cleanUp(ctx context.Context, t task) error {
	if err := r.awaitStandby(ctx, t, t.epoch); err != nil {
		return err
	}
	s := r.c.store.State()
	j := s.Jobs[t.job]
	b, ok := j.Batch(t.epoch)
	if !ok {
		return tasks.ErrStale
	}
	other := t.from
	if !s.Switched(j, b) {
		other = t.to
	}
	name, release := r.newName()
	defer release()
	conns := map[int]*pipeline.Conn{}
	for _, group := range []int{t.from, t.to} {
		c, err := r.connectAsOwner(ctx, s, group, name)
		if err != nil && group != other && group == t.from {
			continue // optional: the source keeps the slots, and has reserved keys only after a legacy migration
		}
		if err != nil {
			return err
		}
		defer c.Close()
		conns[group] = c
	}
	if err := r.awaitAdoption(ctx); err != nil {
		return err
	}
	if err := r.confirm(ctx); err != nil {
		return err
	}
	// Delete the reserved keys last, because legacy (format 4) migrations need them to locate client keys.
	slots := slotsOf(t.moves)
	list := mover.Scan(matchOf(s, t))
	switch index := r.indexes.usedBy(t.epoch); {
	case j.Rule != "" && other == t.to:
		list = claimed(t.claimsKey())
	case j.Rule != "":
		list = r.ruleKeysIn(s, t.job, t.from, matchOf(s, t), t.to)
	case index != nil && conns[t.from] != nil && s.Groups[other].Promoted < t.epoch:
		list = index.Copies(&slots)
	}
	dropped, err := r.dropCopies(ctx, t, other, func() (int64, error) { return mover.Drop(ctx, conns[other], list) })
	if err != nil {
		return err
	}
	for _, c := range conns {
		if err := r.dropReserved(ctx, c, t); err != nil {
			return err
		}
	}
	if err := mover.Replicated(ctx, conns[other], len(r.inSyncReplicas(ctx, s, other)[other])); err != nil {
		return err
	}
	r.c.log.Info("deleted leftover copies of keys", "job", t.job, "epoch", t.epoch, "group", other, "keys", dropped)
	return r.cleaned(ctx, t, t.epoch, other, s.Groups[other].Promoted)
}

// dropCopies calls drop, unless the keys on the source may be the only ones left.
func (r *run) dropCopies(ctx context.Context, t task, group int, drop func() (int64, error)) (int64, error) {
	if group == t.to {
		return drop()
	}
	switch keep, err := r.keepsSource(ctx, t.to, t.epoch); {
	case err != nil:
		return 0, err
	case !keep:
		if err := r.markCutover(ctx, group); err != nil {
			return 0, err
		}
		return drop()
	}
	_, err := r.c.propose(ctx, topology.GroupNote{Group: t.from, Text: fmt.Sprintf(
		"the keys that job %d migrated to group %d were not deleted here, because that group may have lost them; CODIS.FSCK REPAIR RESCUE moves them again", t.job, t.to)})
	return 0, err
}

// markCutover writes the time of a switch to a group's journal, after the target has the keys and before the source deletes them. A
// rewind then finds them in the group that owned them at its time.
func (r *run) markCutover(ctx context.Context, group int) error {
	s := r.c.store.State()
	if !s.Journaled(group) {
		return nil
	}
	return redis.Mark(ctx, redis.TargetFor(s, group, s.Groups[group].Master), fence.EventCutover, s.Journal.LastChange())
}

// keepsSource reports whether a batch's target may have lost the migrated keys since the cutover. It returns an error
// while that cannot be decided.
func (r *run) keepsSource(ctx context.Context, target int, batch uint64) (bool, error) {
	verdict := failover.Assess(ctx, r.c.store.State(), target, failover.Step{Action: failover.StepDeleteMigrated, Since: batch}, nil)
	if verdict.Refusal != nil {
		return false, fmt.Errorf("group %d: %w", target, verdict.Refusal)
	}
	return verdict.Keep, nil
}

// connectAsOwner fences off former leaders on a group's master (see takeOver) and connects to it.
func (r *run) connectAsOwner(ctx context.Context, s *topology.State, group int, name string) (*pipeline.Conn, error) {
	if err := r.takeOver(ctx, s, group); err != nil {
		return nil, err
	}
	return pipeline.Dial(ctx, r.c.options(s, group, s.Groups[group].Master, name))
}

// dropReserved deletes a batch's reserved keys from a master: markers, claims and format 4 sets.
func (r *run) dropReserved(ctx context.Context, c *pipeline.Conn, t task) error {
	b, _ := r.c.store.State().Jobs[t.job].Batch(t.epoch)
	names := []string{"UNLINK", t.claimsKey()}
	for _, epoch := range []uint64{t.epoch, b.Was} {
		if epoch != 0 {
			names = append(names, fence.NamesOf(epoch, topology.Batch{Ranges: t.moves}.Slots())...)
		}
	}
	return c.EachDatabase(ctx, func(pipeline.Database) error {
		if _, err := c.One(ctx, names...); err != nil {
			return fmt.Errorf("remove reserved keys: %w", err)
		}
		return nil
	})
}
