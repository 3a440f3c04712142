// Package headroom tracks how full the groups' memory and the machines' disks are, and forecasts when they will be full. The leader feeds a
// Tracker, and package admin shows the result in the overview.
package headroom

import (
	"cmp"
	"slices"
	"sync"
	"time"
)

// Room describes the memory of a group's master, or the disk of a node.
type Room struct {
	Group     int    `json:"group,omitempty"`
	Node      string `json:"node,omitempty"`
	UsedBytes int64  `json:"used_bytes"`
	SizeBytes int64  `json:"size_bytes"`
	// FullInSeconds is nil unless the use has been growing steadily.
	FullInSeconds *int64 `json:"full_in_seconds" doc:"Null unless the use is growing steadily"`
	// Command is set with FullInSeconds.
	Command []string `json:"command,omitempty" doc:"An admin command that makes room, if the use is growing"`
}

// Share returns the fraction that is used.
func (r Room) Share() float64 { return float64(r.UsedBytes) / float64(r.SizeBytes) }

const (
	// Every is the interval at which a Tracker needs samples.
	Every = 10 * time.Second
	// A forecast uses the last maxSamples, in parts of equal length.
	maxSamples, parts = 360, 4
	// horizon is the longest forecast.
	horizon = 30 * 24 * time.Hour
	// reach limits a forecast to this multiple of the time for which the growth has been observed. Tightest uses horizon instead for a room
	// that is at least half full and has grown throughout maxSamples.
	reach = 20
)

type key struct {
	group int
	node  string
}

type sample struct {
	at   time.Time
	used int64
}

// Tracker remembers an hour of samples. Its zero value is ready for concurrent use.
type Tracker struct {
	mu      sync.Mutex // guards samples
	samples map[key][]sample
}

// Observe adds a sample of each room, and forgets all others.
func (t *Tracker) Observe(now time.Time, rooms []Room) {
	t.mu.Lock()
	defer t.mu.Unlock()
	next := make(map[key][]sample, len(rooms))
	for _, r := range rooms {
		k := key{r.Group, r.Node}
		last := t.samples[k]
		next[k] = append(last[max(0, len(last)+1-maxSamples):], sample{now, r.UsedBytes})
	}
	t.samples = next
}

// Tightest returns the room that will be full first or, if none is growing, the fullest. It returns nil if there is none.
func (t *Tracker) Tightest(rooms []Room) *Room {
	t.mu.Lock()
	defer t.mu.Unlock()
	var best *Room
	left := func(r *Room) int64 { return *cmp.Or(r.FullInSeconds, new(int64(horizon.Seconds()))) }
	for _, r := range rooms {
		rate, count := growth(t.samples[key{r.Group, r.Node}])
		limit := reach * time.Duration(count) * Every
		if count == maxSamples && r.Share() >= 0.5 {
			limit = horizon
		}
		if rate > 0 && float64(r.SizeBytes-r.UsedBytes)/rate < limit.Seconds() {
			r.FullInSeconds = new(int64(float64(max(0, r.SizeBytes-r.UsedBytes)) / rate))
		}
		if best == nil || cmp.Or(cmp.Compare(left(best), left(&r)), cmp.Compare(r.Share(), best.Share())) > 0 {
			best = &r
		}
	}
	return best
}

// growth returns the steady growth in bytes per second, or 0, and the number of samples that show it. It tries the longest period
// first, down to about a minute, so that a recent trend shows too.
func growth(samples []sample) (float64, int) {
	for n := len(samples) / parts; n >= 2; n /= 2 {
		recent := samples[len(samples)-n*parts:]
		rate := steadyGrowth(recent, n)
		if last := recent[len(recent)-n:]; rate > 0 && float64(last[n-1].used-last[0].used) < rate*last[n-1].at.Sub(last[0].at).Seconds()/2 &&
			slices.IsSortedFunc(last, byUse) {
			return 0, 0 // it has slowed down
		} else if rate > 0 {
			return rate, len(recent)
		}
	}
	return 0, 0
}

func byUse(a, b sample) int { return cmp.Compare(a.used, b.used) }

// steadyGrowth compares the minimums of parts with n samples each, which ignores peaks such as those of AOF rewrites. Each step must have
// a fair share of the total, so that a single jump is no trend.
func steadyGrowth(samples []sample, n int) float64 {
	var lows []sample
	for part := range slices.Chunk(samples, n) {
		lows = append(lows, slices.MinFunc(part, byUse))
	}
	first, last := lows[0], lows[parts-1]
	for i := 1; i < parts; i++ {
		if step := lows[i].used - lows[i-1].used; step <= 0 || step*2*parts < last.used-first.used {
			return 0
		}
	}
	if (last.used-first.used)*1000 < last.used { // noise
		return 0
	}
	return float64(last.used-first.used) / last.at.Sub(first.at).Seconds()
}
