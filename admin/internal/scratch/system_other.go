//go:build !linux

package scratch

import (
	"math"
	"syscall"
)

func childAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

// availableMemory sets no limit, because only Linux reports the free memory in a portable way.
func availableMemory() int64 { return math.MaxInt64 }
