package trial

import (
	"slices"
	"sync"
	"time"

	"codis/testdata/lab"
)

// waits records slow requests and the intervals of migrations, switchovers, failovers and faults. An event's stall is the longest
// request that overlapped it. For migrations, requests that also overlapped one of the other events are excluded, because those can
// block clients for seconds.
type waits struct {
	mu    sync.Mutex
	long  []interval
	spans map[string][]interval // keyed by "move", "switchover", "failover" or "fault"
}

type interval struct{ begin, end int64 }

func (i interval) overlaps(o interval) bool { return i.begin < o.end && i.end > o.begin }

// slowRequest is the minimum latency of a recorded request.
const slowRequest = int64(time.Millisecond)

func (w *waits) add(begin, end int64) {
	if end-begin < slowRequest {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.long = append(w.long, interval{begin, end})
}

// during records the interval of an event.
func (w *waits) during(what string, begin, end int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.spans == nil {
		w.spans = map[string][]interval{}
	}
	w.spans[what] = append(w.spans[what], interval{begin, end})
}

// stall returns percentiles of the stalls of all events of one kind.
func (w *waits) stall(what string, shares ...float64) []time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	long := w.long
	if what == "move" {
		long = slices.DeleteFunc(slices.Clone(long), func(r interval) bool {
			return slices.ContainsFunc(slices.Concat(w.spans["switchover"], w.spans["failover"], w.spans["fault"]), r.overlaps)
		})
	}
	var longest []int64
	for _, s := range w.spans[what] {
		most := int64(0)
		for _, r := range long {
			if r.overlaps(s) {
				most = max(most, r.end-r.begin)
			}
		}
		longest = append(longest, most)
	}
	list := make([]time.Duration, len(shares))
	for i, share := range shares {
		list[i] = time.Duration(lab.Percentile(longest, share)).Round(time.Millisecond)
	}
	return list
}
