package stats

import (
	"math/bits"
	"time"
)

// Latencies are counted in four buckets (steps) per power of two. Quantiles are then accurate to 10 %, and finding a bucket needs
// no search.
const (
	// unitBits sets the smallest step, 2^11 ns.
	unitBits = 11
	// firstBoundBits and lastBoundBits are the exponents of the smallest and largest bucket bounds exported to Prometheus: 8.2 µs
	// and 8.6 s.
	firstBoundBits = 13
	lastBoundBits  = 33
	latencyBounds  = lastBoundBits - firstBoundBits + 1
	// stepsPerBound is the number of steps between two exported bounds.
	stepsPerBound = 4
	latencySteps  = latencyBounds*stepsPerBound + 1 // the last step is unbounded
)

// Histogram is a histogram of durations in nanoseconds.
type Histogram struct {
	Count, nanos uint64
	steps        [latencySteps]uint64
}

// Observe counts one duration.
func (h *Histogram) Observe(nanos int64) {
	nanos = max(nanos, 0)
	h.Count++
	h.nanos += uint64(nanos)
	h.steps[latencyStep(uint64(nanos))]++
}

// latencyStep returns the index of the step that contains a latency.
func latencyStep(nanos uint64) int {
	units := nanos >> unitBits
	shift := max(bits.Len64(units), 3) - 3
	return min(shift*stepsPerBound+int(units>>shift), latencySteps-1)
}

// stepStart returns the lower bound of a step in nanoseconds.
func stepStart(step int) uint64 {
	if step < 2*stepsPerBound {
		return uint64(step) << unitBits
	}
	shift := step/stepsPerBound - 1
	return uint64(step-shift*stepsPerBound) << (shift + unitBits)
}

func (h *Histogram) add(o *Histogram) {
	h.Count += o.Count
	h.nanos += o.nanos
	addAll(h.steps[:], o.steps[:])
}

// Quantile returns the interpolated quantile for a share between 0 and 1. It returns 0 for an empty histogram.
func (h *Histogram) Quantile(share float64) time.Duration {
	rank := share * float64(h.Count)
	for i, n := range h.steps {
		if n == 0 || rank > float64(n) {
			rank -= float64(n)
			continue
		}
		start, end := stepStart(i), stepStart(i+1)
		return time.Duration(float64(start) + float64(end-start)*rank/float64(n))
	}
	return 0
}
