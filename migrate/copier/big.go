package copier

import (
	"context"
	"errors"
	"time"

	"codis/migrate/fence"
	"codis/migrate/internal/catchup"
	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/router/resp"
)

// bigLimits are the defaults of migrate-big-bytes and migrate-big-elements.
var bigLimits = fence.Limits{Bytes: 64 << 20, Elements: 100_000}

const (
	// maxTracked is the maximum number of big keys whose Mover stays open between writes. Each Mover reads the replication stream.
	maxTracked = 8
	// finishLimit is the time that a Mover may take to copy the last changes to its key.
	finishLimit = time.Second
)

// bigKeys caches one Mover per big key, which copies it directly from the master that holds it.
type bigKeys struct {
	limits fence.Limits
	// found holds the big keys of the current pass. The tracked map changes only between passes.
	found   catchup.Set
	tracked map[dbKey]trackedKey
}

type trackedKey struct {
	*mover.Mover
	route route
}

func (b *bigKeys) forget(key dbKey) {
	if t, ok := b.tracked[key]; ok {
		t.Close()
		delete(b.tracked, key)
	}
}

func (b *bigKeys) forgetAll() {
	for key := range b.tracked {
		b.forget(key)
	}
}

// errWhole is returned for a big key that has to be copied in one piece.
var errWhole = errors.New("the key cannot be copied in chunks")

// copyBigKeys copies the big keys that the last pass has skipped.
func (c *Copier) copyBigKeys(ctx context.Context) error {
	w := &c.workers[0]
	found, _ := c.big.found.Take()
	for db, name := range found.All {
		key, p := dbKey{db, name}, page{db: db, keys: [][]byte{[]byte(name)}}
		err := c.copyBig(ctx, w, key)
		// Most keys are never written, so the initial pass keeps no Movers.
		if err != nil || !c.inStep.Load() || len(c.big.tracked) > maxTracked {
			c.big.forget(key)
		}
		if needsWhole(err) {
			_, err = w.copy(ctx, p, c.format, fence.Limits{})
		}
		if err := c.postpone(ctx, w, p, err); err != nil {
			return err
		}
	}
	return c.big.found.Err()
}

// needsWhole reports whether a Mover has given up. Copying the key in one piece then either succeeds or yields a definitive error.
func needsWhole(err error) bool {
	return err != nil && (!isTemporary(err) || errors.Is(err, errWhole) || errors.Is(err, mover.ErrBusy) || errors.Is(err, mover.ErrLater))
}

func (c *Copier) copyBig(ctx context.Context, w *worker, key dbKey) error {
	holder, err := c.holder(ctx, w, key)
	if err != nil {
		return err
	}
	to := c.to.endpoint([]byte(key.key))
	t := c.big.tracked[key]
	switch r := (route{holder, to}); {
	case t.route == r:
		err = t.CatchUp(ctx)
	case c.fenced.Load(): // writes are blocked, and a chunked copy would take longer
		return errWhole
	default:
		c.big.forget(key)
		if t.Mover, err = mover.Open(ctx, c.moverConfig(key, r)); err != nil {
			return err
		}
		c.big.tracked[key] = trackedKey{t.Mover, r}
		err = t.Run(ctx)
	}
	for tries := 3; err == nil; tries-- {
		if c.dirty.Has(key.db, key.key) && !c.fenced.Load() {
			return nil // continue in the next round
		}
		if err = t.Finish(ctx, time.Now().Add(finishLimit)); !errors.Is(err, mover.ErrLater) || tries == 0 {
			break
		}
		err = t.CatchUp(ctx)
	}
	return err
}

// holder returns the source master that has a key. It returns errWhole if the key no longer exists, or if its slot is being
// migrated and only a node knows which copy is valid.
func (c *Copier) holder(ctx context.Context, w *worker, key dbKey) (string, error) {
	endpoint := c.from.endpoint([]byte(key.key))
	candidates := []string{endpoint}
	if c.from.proxied {
		candidates = append(candidates, c.from.Masters...)
	}
	var holders []string
	for _, addr := range candidates {
		conn, err := w.from.conn(ctx, addr, key.db)
		if err != nil {
			return "", err
		}
		if r, err := conn.One(ctx, "EXISTS", key.key); err != nil {
			return "", err
		} else if r.Int == 1 {
			holders = append(holders, addr)
		}
	}
	if len(holders) != min(len(candidates), 2) || holders[0] != endpoint {
		return "", errWhole
	}
	return holders[len(holders)-1], nil
}

func (c *Copier) moverConfig(key dbKey, r route) mover.Config {
	return mover.Config{
		From: options(c.from.at(r.from)), To: options(c.to.at(r.to)), Foreign: &c.format,
		Match: func(db int, name []byte) bool { return db == key.db && string(name) == key.key },
		List: func(_ context.Context, _ *pipeline.Conn, visit mover.Visit) error {
			return visit(pipeline.Database{Number: key.db, Volatile: true}, [][]byte{resp.AppendBulkString(nil, key.key)})
		},
		Limits:  func() mover.Limits { return mover.Limits{Keys: 1, Bytes: c.big.limits.Bytes, Big: c.big.limits} },
		Confirm: context.Context.Err,
		Wait:    func(ctx context.Context, _ int, _ int64) error { return ctx.Err() },
		Copied:  func(int, int64) {},
		Explain: func(string) {},
	}
}
