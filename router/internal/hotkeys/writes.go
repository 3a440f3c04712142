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

// SlotCounts has a counter per slot, and a final one for writes that can affect any slot.
type SlotCounts [topology.SlotCount + 1]atomic.Uint32

// Add counts a write to a slot, or to all slots for topology.SlotCount.
func (c *SlotCounts) Add(slot int) { c[slot].Add(1) }

// Of returns the number of writes that can affect a slot.
func (c *SlotCounts) Of(slot int) uint32 { return c[slot].Load() + c[topology.SlotCount].Load() }
