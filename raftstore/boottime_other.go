//go:build !linux

package raftstore

import "time"

// started is the time from which Boottime counts.
var started = time.Now()

// Boottime returns the monotonic time in nanoseconds used for leases. It may stop while the machine is suspended, so a resumed node
// may trust an expired lease. Systems other than Linux are for development only.
func Boottime() int64 { return int64(time.Since(started)) + 1 }
