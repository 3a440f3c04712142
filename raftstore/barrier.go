package raftstore

import (
	"context"
	"fmt"
	"strings"
	"time"

	"codis/raftstore/lease"
	"codis/raftstore/topology"
)

func (ld *leadership) barrier(ctx context.Context, epoch uint64) (unreachable []topology.Node, err error) {
	leases := ld.leases.Load()
	if leases == nil {
		return nil, ErrNotLeader
	}
	unreachable, err = leases.barrier(ctx, epoch)
	if err != nil {
		return nil, fmt.Errorf("barrier of epoch %d: %w", epoch, err)
	}
	return unreachable, nil
}

func (b *leases) barrier(ctx context.Context, epoch uint64) ([]topology.Node, error) {
	began := b.leader.now()
	// The epoch must belong to this term or an earlier one; see lease.Ledger.
	if err := b.leader.waitEpoch(ctx, epoch); err != nil {
		if ctx.Err() != nil {
			err = fmt.Errorf("%w: the leader has only reached epoch %d: %w", ErrBarrier, b.leader.state().Epoch, b.timedOut(ctx, began))
		}
		return nil, err
	}
	if err := b.check(); err != nil {
		return nil, err
	}
	began = b.leader.now()
	for {
		changed := b.changed.next()
		v, now := b.decide(began, epoch)
		if v.Done {
			return v.Silent, nil
		}
		if err := b.wait(ctx, changed, v, instants{began, now}); err != nil {
			return nil, err
		}
	}
}

func (b *leases) decide(began int64, epoch uint64) (lease.Verdict, int64) {
	state := b.leader.state()
	below, times := b.leader.fsm.past.ServesBelow(state), lease.TimesOf(state)
	b.mu.Lock()
	defer b.mu.Unlock()
	q := lease.Question{
		Now: b.leader.now(), Epoch: epoch, Began: began, Members: state.Nodes,
		SilentAfter: times.SilentAfter(), DrainFor: state.Settings.Duration("backend-timeout"), ServesBelow: below,
	}
	return b.ledger.Decide(q), q.Now
}

// instants holds the times at which a barrier started and was last evaluated.
type instants struct{ began, now int64 }

// timeoutError describes an expired context for operators. errors.Is still finds the cause.
type timeoutError struct {
	after time.Duration
	cause error
}

func (e *timeoutError) Error() string {
	return fmt.Sprintf("timed out after %.1f s", e.after.Seconds())
}

func (e *timeoutError) Unwrap() error { return e.cause }

func (b *leases) timedOut(ctx context.Context, began int64) error {
	return &timeoutError{after: time.Duration(b.leader.now() - began), cause: context.Cause(ctx)}
}

// wait blocks until the barrier's verdict may have changed, and then returns nil.
func (b *leases) wait(ctx context.Context, changed <-chan struct{}, v lease.Verdict, at instants) error {
	var later <-chan time.Time
	if v.Next > 0 {
		// Add a millisecond, since Go's clock may run faster than Boottime.
		timer := time.NewTimer(time.Duration(v.Next-at.now) + time.Millisecond)
		defer timer.Stop()
		later = timer.C
	}
	select {
	case <-changed:
	case <-later:
	case <-b.ctx.Done():
		return ErrNotLeader
	case <-ctx.Done():
		return fmt.Errorf("%w: %s: %w", ErrBarrier, strings.Join(v.Waiting, "; "), b.timedOut(ctx, at.began))
	}
	return nil
}
