package period

import (
	"context"
	"time"
)

// Backoff is a sequence of delays that starts at Min and doubles up to Max. It is not safe for concurrent use.
type Backoff struct {
	Min, Max time.Duration
	last     time.Duration
}

// After returns the delay that follows last, or the first delay if last is zero. It is for callers that store the delay themselves.
func (b Backoff) After(last time.Duration) time.Duration { return min(max(2*last, b.Min), b.Max) }

// Next advances the sequence and returns the new delay.
func (b *Backoff) Next() time.Duration {
	b.last = b.After(b.last)
	return b.last
}

// Sleep waits for d, or returns the cause of ctx if ctx is done first.
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Expired reports whether ctx is done or past its deadline. A dial or read can fail at the deadline before ctx.Err reports it.
func Expired(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ctx.Err() != nil || ok && !time.Now().Before(deadline)
}
