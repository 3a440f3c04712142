package migrate

import (
	"context"
	"sync"

	"codis/migrate/tasks"
)

// Yield makes room for the job of an automatic co-location rule, which clients are waiting for. Until resume is called, migrations of
// slots start no batch, and abandon the batches that they have not yet switched.
func (c *Controller) Yield() (resume func()) {
	y := &c.yield
	y.mu.Lock()
	defer y.mu.Unlock()
	y.currentLocked()
	y.holders++
	y.cancel()
	return func() {
		y.mu.Lock()
		defer y.mu.Unlock()
		if y.holders--; y.holders == 0 {
			y.ctx = nil
		}
		select {
		case y.ended <- struct{}{}:
		default:
		}
	}
}

// yield tracks the calls of Yield.
type yield struct {
	ended chan struct{} // capacity one

	mu      sync.Mutex
	holders int
	ctx     context.Context
	cancel  context.CancelFunc
}

// current returns a context that is done if migrations must yield.
func (y *yield) current() context.Context {
	y.mu.Lock()
	defer y.mu.Unlock()
	return y.currentLocked()
}

func (y *yield) currentLocked() context.Context {
	if y.ctx == nil {
		y.ctx, y.cancel = context.WithCancel(context.Background())
	}
	return y.ctx
}

// interruptible returns a context that is cancelled with tasks.ErrStale once migrations must yield, and the function that releases it.
func (y *yield) interruptible(ctx context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(y.current(), func() { cancel(tasks.ErrStale) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}
