// Package copier copies all keys of one place to another while clients go on writing at the first: from any Redis into a
// cluster, or out of it. It follows the replication streams of the masters, and copies what is written again. Values are read and
// written as clients do it, so slots may move and masters change on the way. Package mover reads and writes the values;
// this package routes keys, retries, verifies the target and fences the source.
package copier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"codis/migrate/internal/dirtyset"
	"codis/migrate/mover"
	"codis/migrate/redis"
	"codis/migrate/stream"
	"codis/migrate/writefence"
)

// ErrNotEmpty is returned when the target has keys, or a conflicting function library.
var ErrNotEmpty = errors.New("the target is not empty")

// Config says what is copied.
type Config struct {
	From, To Access
	// Replace allows a target that has keys. Those of the same names are replaced.
	Replace bool
	// Report, if set, receives warnings and undo instructions from Open and Run.
	Report func(text string)
}

// Copier copies the keys. One goroutine calls its methods, Progress excepted.
type Copier struct {
	cfg       Config
	from, to  *Place
	followers map[string]*stream.Follower
	workers   []pair
	format    mover.Format
	big       bigKeys
	dirty     dirtyset.Set
	looked    time.Time // when both places were last looked at
	monitor   monitor
	functions libraries // as last copied
	warned    map[string]bool
	// recopied means that all keys were copied again after a restart or failover of the target.
	recopied bool

	fences []*writefence.Fence
	// fenced is set once all writes from before the fence are known. leak describes a later one.
	fenced atomic.Bool
	leak   atomic.Value // string

	verifying      atomic.Bool
	scanned, total atomic.Int64
	inFlight       atomic.Int64 // keys of the current round
	inStep         atomic.Bool
	waits          atomic.Value // string
}

// Progress is how far a Copier is.
type Progress struct {
	// Copied counts the keys of the latest full scan, and Total those that existed at its start.
	Copied, Total int64
	// Verifying means that the scan compares keys instead of copying them.
	Verifying bool
	// InStep says that the first pass is over. Behind is how many keys have been written since they were copied.
	InStep bool
	Behind int
	// Waits is why some keys can't be copied now; empty for nothing.
	Waits string
}

// Open finds both places and follows the source. Close ends everything.
func Open(ctx context.Context, cfg Config) (_ *Copier, err error) {
	if cfg.Report == nil {
		cfg.Report = func(string) {}
	}
	c := &Copier{cfg: cfg, warned: map[string]bool{}, followers: map[string]*stream.Follower{}}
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
	c.big.limits, c.big.tracked = bigLimits, map[place]trackedKey{}
	c.workers = make([]pair, 4)
	if c.format.NoDump != "" { // a scan may repeat a key, and two workers would interleave its commands
		c.workers = c.workers[:1]
	}
	for i := range c.workers {
		c.workers[i] = pair{transfers: map[route]*mover.Transfer{}, from: lane{place: c.from}, to: lane{place: c.to}}
	}
	for _, addr := range c.from.Masters {
		if c.followers[addr], err = stream.Open(ctx, options(c.from.master(addr)), c.written); err != nil {
			delete(c.followers, addr)
			return nil, redis.Explain(addr, err)
		}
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

// From and To are the places.
func (c *Copier) From() *Place { return c.from }
func (c *Copier) To() *Place   { return c.to }

// Close ends all connections.
func (c *Copier) Close() {
	for _, f := range c.followers {
		f.Close()
	}
	for i := range c.workers {
		c.workers[i].close()
	}
}

// Progress may be called at any time.
func (c *Copier) Progress() Progress {
	dirty, _ := c.dirty.Size()
	return Progress{Verifying: c.verifying.Load(), Copied: c.scanned.Load(), Total: c.total.Load(), InStep: c.inStep.Load(), Behind: dirty + int(c.inFlight.Load()), Waits: c.waits.Load().(string)}
}

const (
	// idle is how long a copier rests when nothing is written, and retry when keys have to wait.
	idle  = 20 * time.Millisecond
	retry = 200 * time.Millisecond
	// lookEvery is how often it looks whether the places have changed.
	lookEvery = 10 * time.Second
	// few are so few keys that writes may be refused while they are copied.
	few = 1000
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
		n, err := c.step(ctx)
		switch {
		case err != nil:
		case c.waits.Load() != "":
			err = sleep(ctx, retry)
		case c.monitor.restarted != "":
			verified, err = false, c.recopy(ctx)
		case n > few:
		case verified:
			return c.finish(ctx)
		default:
			select {
			case <-switchOver:
				verified, err = c.prepareSwitchover(ctx)
			default:
				err = sleep(ctx, idle)
			}
		}
		if err != nil {
			return 0, err
		}
	}
}

// prepareSwitchover verifies the target, unless it is unavailable or has restarted.
func (c *Copier) prepareSwitchover(ctx context.Context) (verified bool, err error) {
	c.looked = time.Time{}
	if _, err := c.step(ctx); err != nil || c.waits.Load() != "" || c.monitor.restarted != "" {
		return false, err
	}
	return true, c.verify(ctx)
}

// recopy repairs a target that may have gone back to older values.
func (c *Copier) recopy(ctx context.Context) error {
	c.cfg.Report(fmt.Sprintf("target master %s restarted or failed over; copying all keys again", c.monitor.restarted))
	if c.cfg.Replace {
		c.warnf("keys that were deleted during the copy may have reappeared on the target; --replace prevents checking that")
	}
	c.monitor.restarted, c.recopied = "", true
	return c.copyAll(ctx)
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(d):
		return nil
	}
}

// step is a round, with a look at the places when it is time for one, or when something has to wait.
func (c *Copier) step(ctx context.Context) (n int, err error) {
	n, err = c.round(ctx)
	if err != nil || c.waits.Load() == "" && time.Since(c.looked) < lookEvery {
		return n, err
	}
	if err = c.lookAgain(ctx); err != nil && passing(err) {
		c.waits.Store(err.Error())
		return n, nil
	}
	if c.looked = time.Now(); n == 0 {
		c.waits.Store("") // it was a look that had failed
	}
	return n, err
}

// lookAgain learns which masters have which slots. No worker is at work meanwhile.
func (c *Copier) lookAgain(ctx context.Context) error {
	from, err := c.from.again(ctx)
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

// reach waits until all that the source has written is known.
func (c *Copier) reach(ctx context.Context) error {
	for addr, f := range c.followers {
		client, err := redis.Dial(ctx, c.from.master(addr))
		if err != nil {
			return err
		}
		at, err := redis.AskReplication(ctx, client)
		client.Close()
		if err == nil {
			err = f.Reach(ctx, at.Offset)
		}
		if err != nil {
			return c.followed(addr, err)
		}
	}
	return nil
}

func (c *Copier) followed(addr string, err error) error {
	if err == nil || errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return fmt.Errorf("%w: %s: %w", ErrAgain, addr, err)
}

// round copies again what was written, and returns how many keys that were.
func (c *Copier) round(ctx context.Context) (n int, err error) {
	for addr, f := range c.followers {
		if err := c.followed(addr, f.Err()); err != nil {
			return 0, err
		}
	}
	set, n := c.dirty.Take()
	if err := c.overflowed(); err != nil || n == 0 {
		return 0, err
	}
	c.inFlight.Store(int64(n))
	defer c.inFlight.Store(0)
	return n, c.copy(ctx, func(_ context.Context, emit func(page) error) error {
		for db, names := range set {
			keys := make([][]byte, 0, len(names))
			for name := range names {
				keys = append(keys, []byte(name))
			}
			for part := range slices.Chunk(keys, pageKeys) {
				if err := emit(page{db: db, keys: part}); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

// overflowed returns an error if the names of dirty keys were dropped.
func (c *Copier) overflowed() error {
	err := c.dirty.Err()
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: %w: %s", ErrAgain, err, cmp.Or(c.waits.Load().(string), "the source is written faster than it can be copied"))
}

// copy copies the keys that look emits, the big ones last.
func (c *Copier) copy(ctx context.Context, look keySource) error {
	if err := c.pass(ctx, look, func(ctx context.Context, w *pair, p page) error {
		var tracked [][]byte // only their Movers may write them
		p.keys = slices.DeleteFunc(slices.Clone(p.keys), func(key []byte) bool {
			_, ok := c.big.tracked[place{p.db, string(key)}]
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
func (c *Copier) postpone(ctx context.Context, w *pair, p page, err error) error {
	if err == nil {
		return nil
	}
	if w.close(); !passing(err) || ctx.Err() != nil {
		return err
	}
	c.waits.Store(err.Error())
	c.dirty.AddAll(p.db, p.keys)
	return nil
}

// pageKeys is how many keys a worker takes at a time.
const pageKeys = 1000

// page is some keys of one database.
type page struct {
	db         int
	keys       [][]byte
	persistent bool // none has a TTL
}

// keySource emits the keys of a pass.
type keySource func(ctx context.Context, emit func(page) error) error

// task processes a page on a worker.
type task func(context.Context, *pair, page) error

// pass runs a task on the keys that look emits. In one pass a worker may write an older value of a key over a newer one of another
// worker; then the key is dirty, and comes again in the next pass.
func (c *Copier) pass(ctx context.Context, look keySource, do task) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	c.waits.Store("")
	pages := make(chan page)
	var running sync.WaitGroup
	for i := range c.workers {
		running.Go(func() {
			p := &c.workers[i]
			for next := range pages {
				if err := c.postpone(ctx, p, next, do(ctx, p, next)); err != nil {
					cancel(err)
					return
				}
			}
		})
	}
	err := look(ctx, func(p page) error { return send(ctx, pages, p) })
	close(pages)
	running.Wait()
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return err
}

// place is a key in a database.
type place struct {
	db  int
	key string
}

func (p place) String() string { return fmt.Sprintf("%s in database %d", show([]byte(p.key)), p.db) }

// takePlaces empties a set, and yields its keys.
func takePlaces(set *dirtyset.Set) iter.Seq[place] {
	names, _ := set.Take()
	return func(yield func(place) bool) {
		for db, keys := range names {
			for key := range keys {
				if !yield(place{db, key}) {
					return
				}
			}
		}
	}
}
