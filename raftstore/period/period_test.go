package period

import (
	"context"
	"testing"
	"time"
)

func TestLeftIsPositiveAndAtMostOnePeriod(t *testing.T) {
	for past, want := range map[time.Duration]time.Duration{0: time.Second, 1: time.Second - 1, time.Second - 1: 1} {
		if got := Left(time.Unix(100, 0).Add(past), time.Second); got != want {
			t.Errorf("%v after a full second: got %v, want %v", past, got, want)
		}
	}
}

func TestBackoffDoublesUpToMax(t *testing.T) {
	b := Backoff{Min: 3, Max: 20}
	for i, want := range []time.Duration{3, 6, 12, 20, 20} {
		if got := b.Next(); got != want {
			t.Errorf("delay %d: got %v, want %v", i, got, want)
		}
	}
}

// lateTimer is a context whose deadline has passed, but whose timer has not yet fired.
type lateTimer struct{ context.Context }

func (lateTimer) Deadline() (time.Time, bool) { return time.Now(), true }

func TestExpiredDoesNotWaitForTheTimer(t *testing.T) {
	if live, late := Expired(t.Context()), Expired(lateTimer{t.Context()}); live || !late {
		t.Errorf("got %v without a deadline and %v after it, want false and true", live, late)
	}
}
