package migrate

import (
	"context"
	"errors"
	"fmt"
	"time"

	"codis/migrate/fence"
	"codis/migrate/pipeline"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// In format 4, clients used the target from the start of a migration. Each key was fetched on demand and recorded in M, a
// set per slot on the target. This file completes the batches that were in progress during an upgrade, with their slots paused:
//
//	a key on the source that is not in M    is copied
//	a key in M                              is current on the target
//
// A cancelled batch was migrating back from the job's target. There, its M became L, the keys that clients may have modified.
// A key in L that no longer exists must also be deleted in the other group. A new M records the keys that have returned.

// errLost is returned when the record of migrated keys is missing.
var errLost = errors.New("the sets of migrated keys are missing (after a flush, restore or eviction)")

// format4Batch is an unfinished batch of the legacy migration protocol (state format 4).
type format4Batch struct {
	*batch
	b     topology.Batch
	other *pipeline.Conn // connection to the target
}

// finish copies the rest of a format 4 batch and switches its slots to the target. It can be retried after a failure.
func (r *run) finish(ctx context.Context, t task) error {
	s := r.c.store.State()
	b, ok := s.Jobs[t.job].Batch(t.epoch)
	if !ok {
		return nil
	}
	unreachable, err := r.c.barrier(ctx, s)
	if err != nil {
		return err
	}
	for _, group := range []int{t.from, t.to} {
		if err := r.c.disconnect(ctx, group, unreachable); err != nil {
			return err
		}
	}
	o := &format4Batch{batch: &batch{run: r, task: t, epoch: t.epoch, slots: slotsOf(t.moves)}, b: b}
	name, release := r.newName()
	defer release()
	if o.other, err = r.connectAsOwner(ctx, s, t.to, name); err != nil {
		return err
	}
	defer o.other.Close()
	o.only = o.unmoved
	if err := o.open(ctx, s, name, true); err != nil {
		return err
	}
	defer o.mover.Close()
	if err := o.mover.Finish(ctx, time.Time{}); err != nil {
		return err
	}
	if b.Was != 0 {
		if err := o.propagateDeletions(ctx, s, name); err != nil {
			return err
		}
	}
	if b.Phase == topology.BatchHolding {
		if _, err := r.c.propose(ctx, topology.SlotsMigrate{Job: t.job, Epoch: t.epoch, Seen: s.Epoch}); err != nil {
			return stale(err)
		}
	}
	_, err = r.c.propose(ctx, topology.SlotsDone{Job: t.job, Epoch: t.epoch})
	return stale(err)
}

// unmoved filters out the keys that have already migrated.
func (o *format4Batch) unmoved(ctx context.Context, db int, names [][]byte) ([][]byte, error) {
	if err := o.other.Select(ctx, db); err != nil {
		return nil, err
	}
	forced := o.b.Forced != 0
	if !forced && o.b.Phase == topology.BatchMigrating {
		if err := o.checkSets(ctx, db); err != nil {
			return nil, err
		}
	}
	for _, bulk := range names {
		name := pipeline.Text(bulk)
		if forced { // the operator has declared that every key on the target counts as migrated
			o.other.AddKey("EXISTS", name)
		} else {
			o.other.AddKey("SISMEMBER", fence.AppendMovedKey(nil, topology.SlotOf(name), o.epoch), string(name))
		}
	}
	replies, err := o.other.Do(ctx)
	if err != nil {
		return nil, err
	}
	kept := names[:0]
	for i, name := range names {
		r, err := o.other.Parse("look up migrated keys", replies[i])
		if err != nil {
			return nil, err
		}
		if r.Int == 0 {
			kept = append(kept, name)
		}
	}
	return kept, nil
}

// checkSets checks that the target has the set of every slot in a database.
func (o *format4Batch) checkSets(ctx context.Context, db int) error {
	slots := topology.Batch{Ranges: o.moves}.Slots()
	for _, slot := range slots {
		o.other.AddKey("EXISTS", fence.AppendMovedKey(nil, slot, o.epoch))
	}
	replies, err := o.other.Do(ctx)
	for _, reply := range replies {
		if n, ok := resp.Int(reply); !ok || n != 1 {
			return fmt.Errorf("%s, database %d: %w: run CODIS.JOB %d FORCE to continue; keys on the target take precedence, and deleted keys may reappear", o.other.Addr(), db, errLost, o.job)
		}
	}
	return err
}

// propagateDeletions deletes from the target of a cancelled batch the keys that clients have deleted on its source.
func (o *format4Batch) propagateDeletions(ctx context.Context, s *topology.State, name string) error {
	from, err := pipeline.Dial(ctx, o.c.options(s, o.from, s.Groups[o.from].Master, name))
	if err != nil {
		return err
	}
	defer from.Close()
	return from.EachDatabase(ctx, func(db pipeline.Database) error {
		if err := o.other.Select(ctx, db.Number); err != nil {
			return err
		}
		for _, slot := range (topology.Batch{Ranges: o.moves}).Slots() {
			for _, epoch := range []uint64{o.epoch, o.b.Was} { // the set of migrated keys has the old epoch until it is renamed
				if err := o.propagateSlot(ctx, from, slot, string(fence.AppendMovedKey(nil, slot, epoch))); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

// propagateSlot is propagateDeletions for the keys in one slot's set.
func (o *format4Batch) propagateSlot(ctx context.Context, from *pipeline.Conn, slot int, set string) error {
	return scanSet(ctx, from, set, 250, func(names [][]byte) error {
		for _, name := range names {
			from.AddKey("EXISTS", pipeline.Text(name))
			o.other.AddKey("SISMEMBER", fence.AppendMovedKey(nil, slot, o.epoch), string(pipeline.Text(name)))
		}
		present, err := from.Do(ctx)
		if err != nil {
			return err
		}
		arrived, err := o.other.Do(ctx)
		if err != nil {
			return err
		}
		gone := []string{"UNLINK"}
		for i, name := range names {
			if string(present[i]) == ":0\r\n" && string(arrived[i]) == ":0\r\n" && !fence.IsReserved(pipeline.Text(name)) {
				gone = append(gone, string(pipeline.Text(name)))
			}
		}
		if len(gone) > 1 {
			_, err = o.other.One(ctx, gone...)
		}
		return err
	})
}
