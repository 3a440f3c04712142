// Package lease decides when a node may serve clients. It holds a node's own Lease, the leader's Ledger of all leases, and the Past
// that a new leader needs from earlier terms. It is pure: callers pass in states and times. Package raftstore sends the messages
// and confirms the leader's term, which the ledger relies on.
package lease

import (
	"sync"
	"sync/atomic"
	"time"

	"codis/raftstore/topology"
)

// Lease is a node's local view of its right to serve. Reads are lock-free, and times are the node's Boottime. The zero value holds
// no lease.
type Lease struct {
	until   atomic.Int64
	renewed atomic.Int64
	acked   atomic.Uint64

	mu    sync.Mutex
	ended bool // guarded by mu; set by End
}

// Until returns the lease's expiry time, or 0 if there is no lease.
func (l *Lease) Until() int64 { return l.until.Load() }

// RenewedAt returns the send time of the last granted renewal, or 0.
func (l *Lease) RenewedAt() int64 { return l.renewed.Load() }

// Acked returns the epoch of the table that the router has adopted.
func (l *Lease) Acked() uint64 { return l.acked.Load() }

// Ack records that the router has adopted the table of an epoch, and reports whether that epoch is newer than the previous one.
func (l *Lease) Ack(epoch uint64) bool {
	for {
		old := l.acked.Load()
		if epoch <= old {
			return false
		}
		if l.acked.CompareAndSwap(old, epoch) {
			return true
		}
	}
}

// Extend records a lease granted for a renewal sent at the given time. The most recently sent renewal wins even if it expires
// earlier, so that lowering the lease setting takes effect.
func (l *Lease) Extend(sent int64, length time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ended || sent < l.renewed.Load() {
		return
	}
	l.renewed.Store(sent)
	l.until.Store(sent + int64(length-Margin(length)))
}

// End permanently releases the lease.
func (l *Lease) End() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ended = true
	l.until.Store(0)
}

// Left returns the time until the lease expires.
func (l *Lease) Left(now int64) time.Duration { return max(0, time.Duration(l.until.Load()-now)) }

// Times holds the lease settings. Renew is at most half of Length.
type Times struct{ Length, Renew time.Duration }

// TimesOf returns the lease settings of a state.
func TimesOf(state *topology.State) Times {
	return Times{Length: state.Settings.Duration("lease"), Renew: state.Settings.Duration("lease-renew")}
}

// SilentAfter returns how long a member that blocks a barrier may be unreachable before its renewals are refused. The barrier must
// wait for the member's lease to expire anyway, and this time is shorter, so it adds no delay.
func (t Times) SilentAfter() time.Duration { return max(t.Length/2, 2*t.Renew) }

// Margin returns the allowance for clock drift, which a node subtracts from its lease and the leader adds to it.
func Margin(length time.Duration) time.Duration { return length / 10 }

// graceEnd returns the time by which a lease has certainly expired, given the arrival time of its renewal.
func graceEnd(arrived int64, length time.Duration) int64 {
	return arrived + int64(length+Margin(length))
}
