package stats

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"codis/raftstore/topology"
)

// TestLatencySteps checks that the steps are contiguous, and that each exported bound is the start of a step.
func TestLatencySteps(t *testing.T) {
	t.Parallel()
	for step := range latencySteps {
		start := stepStart(step)
		if got := latencyStep(start); got != step {
			t.Errorf("step %d starts at %d, which falls in step %d", step, start, got)
		}
		if step > 0 && latencyStep(start-1) != step-1 {
			t.Errorf("just before step %d is step %d", step, latencyStep(start-1))
		}
	}
	for i := range latencyBounds {
		if got := stepStart((i + 1) * stepsPerBound); got != 1<<(firstBoundBits+i) {
			t.Errorf("bound %d is %d, want 2^%d", i, got, firstBoundBits+i)
		}
	}
	if got := latencyStep(math.MaxUint64); got != latencySteps-1 {
		t.Errorf("the longest time falls in step %d of %d", got, latencySteps)
	}
}

func TestLatencyQuantile(t *testing.T) {
	t.Parallel()
	var h Histogram
	if h.Quantile(0.99) != 0 {
		t.Error("a quantile of nothing is not 0")
	}
	random := rand.New(rand.NewPCG(1, 2))
	all := make([]float64, 10000)
	for i := range all {
		all[i] = 2e4 * math.Exp(random.NormFloat64()+2)
		h.Observe(int64(all[i]))
	}
	slices.Sort(all)
	for _, share := range []float64{0.1, 0.5, 0.9, 0.99} {
		want, got := all[int(share*float64(len(all)))], float64(h.Quantile(share))
		if math.Abs(got/want-1) > 0.1 {
			t.Errorf("quantile %v: got %v, want %v", share, time.Duration(got), time.Duration(want))
		}
	}
}

func TestErrorCode(t *testing.T) {
	t.Parallel()
	for reply, want := range map[string]string{
		"-WRONGTYPE Operation against a key\r\n": "WRONGTYPE", "-ERR x\r\n": "ERR", "-OOM\r\n": "OOM",
		"-MYERR from a script\r\n": "other", "-\r\n": "other", "-": "other", "-wrongtype x\r\n": "other",
	} {
		if got := ErrorCodes[errorCode([]byte(reply))]; got != want {
			t.Errorf("%q: code %q, want %q", reply, got, want)
		}
	}
}

func TestHoldLog(t *testing.T) {
	t.Parallel()
	start := time.Now()
	var h HoldLog
	s := topology.NewState()
	s.Slots[7] = topology.Slot{Phase: topology.PhaseHolding, Group: 1, Target: 2, Epoch: 10}
	s.Slots[8] = s.Slots[7]
	s.Groups[3] = topology.Group{ID: 3, Promotion: &topology.Promotion{Epoch: 11}}
	h.Update(start, s)
	h.Update(start.Add(time.Second), s)
	if len(h.since) != 2 || h.lasted.Count != 0 {
		t.Fatalf("%d holds, %d over; want 2 and 0", len(h.since), h.lasted.Count)
	}
	s.Slots[7].Phase = topology.PhaseServing
	h.Update(start.Add(2*time.Second), s)
	if h.lasted.Count != 0 {
		t.Error("a hold is over while one of its slots is on hold")
	}
	s.Slots[8].Phase = topology.PhaseServing
	h.Update(start.Add(3*time.Second), s)
	if h.lasted.Count != 1 || h.lasted.nanos != uint64(3*time.Second) {
		t.Errorf("%d holds of %d ns over", h.lasted.Count, h.lasted.nanos)
	}
	s.Groups = nil
	h.Update(start.Add(4*time.Second), s)
	if len(h.since) != 0 || h.lasted.Count != 2 || h.lasted.nanos != uint64(7*time.Second) {
		t.Errorf("%d holds, %d of %d ns over", len(h.since), h.lasted.Count, h.lasted.nanos)
	}
}
