package mover

import (
	"cmp"
	"context"
	"strconv"
	"sync"

	"codis/migrate/pipeline"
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
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	pages, read := make(chan page, ahead), make(chan values, ahead)
	var stages sync.WaitGroup
	var first error
	var once sync.Once
	stage := func(work func() error) {
		stages.Go(func() {
			if err := work(); err != nil {
				once.Do(func() { first = err })
				cancel(err)
			}
		})
	}
	stage(func() error {
		defer close(pages)
		return look(ctx, func(p page) error { return send(ctx, pages, p) })
	})
	stage(func() error {
		defer close(read)
		for p := range pages {
			if err := m.fetch(ctx, p, func(items []item) error { return m.pace(ctx, p, items, read) }); err != nil {
				return err
			}
		}
		return nil
	})
	stage(func() error {
		for v := range read {
			if err := m.store(ctx, v); err != nil {
				return err
			}
		}
		return nil
	})
	stages.Wait()
	if err := cmp.Or(first, context.Cause(ctx)); err != nil {
		return err
	}
	return m.expireLapsed(ctx)
}

func send[T any](ctx context.Context, to chan<- T, v T) error {
	select {
	case to <- v:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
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
	return send(ctx, to, values{p.db, items})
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
			err = m.followed(m.follower.Err())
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

// lookAt emits the keys of a set, also those that are gone.
func lookAt(set map[int]map[string]struct{}, emit func(page) error) error {
	for db, names := range set {
		words := make([][]byte, 0, len(names))
		for name := range names {
			words = append(words, word(name))
		}
		if err := emit(page{db: db, volatile: true, again: true, words: words}); err != nil {
			return err
		}
	}
	return nil
}

// word encodes a name.
func word(name string) []byte {
	b := make([]byte, 0, len(name)+10)
	b = strconv.AppendInt(append(b, '$'), int64(len(name)), 10)
	return append(append(append(b, "\r\n"...), name...), "\r\n"...)
}
