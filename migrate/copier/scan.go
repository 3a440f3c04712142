package copier

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"

	"codis/migrate/internal/dirtyset"
	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/migrate/redis"
)

// copyAll copies every key. It interrupts the scan for rounds whenever many keys are dirty, and so waits for a target that
// rejects writes instead of collecting all names.
func (c *Copier) copyAll(ctx context.Context) (err error) {
	c.inStep.Store(false)
	c.big.forgetAll()
	ctx, cancel := context.WithCancel(ctx)
	pages := make(chan page)
	var scanErr error
	go func() { // ends with ctx
		defer close(pages)
		scanErr = c.scanAll(ctx, c.from.masters(), func(p page) error { return send(ctx, pages, p) })
	}()
	defer func() {
		cancel()
		for range pages {
		}
		err = cmp.Or(err, scanErr)
		c.inStep.Store(err == nil)
	}()
	for done := false; !done && err == nil; {
		err = c.copy(ctx, func(_ context.Context, emit func(page) error) error {
			for p := range pages {
				if err := emit(p); err != nil || c.backlogged() {
					return err
				}
			}
			done = true
			return nil
		})
		for waits := !done; waits && err == nil; {
			if _, err = c.step(ctx); err != nil {
				break
			}
			if waits = c.waits.Load() != ""; waits {
				err = sleep(ctx, retry)
			}
		}
	}
	return err
}

// backlogged reports whether the dirty keys should be copied before the scan continues.
func (c *Copier) backlogged() bool {
	_, bytes := c.dirty.Size()
	return bytes > dirtyset.MaxBytes/16
}

func send(ctx context.Context, pages chan<- page, p page) error {
	select {
	case pages <- p:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// scan returns a source of all client keys on some servers.
func (c *Copier) scan(servers []redis.Target) keySource {
	return func(ctx context.Context, emit func(page) error) error { return c.scanAll(ctx, servers, emit) }
}

func (c *Copier) scanAll(ctx context.Context, servers []redis.Target, emit func(page) error) error {
	c.scanned.Store(0)
	c.total.Store(0)
	var conns []*pipeline.Conn
	for _, t := range servers {
		conn, err := dial(ctx, t)
		if err != nil {
			return err
		}
		defer conn.Close()
		conn.KeepOpen() // the scan may wait for the target
		info, err := conn.Info(ctx, "keyspace")
		if err != nil {
			return err
		}
		for _, db := range pipeline.Databases(info) {
			c.total.Add(db.Keys)
		}
		conns = append(conns, conn)
	}
	var scans sync.WaitGroup
	errs := make([]error, len(conns))
	for i, conn := range conns {
		scans.Go(func() {
			errs[i] = mover.Scan(mover.All)(ctx, conn, func(db pipeline.Database, words [][]byte) error {
				for part := range slices.Chunk(words, pageKeys) {
					// A node may read a key from another master than the one that was scanned.
					p := page{db: db.Number, persistent: !db.Volatile && len(servers) == 1}
					for _, word := range part {
						p.keys = append(p.keys, pipeline.Text(word))
					}
					if err := emit(p); err != nil {
						return err
					}
					c.scanned.Add(int64(len(part)))
				}
				return nil
			})
		})
	}
	scans.Wait()
	return errors.Join(errs...)
}
