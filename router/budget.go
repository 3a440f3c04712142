package router

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// One budget covers the memory that all loops hold for clients. See "Memory" in DESIGN.md.

const (
	// fairShare is how many bytes a client may hold without being evicted, if the budget has that much for each.
	fairShare = 64 << 10
	// publishStep is how far a loop's usage may drift from the value that the other loops see.
	publishStep = 128 << 10
	// evictPause is the minimum time between two searches for a client to evict that find none.
	evictPause = int64(5 * time.Millisecond)

	// Estimated bytes of bookkeeping.
	requestCost      = 256
	argumentCost     = 64
	subscriptionCost = 320
	trackedKeyCost   = 64

	evictedText = "-OOM this connection needs more memory than the proxy has left (node-memory-limit), closing it\r\n"
)

// MemoryBudget returns how many bytes the node may hold for all clients together.
func (r *Router) MemoryBudget() int64 { return r.table.Load().Limits.NodeMemory }

// budget is the part of the accounting that the loops share.
type budget struct {
	// used is the sum of the loops' published usage and the reservations of background commands.
	used atomic.Int64
	// claims serializes reservations, so that two of them can't take the same free memory.
	claims sync.Mutex
}

// reserve adds n bytes to the usage unless that would exceed limit.
func (b *budget) reserve(n, limit int64) bool {
	b.claims.Lock()
	defer b.claims.Unlock()
	if b.used.Load()+n > limit {
		return false
	}
	b.used.Add(n)
	return true
}

// account is a loop's part of the accounting.
type account struct {
	// state is the memory outside buffers: requests, subscriptions, arguments of blocked commands.
	state int64
	// published is the loop's contribution to budget.used.
	published int64
	// nextSearch is the earliest time of the next search for a client to evict.
	nextSearch int64
	// largest is what the loop's largest client held at the last search. Other loops read it.
	largest atomic.Int64
}

func (l *loop) usedMemory() int64 {
	return l.pool.Lent() + l.poll.Held() + l.memory.state + int64(l.tracker.bytes)
}

func (l *loop) publishMemory() {
	used := l.usedMemory()
	l.r.budget.used.Add(used - l.memory.published)
	l.memory.published = used
}

// freeMemory returns what is left of the budget. It is negative when the node is over it.
func (l *loop) freeMemory() int64 {
	if drift := l.usedMemory() - l.memory.published; drift > publishStep || drift < -publishStep {
		l.publishMemory()
	}
	return l.table.Limits.NodeMemory - l.r.budget.used.Load()
}

// overdraft is how far the node may exceed the budget while another loop evicts a larger client.
func (l *loop) overdraft() int64 { return l.table.Limits.NodeMemory / 3 }

// claim reserves n bytes that the caller is about to allocate, until the loop next publishes its usage.
func (l *loop) claim(n int, overdraft int64) bool {
	l.publishMemory()
	if !l.r.budget.reserve(int64(n), l.table.Limits.NodeMemory+overdraft) {
		return false
	}
	l.memory.published += int64(n)
	return true
}

// checkMemory evicts the largest clients while the node is over its budget. It may close any session, so it must not be
// called while a request or reply is being processed.
func (l *loop) checkMemory() {
	if free := l.freeMemory(); free < 0 && (l.now >= l.memory.nextSearch || free < -l.overdraft()) {
		l.makeRoom(0, 0, nil)
		if l.freeMemory() < 0 {
			l.memory.nextSearch = l.now + evictPause
		}
	}
}

// makeRoom claims n more bytes for a consumer that will then hold total. If necessary it evicts clients that hold more
// than that, but never spared. It returns false if the consumer is itself the largest.
func (l *loop) makeRoom(n, total int, spared *session) bool {
	if l.claim(n, 0) {
		return true
	}
	elsewhere, holder := 0, l
	for _, other := range l.r.loops {
		if held := int(other.memory.largest.Load()); other != l && held > elsewhere {
			elsewhere, holder = held, other
		}
	}
	for _, c := range l.consumers() {
		if c.held <= total || c.s != nil && c.s == spared {
			continue
		}
		if c.held < elsewhere && l.claimFrom(holder, n, total) {
			return true
		}
		l.memory.largest.Store(0) // until the next search
		if c.evict(); l.claim(n, 0) {
			return true
		}
	}
	return total < elsewhere && l.claimFrom(holder, n, total)
}

// claimFrom claims n bytes on credit, and has another loop pay by evicting its largest client. Loops never wait for each other.
func (l *loop) claimFrom(holder *loop, n, total int) bool {
	if !l.claim(n, l.overdraft()) {
		return false
	}
	if n == 0 {
		holder.post(holder.checkMemory)
		return true
	}
	holder.post(func() {
		if all := holder.consumers(); len(all) > 0 && all[0].held > total && holder.freeMemory() < int64(n) {
			all[0].evict()
			holder.memory.largest.Store(0)
		}
	})
	return true
}

// consumer is a client, or a backend with a large request or reply in transit.
type consumer struct {
	s     *session // the client that it belongs to, if known
	held  int
	evict func()
}

// consumers returns the loop's consumers that hold more than their fair share, largest first.
func (l *loop) consumers() (all []consumer) {
	share := int(min(fairShare, l.table.Limits.NodeMemory/2/max(l.r.clients.Load(), 1)))
	for _, s := range l.sessions {
		if held := s.heldMemory(); held > share {
			all = append(all, consumer{s, held, s.evict})
		}
	}
	for _, srv := range l.servers {
		for _, b := range srv.allConns() {
			all = b.appendConsumers(all)
		}
	}
	slices.SortFunc(all, func(a, b consumer) int { return cmp.Compare(b.held, a.held) })
	largest := 0
	if len(all) > 0 {
		largest = all[0].held
	}
	l.memory.largest.Store(int64(largest))
	return all
}

// noteHolder tells the other loops about a large client without waiting for the next tick.
func (l *loop) noteHolder(held int) {
	if int64(held) > l.memory.largest.Load() {
		l.memory.largest.Store(int64(held))
	}
}

// tickMemory refreshes what the other loops and the metrics know about this loop.
func (l *loop) tickMemory() {
	l.publishMemory()
	if l.freeMemory() < l.table.Limits.NodeMemory/4*3 {
		l.consumers()
	} else {
		l.memory.largest.Store(0)
	}
	l.r.buffered[l.index].Store(l.memory.published)
}

// heldMemory returns the memory that closing the session would free.
func (s *session) heldMemory() int {
	held := s.conn.Unsent() + s.shelved + s.joining + cap(s.in) + cap(s.out) + s.charged + s.pending*requestCost
	held += cap(s.txn.frames())
	if s.tail != nil {
		held += s.tail.kept
	}
	return held
}

// charge updates the loop's account with the memory that the session holds outside buffers.
func (s *session) charge() {
	n := 0
	if s.pause&pauseClosing == 0 {
		n = s.subs.bytes + s.txn.overhead()
		if names := len(s.name) + len(s.libName) + len(s.libVersion); names > requestCost {
			n += names
		}
	}
	s.l.memory.state += int64(n - s.charged)
	s.charged = n
}

// evict closes the session to free its memory. The client gets an error unless replies are outstanding.
func (s *session) evict() {
	if s.head == nil && s.conn.Unsent() == 0 && len(s.out) == 0 && s.pause&pauseClosing == 0 {
		held := s.heldMemory()
		s.forget()
		s.refuseMemory(held)
		return
	}
	s.logEviction(s.heldMemory())
	s.discard()
}

// refuseMemory answers the next request with an error and closes the session. Earlier requests get their replies.
func (s *session) refuseMemory(wanted int) {
	s.logEviction(wanted)
	s.inTurn([]byte(evictedText))
	s.refused = true
	s.close()
	s.read() // the client may not read the error before it has sent everything
	s.charge()
}

func (s *session) logEviction(held int) {
	s.l.warn("client closed: the node's memory budget is exhausted (node-memory-limit)",
		"client", s.addr, "bytes", held, "budget", s.l.table.Limits.NodeMemory)
}
