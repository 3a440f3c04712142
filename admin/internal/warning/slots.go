package warning

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"codis/raftstore/topology"
)

// slots warns about unassigned slots.
func (c *collector) slots() {
	var free []int
	for slot := range c.State.Slots {
		if c.State.Slots[slot].Group == 0 {
			free = append(free, slot)
		}
	}
	p := Problem{Level: LevelDown, Code: "slots-unassigned", Subject: Cluster(), Remedy: c.assignRemedy()}
	switch {
	case len(free) == 0:
		return
	case len(c.State.Groups) == 0:
		p.Cause = "there are no groups, so all keys are unavailable"
	case len(free) == topology.SlotCount:
		p.Cause = "no slot is assigned, so all keys are unavailable"
	default:
		p.Level, p.Cause = LevelCritical, fmt.Sprintf("%d of %d slots are unassigned (%s), so their keys are unavailable", len(free), topology.SlotCount, spans(free))
	}
	c.add(p)
}

// assignRemedy returns the remedy for unassigned slots. It recommends a command unconditionally only if that cannot hide existing
// keys, which CODIS.ASSIGN does not migrate.
func (c *collector) assignRemedy() Remedy {
	assign, empty := Cmd("CODIS.ASSIGN", "AUTO"), true
	for _, g := range c.State.Groups {
		h, known := c.Servers[g.Master]
		empty = empty && known && h.Keys == 0
	}
	switch task := c.State.Fleet.Task; {
	case task.Restoring():
		return Advise("the running restore assigns the slots; if codis restore was killed, run it again")
	case task.Running() && task.Rebalance:
		return Advise("the running scale assigns the slots; CODIS.SERVERS shows its progress")
	case len(c.State.Groups) == 0:
		return Advise("start managed servers with CODIS.SCALE GROUPS n, or add your own with CODIS.GROUP ADD gid master [replica ...], then CODIS.ASSIGN AUTO")
	case empty || len(c.State.Groups) == 1:
		return Advise("assign them").Run(assign)
	}
	return Advise("assign each to the group that has its keys, with CODIS.ASSIGN start end gid").Or("if no server has keys of these slots", assign)
}

// jobs warns about jobs that make no progress.
func (c *collector) jobs() {
	deadline := c.State.Settings.Duration("hold-deadline")
	for _, id := range slices.Sorted(maps.Keys(c.State.Jobs)) {
		j := c.State.Jobs[id]
		if j.State.Finished() {
			continue
		}
		left := j.Progress.SlotsTotal - j.Progress.SlotsDone
		if j.State == topology.JobPaused {
			c.add(Problem{Level: LevelNotice, Code: "job-paused", Subject: Job(id),
				Cause:  fmt.Sprintf("job %d is paused with %d slots left%s", id, left, because(j.Reason)),
				Remedy: Advise("resume it").Run(Cmd("CODIS.JOB", id, "RESUME")).Or("if it is no longer wanted", Cmd("CODIS.JOB", id, "CANCEL"))})
		} else if j.Reason != "" {
			c.add(Problem{Level: LevelNotice, Code: "job-reason", Subject: Job(id),
				Cause: fmt.Sprintf("job %d (%s, %d slots left): %s", id, j.State, left, j.Reason), Remedy: Advise("it continues automatically once that is resolved")})
		}
		for _, b := range j.Batches {
			if b.Phase == topology.BatchHolding && c.Held[b.Epoch] > deadline {
				c.add(Problem{Level: LevelCritical, Code: "slots-held", Subject: Job(id),
					Cause:  fmt.Sprintf("slots %s have been paused for %s, so their requests get -TRYAGAIN (job %d)", spans(b.Slots()), c.Held[b.Epoch].Round(time.Second), id),
					Remedy: Advise("the leader ends the pause as soon as it can commit; CODIS.NODES shows the leader, and which node has not acknowledged epoch %d", b.Epoch)})
			}
		}
	}
}

// MaxSpans limits the number of ranges in a message.
const MaxSpans = 8

// spans formats ascending slot numbers as ranges: 0-3, 7, 9-12.
func spans(slots []int) string {
	var parts []string
	for i := 0; i < len(slots); {
		if len(parts) == MaxSpans {
			parts = append(parts, "...")
			break
		}
		j := i
		for j+1 < len(slots) && slots[j+1] == slots[j]+1 {
			j++
		}
		part := strconv.Itoa(slots[i])
		if j > i {
			part += "-" + strconv.Itoa(slots[j])
		}
		parts = append(parts, part)
		i = j + 1
	}
	return strings.Join(parts, ", ")
}

// PauseTracker records when this node first saw each batch paused; the topology has no such time.
type PauseTracker struct {
	mu    sync.Mutex
	since map[uint64]time.Time // by epoch
}

// Observe returns the pause duration of each paused batch, by epoch.
func (w *PauseTracker) Observe(s *topology.State, now time.Time) map[uint64]time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	since, held := map[uint64]time.Time{}, map[uint64]time.Duration{}
	for _, j := range s.Jobs {
		for _, b := range j.Batches {
			if b.Phase != topology.BatchHolding {
				continue
			}
			first, known := w.since[b.Epoch]
			if !known {
				first = now
			}
			since[b.Epoch], held[b.Epoch] = first, now.Sub(first)
		}
	}
	w.since = since
	return held
}

// SlotsPerGroup counts the slots that each group owns.
func SlotsPerGroup(s *topology.State) map[int]int {
	n := make(map[int]int, len(s.Groups))
	for i := range s.Slots {
		if g := s.Slots[i].Group; g != 0 {
			n[g]++
		}
	}
	return n
}
