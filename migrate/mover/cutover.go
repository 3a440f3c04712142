package mover

import (
	"context"
	"errors"
	"fmt"
	"time"

	"codis/migrate/fence"
)

// cutover is the state of a Mover that decides when requests may be paused.
type cutover struct {
	held    bool  // requests are paused, so no rate limit applies
	allowed int64 // see Allow
	unready bool  // a big key needs its snapshot in the next round
}

// Run copies all keys, and returns when so few are left that clients can wait for them. Where
// the source can't be followed it does nothing.
func (m *Mover) Run(ctx context.Context) error {
	if m.follower == nil {
		return nil
	}
	if err := m.pass(ctx, m.scanAll); err != nil {
		return err
	}
	if err := m.CatchUp(ctx); err != nil {
		return err
	}
	return m.onDisk(ctx)
}

const (
	// fewKeys are so few that clients can always wait for them. briefly is how long a round may
	// have taken, if the next one is to be done while clients wait.
	fewKeys = 100
	briefly = 5 * time.Millisecond
	// patience is how many rounds may bring no progress.
	patience = 8
)

// CatchUp copies again what was written meanwhile, until few keys are left. It may be called
// again after some time.
func (m *Mover) CatchUp(ctx context.Context) error {
	m.held = false
	return m.catchUp(ctx)
}

// Allow says how large a key may be that is copied from its beginning while clients wait. Where large keys are made anew all
// the time, there would be no end otherwise.
func (m *Mover) Allow(bytes int64) { m.allowed = bytes }

// Hurry is CatchUp while clients wait already, though there may still be some that write.
func (m *Mover) Hurry(ctx context.Context) error {
	m.held = true
	return m.catchUp(ctx)
}

func (m *Mover) catchUp(ctx context.Context) error {
	if m.follower == nil {
		return nil
	}
	least, stuck := 1<<62, 0
	for {
		began := time.Now()
		m.unready = false
		n, err := m.round(ctx)
		if err != nil {
			return err
		}
		if !m.unready && (n <= fewKeys || time.Since(began) <= briefly) {
			return nil
		}
		if n > least*3/4 {
			stuck++
		}
		if least = min(least, n); stuck > patience {
			return fmt.Errorf("%w: %d in %s", ErrBusy, n, time.Since(began).Round(time.Millisecond))
		}
	}
}

// Finish copies what is left, and returns when the target and its replicas have everything.
// Nobody may write the slots' keys any more. If that takes longer than until, it returns
// ErrLater. If until is zero, the copying has no limit, and the replicas have as long as an exchange with the target.
func (m *Mover) Finish(ctx context.Context, until time.Time) error {
	m.held = true
	if m.follower == nil {
		if err := m.pass(ctx, m.scanAll); err != nil {
			return err
		}
	}
	for {
		if err := m.reach(ctx); err != nil {
			return err
		}
		n, err := m.round(ctx)
		if err != nil {
			return err
		}
		if n == 0 {
			if err := m.finishBig(ctx); err != nil {
				return err
			}
			if !m.dirty.any() {
				break
			}
		}
		if m.follower != nil && time.Now().After(until) {
			return fmt.Errorf("%w: keys are still being written", ErrLater)
		}
	}
	if err := m.onReplicas(ctx, until); err != nil {
		return err
	}
	return m.stillMarked(ctx)
}

// Announce publishes at the target that it has all keys of a batch, which its epoch names, for nodes whose clients hear of
// changes of keys. If that fails, they miss what changes in the next moment.
func (m *Mover) Announce(ctx context.Context, epoch uint64) {
	_, _ = m.to.One(ctx, "PUBLISH", fence.OwnerChannel, fence.OwnerMark(epoch))
}

// reach waits until everything that the source has written is known.
func (m *Mover) reach(ctx context.Context) error {
	if m.follower == nil {
		return nil
	}
	offset, err := position(ctx, m.scan)
	if err != nil {
		return err
	}
	return m.followed(m.follower.Reach(ctx, offset.at))
}

// followed explains the end of the stream.
func (m *Mover) followed(err error) error {
	if err == nil || errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return fmt.Errorf("%s: %w: %w", m.cfg.From.Addr, ErrAgain, err)
}

// round copies again what was written since the last round, and returns how many keys and
// parts of keys that were.
func (m *Mover) round(ctx context.Context) (int, error) {
	if m.follower != nil {
		if err := m.followed(m.follower.Err()); err != nil {
			return 0, err
		}
	}
	set := m.dirty.take()
	n := 0
	for _, keys := range set {
		n += len(keys)
	}
	if n > 0 {
		if err := m.pass(ctx, func(_ context.Context, emit func(page) error) error { return lookAt(set, emit) }); err != nil {
			return n, err
		}
	}
	parts, err := m.roundBig(ctx)
	return n + parts, err
}
