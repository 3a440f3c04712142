// Package copier implements `codis copy`. It copies all keys between two Redis deployments, such as into or out of a Codis cluster,
// while clients keep writing to the source. It reads the source masters' replication streams and copies modified keys again. Values
// are read and written as an ordinary client would, so slots may migrate and masters may change meanwhile.
//
// Package mover reads and writes the values, and package catchup runs the rounds. This package routes keys, reconnects, verifies
// the target and fences the source.
package copier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"codis/migrate/internal/catchup"
	"codis/migrate/mover"
	"codis/migrate/redis"
	"codis/migrate/stream"
	"codis/migrate/writefence"
	"codis/raftstore/period"
)

// ErrNotEmpty is returned when the target has keys, or a conflicting function library.
var ErrNotEmpty = errors.New("the target is not empty")

// Config configures a Copier.
type Config struct {
	From, To Access
	// Replace allows a non-empty target. Keys with the same names are overwritten.
	Replace bool
	// Report, if set, receives warnings and undo instructions from Open and Run.
	Report func(text string)
}

// Copier copies one deployment to another. Only Progress is safe for concurrent use.
type Copier struct {
	cfg       Config
	from, to  *Place
	sources   []*catchup.Source
	workers   []worker
	format    mover.Format
	big       bigKeys
	dirty     catchup.Set
	refreshed time.Time // time of the last refresh
	monitor   monitor
	functions libraries // as last copied
	warned    map[string]bool
	// recopied means that all keys were copied again after a restart or failover of the target.
	recopied bool

	fences []*writefence.Fence
	// fenced is set once all writes from before the fence have been recorded. leak describes any later write.
	fenced atomic.Bool
	leak   atomic.Value // holds a string

	verifying      atomic.Bool
	scanned, total atomic.Int64
	inFlight       atomic.Int64 // number of keys in the current round
	inStep         atomic.Bool
	waits          atomic.Value // holds a string
}

// Progress is a snapshot of a Copier's progress.
type Progress struct {
	// Copied counts the keys of the latest full scan, and Total those that existed at its start.
	Copied, Total int64
	// Verifying means that the scan compares keys instead of copying them.
	Verifying bool
	// InStep is true once the initial pass has finished. Behind is the number of keys modified since they were copied.
	InStep bool
	Behind int
	// Waits is the reason why some keys cannot be copied at the moment, or "".
	Waits string
}

// Open discovers the source and the target, runs the preflight checks, and starts reading the source's replication streams. The
// caller must call Close.
func Open(ctx context.Context, cfg Config) (_ *Copier, err error) {
	if cfg.Report == nil {
		cfg.Report = func(string) {}
	}
	c := &Copier{cfg: cfg, warned: map[string]bool{}}
	c.waits.Store("")
	defer func() {
		if err != nil {
			c.Close()
		}
	}()
	if c.from, err = Find(ctx, cfg.From); err != nil {
		return nil, err
	}
	if c.from.old != "" {
		return nil, fmt.Errorf("%s has version %s, whose replication stream is not supported; attach a replica of version 5 or later, promote it, and copy from that server", cfg.From.Entry.Addr, c.from.old)
	}
	if c.to, err = Find(ctx, cfg.To); err != nil {
		return nil, err
	}
	for _, addr := range c.from.Masters {
		if slices.Contains(c.to.Masters, addr) {
			return nil, fmt.Errorf("%s belongs to both the source and the target", addr)
		}
	}
	has, err := c.to.hasKeys(ctx)
	if err != nil {
		return nil, err
	}
	if has && !cfg.Replace {
		return nil, fmt.Errorf("%s: %w", cfg.To.Entry.Addr, ErrNotEmpty)
	}
	c.monitor = monitor{place: c.to, warnf: c.warnf, servers: map[string]*monitored{}}
	if err := c.preflight(ctx); err != nil {
		return nil, fmt.Errorf("%w; nothing was copied", err)
	}
	c.big.limits, c.big.tracked = bigLimits, map[dbKey]trackedKey{}
	c.workers = make([]worker, 4)
	if c.format.NoDump != "" { // a scan may repeat a key, and two workers would interleave its commands
		c.workers = c.workers[:1]
	}
	for i := range c.workers {
		c.workers[i] = worker{transfers: map[route]*mover.Transfer{}, from: connSet{place: c.from}, to: connSet{place: c.to}}
	}
	for _, addr := range c.from.Masters {
		f, err := stream.Open(ctx, options(c.from.master(addr)), c.written)
		if err != nil {
			return nil, redis.Explain(addr, err)
		}
		c.sources = append(c.sources, &catchup.Source{Follower: f, Addr: addr})
	}
	return c, nil
}

// warnf reports each distinct warning once.
func (c *Copier) warnf(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !c.warned[text] {
		c.warned[text] = true
		c.cfg.Report("warning: " + text)
	}
}

// From and To return the source and the target.
func (c *Copier) From() *Place { return c.from }
func (c *Copier) To() *Place   { return c.to }

// Close closes all connections.
func (c *Copier) Close() {
	for _, s := range c.sources {
		s.Close()
	}
	for i := range c.workers {
		c.workers[i].close()
	}
}

// Progress returns the current progress. It is safe for concurrent use.
func (c *Copier) Progress() Progress {
	dirty, _ := c.dirty.Size()
	return Progress{Verifying: c.verifying.Load(), Copied: c.scanned.Load(), Total: c.total.Load(), InStep: c.inStep.Load(), Behind: dirty + int(c.inFlight.Load()), Waits: c.waits.Load().(string)}
}

const (
	// idleDelay is the pause between rounds once the copy has caught up.
	idleDelay = 20 * time.Millisecond
	// refreshEvery is the interval at which the topology of both sides is checked.
	refreshEvery = 10 * time.Second
	// switchoverKeys is the number of dirty keys that may be left to copy while the source is fenced.
	switchoverKeys = 1000
)

// Run copies all data and then follows the writes until switchOver is closed. It then verifies the
// target, fences the source and copies the last writes. It returns how long the source has been fenced.
func (c *Copier) Run(ctx context.Context, switchOver <-chan struct{}) (fenced time.Duration, err error) {
	defer c.big.forgetAll()
	if err := c.copyFunctions(ctx); err != nil {
		return 0, err
	}
	if err := c.copyAll(ctx); err != nil {
		return 0, err
	}
	for verified := false; ; {
		loop := catchup.Loop{Budget: switchoverKeys * catchup.KeyCost}
		err := loop.Converge(ctx, c.round)
		switch {
		case err != nil && !errors.Is(err, errBehind):
		case c.monitor.restarted != "":
			verified, err = false, c.recopy(ctx)
		case err != nil:
			err = nil // keep following until the load drops
		case verified:
			return c.finish(ctx)
		default:
			select {
			case <-switchOver:
				verified, err = c.prepareSwitchover(ctx)
			default:
				err = period.Sleep(ctx, idleDelay)
			}
		}
		if err != nil {
			return 0, err
		}
	}
}

// prepareSwitchover verifies the target, unless it is unavailable or has restarted.
func (c *Copier) prepareSwitchover(ctx context.Context) (verified bool, err error) {
	c.refreshed = time.Time{}
	if _, err := c.round(ctx); errors.Is(err, catchup.ErrRetry) {
		return false, period.Sleep(ctx, catchup.RetryDelay)
	} else if err != nil || c.monitor.restarted != "" {
		return false, err
	}
	return true, c.verify(ctx)
}

// recopy copies all keys again, because the target may have reverted to older values.
func (c *Copier) recopy(ctx context.Context) error {
	c.cfg.Report(fmt.Sprintf("target master %s restarted or failed over; copying all keys again", c.monitor.restarted))
	if c.cfg.Replace {
		c.warnf("keys that were deleted during the copy may have reappeared on the target; --replace prevents checking that")
	}
	c.monitor.restarted, c.recopied = "", true
	return c.copyAll(ctx)
}

// errBehind means that too many keys stay dirty for a switchover.
var errBehind = errors.New("the source is written faster than it can be copied")

// round is the Copier's catchup.Round. It also refreshes the routing, periodically and after a temporary failure.
func (c *Copier) round(ctx context.Context) (r catchup.Result, err error) {
	set, n := c.dirty.Take()
	if err := c.missedWrites(); err != nil {
		return r, err
	}
	c.inFlight.Store(int64(n))
	defer c.inFlight.Store(0)
	if n > 0 {
		err = c.copy(ctx, func(_ context.Context, emit func(page) error) error {
			return set.Each(func(name string) []byte { return []byte(name) }, func(db int, keys [][]byte) error {
				return page{db: db, keys: keys}.split(emit)
			})
		})
	}
	if err == nil && (c.waits.Load() != "" || time.Since(c.refreshed) >= refreshEvery) {
		if err = c.refresh(ctx); err != nil && isTemporary(err) {
			c.waits.Store(err.Error())
			return r, catchup.ErrRetry
		}
		if c.refreshed = time.Now(); n == 0 {
			c.waits.Store("") // only the refresh had failed
		}
	}
	if err == nil && c.waits.Load() != "" {
		err = catchup.ErrRetry
	}
	return catchup.Result{Cost: int64(n) * catchup.KeyCost, Pending: c.dirty.Cost(), Blame: errBehind}, err
}

// refresh updates the slot maps of both sides and samples the target. No worker may be running.
func (c *Copier) refresh(ctx context.Context) error {
	from, err := c.from.rediscover(ctx)
	if err != nil {
		return err
	}
	c.from.slots = from.slots
	to, err := Find(ctx, Access{Entry: c.to.entry, Servers: c.to.servers})
	if err != nil {
		return err
	}
	c.to.slots, c.to.Masters, c.to.runIDs = to.slots, to.Masters, to.runIDs
	return c.monitor.check(ctx)
}

// reach waits until all of the source's writes so far have been recorded.
func (c *Copier) reach(ctx context.Context) error {
	for _, s := range c.sources {
		client, err := redis.Dial(ctx, c.from.master(s.Addr))
		if err != nil {
			return err
		}
		at, err := redis.AskReplication(ctx, client)
		client.Close()
		if err != nil {
			return s.Wrap(err)
		}
		if err := s.Reach(ctx, at.Offset); err != nil {
			return err
		}
	}
	return nil
}

// missedWrites returns an error if a replication stream has ended or the dirty set has overflowed.
func (c *Copier) missedWrites() error {
	for _, s := range c.sources {
		if err := s.Err(); err != nil {
			return err
		}
	}
	if err := c.dirty.Err(); err != nil {
		return fmt.Errorf("%w: %s", err, cmp.Or(c.waits.Load().(string), errBehind.Error()))
	}
	return nil
}

// copy copies the keys that list emits, leaving the big ones until last.
func (c *Copier) copy(ctx context.Context, list keySource) error {
	if err := c.pass(ctx, list, func(ctx context.Context, w *worker, p page) error {
		var tracked [][]byte // big keys, which only their own Mover may write
		p.keys = slices.DeleteFunc(slices.Clone(p.keys), func(key []byte) bool {
			_, ok := c.big.tracked[dbKey{p.db, string(key)}]
			if ok {
				tracked = append(tracked, key)
			}
			return ok
		})
		big, err := w.copy(ctx, p, c.format, c.big.limits)
		c.big.found.AddAll(p.db, append(big, tracked...))
		return err
	}); err != nil {
		return err
	}
	return c.copyBigKeys(ctx)
}

// postpone leaves a page for the next round after a temporary error, and returns any other error.
func (c *Copier) postpone(ctx context.Context, w *worker, p page, err error) error {
	if err == nil {
		return nil
	}
	if w.close(); !isTemporary(err) || ctx.Err() != nil {
		return err
	}
	c.waits.Store(err.Error())
	c.dirty.AddAll(p.db, p.keys)
	return nil
}

// pageKeys is the maximum number of keys that a worker takes at a time.
const pageKeys = 1000

// page holds key names of one database.
type page struct {
	db         int
	keys       [][]byte
	persistent bool // no key has a TTL
}

// split emits the keys in pages of at most pageKeys.
func (p page) split(emit func(page) error) error {
	for p.keys = range slices.Chunk(p.keys, pageKeys) {
		if err := emit(p); err != nil {
			return err
		}
	}
	return nil
}

// keySource emits the keys of a pass.
type keySource func(ctx context.Context, emit func(page) error) error

// task processes a page on a worker.
type task func(context.Context, *worker, page) error

// pass runs a task on the keys that list emits. Within a pass, one worker may overwrite another's newer value with an older one;
// such a key is dirty and is copied again in the next pass.
func (c *Copier) pass(ctx context.Context, list keySource, do task) error {
	c.waits.Store("")
	pages := make(chan page)
	stages := []func(context.Context) error{func(ctx context.Context) error {
		defer close(pages)
		return list(ctx, func(p page) error { return catchup.Send(ctx, pages, p) })
	}}
	for i := range c.workers {
		stages = append(stages, func(ctx context.Context) error {
			for p := range pages {
				if err := c.postpone(ctx, &c.workers[i], p, do(ctx, &c.workers[i], p)); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return catchup.Parallel(ctx, stages...)
}

// dbKey identifies a key by database and name.
type dbKey struct {
	db  int
	key string
}

func (p dbKey) String() string {
	return fmt.Sprintf("%s in database %d", quoteKey([]byte(p.key)), p.db)
}
