package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"codis/migrate/mover"
	"codis/raftstore/topology"
)

const (
	// cuts is how often a batch is cut before it begins again.
	cuts = 10
	// anew is how many more bytes the first cutover may copy. It doubles with each attempt.
	anew = 1 << 20
)

// change makes the target serve the slots. Requests pause during the cutover. On a timeout they resume on the source, and it
// is tried again.
func (b *batch) change(ctx context.Context) error {
	for try := 1; ; try++ {
		if err := b.allow(ctx, 0, 0); err != nil {
			return err
		}
		if err := b.mover.CatchUp(ctx); err != nil {
			return err
		}
		// If nodes are silent already, the wait for the end of their leases is here.
		if _, err := b.c.barrier(ctx, b.c.store.State()); err != nil {
			return err
		}
		if err := b.mover.Prepare(ctx); err != nil {
			return err
		}
		b.mover.Allow(anew << (try - 1))
		began := time.Now()
		held, err := b.c.propose(ctx, topology.SlotsCut{Job: b.job, Epoch: b.epoch})
		if err != nil && b.c.store.State().Jobs[b.job].State == topology.JobPaused {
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
		if !errors.Is(err, mover.ErrLater) || try == cuts {
			return err
		}
		b.c.log.Warn("cutover timed out; requests resume on the source", "job", b.job, "epoch", b.epoch, "error", err)
		b.c.progressOf(b.job).say(b.taskKey, err.Error())
		if err := sleep(ctx, time.Duration(try)*b.c.cfg.Backoff); err != nil {
			return err
		}
	}
}

// cutoverTimeout bounds the pause, so that it ends before clients get -TRYAGAIN.
func (b *batch) cutoverTimeout() time.Duration {
	return b.c.store.State().Settings.Duration("hold-deadline") * 3 / 4
}

// pause runs end, and resumes requests on the source if that fails or is not done by the deadline (SAFETY M7). It does not
// interrupt the mover, whose connections could not be redialed (SAFETY M2), but waits for it after requests have resumed.
func (b *batch) pause(ctx context.Context, held uint64, until time.Time) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		err = b.end(ctx, held, until)
	}()
	select {
	case <-done:
		if !errors.Is(err, mover.ErrLater) {
			return err // a failure releases the batch, which resumes requests, too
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

// end copies what is left while clients wait. held is the entry since which they do.
func (b *batch) end(ctx context.Context, held uint64, until time.Time) error {
	began := time.Now()
	var caught error
	var both sync.WaitGroup
	both.Go(func() { caught = b.mover.Hurry(ctx) })
	limit, cancel := context.WithDeadline(ctx, until)
	silent, err := b.c.store.Barrier(limit, held)
	cancel()
	both.Wait()
	switch {
	case caught != nil:
		return caught
	case err != nil && ctx.Err() == nil:
		return fmt.Errorf("%w: wait for all nodes: %w", mover.ErrLater, err)
	case err != nil:
		return context.Cause(ctx)
	}
	// What silent nodes have sent must not run any more: a write at the source, or a FLUSHALL at the target.
	for _, group := range []int{b.from, b.to} {
		if err := b.c.hangUp(ctx, group, silent); err != nil {
			return err
		}
	}
	b.barrier = time.Since(began)
	if err := b.mover.Finish(ctx, until); err != nil {
		return err
	}
	b.last = time.Since(began) - b.barrier
	if givesEvents(b.c.store.State()) && time.Now().Before(until) {
		b.mover.Announce(ctx, b.epoch)
	}
	return nil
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
	_, err := b.c.propose(ctx, cutover)
	return stale(err)
}
