package copier

import (
	"cmp"
	"context"

	"codis/migrate/internal/catchup"
	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/migrate/redis"
)

// copyAll copies every key. It suspends the scan and runs a round whenever many keys are dirty, so that a target that rejects
// writes stalls the scan instead of overflowing the dirty set.
func (c *Copier) copyAll(ctx context.Context) (err error) {
	c.inStep.Store(false)
	c.big.forgetAll()
	ctx, cancel := context.WithCancel(ctx)
	pages := make(chan page)
	var scanErr error
	go func() { // exits when ctx is cancelled
		defer close(pages)
		scanErr = c.scanAll(ctx, c.from.masters(), func(p page) error { return catchup.Send(ctx, pages, p) })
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
		if err == nil && !done {
			_, err = catchup.Round(c.round).Run(ctx)
		}
	}
	return err
}

// backlogged reports whether the dirty keys should be copied before the scan continues.
func (c *Copier) backlogged() bool {
	_, bytes := c.dirty.Size()
	return bytes > catchup.MaxBytes/16
}

// scan returns a keySource for all client keys on the given servers.
func (c *Copier) scan(servers []redis.Target) keySource {
	return func(ctx context.Context, emit func(page) error) error { return c.scanAll(ctx, servers, emit) }
}

func (c *Copier) scanAll(ctx context.Context, servers []redis.Target, emit func(page) error) error {
	c.scanned.Store(0)
	c.total.Store(0)
	var scans []func(context.Context) error
	for _, t := range servers {
		conn, err := dial(ctx, t)
		if err != nil {
			return err
		}
		defer conn.Close()
		info, err := conn.Info(ctx, "keyspace")
		if err != nil {
			return err
		}
		for _, db := range pipeline.Databases(info) {
			c.total.Add(db.Keys)
		}
		scans = append(scans, func(ctx context.Context) error {
			return mover.Scan(mover.All)(ctx, conn, func(db pipeline.Database, names [][]byte) error {
				// A node may read a key from a different master than the one that was scanned.
				p := page{db: db.Number, persistent: !db.Volatile && len(servers) == 1}
				for _, name := range names {
					p.keys = append(p.keys, pipeline.Text(name))
				}
				err := p.split(emit)
				c.scanned.Add(int64(len(names)))
				return err
			})
		})
	}
	return catchup.Parallel(ctx, scans...)
}
