package lab

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"runtime"
	"sync"
	"syscall"
)

// Ports of a Lab are below those that the kernel gives to outgoing connections, so that a
// process that is killed and started again finds its port free. They do not overlap with
// those of the tests (12500-19500) and of the demo.
const firstPort, lastPort = 20000, 28500

var (
	handedOutMu sync.Mutex
	handedOut   = make(map[int]bool)
	reserved    []net.Listener // for as long as this process lives
)

// FreePort returns a port of 127.0.0.1 on which nobody listens. No other call returns the
// same port, in this process or in another one that still runs.
func FreePort() (int, error) { return FreeRange(1) }

// FreeRange is like FreePort, but returns the first of n consecutive ports.
func FreeRange(n int) (int, error) {
	handedOutMu.Lock()
	defer handedOutMu.Unlock()
	for range 1000 {
		first := firstPort + rand.IntN(lastPort-firstPort-n)
		for port := first; !handedOut[port] && free(port) && reserve(port); port++ {
			handedOut[port] = true
			if port == first+n-1 {
				return first, nil
			}
		}
	}
	return 0, errors.New("no free port")
}

// free says whether nobody listens on a port. No process may be started meanwhile: it would
// keep a copy of the listener until it runs its own program, and the port would be taken.
func free(port int) bool {
	if runtime.GOOS == "linux" { // elsewhere net.Listen may take the lock itself
		syscall.ForkLock.RLock()
		defer syscall.ForkLock.RUnlock()
	}
	l, err := net.Listen("tcp", Address(port))
	if err != nil {
		return false
	}
	l.Close()
	return true
}

// reserve keeps a port from other processes that call FreePort, since tests of several
// packages run at the same time. It listens on an abstract socket (Linux, unix(7)), whose
// name is free again when the process ends.
func reserve(port int) bool {
	if runtime.GOOS != "linux" {
		return true
	}
	l, err := net.Listen("unix", fmt.Sprintf("@codis-lab-port-%d", port))
	if err == nil {
		reserved = append(reserved, l)
	}
	return err == nil
}

// FreePorts returns n different free ports.
func FreePorts(n int) ([]int, error) {
	ports := make([]int, n)
	for i := range ports {
		var err error
		if ports[i], err = FreePort(); err != nil {
			return nil, err
		}
	}
	return ports, nil
}

// Address returns the loopback address with a port.
func Address(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }
