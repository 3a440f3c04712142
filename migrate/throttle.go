package migrate

import (
	"context"
	"sync"
	"time"

	"codis/raftstore/period"
	"codis/raftstore/topology"
)

// limiter enforces a job's key and byte rates. All of the job's tasks share it.
type limiter struct {
	mu          sync.Mutex
	keys, bytes rateQueue
}

// rateQueue admits units in arrival order, at a rate that may change while they wait.
type rateQueue struct {
	// arrived is the total number of units enqueued. admitted is how many of them the rate limit had allowed at the last update.
	arrived, admitted float64
	at                time.Time
}

const (
	// burst is the amount of idle time that may be saved up and spent in one burst.
	burst = 100 * time.Millisecond
	// limitPoll is the interval at which a waiting task checks for a changed limit.
	limitPoll = 200 * time.Millisecond
)

// rates returns a job's limits per second, which default to the cluster settings. 0 means no limit.
func rates(s *topology.State, job uint64) (keys, bytes int64) {
	return ratesOf(s, s.Jobs[job].Options)
}

func ratesOf(s *topology.State, options topology.JobOptions) (keys, bytes int64) {
	keys, bytes = options.KeysPerSecond, options.BytesPerSecond
	if keys == 0 {
		keys = int64(s.Settings.Int("migrate-keys-per-second"))
	}
	if bytes == 0 {
		bytes = s.Settings.Bytes("migrate-bytes-per-second")
	}
	return keys, bytes
}

// wait blocks until the job's limits permit the given keys and bytes. A changed limit takes effect during the wait. A cancelled
// wait gives up its share, so that it does not delay others.
func (l *limiter) wait(ctx context.Context, state func() *topology.State, job uint64, keys int, bytes int64) error {
	l.mu.Lock()
	keysBefore, bytesBefore := l.keys.join(int64(keys)), l.bytes.join(bytes)
	l.mu.Unlock()
	for {
		keyRate, byteRate := rates(state(), job)
		now := time.Now()
		l.mu.Lock()
		left := max(l.keys.left(keysBefore, keyRate, now), l.bytes.left(bytesBefore, byteRate, now))
		l.mu.Unlock()
		if left <= 0 {
			return ctx.Err()
		}
		if err := period.Sleep(ctx, min(left, limitPoll)); err != nil {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.keys.admitted += float64(keys)
			l.bytes.admitted += float64(bytes)
			return err
		}
	}
}

// join enqueues n units and returns the number that arrived before them.
func (t *rateQueue) join(n int64) (before float64) {
	before = t.arrived
	t.arrived += float64(n)
	return before
}

// left returns the remaining wait for a request; before is the number of units queued ahead of it. rate is in units per second; 0
// means no limit.
func (t *rateQueue) left(before float64, rate int64, now time.Time) time.Duration {
	if rate <= 0 {
		t.admitted, t.at = t.arrived, now
		return 0
	}
	room := burst.Seconds() * float64(rate)
	if t.at.IsZero() {
		t.admitted, t.at = room, now
	}
	t.admitted = min(t.admitted+now.Sub(t.at).Seconds()*float64(rate), t.arrived+room)
	t.at = now
	return time.Duration((before - t.admitted) / float64(rate) * float64(time.Second))
}
