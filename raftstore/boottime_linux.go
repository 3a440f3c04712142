package raftstore

import (
	"time"

	"golang.org/x/sys/unix"
)

// Boottime returns the monotonic time in nanoseconds used for leases. Unlike Go's monotonic clock, it advances while the machine is
// suspended. Values are not comparable across machines or reboots.
func Boottime() int64 {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now); err != nil {
		// CLOCK_BOOTTIME is available since Linux 2.6.39.
		panic("raftstore: CLOCK_BOOTTIME: " + err.Error())
	}
	return now.Sec*int64(time.Second) + now.Nsec
}
