package router

import (
	"container/list"
	"slices"
	"time"

	"codis/raftstore/topology"
	"codis/router/internal/routing"
	"codis/router/resp"
)

const (
	// lookAgain is after what time a key is looked at again though nothing was told of it:
	// servers forget keys beyond tracking-table-max-keys.
	lookAgain = 10 * time.Second
	// pingTicks is how many ticks pass between two PINGs to servers that are to tell of changes.
	pingTicks = 10
)

// waitKey is a key that clients wait for.
type waitKey struct {
	db   int
	name string
}

// waitClass separates the clients of one key into queues. Within a class, if one client finds nothing, so would all.
type waitClass struct {
	// keyType is the reply to TYPE for a key that can serve them.
	keyType string
	// shared is the exception, for XREAD: each client has its own position, so each is tried.
	shared bool
	// grouped is set for XREADGROUP, claims if it has CLAIM.
	grouped, claims bool
	group           string
	minIdle         time.Duration
}

// waiters is the queue of a loop's clients that wait for one key, in order of arrival.
type waiters struct {
	l       *loop
	key     waitKey
	class   waitClass
	slot    int
	entries list.List // of *waitEntry
	// ready says that the key may have something that no take has been sent for.
	ready bool
	// changed says that no server is going to report the key's next change, so it needs a look. retry postpones that to the
	// next tick. looking says that a look is in flight, and typed that the last one found the right type and still holds.
	changed, retry, looking, typed bool
	// at is the server of the last look, and lookedAt its time.
	at       *server
	lookedAt int64
}

// waitEntry is one client in one queue.
type waitEntry struct {
	w       *blocked
	queue   *waiters
	element *list.Element
	take    []byte
	// offered says that the take in flight has cleared queue.ready. missed is its counterpart in a shared queue: the key
	// has changed since the client's last take was sent. deferred says that the entry is in w.deferred.
	offered, missed, deferred bool
}

func (l *loop) waitersOf(key waitKey, class waitClass) *waiters {
	if at := slices.IndexFunc(l.waiters[key], func(q *waiters) bool { return q.class == class }); at >= 0 {
		return l.waiters[key][at]
	}
	if l.waiters == nil {
		l.waiters = make(map[waitKey][]*waiters)
	}
	q := &waiters{l: l, key: key, class: class, slot: topology.SlotOf([]byte(key.name)), changed: true, lookedAt: l.now}
	l.waiters[key] = append(l.waiters[key], q)
	return q
}

// allWaiters yields every queue. The caller must not add or remove any meanwhile.
func (l *loop) allWaiters(yield func(*waiters) bool) {
	for _, queues := range l.waiters {
		for _, q := range queues {
			if !yield(q) {
				return
			}
		}
	}
}

// add appends a client, once however often it names the key. The queue is settled after the client's first attempt.
func (q *waiters) add(w *blocked, take []byte) {
	if last := q.entries.Back(); last != nil && last.Value.(*waitEntry).w == w {
		return
	}
	e := &waitEntry{w: w, queue: q, take: take}
	e.element, w.entries = q.entries.PushBack(e), append(w.entries, e)
	e.postpone()
	q.l.numBlocked++
}

// remove takes a client out of its queue. If it was offered something, more may be left: a push of many elements is
// reported once.
func (e *waitEntry) remove() {
	q, l := e.queue, e.queue.l
	q.entries.Remove(e.element)
	q.ready = q.ready || e.offered
	l.numBlocked--
	if q.entries.Len() > 0 {
		return
	}
	if l.waiters[q.key] = slices.DeleteFunc(l.waiters[q.key], func(other *waiters) bool { return other == q }); len(l.waiters[q.key]) == 0 {
		delete(l.waiters, q.key)
	}
}

// begin notes that a take for the entry's key is being sent.
func (e *waitEntry) begin() {
	if e.missed = false; !e.queue.class.shared {
		e.offered, e.queue.ready = e.queue.ready, false
	}
}

func (e *waitEntry) postpone() {
	if !e.deferred {
		e.deferred, e.w.deferred = true, append(e.w.deferred, e)
	}
}

func (e *waitEntry) offer() { e.w.take(e, e.w.rest) }

// settle sends the take and the look that are due.
func (q *waiters) settle() {
	r := q.l.table.Slots[q.slot]
	if r == nil || q.entries.Len() == 0 {
		return
	}
	if q.ready && q.class.shared {
		q.offerAll()
	} else if q.ready {
		q.offerFirst(r)
	}
	if q.changed && !q.looking {
		q.look(q.l.servers[r.Master])
	}
}

// offerFirst lets the client that has waited longest take. One that is busy with another group, which may hang, is skipped.
func (q *waiters) offerFirst(r *routing.Route) {
	for element := q.entries.Front(); element != nil; element = element.Next() {
		e := element.Value.(*waitEntry)
		if !e.w.taking {
			e.offer()
			return
		}
		if e.postpone(); e.w.slot != noSlot && q.l.table.Slots[e.w.slot] == r {
			return
		}
	}
}

func (q *waiters) offerAll() {
	q.ready = false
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

// look reads the key's type over a tracked connection, which makes the server report its next change. A take follows if
// the key exists, so nothing changes unnoticed (COMMANDS B2).
func (q *waiters) look(srv *server) {
	q.changed, q.at, q.lookedAt = false, srv, q.l.now
	b, err := srv.readyFor(lane(q.key.db+trackedLanes), len(q.key.name))
	if err != nil {
		q.ready, q.retry = true, true // a server without RESP3 is polled
		return
	}
	q.looking = true
	b.request(resp.AppendCommandStrings(nil, "TYPE", q.key.name), func(reply []byte) {
		failed := resp.IsError(reply)
		q.looking, q.typed = false, string(reply) == "+"+q.class.keyType+"\r\n"
		q.ready = q.ready || q.typed || q.class.grouped || failed // a deleted stream ends the wait of its groups
		if q.retry = q.retry || failed || !b.tracks; !failed {
			q.settle()
		}
	})
}

// toldOf takes a message of a tracked connection: some keys have changed, or all.
func (b *backend) toldOf(message []byte) {
	r, _, err := resp.ParseReply(message)
	if err != nil || len(r.Array) != 2 || r.Array[0].Text() != "invalidate" {
		return
	}
	if r.Array[1].IsNil() {
		b.untold()
		return
	}
	for _, key := range r.Array[1].Array {
		for _, q := range slices.Clone(b.l.waiters[waitKey{b.lane.db(), string(key.Str)}]) {
			q.changed, q.ready, q.typed = true, true, false
			q.settle()
		}
		b.l.forgetRead(string(key.Str))
		if b.l.hot != nil {
			b.l.hot.InvalidateName(b.lane.db(), key.Str)
		}
	}
}

// untold notes that the server does not tell of the keys any more that were asked for over
// the connection.
func (b *backend) untold() {
	if b.private || b.durable != nil { // nobody relied on it
		return
	}
	b.l.forgetAll(b.srv.Group)
	for q := range b.l.allWaiters {
		if q.at == b.srv && q.key.db == b.lane.db() {
			q.changed = true
		}
	}
}

// adoptWaiters has the keys looked at again whose slots have another master: what the old one
// has said, or will say, is about its own data.
func (l *loop) adoptWaiters() {
	for q := range l.allWaiters {
		r := l.table.Slots[q.slot]
		if r == nil || l.servers[r.Master] != q.at {
			q.changed = true
		}
	}
	l.settleWaiters()
}

func (l *loop) settleWaiters() {
	if len(l.waiters) == 0 {
		return
	}
	var changed []*waiters
	for q := range l.allWaiters {
		if q.retry || l.now-q.lookedAt > int64(lookAgain) {
			q.changed, q.retry = true, false
		}
		// No server reports that an entry has become claimable, or that a consumer group was destroyed.
		q.ready = q.ready || q.class.claims || q.class.grouped && l.ticks%pingTicks == 0
		if q.changed || q.ready {
			changed = append(changed, q)
		}
	}
	for _, q := range changed {
		q.settle()
	}
}

// checkWaiters is called at each tick.
func (l *loop) checkWaiters() {
	if len(l.waiters) == 0 {
		return
	}
	if l.hadLease && !l.leased() { // others may push where this node does not look
		for _, s := range l.sessions {
			if s.blocked != nil && l.bound(s.blocked.cmd) {
				s.abort()
			}
		}
	}
	l.settleWaiters()
}

// pingTracked is called at each tick: a server that hangs would tell nothing, and give no error.
func (l *loop) pingTracked() {
	if len(l.waiters)+len(l.reads) == 0 || l.ticks%pingTicks > 0 {
		return
	}
	for _, s := range l.servers {
		for _, b := range s.conns {
			if b != nil && b.lane.tracked() && b.state == backendReady {
				b.sendOwn(pingFrame)
			}
		}
	}
}

const pingFrame = "*1\r\n$4\r\nPING\r\n"
