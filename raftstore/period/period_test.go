package period

import (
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
