package migrate

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"codis/raftstore/topology"
)

// TestLimiter checks that keys are admitted at the job's rate, and that a new rate also applies to calls that are already waiting.
func TestLimiter(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var now atomic.Pointer[topology.State]
		limit := func(keys, bytes int64) {
			s := topology.NewState()
			s.Jobs[1] = topology.Job{Options: topology.JobOptions{KeysPerSecond: keys, BytesPerSecond: bytes}}
			now.Store(s)
		}
		var l limiter
		pass := func(batches int, bytes int64) time.Duration {
			t.Helper()
			begin := time.Now()
			for range batches {
				if err := l.wait(t.Context(), now.Load, 1, 300, bytes); err != nil {
					t.Fatal(err)
				}
			}
			return time.Since(begin)
		}
		near := func(what string, got, want time.Duration) {
			t.Helper()
			if got < want-time.Millisecond || got > want+time.Millisecond {
				t.Errorf("%s: took %s, want %s", what, got, want)
			}
		}
		limit(1000, 0)
		near("1000 keys per second, with a burst first", pass(10, 0), 2700*time.Millisecond-burst)
		limit(1000, 100)
		near("the byte limit dominates", pass(2, 1000), 10*time.Second)
		limit(0, 0)
		near("no limit", pass(100, 1<<20), 0)

		limit(100, 0)
		pass(1, 0)
		for range 10 { // steps that are cancelled while they wait
			ctx, cancel := context.WithTimeout(t.Context(), time.Second/10)
			if err := l.wait(ctx, now.Load, 1, 300, 0); err == nil {
				t.Error("300 more keys were admitted immediately")
			}
			cancel()
		}
		if got := pass(1, 0); got > 3*time.Second {
			t.Errorf("keys wait for %s, behind cancelled waits", got)
		}

		limit(1, 0)
		pass(1, 0)
		ended := make(chan time.Duration, 1)
		go func() { ended <- pass(1, 0) }()
		time.Sleep(time.Second) // change the limit during the wait
		limit(3000, 0)
		if got := <-ended; got > time.Second+limitPoll+burst {
			t.Errorf("a limit that was raised after a second took effect after %s", got)
		}
	})
}
