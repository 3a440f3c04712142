package migrate

import (
	"context"
	"sync"
	"time"

	"codis/raftstore/topology"
)

// limiter spreads a job's keys and bytes over time; its tasks share it.
type limiter struct {
	mu          sync.Mutex
	keys, bytes turnstile
}

// turnstile lets units through in the order in which they came, at a rate that may
// change while they wait.
type turnstile struct {
	// came counts all units that have come. through is how many of them the rate has let
	// through up to the time at.
	came, through float64
	at            time.Time
}

const (
	// burst is how much may go at once after a pause.
	burst = 100 * time.Millisecond
	// limitLook is how soon a waiting task notices a changed limit.
	limitLook = 200 * time.Millisecond
)

// rates returns a job's limits a second: its own, or else those of the settings. 0 is no
// limit.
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

// wait blocks until the job's limits allow so many more keys and bytes. If a limit changes
// meanwhile, the new one counts. What was given up is not waited for by others.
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
		if err := sleep(ctx, min(left, limitLook)); err != nil {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.keys.through += float64(keys)
			l.bytes.through += float64(bytes)
			return err
		}
	}
}

// join counts units, and returns how many have come before them.
func (t *turnstile) join(n int64) (before float64) {
	before = t.came
	t.came += float64(n)
	return before
}

// left returns how much longer units must wait if so many others came before them. The rate
// is in units a second; 0 is no limit.
func (t *turnstile) left(before float64, rate int64, now time.Time) time.Duration {
	if rate <= 0 {
		t.through, t.at = t.came, now
		return 0
	}
	room := burst.Seconds() * float64(rate)
	if t.at.IsZero() {
		t.through, t.at = room, now
	}
	t.through = min(t.through+now.Sub(t.at).Seconds()*float64(rate), t.came+room)
	t.at = now
	return time.Duration((before - t.through) / float64(rate) * float64(time.Second))
}
