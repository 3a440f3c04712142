// Package password compares passwords in constant time and throttles failed attempts. The router uses it for AUTH, and the HTTP API
// for logins.
package password

import (
	"crypto/sha256"
	"crypto/subtle"
	"net"
	"sync"
	"time"

	"codis/raftstore/period"
)

const (
	// The delay after a wrong password starts at firstDelay, and doubles with each failure up to maxDelay.
	firstDelay = 50 * time.Millisecond
	maxDelay   = 5 * time.Second
	// forgiveAfter is how long a host's failures are remembered.
	forgiveAfter = time.Minute
	// maxRemembered is the maximum number of hosts tracked.
	maxRemembered = 4096
)

// Equal reports whether two passwords are equal, in constant time.
func Equal(given []byte, want string) bool {
	a, b := sha256.Sum256(given), sha256.Sum256([]byte(want))
	return subtle.ConstantTimeCompare(a[:], b[:]) == 1
}

// Failures counts failed logins by client host. The zero value is ready to use, and is safe for concurrent use.
type Failures struct {
	mu    sync.Mutex
	hosts map[string]failure
}

type failure struct {
	delay time.Duration
	last  time.Time
}

// Next records a failed login from addr (host:port), and returns how long to delay the reply.
func (f *Failures) Next(addr string, now time.Time) time.Duration {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		host = addr
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	seen := f.hosts[host]
	if now.Sub(seen.last) > forgiveAfter {
		seen.delay = 0
	}
	if f.hosts == nil || len(f.hosts) >= maxRemembered {
		f.hosts = make(map[string]failure)
	}
	delay := period.Backoff{Min: firstDelay, Max: maxDelay}.After(seen.delay)
	f.hosts[host] = failure{delay: delay, last: now}
	return delay
}
