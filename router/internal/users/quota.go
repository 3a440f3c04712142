package users

import (
	"sync"
	"sync/atomic"
	"time"
)

// burst sets the size of the token bucket: an idle user can save up the requests that its rate allows in this time.
const burst = 100 * time.Millisecond

// Quota counts one user's connections and requests on a node. It is safe for concurrent use.
type Quota struct {
	Name        string
	connections atomic.Int64

	mu sync.Mutex
	// tokens is the number of requests that can be granted, as of the last refill. filled is the time of that refill, in nanoseconds.
	tokens float64
	filled int64
}

// Connect counts a connection and returns true, unless the user already has limit connections. A limit of 0 means none.
func (q *Quota) Connect(limit int) bool {
	if q.connections.Add(1) > int64(limit) && limit > 0 {
		q.Disconnect()
		return false
	}
	return true
}

// Disconnect undoes a successful Connect.
func (q *Quota) Disconnect() { q.connections.Add(-1) }

// Take grants up to n requests within a limit per second. now is in nanoseconds.
func (q *Quota) Take(n, perSecond int, now int64) int {
	q.mu.Lock()
	defer q.mu.Unlock()
	if now > q.filled { // the loops' times differ slightly
		q.tokens = min(q.tokens+time.Duration(now-q.filled).Seconds()*float64(perSecond), 1+burst.Seconds()*float64(perSecond))
		q.filled = now
	}
	n = min(n, int(q.tokens))
	q.tokens -= float64(n)
	return n
}

// Quotas holds the Quota of each user that has logged in. It is safe for concurrent use.
type Quotas struct{ byName sync.Map }

// Of returns a user's Quota.
func (all *Quotas) Of(name string) *Quota {
	q, ok := all.byName.Load(name)
	if !ok {
		q, _ = all.byName.LoadOrStore(name, &Quota{Name: name})
	}
	return q.(*Quota)
}

// Forget drops the Quota of a deleted user.
func (all *Quotas) Forget(name string) { all.byName.Delete(name) }
