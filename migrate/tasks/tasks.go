// Package tasks runs the leader's background work. The caller derives the desired tasks from the current state, and is called again
// whenever that state may have changed. A Runner runs at most one task per key and retries failures with exponential backoff.
package tasks

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"codis/raftstore/period"
)

// ErrStale is returned by a task that a state change has made obsolete. It does not count as a failure, and the decide function
// runs again soon.
var ErrStale = errors.New("the state has changed")

// Config sets a Runner's polling and retry intervals.
type Config struct {
	// Tick is the maximum interval between calls to the decide function.
	Tick time.Duration
	// Backoff is the delay after the first failure. It doubles with each further failure, up to MaxBackoff.
	Backoff, MaxBackoff time.Duration
}

// Validate returns an error if the intervals are not positive or are inconsistent.
func (c Config) Validate() error {
	if c.Tick <= 0 || c.Backoff <= 0 || c.MaxBackoff < c.Backoff {
		return fmt.Errorf("tasks: Tick %v, Backoff %v and MaxBackoff %v must be positive, and MaxBackoff at least Backoff", c.Tick, c.Backoff, c.MaxBackoff)
	}
	return nil
}

// Task is a unit of work identified by Key.
type Task[K comparable] struct {
	Key K
	// Rest is the delay after a success before another task with this key may start.
	Rest time.Duration
	// Input, which must be comparable, identifies what the task acts on. The delay after a success or failure applies only to a
	// task with an equal Input.
	Input any
	// Do runs on its own goroutine and must return promptly when ctx is done.
	Do func(ctx context.Context) error
}

// Runner runs tasks for the duration of one leader term.
type Runner[K comparable] struct {
	cfg    Config
	work   sync.WaitGroup
	wake   chan struct{} // capacity one; signals a state change or a finished task
	next   time.Time     // deadline for the next call to decide; used only by Run's goroutine
	mu     sync.Mutex    // guards the fields below
	active map[K]bool
	waits  map[K]wait
}

// wait records when a key's next task may start.
type wait struct {
	until time.Time
	input any
	// backoff is the delay after the last failure, or 0 after a success.
	backoff time.Duration
}

// New returns a Runner. cfg must be valid.
func New[K comparable](cfg Config) *Runner[K] {
	return &Runner[K]{cfg: cfg, wake: make(chan struct{}, 1), active: map[K]bool{}, waits: map[K]wait{}}
}

// Run calls decide immediately, and again whenever a channel receives a value, a task finishes, a delay expires or Tick elapses.
// The decide callback runs on the calling goroutine and calls Start for each task that should run. Run returns once ctx is done and
// all tasks have finished.
func (r *Runner[K]) Run(ctx context.Context, decide func(ctx context.Context), changed ...<-chan struct{}) {
	defer r.work.Wait()
	for _, ch := range changed {
		r.work.Go(func() { r.forward(ctx, ch) })
	}
	timer := time.NewTimer(0)
	defer timer.Stop()
	for ctx.Err() == nil {
		now := time.Now()
		limit := now.Add(r.cfg.Tick)
		r.next = limit
		decide(ctx)
		r.prune()
		if r.next.Equal(limit) { // no delay expires earlier, so share a wakeup with other timers
			r.next = now.Add(period.Left(now, r.cfg.Tick))
		}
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

// Wake schedules another call to decide. It does not block and is safe for concurrent use.
func (r *Runner[K]) Wake() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// Start starts a task, unless its key is active or still delayed. Only decide may call it.
func (r *Runner[K]) Start(ctx context.Context, t Task[K]) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if ctx.Err() != nil || r.active[t.Key] {
		return
	}
	if w := r.waits[t.Key]; w.input != t.Input {
		delete(r.waits, t.Key)
	} else if time.Now().Before(w.until) {
		if w.until.Before(r.next) {
			r.next = w.until
		}
		return
	}
	r.active[t.Key] = true
	r.work.Go(func() {
		r.finished(t, t.Do(ctx))
		r.Wake()
	})
}

// finished records a task's result and the time at which its key may start again.
func (r *Runner[K]) finished(t Task[K], err error) {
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
		w.backoff = period.Backoff{Min: r.cfg.Backoff, Max: r.cfg.MaxBackoff}.After(w.backoff)
		w.until = time.Now().Add(w.backoff)
	}
	w.input = t.Input
	r.waits[t.Key] = w
}

// prune drops delays that expired long ago, because their tasks are evidently no longer wanted.
func (r *Runner[K]) prune() {
	r.mu.Lock()
	defer r.mu.Unlock()
	long := time.Now().Add(-2 * max(r.cfg.Tick, r.cfg.MaxBackoff))
	maps.DeleteFunc(r.waits, func(key K, w wait) bool { return !r.active[key] && w.until.Before(long) })
}

// Active returns the keys of the running tasks.
func (r *Runner[K]) Active() map[K]bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.active)
}
