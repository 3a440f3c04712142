package memory

import "runtime/debug"

const (
	// releaseThreshold is how much memory must have accumulated before it is worth a collection.
	releaseThreshold = 8 << 20
	// quietAllocation is the most that the process may allocate between two checks and still count as idle.
	quietAllocation = 16 << 20
)

// Releaser returns unused memory to the operating system after a load has ended. The runtime would take minutes, because a
// quiet process rarely collects garbage.
type Releaser struct {
	// allocated is the cumulative allocation at the last check.
	allocated int64
	// floor is the lowest memory usage, excluding buffers, since the last release.
	floor int64
}

// Check is called every few seconds with the size of the buffers that the caller holds. It reports whether it released memory.
func (r *Releaser) Check(buffers int64) bool {
	previous := r.allocated
	r.allocated = read("/gc/heap/allocs:bytes")
	other := resident() - buffers
	if r.floor = min(r.floor, other); r.allocated-previous > quietAllocation || other < r.floor+releaseThreshold {
		return false
	}
	debug.FreeOSMemory()
	r.floor = resident() - buffers
	return true
}

// resident returns the memory that the runtime has mapped and not released.
func resident() int64 {
	return read("/memory/classes/total:bytes") - read("/memory/classes/heap/released:bytes")
}
