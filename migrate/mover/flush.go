package mover

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"codis/migrate/pipeline"
)

// maxPausedRecopy is the size in keys of the largest flushed database that may be copied again while requests are paused.
const maxPausedRecopy = 10_000

// recopies reports whether a flushed database can be copied again instead of failing the batch. That requires the source's
// replication stream, and a way to tell the copies on the target from its own keys.
func (m *Mover) recopies() bool {
	return !m.cfg.Unfollowed && m.cfg.Foreign == nil && m.cfg.Only == nil
}

// flush records that a database was emptied on either server (SAFETY M3).
func (d *dirty) flush(db int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.flushed[db] = true
}

func (d *dirty) isFlushed(db int) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.flushed[db]
}

// forgetFlushed stops tracking the keys of flushed databases, and returns those databases.
func (d *dirty) forgetFlushed() map[int]bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.flushed) == 0 {
		return nil
	}
	for db := range d.flushed {
		delete(d.replays, db)
	}
	for at := range d.big {
		if d.flushed[at.db] {
			delete(d.big, at)
		}
	}
	maps.DeleteFunc(d.history, func(at dbKey, _ history) bool { return d.flushed[at.db] })
	return maps.Clone(d.flushed)
}

// checkFlush handles the error from a write to a target database. It returns nil if the cause is a flush that recopy will repair.
func (m *Mover) checkFlush(db int, err error) error {
	if !errors.Is(err, pipeline.ErrUnmarked) {
		return err
	}
	if !m.recopies() {
		return fmt.Errorf("%w: %w", ErrAgain, err)
	}
	m.dirty.flush(db)
	return nil
}

// recopy copies the flushed databases again. It reads every name that either server has, which also deletes stale copies.
func (m *Mover) recopy(ctx context.Context) error {
	for db := range m.dirty.forgetFlushed() {
		servers := []*pipeline.Conn{m.pings[1], m.scan}
		if err := m.checkRecopySize(ctx, db, servers); err != nil {
			return err
		}
		if m.cfg.Flushed != nil {
			if err := m.cfg.Flushed(ctx, db); err != nil {
				return err
			}
		}
		m.dirty.mu.Lock()
		delete(m.dirty.flushed, db)
		m.dirty.mu.Unlock()
		delete(m.marked, db)
		if err := m.pass(ctx, func(ctx context.Context, emit func(page) error) error {
			for _, c := range servers {
				if err := scanDatabase(ctx, c, pipeline.Database{Number: db}, m.cfg.Match, func(_ pipeline.Database, names [][]byte) error {
					return emit(page{db: db, volatile: true, again: true, names: names})
				}); err != nil {
					return err
				}
			}
			return nil
		}); err != nil {
			return err
		}
	}
	return nil
}

// checkRecopySize returns ErrLater if scanning a database would pause requests for too long.
func (m *Mover) checkRecopySize(ctx context.Context, db int, servers []*pipeline.Conn) error {
	if !m.held {
		return nil
	}
	for _, c := range servers {
		info, err := c.Info(ctx, "keyspace")
		if err != nil {
			return err
		}
		for _, d := range pipeline.Databases(info) {
			if d.Number == db && d.Keys > maxPausedRecopy {
				return fmt.Errorf("%w: database %d was flushed and is being copied again", ErrLater, db)
			}
		}
	}
	return nil
}
