package mover

import "codis/raftstore/topology"

// Placed selects the keys that a placement puts in some slots.
func Placed(p *topology.Placement, slots *[topology.SlotCount]bool) Match {
	return func(db int, key []byte) bool { return slots[p.Slot(db, key)] }
}
