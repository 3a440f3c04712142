package tasks

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

var testConfig = Config{Tick: time.Minute, Backoff: time.Second, MaxBackoff: 3 * time.Second}

// run runs r until body returns.
func run(decide func(context.Context), r *Runner[string], body func(), changed ...<-chan struct{}) {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		r.Run(ctx, decide, changed...)
	}()
	body()
	cancel()
	<-ended
}

func TestRetriesBackOff(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name string
		err  error
		want []time.Duration // intervals between starts
	}{
		{"failure", errors.New("no"), []time.Duration{time.Second, 2 * time.Second, 3 * time.Second, 3 * time.Second}},
		{"stale", ErrStale, []time.Duration{time.Second / 4, time.Second / 4, time.Second / 4}},
		{"success, with a rest", nil, []time.Duration{10 * time.Second, 10 * time.Second}},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := New[string](testConfig)
				started := make(chan time.Time, 10)
				task := Task[string]{Key: "a", Rest: 10 * time.Second, Do: func(context.Context) error {
					started <- time.Now()
					return c.err
				}}
				run(func(ctx context.Context) { r.Start(ctx, task) }, r, func() {
					last := <-started
					for i, want := range c.want {
						now := <-started
						if got := now.Sub(last); got != want {
							t.Errorf("start %d came %v after the previous one, want %v", i+2, got, want)
						}
						last = now
					}
				})
			})
		})
	}
}

func TestOneTaskForEachKey(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := New[string](testConfig)
		var started, decisions atomic.Int32
		release := make(chan struct{})
		changed := make(chan struct{}, 1)
		decide := func(ctx context.Context) {
			decisions.Add(1)
			for _, key := range []string{"a", "b", "a"} {
				r.Start(ctx, Task[string]{Key: key, Rest: time.Hour, Do: func(context.Context) error {
					started.Add(1)
					<-release
					return nil
				}})
			}
		}
		run(decide, r, func() {
			synctest.Wait()
			changed <- struct{}{}
			synctest.Wait()
			if started.Load() != 2 || decisions.Load() != 2 {
				t.Errorf("%d tasks started after %d decisions, want 2 after 2", started.Load(), decisions.Load())
			}
			if active := r.Active(); !active["a"] || !active["b"] || len(active) != 2 {
				t.Errorf("active: %v, want a and b", active)
			}
			close(release)
			synctest.Wait()
			if decisions.Load() < 3 || len(r.Active()) != 0 {
				t.Errorf("%d decisions, %d active after the tasks finished", decisions.Load(), len(r.Active()))
			}
		}, changed)
	})
}

func TestRunWaitsForTasks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := New[string](testConfig)
		var ended atomic.Bool
		run(func(ctx context.Context) {
			r.Start(ctx, Task[string]{Key: "a", Do: func(ctx context.Context) error {
				<-ctx.Done()
				time.Sleep(time.Second) // simulates slow cleanup
				ended.Store(true)
				return ctx.Err()
			}})
		}, r, synctest.Wait)
		if !ended.Load() {
			t.Error("Run returned before its task")
		}
	})
}

func TestExpiredDelaysArePruned(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := New[string](testConfig)
		first := true
		run(func(ctx context.Context) {
			if first {
				r.Start(ctx, Task[string]{Key: "a", Do: func(context.Context) error { return errors.New("no") }})
			}
			first = false
		}, r, func() { time.Sleep(10 * time.Minute) }) // advances the fake clock past all delays
		if len(r.waits) != 0 {
			t.Errorf("%d delays are kept for an unwanted task", len(r.waits))
		}
	})
}

func TestNewInputCancelsTheDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, started := New[string](testConfig), make(chan time.Time, 10)
		var input atomic.Int64
		run(func(ctx context.Context) {
			r.Start(ctx, Task[string]{Key: "a", Input: input.Load(), Rest: time.Hour, Do: func(context.Context) error {
				started <- time.Now()
				return nil
			}})
		}, r, func() {
			first := <-started
			synctest.Wait()
			input.Add(1)
			r.Wake()
			if second, third := <-started, <-started; second != first || third.Sub(second) != time.Hour {
				t.Errorf("got starts after %v and %v, want 0s and 1h", second.Sub(first), third.Sub(second))
			}
		})
	})
}
