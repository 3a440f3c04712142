package router

import (
	"container/list"
	"slices"
	"strings"
	"time"

	"codis/router/internal/routing"
	"codis/router/resp"
)

const (
	// reprobeInterval is how often a key is probed even without an invalidation, because servers stop tracking keys beyond
	// tracking-table-max-keys.
	reprobeInterval = 10 * time.Second
	// pingTicks is the PING interval, in ticks, on tracking and pub/sub connections.
	pingTicks = 10
	// maxOffers is the maximum number of pops that one probe causes.
	maxOffers = 64
	// busyQueue is how long a queue counts as busy after it has served a client.
	busyQueue = int64(5 * time.Millisecond)
)

// blocker holds the queues of a loop's blocked clients.
type blocker struct {
	l       *loop
	queues  map[waitKey][]*waitQueue
	entries int // one per client and key
	// untried lists the clients whose first attempt has been postponed.
	untried []*blocked
}

// waitKey is a key that clients wait for.
type waitKey struct {
	db   int
	name string
}

// waitClass separates the clients blocked on one key into queues. If one client of a class finds nothing to read, neither would the
// others.
type waitClass struct {
	// keyType is the Redis type that the key must have to serve these clients.
	keyType string
	// shared is set for XREAD. Each client reads from its own position, so all must be tried even if one finds nothing.
	shared bool
	// grouped is set for XREADGROUP, and claims for its CLAIM option.
	grouped, claims bool
	group           string
	minIdle         time.Duration
}

// waitQueue is the queue of a loop's clients that wait for one key, in order of arrival.
type waitQueue struct {
	l       *loop
	key     waitKey
	class   waitClass
	slot    int
	entries list.List // of *waitEntry
	// ready estimates the elements for which no pop has been sent yet.
	ready int
	// counted is set if the last probe has returned the key's length.
	counted bool
	// busyUntil is busyQueue after a client was last served.
	busyUntil int64
	// changed is set if the server no longer tracks the key, which then needs a probe. retry postpones the probe to the next tick.
	// probing is set while a probe is in flight. typed is set while the key is known to have the right type.
	changed, retry, probing, typed bool
	// at and probedAt are the server and time of the last probe.
	at       *server
	probedAt int64
}

// waitEntry is one client in one queue.
type waitEntry struct {
	w       *blocked
	queue   *waitQueue
	element *list.Element
	take    []byte
	// offered is set if this client's request in flight was sent in response to queue.ready. missed is set in an XREAD queue if the
	// key has changed since the client's last request was sent. deferred is set if the entry is in w.deferred.
	offered, missed, deferred bool
	// round is the round of the last offer.
	round uint64
}

func (bl *blocker) queueFor(key waitKey, class waitClass) *waitQueue {
	if at := slices.IndexFunc(bl.queues[key], func(q *waitQueue) bool { return q.class == class }); at >= 0 {
		return bl.queues[key][at]
	}
	if bl.queues == nil {
		bl.queues = make(map[waitKey][]*waitQueue)
	}
	q := &waitQueue{l: bl.l, key: key, class: class, slot: bl.l.table.Placement.Slot(key.db, []byte(key.name)), changed: true, probedAt: bl.l.now}
	bl.queues[key] = append(bl.queues[key], q)
	return q
}

// all yields every queue. The caller must not add or remove any meanwhile.
func (bl *blocker) all(yield func(*waitQueue) bool) {
	for _, queues := range bl.queues {
		for _, q := range queues {
			if !yield(q) {
				return
			}
		}
	}
}

// add appends a client unless it is already queued. The queue is not processed until the client's first attempt has completed.
func (q *waitQueue) add(w *blocked, take []byte) {
	if last := q.entries.Back(); last != nil && last.Value.(*waitEntry).w == w {
		return
	}
	e := &waitEntry{w: w, queue: q, take: take}
	e.element, w.entries = q.entries.PushBack(e), append(w.entries, e)
	e.postpone()
	q.l.blocker.entries++
}

// remove deletes the entry from its queue. If the entry was woken, the key is checked again, because the server reports a
// push of many elements only once.
func (e *waitEntry) remove() {
	q, l := e.queue, e.queue.l
	q.entries.Remove(e.element)
	if e.offered {
		q.busyUntil = l.now + busyQueue
		q.readyIf(!q.counted || !q.probing)
	}
	l.blocker.entries--
	if q.entries.Len() > 0 {
		return
	}
	if l.blocker.queues[q.key] = slices.DeleteFunc(l.blocker.queues[q.key], func(other *waitQueue) bool { return other == q }); len(l.blocker.queues[q.key]) == 0 {
		delete(l.blocker.queues, q.key)
	}
}

// begin records that a pop for the entry's key is being sent.
func (e *waitEntry) begin() {
	if e.missed = false; !e.queue.class.shared && e.queue.ready > 0 {
		e.offered, e.round = true, e.queue.l.rounds
		e.queue.ready--
	}
}

func (e *waitEntry) isUncounted() bool { return !e.queue.counted }

// readyIf makes at least one client try to pop.
func (q *waitQueue) readyIf(condition bool) {
	if condition {
		q.ready = max(q.ready, 1)
	}
}

func (e *waitEntry) postpone() {
	if !e.deferred {
		e.deferred, e.w.deferred = true, append(e.w.deferred, e)
	}
}

func (e *waitEntry) offer() {
	if e.w.untried {
		e.queue.l.blocker.attemptAll()
	} else if e.w.interrupted {
		e.w.attempt()
	} else {
		e.w.take(e, e.w.park)
	}
}

// isBehindOthers reports whether a new client of a busy queue has to wait for other clients on each of its keys.
func (w *blocked) isBehindOthers() (busy bool) {
	for _, e := range w.entries {
		if !e.queue.counted || !e.queue.entries.Front().Value.(*waitEntry).w.waiting {
			return false
		}
		busy = busy || w.s.l.now < e.queue.busyUntil
	}
	return busy
}

// attemptAll makes the postponed first attempts, which then share one write to each server.
func (bl *blocker) attemptAll() {
	for len(bl.untried) > 0 {
		w := bl.untried[0]
		if bl.untried[0], bl.untried, w.untried = nil, bl.untried[1:], false; w.s.blocked == w {
			w.attempt()
		}
	}
}

// settle sends any pop and probe that are due.
func (q *waitQueue) settle() {
	r := q.l.table.Slots[q.slot]
	if r == nil || q.entries.Len() == 0 {
		return
	}
	if q.ready > 0 && q.class.shared {
		q.offerAll()
	} else {
		for n := q.ready; n > 0 && q.ready > 0 && q.offerFirst(r); n-- {
		}
	}
	if q.changed && !q.probing {
		q.probe(q.l.servers[r.Master])
	}
}

// offerFirst lets the longest-waiting client pop from the key, and reports whether there was one. It skips clients whose pop goes
// into the same write, which keeps their order, and those that have a request in flight to another group, which may be hung.
func (q *waitQueue) offerFirst(r *routing.Route) bool {
	for element := q.entries.Front(); element != nil; element = element.Next() {
		e := element.Value.(*waitEntry)
		if !e.w.taking {
			e.offer()
			return true
		}
		sameWrite := e.offered && q.counted && e.round == q.l.rounds
		if e.postpone(); !sameWrite && e.w.slot != noSlot && q.l.table.Slots[e.w.slot] == r {
			break
		}
	}
	return false
}

func (q *waitQueue) offerAll() {
	q.ready = 0
	for element := q.entries.Front(); element != nil; {
		e := element.Value.(*waitEntry)
		if element = element.Next(); e.w.taking {
			e.missed = true
			e.postpone()
		} else {
			e.offer()
		}
	}
}

func (q *waitQueue) poolKey() poolKey { return poolKey(q.key.db + trackedKeyBase) }

var probeCommands = map[string]string{"list": "LLEN", "zset": "ZCARD", "stream": "TYPE"}

// probe reads the key's length or type on a tracked connection, which makes the server report the key's next change. A pop follows if the key
// exists, so no change is missed (COMMANDS B2).
func (q *waitQueue) probe(srv *server) {
	q.changed, q.at, q.probedAt = false, srv, q.l.now
	b, err := srv.readyIn(&srv.takes, q.poolKey())
	if len(q.key.name) >= largeRequest {
		b, err = srv.readyFor(q.poolKey(), len(q.key.name))
	}
	if err != nil {
		q.ready, q.retry, q.counted = 1, true, false // a server without RESP3 is polled
		return
	}
	q.probing = true
	b.request(resp.AppendCommandStrings(nil, probeCommands[q.class.keyType], q.key.name), func(reply []byte) {
		r, _, _ := resp.ParseReply(reply)
		failed := resp.IsError(reply) && !isWrongType(reply)
		q.probing, q.counted, q.typed = false, reply[0] == ':', r.Int > 0 || string(reply) == "+stream\r\n"
		q.ready = max(q.ready, int(min(r.Int, maxOffers)))
		q.readyIf(q.typed || q.class.grouped || failed) // deleting a stream unblocks its consumer groups
		if q.retry = q.retry || failed || !b.tracks; !failed {
			q.settle()
		}
	})
}

// invalidateKey wakes the queues of a key that has changed.
func (bl *blocker) invalidateKey(key waitKey) {
	for _, q := range slices.Clone(bl.queues[key]) {
		// The reply to a probe in flight includes this change, unless that reply only waits for its marker.
		if q.probing && q.counted && !strings.ContainsAny(key.name, "\r\n") {
			continue
		}
		q.changed, q.typed = true, false
		q.readyIf(true)
		q.settle()
	}
}

// invalidateDB schedules a probe for the keys that a server no longer tracks.
func (bl *blocker) invalidateDB(srv *server, db int) {
	for q := range bl.all {
		q.changed = q.changed || q.at == srv && q.key.db == db
	}
}

// relocate recomputes slots after a layout change. A client whose keys no longer share a slot gets the same error as a new request.
func (bl *blocker) relocate() {
	l := bl.l
	for q := range bl.all {
		q.slot = l.table.Placement.Slot(q.key.db, []byte(q.key.name))
	}
	for _, s := range l.sessions {
		if w := s.blocked; w != nil && w.joint != nil {
			var err error
			if w.jointSlot, err = l.locator.admit(s, w.joint); err != nil {
				w.jointSlot = everySlot // everySlot has no route, which stops further pops
				l.post(func() { w.end(resp.AppendError(nil, s.login.redact(err))) })
			}
		}
	}
}

// adopt probes the keys whose slots have a new master.
func (bl *blocker) adopt() {
	for q := range bl.all {
		r := bl.l.table.Slots[q.slot]
		if r == nil || bl.l.servers[r.Master] != q.at {
			q.changed = true
		}
	}
	bl.settle()
}

func (bl *blocker) settle() {
	if len(bl.queues) == 0 {
		return
	}
	var changed []*waitQueue
	for q := range bl.all {
		if q.retry || bl.l.now-q.probedAt > int64(reprobeInterval) {
			q.changed, q.retry = true, false
		}
		// No server reports that an entry has become claimable, or that a consumer group was destroyed.
		q.readyIf(q.class.claims || q.class.grouped && bl.l.ticks%pingTicks == 0)
		if q.changed || q.ready > 0 {
			changed = append(changed, q)
		}
	}
	for _, q := range changed {
		q.settle()
	}
}

func (bl *blocker) tick() {
	l := bl.l
	if bl.attemptAll(); len(bl.queues) == 0 {
		return
	}
	lapsed := l.hadLease && !l.leased() // this node's table may be stale
	if lapsed || slices.ContainsFunc(l.servers, func(s *server) bool { return s.hung }) {
		for _, s := range l.sessions {
			if w := s.blocked; w != nil && lapsed && l.needsLease(w.cmd) {
				s.abort()
			} else if w != nil {
				w.leaveHung()
			}
		}
	}
	bl.settle()
}
