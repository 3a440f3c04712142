package router

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"codis/router/internal/stats"
	"codis/router/memory"
)

// One budget covers the memory that all loops hold for clients. See "Memory" in DESIGN.md.

const (
	// fairShare is how many bytes a client may hold without risking eviction, provided that the budget allows this much for every
	// client.
	fairShare = 64 << 10
	// publishStep is how far a loop's usage may drift from the value that the other loops see.
	publishStep = 128 << 10
	// evictPause is the delay after a search that found no client to evict.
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

// releaseMemory periodically returns unused memory to the operating system.
func (r *Router) releaseMemory(ctx context.Context) {
	var releaser memory.Releaser
	for r.sleep(ctx, trimTicks*tickInterval) {
		var buffers int64
		if r.eachLoop(ctx, func(l *loop) { buffers += l.memory.used() + int64(l.pool.Kept()) }) == nil {
			releaser.Check(buffers)
		}
	}
}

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
	l *loop
	// state is the size of the memory held outside buffers: requests, subscriptions and arguments of blocked commands.
	state int64
	// published is the loop's contribution to budget.used.
	published int64
	// nextSearch is the earliest time of the next search for a client to evict.
	nextSearch int64
	// largest is the memory of the loop's largest client at the last search. Other loops read it.
	largest atomic.Int64
}

func (m *account) used() int64 {
	return m.l.pool.Lent() + m.l.poll.Held() + m.state + int64(m.l.tracker.bytes)
}

func (m *account) publish() {
	used := m.used()
	m.l.r.budget.used.Add(used - m.published)
	m.published = used
}

// free returns the unused part of the budget, which is negative if the node exceeds it.
func (m *account) free() int64 {
	if drift := m.used() - m.published; drift > publishStep || drift < -publishStep {
		m.publish()
	}
	return m.l.table.Limits.NodeMemory - m.l.r.budget.used.Load()
}

// overdraft is how far the node may exceed the budget while another loop evicts a larger client.
func (m *account) overdraft() int64 { return m.l.table.Limits.NodeMemory / 3 }

// claim reserves n bytes that the caller is about to allocate, until the loop next publishes its usage.
func (m *account) claim(n int, overdraft int64) bool {
	m.publish()
	if !m.l.r.budget.reserve(int64(n), m.l.table.Limits.NodeMemory+overdraft) {
		return false
	}
	m.published += int64(n)
	return true
}

// check evicts the largest clients while the node is over its budget. It may close any session, so it must not be
// called while a request or reply is being processed.
func (m *account) check() {
	if free := m.free(); free < 0 && (m.l.now >= m.nextSearch || free < -m.overdraft()) {
		m.makeRoom(0, 0, nil)
		if m.free() < 0 {
			m.nextSearch = m.l.now + evictPause
		}
	}
}

// makeRoom claims n more bytes for a consumer that will then hold total bytes. If necessary it evicts larger clients, except for
// the session spared. It returns false if the consumer is itself the largest.
func (m *account) makeRoom(n, total int, spared *session) bool {
	if m.claim(n, 0) {
		return true
	}
	elsewhere, holder := 0, m.l
	for _, other := range m.l.r.loops {
		if held := int(other.memory.largest.Load()); other != m.l && held > elsewhere {
			elsewhere, holder = held, other
		}
	}
	for _, c := range m.consumers() {
		if c.held <= total || c.s != nil && c.s == spared {
			continue
		}
		if c.held < elsewhere && m.claimFrom(holder, n, total) {
			return true
		}
		m.largest.Store(0) // recomputed by the next eviction search
		if c.evict(); m.claim(n, 0) {
			return true
		}
	}
	return total < elsewhere && m.claimFrom(holder, n, total)
}

// claimFrom claims n bytes beyond the budget, and asks the loop holder to evict its largest client. It does not wait for the
// eviction.
func (m *account) claimFrom(holder *loop, n, total int) bool {
	if !m.claim(n, m.overdraft()) {
		return false
	}
	if n == 0 {
		holder.post(holder.memory.check)
		return true
	}
	holder.post(func() {
		if all := holder.memory.consumers(); len(all) > 0 && all[0].held > total && holder.memory.free() < int64(n) {
			all[0].evict()
			holder.memory.largest.Store(0)
		}
	})
	return true
}

// consumer is a client, or a backend with a large request or reply in transit.
type consumer struct {
	s     *session // the owning client, if known
	held  int
	evict func()
}

// consumers returns the loop's consumers that hold more than their fair share, largest first.
func (m *account) consumers() (all []consumer) {
	l := m.l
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
	m.largest.Store(int64(largest))
	return all
}

// noteHolder publishes a large client's memory without waiting for the next tick.
func (m *account) noteHolder(held int) {
	if int64(held) > m.largest.Load() {
		m.largest.Store(int64(held))
	}
}

// tick publishes the loop's usage to the other loops and the metrics.
func (m *account) tick() {
	m.publish()
	if m.free() < m.l.table.Limits.NodeMemory/4*3 {
		m.consumers()
	} else {
		m.largest.Store(0)
	}
	m.l.r.buffered[m.l.index].Store(m.published)
}

// heldMemory returns the memory that closing the session would free.
func (s *session) heldMemory() int {
	held := s.conn.Unsent() + s.shelved + s.joining + cap(s.in) + cap(s.out) + s.charged + s.pending*requestCost + cap(s.txn.frames())
	if s.tail != nil {
		held += s.tail.kept
	}
	return held
}

// charge updates the loop's account with the memory that the session holds outside buffers.
func (m *account) charge(s *session) {
	n := 0
	if s.pause&pauseClosing == 0 {
		n = s.subs.bytes + s.txn.overhead()
		if names := len(s.name) + len(s.library.name) + len(s.library.version); names > requestCost {
			n += names
		}
	}
	m.state += int64(n - s.charged)
	s.charged = n
}

// evict closes the session to free its memory. The client gets an error unless replies are outstanding.
func (s *session) evict() {
	if s.head == nil && s.conn.Unsent() == 0 && len(s.out) == 0 && s.pause&pauseClosing == 0 {
		held := s.heldMemory()
		s.forget()
		s.l.memory.refuse(s, held)
		return
	}
	s.l.memory.logEviction(s, s.heldMemory())
	s.discard()
}

// refuse replies to the next request with an error and closes the session. Earlier requests still get their replies.
func (m *account) refuse(s *session, wanted int) {
	m.logEviction(s, wanted)
	s.inTurn([]byte(evictedText))
	s.refused = true
	s.close()
	s.read() // the client may not read the error until it has finished writing
	m.charge(s)
}

func (m *account) logEviction(s *session, held int) {
	m.l.stats.Events[stats.Evicted]++
	m.l.warn("client closed: the node's memory budget is exhausted (node-memory-limit)",
		"client", s.addr, "bytes", held, "budget", m.l.table.Limits.NodeMemory)
}
