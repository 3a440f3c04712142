package topology

import (
	"slices"
	"testing"
	"time"
)

func TestOneRewindRunsAtATime(t *testing.T) {
	s, lease := NewState(), RewindLease.Milliseconds()
	s.ClusterID, s.Format, s.Epoch = "c", StateFormat, 10
	for i, step := range []struct {
		at   int64
		body Body
		want Code
	}{
		{1, RewindNote{ID: "a", Previewed: 10}, ""},
		{2, RewindNote{ID: "a", Previewed: 10}, ""},
		{3, RewindNote{ID: "b", Previewed: 100}, CodeBusy},
		{4, RewindNote{}, CodeBusy},
		{lease, RewindRenew{ID: "a"}, ""},
		{lease + 5, RewindNote{ID: "b", Previewed: 100}, CodeBusy},
		{2 * lease, RewindNote{ID: "b", Previewed: 10}, CodeStale},
		{2 * lease, RewindNote{ID: "b", Previewed: 13}, ""},
		{2 * lease, RewindRenew{ID: "a"}, CodeStale},
		{2 * lease, RewindRenew{ID: "b", Done: true}, ""},
		{2 * lease, RewindNote{ID: "c", Previewed: 100}, ""},
	} {
		var out Outcome
		if s, out = Apply(s, s.Epoch+1, Command{At: step.at, Body: step.body}); out.Code != step.want {
			t.Fatalf("step %d: got %v, want %q", i, out.Err(), step.want)
		}
	}
}

func TestFirstFlushOfASeriesStaysHeld(t *testing.T) {
	s := NewState()
	s.ClusterID, s.Format = "c", StateFormat
	for at := range int64(1000) {
		s, _ = Apply(s, s.Epoch+1, Command{At: at + 1, Body: FlushNote{At: at + 1}})
	}
	if held := s.HeldTimes(time.Hour.Milliseconds()); len(held) != maxHolds || held[0] != 1 || !slices.Contains(held, 1000) {
		t.Errorf("got %v", held)
	}
	if held := s.HeldTimes(1000 + maxHoldAge.Milliseconds()); held != nil {
		t.Errorf("got %v after the holds have ended", held)
	}
}

func TestMonthsAreNotReadAsMinutes(t *testing.T) {
	for text, want := range map[string]string{"1M": "1M", " 6 M": " 6 M", "1M15d": "1M15d", "1m": "1m", "1H30M": "1h30m", "5M30S": "5m30s", "100MS": "100ms"} {
		if got := NormalDuration(text); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}
