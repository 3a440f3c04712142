// Package catchup is the catch-up loop of slot migration (package mover) and codis copy (package copier). A Source reports writes,
// a Set collects the names of the dirty keys, and a Loop copies them in rounds until writes can be paused for the rest. The caller
// supplies the Round, and with it the connections and the routing.
package catchup

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"codis/migrate/stream"
	"codis/raftstore/period"
)

var (
	// ErrAgain means that writes were missed, so that all keys must be copied again.
	ErrAgain = errors.New("the copy must be restarted")
	// ErrBusy means that the copy cannot catch up with client writes, but could with a smaller batch of keys.
	ErrBusy = errors.New("keys are written as fast as they are copied")
	// ErrLater means that the remaining work does not fit into this pause.
	ErrLater = errors.New("not ready for the cutover")
	// ErrRetry is returned by a Round that has put keys back into the Set after a temporary failure.
	ErrRetry = errors.New("the round must be repeated")
)

// The following costs use the unit of parts.Key.Cost; one million units take about 5 ms.
const (
	// KeyCost is the cost of copying a small key.
	KeyCost = 1 << 10
	// MinBudget and MaxBudget bound the work that is left for the pause.
	MinBudget = 512 << 10
	MaxBudget = 64 << 20
)

const (
	// RetryDelay is the wait after ErrRetry.
	RetryDelay = 200 * time.Millisecond
	// MaxStalls is the number of rounds that may make no progress.
	MaxStalls = 8
	// ShortRound is the longest round for which Converge responds to a stall by raising the budget instead of returning ErrBusy.
	ShortRound = 20 * time.Millisecond
	// SlowRound is the round duration above which Converge returns ErrBusy after only two stalls. Under a rate limit, each round
	// can take as long as the first pass.
	SlowRound = 2 * time.Second
)

// Round copies the dirty keys once.
type Round func(context.Context) (Result, error)

// Result describes a finished Round.
type Result struct {
	// Cost is the work that the round did, and Pending is the work that is known for the next one.
	Cost, Pending int64
	// Blame is the error that Converge returns if the rounds do not shrink.
	Blame error
}

// Run runs the round, and repeats it for as long as it returns ErrRetry.
func (round Round) Run(ctx context.Context) (Result, error) {
	for {
		if r, err := round(ctx); !errors.Is(err, ErrRetry) {
			return r, err
		}
		if err := period.Sleep(ctx, RetryDelay); err != nil {
			return Result{}, err
		}
	}
}

// Loop decides when a copy has caught up.
type Loop struct {
	// Budget is the work that may be left for the pause. Converge raises it if the rounds stop shrinking above it.
	Budget int64
	// Explain receives the reason when a slow round stalls for the first time. A second such round fails with ErrBusy.
	Explain func(reason string)
}

// Converge runs rounds until both the last one and the next are within the budget.
func (l *Loop) Converge(ctx context.Context, round Round) error {
	for least, stalls, slow := int64(math.MaxInt64), 0, false; ; {
		began := time.Now()
		r, err := round.Run(ctx)
		cost, busy := max(r.Cost, r.Pending), errors.Is(r.Blame, ErrBusy)
		if err != nil || cost <= l.Budget {
			return err
		}
		if cost > least/4*3 {
			stalls++
			if busy && r.Cost >= cost/2 && time.Since(began) > SlowRound {
				if slow {
					return r.Blame
				}
				slow = true
				l.Explain(r.Blame.Error())
			}
		}
		if least = min(least, cost); stalls <= MaxStalls || r.Cost < cost/2 && stalls <= 2*MaxStalls {
			continue
		}
		// The rounds are not shrinking, so either the caller must copy fewer keys or the pause must be longer.
		if cost > MaxBudget || busy && time.Since(began) > ShortRound {
			return r.Blame
		}
		l.Budget = min(cost+cost/2, MaxBudget)
		return nil
	}
}

// Drain runs rounds while writes are paused, until nothing is pending. It returns ErrLater if work remains after the deadline. A
// zero deadline means no limit.
func Drain(ctx context.Context, deadline time.Time, round Round) error {
	for {
		if r, err := round.Run(ctx); err != nil || r.Pending == 0 {
			return err
		}
		if !deadline.IsZero() && time.Now().After(deadline) {
			return fmt.Errorf("%w: keys are still being copied", ErrLater)
		}
	}
}

// Source is the replication stream of a source master. Its errors wrap ErrAgain, because a broken stream misses writes.
type Source struct {
	*stream.Follower
	Addr string
}

// Err returns the reason why the stream has ended, or nil.
func (s *Source) Err() error { return s.Wrap(s.Follower.Err()) }

// Reach waits until every write up to offset has been reported.
func (s *Source) Reach(ctx context.Context, offset int64) error {
	return s.Wrap(s.Follower.Reach(ctx, offset))
}

// Wrap adds ErrAgain to an error of the source, unless it is nil or comes from a context.
func (s *Source) Wrap(err error) error {
	if err == nil || errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return fmt.Errorf("%w: %s: %w", ErrAgain, s.Addr, err)
}

// Parallel runs the stages of a pass concurrently and waits for them. The first error cancels the others and is returned.
func Parallel(ctx context.Context, stages ...func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var running sync.WaitGroup
	for _, stage := range stages {
		running.Go(func() {
			if err := stage(ctx); err != nil {
				cancel(err)
			}
		})
	}
	running.Wait()
	return context.Cause(ctx)
}

// Send sends v, or returns the cause of ctx if that is done first.
func Send[T any](ctx context.Context, to chan<- T, v T) error {
	select {
	case to <- v:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
