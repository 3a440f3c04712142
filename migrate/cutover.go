package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"codis/migrate/fence"
	"codis/migrate/mover"
	"codis/raftstore/period"
	"codis/raftstore/topology"
)

const (
	// maxCutovers is the number of cutover attempts before a batch is restarted.
	maxCutovers = 10
	// firstAllowance is the number of bytes that the first cutover attempt may copy beyond its budget. The allowance doubles with
	// each attempt.
	firstAllowance = 1 << 20
	// otherCutover is how long a batch waits if the job of another rule has paused its slots.
	otherCutover = 10 * time.Millisecond
)

// cutOver switches the slots to the target, pausing their requests meanwhile. After a timeout, requests resume on the source and
// the cutover is retried.
func (b *batch) cutOver(ctx context.Context) error {
	for try := 1; ; try++ {
		if err := b.throttle(ctx, 0, 0); err != nil {
			return err
		}
		if err := b.mover.CatchUp(ctx); err != nil {
			return err
		}
		// Wait out the leases of unreachable nodes now, before any request is paused.
		if _, err := b.c.barrier(ctx, b.c.store.State()); err != nil {
			return err
		}
		if b.disksTooSlow() && period.Sleep(ctx, b.c.cfg.Backoff) == nil {
			try--
			continue
		}
		if err := b.mover.Prepare(ctx); err != nil {
			return err
		}
		b.mover.Allow(firstAllowance << (try - 1))
		began := time.Now()
		held, err := b.c.propose(ctx, topology.SlotsCut{Job: b.job, Epoch: b.epoch})
		if err != nil && b.c.store.State().Jobs[b.job].State == topology.JobPaused {
			continue
		}
		if errors.Is(err, &topology.Error{Code: topology.CodeBusy}) && period.Sleep(ctx, otherCutover) == nil {
			try--
			continue
		}
		if err != nil {
			return stale(err)
		}
		err = b.pause(ctx, held, began.Add(b.cutoverTimeout()))
		if err == nil {
			if err := b.commit(ctx); err != nil {
				return err
			}
			b.c.log.Info("cutover completed", "job", b.job, "epoch", b.epoch, "held", time.Since(began).Round(time.Microsecond),
				"nodes", b.barrier.Round(time.Microsecond), "keys", b.last.Round(time.Microsecond))
			return nil
		}
		if !errors.Is(err, mover.ErrLater) || try == maxCutovers {
			return err
		}
		b.c.log.Warn("cutover timed out; requests resume on the source", "job", b.job, "epoch", b.epoch, "error", err)
		b.c.progressOf(b.job).setReason(b.taskKey, err.Error())
		if err := period.Sleep(ctx, time.Duration(try)*b.c.cfg.Backoff); err != nil {
			return err
		}
	}
}

// disksTooSlow reports whether the nodes store changes too slowly to end a pause in time, and if so records that as the job's reason.
func (b *batch) disksTooSlow() bool {
	if b.c.cfg.ChangeDelay == nil || b.c.cfg.ChangeDelay() <= b.cutoverTimeout() {
		return false
	}
	b.c.progressOf(b.job).setReason(b.taskKey, "the cutover is waiting because the nodes store changes too slowly; check their disks, or raise hold-deadline")
	return true
}

// cutoverTimeout returns the maximum pause, which ends before clients would get -TRYAGAIN.
func (b *batch) cutoverTimeout() time.Duration {
	return b.c.store.State().Settings.Duration("hold-deadline") * 3 / 4
}

// pause runs copyRemaining, and resumes requests on the source if that fails or misses the deadline (SAFETY M7). It does not
// interrupt the mover, whose connections could not be redialed (SAFETY M2), but waits for it after requests have resumed.
func (b *batch) pause(ctx context.Context, held uint64, until time.Time) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		err = b.copyRemaining(ctx, held, until)
	}()
	select {
	case <-done:
		if !errors.Is(err, mover.ErrLater) {
			return err // any other failure releases the batch, which also resumes requests
		}
	case <-time.After(time.Until(until)):
	}
	if _, failed := b.c.propose(ctx, topology.SlotsResume{Job: b.job, Epoch: b.epoch}); failed != nil {
		cancel()
		<-done
		return stale(failed)
	}
	<-done
	return cmp.Or(err, fmt.Errorf("%w: a server of group %d or %d did not reply in time", mover.ErrLater, b.from, b.to))
}

// copyRemaining copies the last keys while requests are paused. held is the epoch at which the pause began.
func (b *batch) copyRemaining(ctx context.Context, held uint64, until time.Time) error {
	began := time.Now()
	var hurryErr error
	var both sync.WaitGroup
	both.Go(func() { hurryErr = b.mover.Hurry(ctx) })
	limit, cancel := context.WithDeadline(ctx, until)
	unreachable, err := b.c.store.Barrier(limit, held)
	cancel()
	both.Wait()
	switch {
	case hurryErr != nil:
		return hurryErr
	case err != nil && ctx.Err() == nil:
		return fmt.Errorf("%w: wait for all nodes: %w", mover.ErrLater, err)
	case err != nil:
		return context.Cause(ctx)
	}
	// Requests from unreachable nodes, such as a write on the source or a FLUSHALL on the target, must not execute later.
	for _, group := range []int{b.from, b.to} {
		if err := b.c.disconnect(ctx, group, unreachable); err != nil {
			return err
		}
	}
	b.barrier = time.Since(began)
	if err := b.mover.Finish(ctx, until); err != nil {
		return err
	}
	if err := b.markTarget(ctx); err != nil {
		return err
	}
	b.last = time.Since(began) - b.barrier
	if eventsEnabled(b.c.store.State()) && time.Now().Before(until) {
		b.mover.Announce(ctx, b.epoch)
	}
	return nil
}

// markTarget writes a rule job's cutover marker to the target before the slot table switches. The switch is then recorded with the
// marker's time. A transaction after the switch can combine keys that were in different groups before, so it must follow the marker, or
// a rewind to an earlier time would restore only a part of it (SAFETY C7).
func (b *batch) markTarget(ctx context.Context) error {
	if b.claims == nil || !b.c.store.State().Journaled(b.to) {
		return nil
	}
	defer b.claims.lock()()
	b.marked = time.Now().UnixMilli()
	_, err := b.claims.target.One(ctx, fence.Marker(fence.EventCutover, b.marked)...)
	return err
}

// commit switches the slots to the target.
func (b *batch) commit(ctx context.Context) error {
	if err := durable(b.c.store.State(), b.to, b.replicas); err != nil {
		return err
	}
	cutover := topology.SlotsSwitch{Job: b.job, Epoch: b.epoch}
	if b.c.store.State().Format >= 6 {
		cutover.Target = b.mover.Replicated()
	}
	_, err := b.c.proposeAt(ctx, cmp.Or(b.marked, time.Now().UnixMilli()), cutover)
	return stale(err)
}
