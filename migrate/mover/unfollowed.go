package mover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"codis/migrate/pipeline"
	"codis/router/resp"
)

// precopy copies large keys before requests are paused, for a source that denies access to its stream. WATCH later shows whether
// the copies are still valid (SAFETY K7).
func (m *Mover) precopy(ctx context.Context) error {
	err := m.scanAll(ctx, func(p page) error {
		if err := m.read.Select(ctx, p.db); err != nil {
			return err
		}
		if err := m.measureHeadroom(ctx); err != nil {
			return err
		}
		queueSizes(m.read, p.names)
		replies, err := m.read.Do(ctx)
		if err == nil {
			_, err = m.trackBig(ctx, p, sized(p.names, replies))
		}
		return err
	})
	if err != nil {
		return err
	}
	for db, keys := range m.dirty.tracked() {
		for _, k := range keys {
			if err := m.watch(ctx, dbKey{db, k.Name}); errors.As(err, new(*resp.ServerError)) {
				m.dirty.forgetBig(db, [][]byte{bulk(k.Name)})
			} else if err != nil {
				return err
			}
		}
	}
	began := time.Now()
	err = m.roundBig(ctx)
	m.precopied = time.Since(began) - m.waited
	return err
}

// watch sends WATCH for a key on the source connection that is otherwise used only for PINGs.
func (m *Mover) watch(ctx context.Context, at dbKey) error {
	if err := m.pings[0].Select(ctx, at.db); err != nil {
		return err
	}
	_, err := m.pings[0].One(ctx, "WATCH", at.key)
	return err
}

// checkPrecopies returns the keys that precopy has copied. If any of them has been modified since, it marks them all dirty.
func (m *Mover) checkPrecopies(ctx context.Context) (map[dbKey]bool, error) {
	tracked, known := m.dirty.tracked(), map[dbKey]bool{}
	if len(tracked) == 0 {
		return known, nil
	}
	if _, err := m.pings[0].One(ctx, "MULTI"); err != nil {
		return nil, err
	}
	r, err := m.pings[0].One(ctx, "EXEC")
	for db, keys := range tracked {
		for _, k := range keys {
			if known[dbKey{db, k.Name}] = true; r.IsNil() {
				m.work.charge(dbKey{db, k.Name}, k.Cost())
				m.lost(db, k, nil, nil)
			}
		}
	}
	return known, err
}

// finishUnfollowed copies all other keys while requests are paused. It cannot be repeated, because it would miss deletions.
func (m *Mover) finishUnfollowed(ctx context.Context, until time.Time) error {
	if m.scanned {
		return fmt.Errorf("%w: %w: the cutover timed out", ErrAgain, ErrBusy)
	}
	m.scanned = true
	limit := ctx
	if !until.IsZero() {
		var cancel context.CancelFunc
		limit, cancel = context.WithDeadline(ctx, until)
		defer cancel()
	}
	known, err := m.checkPrecopies(limit)
	if err == nil && m.work.cost > 0 && !until.IsZero() && m.precopied > time.Until(until) {
		return m.tooSlow()
	}
	m.work = work{placement: m.cfg.Placement}
	if err == nil {
		err = m.pass(limit, func(ctx context.Context, emit func(page) error) error {
			return m.scanAll(ctx, func(p page) error {
				p.names = slices.DeleteFunc(p.names, func(w []byte) bool { return known[dbKey{p.db, string(pipeline.Text(w))}] })
				return emit(p)
			})
		})
	}
	if err == nil {
		err = m.finish(limit, until)
	}
	if err == nil || until.IsZero() || time.Now().Before(until) || ctx.Err() != nil {
		return err
	}
	return m.tooSlow()
}

// tooSlow returns the error for a finishUnfollowed that misses its deadline.
func (m *Mover) tooSlow() error {
	const remedy = "cannot be copied within the cutover's deadline, and the source denies PSYNC; allow PSYNC or raise hold-deadline"
	if w := m.work; w.most > w.cost/2 && m.dirty.pending() > 0 {
		return &KeyError{w.heaviest.db, w.heaviest.key, errors.New("it " + remedy)}
	}
	return fmt.Errorf("%w: the batch %s", ErrBusy, remedy)
}
