package headroom

import (
	"testing"
	"time"
)

func TestForecast(t *testing.T) {
	const size = 10_000_000
	for _, tt := range []struct {
		name    string
		samples int
		used    func(i int) int
		// want is in seconds, and 0 for no forecast.
		want int64
	}{
		{"steady", 101, func(i int) int { return 10_000 * i }, 9000},
		{"steady for over an hour", 501, func(i int) int { return 10_000 * i }, 5000},
		{"steady for a minute and a half", 9, func(i int) int { return 1_000_000 + 100_000*i }, 820},
		{"growing only recently", 300, func(i int) int { return 1_000_000 + 100_000*max(0, i-279) }, 700},
		{"steady with peaks", 101, func(i int) int { return 10_000*i + i%5*500_000 }, 9000},
		{"ten minutes of growth at 4%", 60, func(i int) int { return 400_000 + 1200*i }, 0},
		{"an hour of slow growth at 8%", 360, func(i int) int { return 400_000 + 1000*i }, 0},
		{"an hour of slow growth at 60%", 361, func(i int) int { return 5_964_000 + 100*i }, 400_000},
		{"too few samples", 5, func(i int) int { return 10_000 * i }, 0},
		{"flat", 100, func(int) int { return 500_000 }, 0},
		{"shrinking", 100, func(i int) int { return 5_000_000 - 10_000*i }, 0},
		{"one jump", 100, func(i int) int { return i + i/50*3_000_000 }, 0},
		{"sawtooth", 100, func(i int) int { return (i + 6) % 7 * 500_000 }, 0},
		{"stopped growing", 100, func(i int) int { return 10_000 * min(i, 80) }, 0},
	} {
		var tracker Tracker
		var rooms []Room
		for i := range tt.samples {
			rooms = []Room{{Group: 1, UsedBytes: int64(tt.used(i)), SizeBytes: size}, {Group: 2, UsedBytes: size * 9 / 10, SizeBytes: size}}
			tracker.Observe(time.Unix(0, 0).Add(time.Duration(i)*Every), rooms)
		}
		switch got := tracker.Tightest(rooms); {
		case tt.want == 0 && (got.Group != 2 || got.FullInSeconds != nil):
			t.Errorf("%s: got group %d, want the fullest", tt.name, got.Group)
		case tt.want != 0 && (got.Group != 1 || *got.FullInSeconds != tt.want):
			t.Errorf("%s: got %+v, want %d s", tt.name, got, tt.want)
		}
	}
}
