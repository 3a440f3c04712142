//go:build !openbsd

package memory

import "golang.org/x/sys/unix"

// addressSpace applies ulimit -v. An idle node reserves about 2 GB.
func addressSpace() uint64 { return rlimit(unix.RLIMIT_AS, 2<<30) }
