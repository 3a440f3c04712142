package raftstore

import (
	"context"
	"fmt"
	"strings"
	"time"

	"codis/raftstore/lease"
	"codis/raftstore/topology"
)

// Barrier returns when every node that may serve has acknowledged the table of this
// epoch (see Acked). It waits for a silent node only as long as that node's lease
// can live. Such a node gets no new lease before it has acknowledged the table.
// A node that is reachable but does not adopt the table in time counts as silent.
// Barrier returns the silent nodes, including removed ones. What they have sent may
// still be on its way, so the caller must end their connections at the servers
// concerned before it goes on.
//
// Only the leader can do this. On another node, and when leadership ends meanwhile,
// the error is ErrNotLeader. A leader that was replaced and does not know it yet
// still gets a correct answer, but what it does next may come too late. When the
// context ends first, the error is ErrBarrier and names the nodes that have held the
// barrier up.
func (s *Store) Barrier(ctx context.Context, epoch uint64) (silent []topology.Node, err error) {
	leases := s.leases.Load()
	if leases == nil {
		return nil, ErrNotLeader
	}
	silent, err = leases.barrier(ctx, epoch)
	if err != nil {
		return nil, fmt.Errorf("barrier of epoch %d: %w", epoch, err)
	}
	return silent, nil
}

func (b *leases) barrier(ctx context.Context, epoch uint64) ([]topology.Node, error) {
	began := b.store.now()
	// The epoch has to be one of this term or an earlier one; see lease.Ledger.
	if err := b.store.WaitEpoch(ctx, epoch); err != nil {
		if ctx.Err() != nil {
			err = fmt.Errorf("%w: the leader has only reached epoch %d: %w", ErrBarrier, b.store.State().Epoch, b.gaveUp(ctx, began))
		}
		return nil, err
	}
	if err := b.check(); err != nil {
		return nil, err
	}
	began = b.store.now()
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
	state := b.store.State()
	below, times := b.store.fsm.past.ServesBelow(state), lease.TimesOf(state)
	b.mu.Lock()
	defer b.mu.Unlock()
	q := lease.Question{
		Now: b.store.now(), Epoch: epoch, Began: began, Members: state.Nodes,
		SilentAfter: times.SilentAfter(), DrainFor: state.Settings.Duration("backend-timeout"), ServesBelow: below,
	}
	return b.ledger.Decide(q), q.Now
}

// instants are when a barrier began, and when the ledger last decided about it.
type instants struct{ began, now int64 }

// outOfTime reports the end of a context in words that an operator understands.
// errors.Is still finds the cause.
type outOfTime struct {
	after time.Duration
	cause error
}

func (e *outOfTime) Error() string {
	return fmt.Sprintf("timed out after %.1f s", e.after.Seconds())
}

func (e *outOfTime) Unwrap() error { return e.cause }

func (b *leases) gaveUp(ctx context.Context, began int64) error {
	return &outOfTime{after: time.Duration(b.store.now() - began), cause: context.Cause(ctx)}
}

// wait returns nil when the verdict may have changed.
func (b *leases) wait(ctx context.Context, changed <-chan struct{}, v lease.Verdict, at instants) error {
	var later <-chan time.Time
	if v.Next > 0 {
		// A little more: Go's clock may be faster than Boottime.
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
		return fmt.Errorf("%w: %s: %w", ErrBarrier, strings.Join(v.Waiting, "; "), b.gaveUp(ctx, at.began))
	}
	return nil
}
