package mover

import (
	"cmp"
	"context"

	"codis/migrate/internal/catchup"
	"codis/migrate/pipeline"
	"codis/router/resp"
)

const (
	// pageKeys and pageBytes are how much is read and written at a time. A server takes some 16 KB of such requests, and
	// then serves others before it goes on.
	pageKeys  = 2000
	pageBytes = 4 << 20
	// ahead is how many pages may wait between two stages.
	ahead = 2
)

// page is some keys of one database, as words of a request.
type page struct {
	db       int
	volatile bool // they may have expiries
	again    bool // they were copied before
	words    [][]byte
}

// values are what some keys have become.
type values struct {
	db    int
	items []item
}

// pass copies the keys that look emits. Names, values and copies go through three stages, one
// behind the other, so that both servers are at work. Each stage has one connection and keeps
// the order. So of two values of a key, the later one counts.
func (m *Mover) pass(ctx context.Context, look func(ctx context.Context, emit func(page) error) error) error {
	pages, read := make(chan page, ahead), make(chan values, ahead)
	if err := catchup.Parallel(ctx, func(ctx context.Context) error {
		defer close(pages)
		return look(ctx, func(p page) error { return catchup.Send(ctx, pages, p) })
	}, func(ctx context.Context) error {
		defer close(read)
		for p := range pages {
			if err := m.fetch(ctx, p, func(items []item) error { return m.pace(ctx, p, items, read) }); err != nil {
				return err
			}
		}
		return nil
	}, func(ctx context.Context) error {
		for v := range read {
			if err := m.store(ctx, v); err != nil {
				return err
			}
		}
		return nil
	}); err != nil {
		return err
	}
	return m.expireLapsed(ctx)
}

// pace passes values on as fast as the settings allow.
func (m *Mover) pace(ctx context.Context, p page, items []item, to chan<- values) error {
	if len(items) == 0 {
		return nil
	}
	keys, bytes := len(items), int64(0)
	for _, it := range items {
		bytes += int64(it.size())
	}
	if !m.held {
		if err := m.cfg.Wait(ctx, keys, bytes); err != nil {
			return err
		}
	}
	if p.again {
		keys = 0
	}
	m.cfg.Copied(keys, bytes)
	return catchup.Send(ctx, to, values{p.db, items})
}

// step returns how many keys are read at a time.
func (m *Mover) step() int {
	const shortString = 512
	keys := min(pageKeys, int(m.headroom.pageBytes()/shortString))
	if most := m.cfg.Limits().Most; most > 0 && !m.held {
		return min(keys, most)
	}
	return keys
}

// scanAll emits all keys.
func (m *Mover) scanAll(ctx context.Context, emit func(page) error) error {
	return m.cfg.List(ctx, m.scan, func(db pipeline.Database, words [][]byte) error {
		err := m.giveWay(ctx)
		if err == nil && m.follower != nil {
			err = cmp.Or(m.follower.Err(), m.dirty.err())
		}
		if err == nil && m.cfg.Only != nil {
			words, err = m.cfg.Only(ctx, db.Number, words)
		}
		if err != nil {
			return err
		}
		return emit(page{db: db.Number, volatile: db.Volatile, words: words})
	})
}

// word encodes a name.
func word(name string) []byte {
	return resp.AppendBulkString(make([]byte, 0, len(name)+10), name)
}
