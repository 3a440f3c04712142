package mover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"codis/migrate/fence"
	"codis/raftstore/topology"
)

// cutover is the state of a Mover that decides when requests may be paused.
type cutover struct {
	held    bool  // requests are paused, so no rate limit applies
	allowed int64 // see Allow
	budget  int64 // replaces minBudget if the rounds do not get that small
	work    work  // of the current round, or of the whole cutover
	scanned bool  // see finishUnfollowed
	// precopied is how long precopy took without waited, the time that tracked keys have spent on rate limits.
	precopied, waited time.Duration
}

// Work is measured as in parts.Key.Cost: a million takes about 5 ms.
const (
	// keyCost is the cost of copying a small key again.
	keyCost = 1 << 10
	// A cutover starts when the remaining work is within the budget.
	minBudget = 512 << 10
	maxBudget = 64 << 20
	// slack is how much more than the budget a cutover may copy, since clients write until every node has paused.
	slack = 8 << 20
	// patience is how many rounds may bring no progress.
	patience = 8
	// briefly is the duration up to which such rounds are no reason for a smaller batch.
	briefly = 20 * time.Millisecond
	// slowRound is the duration from which two such rounds are enough. Under a rate limit, each can take as long as the batch.
	slowRound = 2 * time.Second
)

// work sums up costs.
type work struct {
	placement  *topology.Placement
	cost, most int64
	heaviest   place // the key that costs most
	slots      bool  // the keys are in several slots
}

func (w *work) charge(at place, cost int64) {
	if cost == 0 {
		return
	}
	w.slots = w.slots || w.cost > 0 && w.placement.Slot(at.db, []byte(at.key)) != w.placement.Slot(w.heaviest.db, []byte(w.heaviest.key))
	if w.cost += cost; cost > w.most {
		w.most, w.heaviest = cost, at
	}
}

// blame returns the error for work that is too much for a cutover: ErrBusy if a smaller batch would help, or else a KeyError.
func (w *work) blame() error {
	if w.slots && w.most <= w.cost/2 {
		return fmt.Errorf("%w: about %d KB remain after each round; raise the job's rate limit if it has one, or wait for smaller batches", ErrBusy, w.cost>>10)
	}
	return &KeyError{w.heaviest.db, w.heaviest.key, errors.New("it changes faster than it can be copied; " +
		"stop writing to it for a moment, split it, or raise the job's rate limit or migrate-big-bytes")}
}

// overdrawn reports whether the cutover has found more work than it may do.
func (m *Mover) overdrawn() bool {
	return m.held && m.follower != nil && m.work.cost > slack+max(m.budget, m.allowed)
}

// Run copies all keys, and returns when the remaining work is small enough for a cutover. If the source cannot be followed,
// it copies only large keys.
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
	return m.onDisk(ctx)
}

// CatchUp copies what was written meanwhile, until both the last round and the next are within the budget. It may be
// called again after some time.
func (m *Mover) CatchUp(ctx context.Context) error {
	m.held = false
	if m.follower == nil {
		return nil
	}
	for least, stuck, slow := int64(math.MaxInt64), 0, false; ; {
		began := time.Now()
		m.work = work{placement: m.cfg.Placement}
		if err := m.round(ctx); err != nil {
			return err
		}
		if err := m.reach(ctx); err != nil {
			return err
		}
		cost := max(m.work.cost, m.dirty.pending())
		if cost <= max(minBudget, m.budget) {
			return nil
		}
		if cost > least/4*3 {
			stuck++
			if err := m.work.blame(); errors.Is(err, ErrBusy) && m.work.cost >= cost/2 && time.Since(began) > slowRound {
				if slow {
					return err
				}
				slow = true
				m.cfg.Explain(err.Error())
			}
		}
		if least = min(least, cost); stuck <= patience || m.work.cost < cost/2 && stuck <= 2*patience {
			continue
		}
		// The rounds do not shrink, so the alternatives are a smaller batch and a longer pause.
		if err := m.work.blame(); cost > maxBudget || errors.Is(err, ErrBusy) && time.Since(began) > briefly {
			return err
		}
		m.budget = min(cost+cost/2, maxBudget)
		return nil
	}
}

// Prepare is CatchUp immediately before a cutover. It also waits for the target's replicas, which may still be loading a
// large value.
func (m *Mover) Prepare(ctx context.Context) error {
	for try := 0; ; try++ {
		if err := m.CatchUp(ctx); err != nil || try == patience {
			return err
		}
		if err := m.onReplicas(ctx, time.Time{}); err != nil || m.follower == nil || m.dirty.pending() <= max(minBudget, m.budget) {
			return err
		}
	}
}

// Allow lets the next cutover copy about this many more bytes. Large keys that are replaced all the time need that.
func (m *Mover) Allow(bytes int64) { m.allowed = min(bytes, maxBudget) }

func (m *Mover) hold() {
	if !m.held {
		m.held, m.work = true, work{placement: m.cfg.Placement}
	}
}

// Hurry runs a round while the nodes pause requests. It leaves a large one to Finish, as clients may still overwrite its keys.
func (m *Mover) Hurry(ctx context.Context) error {
	if m.hold(); m.follower == nil || m.dirty.pending() > slack/4 {
		return nil
	}
	return m.round(ctx)
}

// Finish copies what is left, and returns when the target and its replicas have everything. Clients must have stopped
// writing. It returns ErrLater if it finds too much work, or between two steps after until. It does not interrupt an exchange,
// which would break the connection. If until is zero there is no limit, except the target's timeout for its replicas.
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
	for {
		if err := m.reach(ctx); err != nil {
			return err
		}
		if err := m.round(ctx); err != nil {
			return err
		}
		if m.dirty.pending() == 0 {
			if err := m.finishBig(ctx); err != nil {
				return err
			}
		}
		if m.dirty.pending() == 0 {
			if err := cmp.Or(m.dirty.err(), m.onReplicas(ctx, until)); err != nil {
				return err
			}
			if err := m.stillMarked(ctx); err != nil || m.dirty.forgetFlushed() == nil {
				return err
			}
		}
		if !until.IsZero() && time.Now().After(until) {
			return fmt.Errorf("%w: keys are still being copied", ErrLater)
		}
	}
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

// followed explains the end of the stream, or why its writes could not be recorded.
func (m *Mover) followed(err error) error {
	if err == nil {
		return m.dirty.err()
	}
	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return fmt.Errorf("%s: %w: %w", m.cfg.From.Addr, ErrAgain, err)
}

// round copies what was written since the last round, and adds its cost to m.work.
func (m *Mover) round(ctx context.Context) error {
	m.dropLost()
	if set := m.dirty.take(); len(set) > 0 {
		if !m.held { // during a cutover, only the deadline limits the number of small keys
			for db, keys := range set {
				for key := range keys {
					m.work.charge(place{db, key}, keyCost)
				}
			}
		}
		if err := m.pass(ctx, func(ctx context.Context, emit func(page) error) error {
			return lookAt(set, func(p page) (err error) {
				if m.cfg.Only != nil && m.follower != nil { // the stream also names keys that the scan has not seen
					if p.words, err = m.cfg.Only(ctx, p.db, p.words); err != nil {
						return err
					}
				}
				return emit(p)
			})
		}); err != nil {
			return err
		}
	}
	if err := m.recopy(ctx); err != nil {
		return err
	}
	if m.dirty.chargeTracked(&m.work); m.overdrawn() {
		return fmt.Errorf("%w: %w", ErrLater, m.work.blame())
	}
	return m.roundBig(ctx)
}
