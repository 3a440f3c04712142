package mover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"codis/migrate/parts"
	"codis/migrate/pipeline"
)

// forgetBig stops tracking keys that are about to be read again, possibly in one piece (SAFETY K3).
func (d *dirty) forgetBig(db int, names [][]byte) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for i := 0; i < len(names) && len(d.big)+len(d.replays) > 0; i++ {
		d.forgetLocked(db, pipeline.Text(names[i]))
	}
}

func (d *dirty) forgetLocked(db int, key []byte) {
	delete(d.big, dbKey{db, string(key)})
	if r := d.replays[db]; r != nil {
		r.Remove(key)
	}
}

// chunked returns the keys that are being copied in chunks.
func (d *dirty) chunked() map[dbKey]*parts.Copy {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.big)
}

// tracked returns all tracked keys, by database.
func (d *dirty) tracked() map[int][]parts.Key {
	d.mu.Lock()
	defer d.mu.Unlock()
	all := map[int][]parts.Key{}
	for at, b := range d.big {
		all[at.db] = append(all[at.db], b.Key())
	}
	for db, r := range d.replays {
		for k := range r.All {
			all[db] = append(all[db], k)
		}
	}
	return all
}

// servers returns the connections and callbacks that package parts needs, with database db selected.
func (m *Mover) servers(ctx context.Context, db int) (parts.Servers, error) {
	s := parts.Servers{From: m.read, To: m.to, Mark: m.cfg.Mark, Age: m.age, Fits: m.format.limits.argument.check,
		ExpireTime: m.source.AtLeast(7, 0), NoCounters: m.format.noCounters != "", Portable: m.noDump, ReadBytes: m.headroom.pageBytes()}
	s.Reach = func(ctx context.Context, offset int64) error {
		if m.follower == nil {
			return nil
		}
		return cmp.Or(m.follower.Reach(ctx, offset), m.dirty.err())
	}
	var unchecked int64
	s.Pace = func(ctx context.Context, bytes int64) error {
		m.cfg.Copied(0, bytes)
		if m.held {
			return nil
		}
		defer func(began time.Time) { m.waited += time.Since(began) }(time.Now())
		if err := m.backOff(ctx); err != nil {
			return err
		}
		if unchecked += bytes; unchecked > 256<<10 {
			unchecked = 0
			if err := m.checkRoom(ctx, m.pings[1], 0); err != nil {
				return err
			}
		}
		return m.cfg.Wait(ctx, 0, bytes)
	}
	if err := m.read.Select(ctx, db); err != nil {
		return s, err
	}
	if err := m.to.Select(ctx, db); err != nil {
		return s, err
	}
	return s, m.mark(ctx, db)
}

// dropLost marks as dirty the tracked keys whose copies a write has invalidated.
func (m *Mover) dropLost() {
	for at, b := range m.dirty.chunked() {
		if err := b.Err(); err != nil {
			m.lost(at.db, b.Key(), err, nil)
		}
	}
	for _, r := range m.dirty.replays {
		r.DropReplaced()
	}
}

// roundBig brings the tracked keys up to date.
func (m *Mover) roundBig(ctx context.Context) error {
	m.dirty.forgetFlushed()
	if err := m.claimTracked(ctx); err != nil {
		return err
	}
	if err := m.checkRoomForBig(ctx); err != nil {
		return err
	}
	for at, b := range m.dirty.chunked() {
		if b.Pending() == 0 {
			continue
		}
		if err := m.roundChunks(ctx, at, b); errors.Is(err, parts.ErrAgain) {
			m.lost(at.db, b.Key(), err, nil)
		} else if err = m.checkFlush(at.db, err); err != nil {
			return fmt.Errorf("key %s: %w", quoteKey(bulk(at.key)), err)
		}
	}
	for db, r := range m.dirty.replays {
		s, err := m.servers(ctx, db)
		if err == nil {
			err = r.Round(ctx, s)
		}
		if err = m.checkFlush(db, err); err != nil {
			return err
		}
	}
	return m.dirty.err()
}

// roundChunks updates a chunked copy. Once the copy is exact, a parts.Replay maintains it, which needs no round trips per key.
func (m *Mover) roundChunks(ctx context.Context, at dbKey, b *parts.Copy) error {
	d := &m.dirty
	s, err := m.servers(ctx, at.db)
	if err != nil {
		return err
	}
	pace := s.Pace
	s.Pace = func(ctx context.Context, bytes int64) error {
		if err := m.drainBacklogs(ctx, at.db); err != nil {
			return err
		}
		return pace(ctx, bytes)
	}
	if _, err := b.Round(ctx, s); err != nil || m.held || m.noDump || m.follower == nil || d.historyOf(at.db, []byte(at.key)).chunks {
		return err
	}
	offset, ok, err := b.Settle(ctx, s)
	d.mu.Lock()
	defer d.mu.Unlock()
	if ok && d.big[at] == b && b.Pending() == 0 {
		delete(d.big, at)
		m.replayLocked(at.db).Adopt(b.Key(), offset)
	}
	return err
}

// drainBacklogs replays long backlogs between two chunks of another key, so that they do not overflow. It then reselects the given
// database.
func (m *Mover) drainBacklogs(ctx context.Context, selected int) error {
	for db, r := range m.dirty.replays {
		if r.Backlog() < backlogStep {
			continue
		}
		s, err := m.servers(ctx, db)
		if err == nil {
			err = r.Drain(ctx, s)
		}
		if err == nil {
			_, err = m.servers(ctx, selected)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// finishBig verifies the tracked keys and copies their TTLs.
func (m *Mover) finishBig(ctx context.Context) error {
	for db, keys := range m.dirty.tracked() {
		differ := map[parts.Key]error{}
		s, err := m.servers(ctx, db)
		if err == nil {
			err = parts.Finish(ctx, s, keys, func(k parts.Key, why error) { differ[k] = why })
		}
		if err == nil && len(differ) > 0 {
			err = m.reach(ctx)
		}
		if err != nil || m.dirty.pending() > 0 { // an expiry, or a write after the deadline, may explain the difference
			return m.checkFlush(db, err)
		}
		for k, why := range differ {
			m.lost(db, k, fmt.Errorf("%w: %w", why, errUnverified), nil)
		}
	}
	return nil
}
