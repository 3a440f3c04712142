// Package ports allocates loopback TCP ports for tests and tools. On Linux a reservation also excludes other processes that use
// this package, so test binaries can run concurrently.
package ports

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"runtime"
	"sync"
	"syscall"
)

// first and last bound the ports. They are below the ephemeral range, so that outgoing connections cannot take the port of a restarting process.
const first, last = 10000, 32767

// held maps the ports that this process has reserved to their locks.
var held sync.Map

// Reserve returns a free port and a function that releases it. For each offset, it also reserves that port plus the offset.
func Reserve(offsets ...int) (port int, release func(), err error) {
	span := 0
	for _, offset := range offsets {
		span = max(span, offset)
	}
	for range 1000 {
		port = first + rand.IntN(last-first-span)
		var locked []int
		release = sync.OnceFunc(func() {
			for _, p := range locked {
				unlock(p)
			}
		})
		for _, offset := range append([]int{0}, offsets...) {
			if !lock(port + offset) {
				break
			}
			locked = append(locked, port+offset)
		}
		if len(locked) == len(offsets)+1 {
			return port, release, nil
		}
		release()
	}
	return 0, nil, errors.New("no free port")
}

// Consecutive returns the offsets with which Reserve reserves n consecutive ports.
func Consecutive(n int) (offsets []int) {
	for i := 1; i < n; i++ {
		offsets = append(offsets, i)
	}
	return offsets
}

// lock reserves a port that is not in use. On Linux it binds an abstract socket (unix(7)), which is released on exit.
func lock(port int) bool {
	if port%10000 == 9000 { // a node's default ports
		return false
	}
	if _, taken := held.LoadOrStore(port, nil); taken {
		return false
	}
	if runtime.GOOS == "linux" {
		l, err := net.Listen("unix", fmt.Sprintf("@codis-lab-port-%d", port))
		if err != nil {
			held.Delete(port)
			return false
		}
		held.Store(port, l)
		// A child forked during the probe below would keep the port bound until it calls exec.
		// On other systems, net.Listen may take this lock itself.
		syscall.ForkLock.RLock()
		defer syscall.ForkLock.RUnlock()
	}
	probe, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
	if err != nil {
		unlock(port)
		return false
	}
	probe.Close()
	return true
}

func unlock(port int) {
	if l, _ := held.LoadAndDelete(port); l != nil {
		l.(net.Listener).Close()
	}
}
