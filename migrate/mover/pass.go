package mover

import (
	"cmp"
	"context"

	"codis/migrate/internal/catchup"
	"codis/migrate/pipeline"
	"codis/router/resp"
)

const (
	// pageKeys and pageBytes bound one pipeline of reads or writes. A server processes about 16 KB of a pipeline at a time, and
	// serves other clients in between.
	pageKeys  = 2000
	pageBytes = 4 << 20
	// stageBuffer is the number of pages that may be queued between two stages.
	stageBuffer = 2
)

// page holds key names of one database, encoded as RESP bulk strings.
type page struct {
	db       int
	volatile bool // the keys may have TTLs
	again    bool // the keys have been copied before
	names    [][]byte
}

// values holds the current values of some keys of one database.
type values struct {
	db    int
	items []item
}

// pass copies the keys that list emits. It runs three pipelined stages (list, read, write) to keep both servers busy. Each stage
// uses one connection and preserves order, so the later of two values of a key wins.
func (m *Mover) pass(ctx context.Context, list func(ctx context.Context, emit func(page) error) error) error {
	pages, read := make(chan page, stageBuffer), make(chan values, stageBuffer)
	if err := catchup.Parallel(ctx, func(ctx context.Context) error {
		defer close(pages)
		return list(ctx, func(p page) error { return catchup.Send(ctx, pages, p) })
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

// pace forwards values to the next stage, subject to the rate limits.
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

// keysPerRead returns the number of keys to read in one pipeline.
func (m *Mover) keysPerRead() int {
	const shortString = 512
	keys := min(pageKeys, int(m.headroom.pageBytes()/shortString))
	if most := m.cfg.Limits().Most; most > 0 && !m.held {
		return min(keys, most)
	}
	return keys
}

// scanAll emits all keys.
func (m *Mover) scanAll(ctx context.Context, emit func(page) error) error {
	return m.cfg.List(ctx, m.scan, func(db pipeline.Database, names [][]byte) error {
		err := m.backOff(ctx)
		if err == nil && m.follower != nil {
			err = cmp.Or(m.follower.Err(), m.dirty.err())
		}
		if err == nil && m.cfg.Only != nil {
			names, err = m.cfg.Only(ctx, db.Number, names)
		}
		if err != nil {
			return err
		}
		return emit(page{db: db.Number, volatile: db.Volatile, names: names})
	})
}

// bulk encodes a string as a RESP bulk string.
func bulk(name string) []byte {
	return resp.AppendBulkString(make([]byte, 0, len(name)+10), name)
}
