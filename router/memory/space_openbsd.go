package memory

import "math"

// OpenBSD has no limit on the address space.
func addressSpace() uint64 { return math.MaxUint64 }
