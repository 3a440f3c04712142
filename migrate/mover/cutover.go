package mover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"codis/migrate/fence"
	"codis/migrate/internal/catchup"
	"codis/raftstore/topology"
)

// cutover holds the state that a Mover uses to decide when requests may be paused.
type cutover struct {
	held    bool  // requests are paused, so no rate limit applies
	allowed int64 // see Allow
	loop    catchup.Loop
	work    work // cost of the current round, or of the whole cutover
	scanned bool // see finishUnfollowed
	// precopied is the duration of precopy without rate-limit delays. waited is the total of those delays.
	precopied, waited time.Duration
}

// slack is the cost by which a cutover may exceed the budget, because clients keep writing until every node has paused.
const slack = 8 << 20

// work accumulates the costs of copying keys.
type work struct {
	placement  *topology.Placement
	cost, most int64
	heaviest   dbKey // the key with the highest cost
	slots      bool  // the keys span several slots
}

func (w *work) charge(at dbKey, cost int64) {
	if cost == 0 {
		return
	}
	w.slots = w.slots || w.cost > 0 && w.placement.Slot(at.db, []byte(at.key)) != w.placement.Slot(w.heaviest.db, []byte(w.heaviest.key))
	if w.cost += cost; cost > w.most {
		w.most, w.heaviest = cost, at
	}
}

// blame returns the error for work that exceeds a cutover's budget: ErrBusy if a smaller batch would help, and a KeyError
// otherwise.
func (w *work) blame() error {
	if w.slots && w.most <= w.cost/2 {
		return fmt.Errorf("%w: about %d KB remain after each round; raise the job's rate limit if it has one, or wait for smaller batches", ErrBusy, w.cost>>10)
	}
	return &KeyError{w.heaviest.db, w.heaviest.key, errors.New("it changes faster than it can be copied; " +
		"stop writing to it for a moment, split it, or raise the job's rate limit or migrate-big-bytes")}
}

// overBudget reports whether the cutover has found more work than its budget allows.
func (m *Mover) overBudget() bool {
	return m.held && m.follower != nil && m.work.cost > slack+max(m.loop.Budget, m.allowed)
}

// Run copies all keys, and returns when the remaining work is small enough for a cutover. Without access to the source's stream, it
// copies only large keys.
func (m *Mover) Run(ctx context.Context) error {
	if m.follower == nil {
		return m.precopy(ctx)
	}
	if err := m.pass(ctx, m.scanAll); err != nil {
		return err
	}
	if err := m.CatchUp(ctx); err != nil {
		return err
	}
	return m.awaitFsync(ctx)
}

// CatchUp copies the keys that were modified since they were copied, until both the last round and the next are within the budget.
// It may be called repeatedly.
func (m *Mover) CatchUp(ctx context.Context) error {
	m.held = false
	if m.follower == nil {
		return nil
	}
	return m.loop.Converge(ctx, func(ctx context.Context) (catchup.Result, error) {
		m.work = work{placement: m.cfg.Placement}
		err := m.round(ctx)
		if err == nil {
			err = m.reach(ctx)
		}
		return catchup.Result{Cost: m.work.cost, Pending: m.dirty.pending(), Blame: m.work.blame()}, err
	})
}

// Prepare is like CatchUp, but is called immediately before a cutover. It also waits for the target's replicas, which may still be
// loading a large value.
func (m *Mover) Prepare(ctx context.Context) error {
	for try := 0; ; try++ {
		if err := m.CatchUp(ctx); err != nil || try == catchup.MaxStalls {
			return err
		}
		if err := m.awaitReplicas(ctx, time.Time{}); err != nil || m.follower == nil || m.dirty.pending() <= m.loop.Budget {
			return err
		}
	}
}

// Allow lets the next cutover copy approximately this many extra bytes, for large keys that are constantly replaced.
func (m *Mover) Allow(bytes int64) { m.allowed = min(bytes, catchup.MaxBudget) }

func (m *Mover) hold() {
	if !m.held {
		m.held, m.work = true, work{placement: m.cfg.Placement}
	}
}

// Hurry runs one round while the nodes are pausing requests. A large round is left to Finish, because clients may still overwrite
// its keys.
func (m *Mover) Hurry(ctx context.Context) error {
	if m.hold(); m.follower == nil || m.dirty.pending() > slack/4 {
		return nil
	}
	return m.round(ctx)
}

// Finish copies the remaining keys and waits until the target and its replicas have them. Clients must have stopped writing. Finish
// returns ErrLater if it finds too much work, or if the until deadline has passed between two steps; it never interrupts a request,
// which would break the connection. With a zero deadline, only the wait for the replicas is limited, by the target's timeout.
func (m *Mover) Finish(ctx context.Context, until time.Time) error {
	if m.hold(); until.IsZero() {
		m.allowed = math.MaxInt64 - slack
	}
	if m.follower == nil {
		return m.finishUnfollowed(ctx, until)
	}
	return m.finish(ctx, until)
}

func (m *Mover) finish(ctx context.Context, until time.Time) error {
	return catchup.Drain(ctx, until, func(ctx context.Context) (r catchup.Result, err error) {
		if err := m.reach(ctx); err != nil {
			return r, err
		}
		if err = m.round(ctx); err == nil && m.dirty.pending() == 0 {
			err = m.finishBig(ctx)
		}
		if r.Pending = m.dirty.pending(); err != nil || r.Pending > 0 {
			return r, err
		}
		if err = cmp.Or(m.dirty.err(), m.awaitReplicas(ctx, until)); err == nil {
			err = m.checkMarkers(ctx)
		}
		r.Pending = catchup.KeyCost * int64(len(m.dirty.forgetFlushed()))
		return r, err
	})
}

// Announce publishes on the target that it has all keys of the batch with the given epoch. Nodes use this to switch keyspace
// notifications to the target. If it fails, their subscribers briefly miss events.
func (m *Mover) Announce(ctx context.Context, epoch uint64) {
	_, _ = m.to.One(ctx, "PUBLISH", fence.OwnerChannel, fence.OwnerMark(epoch))
}

// reach waits until all of the source's writes so far have been recorded.
func (m *Mover) reach(ctx context.Context) error {
	if m.follower == nil {
		return nil
	}
	offset, err := position(ctx, m.scan)
	if err != nil {
		return err
	}
	return cmp.Or(m.follower.Reach(ctx, offset.at), m.dirty.err())
}

// round copies the keys that were modified since the last round, and adds their cost to m.work.
func (m *Mover) round(ctx context.Context) error {
	m.dropLost()
	if set, n := m.dirty.keys.Take(); n > 0 {
		if !m.held { // during a cutover, only the deadline limits the number of small keys
			for db, key := range set.All {
				m.work.charge(dbKey{db, key}, catchup.KeyCost)
			}
		}
		if err := m.pass(ctx, func(ctx context.Context, emit func(page) error) error {
			return set.Each(bulk, func(db int, names [][]byte) (err error) {
				if m.cfg.Only != nil && m.follower != nil { // the stream also names keys that the scan has not seen
					if names, err = m.cfg.Only(ctx, db, names); err != nil {
						return err
					}
				}
				return emit(page{db: db, volatile: true, again: true, names: names})
			})
		}); err != nil {
			return err
		}
	}
	if err := m.recopy(ctx); err != nil {
		return err
	}
	if m.dirty.chargeTracked(&m.work); m.overBudget() {
		return fmt.Errorf("%w: %w", ErrLater, m.work.blame())
	}
	return m.roundBig(ctx)
}
