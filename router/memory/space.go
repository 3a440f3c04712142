//go:build !openbsd

package memory

import "golang.org/x/sys/unix"

// addressSpace returns the memory available under ulimit -v. An idle node reserves about 2 GB of address space.
func addressSpace() uint64 { return rlimit(unix.RLIMIT_AS, 2<<30) }
