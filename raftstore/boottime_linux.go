package raftstore

import (
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Boottime returns the monotonic time in nanoseconds used for leases. Unlike Go's monotonic clock, it advances while the machine is
// suspended. Values are not comparable across machines or reboots.
func Boottime() int64 {
	var now unix.Timespec
	// Use RawSyscall: the router calls this on its hot path, and unix.ClockGettime would wake the runtime's sysmon thread each
	// time.
	if _, _, err := unix.RawSyscall(unix.SYS_CLOCK_GETTIME, unix.CLOCK_BOOTTIME, uintptr(unsafe.Pointer(&now)), 0); err != 0 {
		// CLOCK_BOOTTIME is available since Linux 2.6.39.
		panic("raftstore: CLOCK_BOOTTIME: " + err.Error())
	}
	return now.Sec*int64(time.Second) + now.Nsec
}
