// Package tasks runs what a leader has to do. Its caller decides, from the present state, which tasks there should be, and
// is asked again whenever something may have changed. A Runner sees to the rest: of tasks with the same key only one runs
// at a time, and one that has failed is tried again after a wait that grows. What the tasks are is up to the caller.
package tasks

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"
)

// ErrStale is returned by a task that found the state changed, so that it is not to be done any more. The caller is asked
// again soon, and it is no failure.
var ErrStale = errors.New("the state has changed")

// Config says how often a Runner asks and tries again.
type Config struct {
	// Tick is the longest time until the caller is asked again.
	Tick time.Duration
	// Backoff is the wait after a first failure. It doubles with each further one, up to MaxBackoff.
	Backoff, MaxBackoff time.Duration
}

// Validate returns what is wrong, and changes nothing.
func (c Config) Validate() error {
	if c.Tick <= 0 || c.Backoff <= 0 || c.MaxBackoff < c.Backoff {
		return fmt.Errorf("tasks: Tick %v, Backoff %v and MaxBackoff %v must be positive, and MaxBackoff at least Backoff", c.Tick, c.Backoff, c.MaxBackoff)
	}
	return nil
}

// Task is one thing to do.
type Task[K comparable] struct {
	Key K
	// Rest is how long after a success no task with this key starts.
	Rest time.Duration
	// Do runs on a goroutine of its own. It must return soon after ctx has ended.
	Do func(ctx context.Context) error
}

// Runner runs tasks. It is used for one term of a leader.
type Runner[K comparable] struct {
	cfg    Config
	work   sync.WaitGroup
	wake   chan struct{} // one slot: something has changed, or a task has ended
	next   time.Time     // when the loop asks again at the latest; only the loop's goroutine uses it
	mu     sync.Mutex    // guards what follows
	active map[K]bool
	waits  map[K]wait
}

// wait says when a key may be used again.
type wait struct {
	until time.Time
	// backoff is the wait after the last failure; 0 after a success.
	backoff time.Duration
}

// New returns a Runner. cfg must be valid.
func New[K comparable](cfg Config) *Runner[K] {
	return &Runner[K]{cfg: cfg, wake: make(chan struct{}, 1), active: map[K]bool{}, waits: map[K]wait{}}
}

// Run calls decide until ctx ends: at once, then whenever one of the channels has a value, a task has ended, a wait is over,
// or Tick has passed. decide runs on this goroutine and calls Start for all that is to be done at that moment. Run returns
// when all tasks have ended.
func (r *Runner[K]) Run(ctx context.Context, decide func(ctx context.Context), changed ...<-chan struct{}) {
	defer r.work.Wait()
	for _, ch := range changed {
		r.work.Go(func() { r.forward(ctx, ch) })
	}
	timer := time.NewTimer(0)
	defer timer.Stop()
	for ctx.Err() == nil {
		r.next = time.Now().Add(r.cfg.Tick)
		decide(ctx)
		r.forget()
		timer.Reset(time.Until(r.next))
		select {
		case <-ctx.Done():
		case <-r.wake:
		case <-timer.C:
		}
	}
}

func (r *Runner[K]) forward(ctx context.Context, changed <-chan struct{}) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
			r.Wake()
		}
	}
}

// Wake has decide called again soon. It does not block, and any goroutine may call it.
func (r *Runner[K]) Wake() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// Start starts a task, unless one with its key is under way or has to wait. Only decide may call it.
func (r *Runner[K]) Start(ctx context.Context, t Task[K]) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if ctx.Err() != nil || r.active[t.Key] {
		return
	}
	if until := r.waits[t.Key].until; time.Now().Before(until) {
		if until.Before(r.next) {
			r.next = until
		}
		return
	}
	r.active[t.Key] = true
	r.work.Go(func() {
		r.ended(t, t.Do(ctx))
		r.Wake()
	})
}

// ended notes when the task's key may be used again.
func (r *Runner[K]) ended(t Task[K], err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.active, t.Key)
	w := r.waits[t.Key]
	switch {
	case err == nil:
		w = wait{until: time.Now().Add(t.Rest)}
	case errors.Is(err, ErrStale):
		w.until = time.Now().Add(r.cfg.Backoff / 4)
	default:
		w.backoff = min(max(2*w.backoff, r.cfg.Backoff), r.cfg.MaxBackoff)
		w.until = time.Now().Add(w.backoff)
	}
	r.waits[t.Key] = w
}

// forget drops waits that ended so long ago that their task is not wanted any more.
func (r *Runner[K]) forget() {
	r.mu.Lock()
	defer r.mu.Unlock()
	long := time.Now().Add(-2 * max(r.cfg.Tick, r.cfg.MaxBackoff))
	maps.DeleteFunc(r.waits, func(key K, w wait) bool { return !r.active[key] && w.until.Before(long) })
}

// Active returns the keys of the tasks that are under way.
func (r *Runner[K]) Active() map[K]bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.active)
}
