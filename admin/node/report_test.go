package node

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

func TestDelayedReportDoesNotLookLikeAWrongClock(t *testing.T) {
	var cache reportCache
	var last report
	for _, delay := range []time.Duration{time.Minute, 0, time.Minute, 2 * time.Minute, time.Minute} {
		at := time.Now().Add(time.Hour - delay)
		last = cache.read(map[string][]byte{"n2": fmt.Appendf(nil, `{"at":%d}`, at.UnixMilli())})["n2"]
	}
	if len(last.clocks) != clockSamples || slices.Max(last.clocks).Round(time.Minute) != time.Hour {
		t.Errorf("got %v for a clock that is one hour ahead", last.clocks)
	}
	if old := cache.read(map[string][]byte{"n3": []byte(`{}`)})["n3"]; old.clocks != nil {
		t.Errorf("got %v for a version that does not report its time", old.clocks)
	}
}
