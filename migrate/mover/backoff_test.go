package mover

import (
	"testing"
	"time"
)

// TestBackoffFollowsLatency checks that the delay grows up to its limit while replies are slow, and then decays quickly.
func TestBackoffFollowsLatency(t *testing.T) {
	t.Parallel()
	y := backoff{}
	if y.observe(time.Millisecond); y.delay != 0 {
		t.Errorf("delay is %s without slow replies", y.delay)
	}
	for range 20 {
		y.observe(2 * slowReply)
	}
	if y.delay != maxDelay {
		t.Errorf("delay is %s", y.delay)
	}
	for range 40 {
		y.observe(time.Millisecond)
	}
	if y.delay > time.Millisecond/10 {
		t.Errorf("delay is still %s", y.delay)
	}
}
