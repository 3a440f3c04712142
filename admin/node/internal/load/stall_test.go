package load_test

import (
	"context"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/raftstore"
)

// stall measures the scheduling and fsync delays of an otherwise idle goroutine. Tests add them to their deadlines, because other
// processes may share the CPUs and the disk.
type stall struct{ waited atomic.Int64 }

const (
	stallEvery = 10 * time.Millisecond
	// stallFree is the normal cost of one wakeup and one fsync.
	stallFree = 5 * time.Millisecond
)

// watchStall measures stalls until the test ends.
func watchStall(tb testing.TB) *stall {
	tb.Helper()
	file, err := os.Create(filepath.Join(tb.TempDir(), "stall"))
	nodetest.Must(tb, err)
	s := &stall{}
	ctx, stop := context.WithCancel(context.Background())
	var ended sync.WaitGroup
	ended.Go(func() {
		for ctx.Err() == nil {
			begin := time.Now()
			time.Sleep(stallEvery) // any time beyond the requested sleep counts as a stall
			_, err := file.WriteAt([]byte("x"), 0)
			if err == nil {
				err = file.Sync()
			}
			if err != nil {
				tb.Error(err)
				return
			}
			s.waited.Add(int64(max(0, time.Since(begin)-stallEvery-stallFree)))
		}
	})
	tb.Cleanup(func() { stop(); ended.Wait(); file.Close() })
	return s
}

// during starts a measurement, and returns a function that reports the total stall time since then.
func (s *stall) during() func() time.Duration {
	begin := s.waited.Load()
	return func() time.Duration { return time.Duration(s.waited.Load() - begin) }
}

// electionTime is the time allowed for a leader election, including one split vote.
var electionTime = 2 * raftstore.DefaultConfig().ElectionTimeout

// elections returns the number of elections that a stall of the given length may have caused, by making followers miss heartbeats.
func elections(stalled time.Duration) time.Duration {
	return stalled / raftstore.DefaultConfig().HeartbeatTimeout
}
