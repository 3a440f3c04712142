package trial

import (
	"strconv"

	"codis/raftstore/topology"
)

// arena is the number of slots at the start of each mover's range that hold most keys and that most jobs migrate. With keys spread
// over all 1024 slots, faults would rarely hit a migrating key.
const arena = 64

// inArena reports whether a slot is in some mover's arena.
func inArena(slot int) bool { return slot%(topology.SlotCount/movers) < arena }

// freshName returns an unused key name. Three in four names hash to an arena slot.
func (l *load) freshName(prefix string) string {
	n := l.seq.Add(1)
	name := prefix + strconv.FormatInt(n, 10)
	for i := 0; n%4 != 0 && !inArena(topology.SlotOf([]byte(name))); i++ {
		name = prefix + strconv.FormatInt(n, 10) + "." + strconv.Itoa(i)
	}
	return name
}
