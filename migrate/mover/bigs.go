package mover

import (
	"context"
	"errors"
	"fmt"

	"codis/migrate/parts"
	"codis/migrate/pipeline"
)

// replayAfter is the number of restarts from which a key is copied by snapshot and replay. A single write is no reason to
// block the servers with a DUMP.
const replayAfter = 2

// isBig starts a new copy of a big key, of about size bytes. That copy tracks the key's writes from now on.
func (d *dirty) isBig(at place, kind string, size int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.big == nil {
		d.big, d.restarts = map[place]*parts.Copy{}, map[place]int{}
	}
	begin := parts.New
	if d.restarts[at] >= replayAfter {
		begin = parts.NewReplay
	}
	d.big[at] = begin([]byte(at.key), kind)
	d.big[at].Size = size
	delete(d.keys[at.db], at.key)
}

// forgetBig drops the chunked state of keys that are about to be read again, perhaps whole (SAFETY K3).
func (d *dirty) forgetBig(db int, words [][]byte) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for i := 0; i < len(words) && len(d.big) > 0; i++ {
		delete(d.big, place{db, string(pipeline.Text(words[i]))})
	}
}

// bigs returns the big keys that there are now.
func (d *dirty) bigs() map[place]*parts.Copy {
	d.mu.Lock()
	defer d.mu.Unlock()
	all := make(map[place]*parts.Copy, len(d.big))
	for at, b := range d.big {
		all[at] = b
	}
	return all
}

// again gives up the copy of a big key: the key is looked at anew.
func (d *dirty) again(at place, b *parts.Copy, why error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if errors.Is(why, parts.ErrReplay) {
		d.restarts[at] = replayAfter
	}
	if d.big[at] == b {
		delete(d.big, at)
		d.addLocked(at.db, []byte(at.key))
	}
}

// servers are the connections for a big key, with its database selected.
func (m *Mover) servers(ctx context.Context, db int) (parts.Servers, error) {
	s := parts.Servers{From: m.read, To: m.to, Mark: m.cfg.Mark}
	s.Reach = func(ctx context.Context, offset int64) error {
		if m.follower == nil {
			return nil
		}
		return m.followed(m.follower.Reach(ctx, offset))
	}
	s.Pace = func(ctx context.Context, bytes int64) error {
		m.cfg.Copied(0, bytes)
		if m.held {
			return nil
		}
		if err := m.giveWay(ctx); err != nil {
			return err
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

// roundBig copies the big keys, or what has been written of them since the last round. It
// returns how many parts were dirty.
func (m *Mover) roundBig(ctx context.Context) (dirty int, err error) {
	for at, b := range m.dirty.bigs() {
		if m.held && m.follower != nil && !b.Whole() && b.Size > m.allowed {
			return dirty, fmt.Errorf("%w: key %s is large and has not been copied completely", ErrLater, show(word(at.key)))
		}
		s, err := m.servers(ctx, at.db)
		if err != nil {
			return dirty, err
		}
		n, err := b.Round(ctx, s)
		if dirty += n; errors.Is(err, parts.ErrReplay) && b.Chunked() {
			m.unready = true
		}
		if err = m.judge(at, b, err); err != nil {
			return dirty, err
		}
	}
	return dirty, nil
}

// finishBig ends the copies of the big keys.
func (m *Mover) finishBig(ctx context.Context) error {
	for at, b := range m.dirty.bigs() {
		s, err := m.servers(ctx, at.db)
		if err != nil {
			return err
		}
		if err := m.judge(at, b, b.Finish(ctx, s)); err != nil {
			return err
		}
	}
	return nil
}

// judge names the key in an error. A copy that is worth nothing is none: the key is dirty.
func (m *Mover) judge(at place, b *parts.Copy, err error) error {
	if errors.Is(err, parts.ErrAgain) {
		m.dirty.again(at, b, err)
		return nil
	}
	if err != nil {
		return fmt.Errorf("key %s: %w", show(word(at.key)), again(err))
	}
	return nil
}
