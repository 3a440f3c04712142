// Package memory determines how much memory the process may use, and keeps the Go heap within a budget.
package memory

import (
	"context"
	"math"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"golang.org/x/sys/unix"

	"codis/raftstore/period"
)

// configured is GOMEMLIMIT, read before Govern changes the runtime's limit.
var configured = debug.SetMemoryLimit(-1)

// Available returns the lowest of the machine's RAM, the cgroup limit, the resource limits and GOMEMLIMIT, in bytes.
// It reads them once.
var Available = sync.OnceValue(func() int64 {
	least := uint64(configured)
	for _, source := range []memlimit.Provider{memlimit.FromSystem, memlimit.FromCgroup} {
		if limit, err := source(); err == nil && limit > 0 {
			least = min(least, limit)
		}
	}
	return int64(min(least, rlimit(unix.RLIMIT_DATA, idleData), addressSpace()))
})

// idleData is the approximate size of an idle node's data mappings. Resource limits count mappings, not resident pages.
const idleData = 192 << 20

// rlimit returns a resource limit, reduced if the idle process takes more than a quarter of it.
func rlimit(resource int, idle uint64) uint64 {
	var limit unix.Rlimit
	if unix.Getrlimit(resource, &limit) != nil || limit.Cur == 0 {
		return math.MaxUint64
	}
	size := uint64(limit.Cur)
	if size/4 >= idle {
		return size
	}
	return max(size/8, (size-min(size, idle))/3*4)
}

// Govern adjusts the runtime's soft memory limit until ctx is done, allowing about a quarter of the budget for garbage. The limit
// stays above the live heap, so that memory outside the budget, such as a migration's, does not cause constant collection.
func Govern(ctx context.Context, budget func() int64) {
	const headroom = 16 << 20
	idle := read("/memory/classes/total:bytes") - read("/memory/classes/heap/released:bytes")
	for last := configured; ; {
		live := read("/gc/heap/live:bytes")
		if limit := min(max(idle+budget()/4*5, live+live/8+headroom), configured); limit != last {
			debug.SetMemoryLimit(limit) // stops the world, so call it only on a change
			last = limit
		}
		select {
		case <-ctx.Done():
			return
		case <-period.After(100 * time.Millisecond):
		}
	}
}

// Allocate returns an empty buffer with a capacity of n bytes. If that would exceed the soft limit, it collects garbage
// first. The runtime would collect afterwards, which is too late for a very large buffer.
func Allocate(n int) []byte {
	if read("/memory/classes/heap/objects:bytes")+int64(n) > read("/gc/gomemlimit:bytes") {
		runtime.GC()
	}
	return make([]byte, 0, n)
}

func read(metric string) int64 {
	sample := []metrics.Sample{{Name: metric}}
	metrics.Read(sample)
	return int64(sample[0].Value.Uint64())
}
