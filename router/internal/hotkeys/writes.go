package hotkeys

import (
	"sync/atomic"

	"codis/raftstore/topology"
)

// WriteCounts counts one loop's writes. All loops read it, which gives read-your-writes consistency across a node's
// connections.
type WriteCounts struct {
	Enabled        atomic.Bool
	Sent, Answered SlotCounts
}

// SlotCounts has a counter for each slot.
type SlotCounts [topology.SlotCount]atomic.Uint32

// Add counts a write to a slot, or to all slots for topology.SlotCount.
func (c *SlotCounts) Add(slot int) {
	if slot != topology.SlotCount {
		c[slot].Add(1)
		return
	}
	for i := range c {
		c[i].Add(1)
	}
}
