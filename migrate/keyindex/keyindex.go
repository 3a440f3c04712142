// Package keyindex lists a master's keys by slot, which Redis cannot do outside cluster mode. It scans the master once, adds
// the keys that the replication stream names, and keeps the names in a temporary file. Package migrate uses one Index for
// all batches that a job takes from a source.
//
// An Index is only an optimization: if it loses the stream or its file, its listers scan the server instead.
package keyindex

import (
	"context"
	"errors"
	"slices"
	"sync"

	"codis/migrate/fence"
	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/migrate/stream"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// Slots is a set of slots.
type Slots = [topology.SlotCount]bool

// Config configures an Index.
type Config struct {
	Source resp.ClientOptions
	// Slots are the slots that may be listed.
	Slots Slots
	// Placement maps keys to slots. It cannot change while slots migrate.
	Placement *topology.Placement
	// Classify, if set, replaces Placement. It returns a negative number for keys that are never listed.
	Classify func(db int, key []byte) int
	// DB, if not nil, is the only database that has keys to list.
	DB *int
	// Dir holds the temporary file. The default is the system's temporary directory.
	Dir string
}

// Index holds the key names of some slots. It is safe for concurrent use.
type Index struct {
	cfg      Config
	follower *stream.Follower
	replID   string

	// scanning is a lock that can be awaited with a context. It guards the scan's position.
	scanning  chan struct{}
	databases []pipeline.Database // databases that are not fully scanned yet
	cursor    redis.Cursor

	mu               sync.Mutex
	file             *spool
	scanned, written [topology.SlotCount]list
	recent           nameSet // avoids recording hot keys repeatedly
	// credit is the remaining space in bytes for the names of written keys. It bounds the file while a job is paused.
	credit int64
}

// The names of written keys may use up to baseCredit bytes, plus creditFactor times the space of the scanned names.
const (
	baseCredit   = 512 << 20
	creditFactor = 4
)

var (
	errOutgrown = errors.New("too many keys were written since the scan")
	errReplID   = errors.New("the source's replication ID has changed")
)

// Open starts reading the source's replication stream. The first listing scans the source.
func Open(ctx context.Context, cfg Config) (*Index, error) {
	if cfg.Classify == nil {
		cfg.Classify = cfg.Placement.Slot
	}
	x := &Index{cfg: cfg, file: newSpool(cfg.Dir), scanning: make(chan struct{}, 1), credit: baseCredit}
	var err error
	if x.follower, err = stream.Follow(ctx, cfg.Source, stream.Handler{Written: x.recordWrite, Flushed: ignoreFlush}); err != nil {
		x.fail(err)
		return nil, err
	}
	info, err := x.info(ctx)
	if err != nil {
		x.Close()
		return nil, err
	}
	x.replID = info["master_replid"]
	x.databases = slices.DeleteFunc(pipeline.Databases(info), func(db pipeline.Database) bool { return cfg.DB != nil && *cfg.DB != db.Number })
	return x, nil
}

// Close releases the connection and the file.
func (x *Index) Close() {
	x.fail(errors.New("the key index is closed"))
	x.follower.Close()
}

// Err returns why the index is no longer usable, or nil.
func (x *Index) Err() error { return x.fail(x.follower.Err()) }

// fail discards the index unless err is nil, and returns the first such error.
func (x *Index) fail(err error) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.file.fail(err)
}

func (x *Index) info(ctx context.Context) (resp.Info, error) {
	c, err := pipeline.Dial(ctx, x.cfg.Source)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return c.Info(ctx)
}

// ignoreFlush keeps the index, because listers may name deleted keys.
func ignoreFlush(int) {}

// slotOf returns the slot of a key, and whether the key may be listed.
func (x *Index) slotOf(db int, key []byte) (slot int, ok bool) {
	slot = x.cfg.Classify(db, key)
	return slot, slot >= 0 && x.cfg.Slots[slot] && !fence.IsReserved(key)
}

func (x *Index) recordWrite(w stream.Write) {
	if w.Command == "del" || w.Command == "unlink" { // listers may name deleted keys
		return
	}
	slot, ok := x.slotOf(w.DB, w.Key)
	if !ok {
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.recent.full() {
		x.recent = nameSet{}
	}
	if !x.recent.add(w.DB, w.Key) {
		return
	}
	name := resp.AppendBulk(nil, w.Key)
	x.file.add(&x.written[slot], w.DB, name)
	if x.credit -= int64(len(name)); x.credit < 0 {
		_ = x.file.fail(errOutgrown)
	}
}

// sync waits until all writes so far are recorded, and discards the index if they cannot be.
func (x *Index) sync(ctx context.Context) (resp.Info, error) {
	if err := x.Err(); err != nil {
		return nil, err
	}
	limited, cancel := context.WithTimeout(ctx, x.cfg.Source.Timeout)
	defer cancel()
	info, err := x.info(limited)
	if err == nil && info["master_replid"] != x.replID {
		err = errReplID
	}
	if err == nil {
		err = x.follower.Reach(limited, info.Int("master_repl_offset"))
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return info, x.fail(err)
}

// Keys lists the keys of some slots, over a connection to the source.
func (x *Index) Keys(slots *Slots) mover.Lister { return x.lister(slots, (*listing).all) }

// Scan completes the scan of the source, so that no listing has to wait for it.
func (x *Index) Scan(ctx context.Context) error {
	c, err := pipeline.Dial(ctx, x.cfg.Source)
	if err != nil {
		return err
	}
	defer c.Close()
	return (&listing{x: x, slots: new(Slots), conn: c}).all(ctx)
}

// Copies returns a Lister for use on another server. It yields the keys that were listed by Index.Keys or written on the source.
func (x *Index) Copies(slots *Slots) mover.Lister { return x.lister(slots, (*listing).recorded) }

func (x *Index) lister(slots *Slots, walk func(*listing, context.Context) error) mover.Lister {
	return func(ctx context.Context, c *pipeline.Conn, visit mover.Visit) error {
		l := &listing{x: x, slots: slots, conn: c, visit: visit, databases: map[int]pipeline.Database{}, page: map[int][][]byte{}}
		info, err := x.sync(ctx)
		if err == nil {
			for _, db := range pipeline.Databases(info) {
				l.databases[db.Number] = db
			}
			err = walk(l, ctx)
		}
		if broken := x.Err(); broken != nil && (err == nil || errors.Is(err, broken)) {
			return mover.Scan(func(db int, key []byte) bool {
				slot := x.cfg.Classify(db, key)
				return slot >= 0 && slots[slot]
			})(ctx, c, visit)
		}
		return err
	}
}
