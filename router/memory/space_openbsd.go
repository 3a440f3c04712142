package memory

import "math"

// addressSpace reports no limit, because OpenBSD lacks RLIMIT_AS.
func addressSpace() uint64 { return math.MaxUint64 }
