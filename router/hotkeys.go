package router

import (
	"bytes"
	"hash/maphash"
	"math"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/resp"
)

// With the setting hot-key-cache a loop keeps the replies to reads of the keys that are read most, until they change.
//
//	read often ─► hot ─► PTTL over a tracked connection ─► watched ─► replies are kept, and given
//	               ▲                                                    │
//	               └── the server tells of a change · a write is sent ──┘
//	                   into the slot · the table, lease or connection changes
//
// Whoever reads a key over a tracked connection is told of its next change (see waiters.go). So PTTL does both: it has
// the server tell, and says when the key will expire, of which servers tell late. It is repeated before freshTime is over.
// Its reply comes behind whatever was told before, on the same connection. So a kept reply is never older than that,
// even when the server hangs or the network is cut.

const (
	// freshTime is how long replies are given without a word from the server.
	freshTime = 100 * time.Millisecond
	// sampling: one read in so many is counted, on average, to find out what is hot.
	sampling = 16
	// cooling is how much less than hot-key-reads a hot key may be read, so that it does not come and go.
	cooling = 4
	// largestKept is the part of the cache that one reply may take.
	largestKept = 8
)

// hotKeys are those of one loop; nil while the setting is off.
type hotKeys struct {
	seed maphash.Seed
	keys map[uint64]*hotKey
	// size is what the kept replies take, in bytes.
	size int
	// reads finds out what is hot: the key that is most frequent among those that share a place. skip is how many are
	// not counted before the next.
	reads [1024]struct {
		id    uint64
		count int
	}
	skip int
	// began is when this count began.
	began int64
	// top is the key whose reply was given last.
	top *hotKey
	// parts are of the MGET that is being dispatched.
	parts hotParts
}

// hotKey is what a loop knows of one key. When it changes another one takes its place. What is under way for the old one
// then has no effect.
type hotKey struct {
	db   int
	name string
	slot int
	// written is how many writes had been sent into the slot before any of the replies was read.
	written uint32
	// replies take size bytes. last is the one that was given last: most clients ask for the same.
	replies map[hotRead]*hotReply
	last    *hotReply
	size    int
	// asked says that a PTTL is under way. The server tells of changes until watched, in the loop's time, and expires is
	// when the key is gone.
	asked            bool
	watched, expires int64
	// reads counts those of the current second.
	reads int
}

// hotRead is a request, with all that its reply depends on. That for the key's place in the reply to MGET has no frame.
type hotRead struct {
	lane  lane
	frame string
}

type hotReply struct {
	cmd   *command.Command // nil for a value of MGET
	to    hotRead
	bytes []byte
	until int64
}

// reply returns the kept reply to a read; nil if there is none.
func (k *hotKey) reply(at lane, frame []byte, now int64) *hotReply {
	r := k.last
	if r == nil || r.to.lane != at || r.to.frame != string(frame) {
		if r = k.replies[hotRead{at, string(frame)}]; r == nil {
			return nil
		}
		k.last = r
	}
	if now >= r.until {
		return nil
	}
	return r
}

// writeCounts is how many writes a loop has sent into each slot, and how many of them are answered. Other loops read it:
// who has written through a node reads what he has written there, by whatever connection.
type writeCounts struct {
	on             atomic.Bool
	sent, answered [topology.SlotCount]atomic.Uint32
}

// written adds the counts of all loops up. settled says that none is under way.
func (r *Router) written(slot int) (sent uint32, settled bool) {
	var answered uint32
	for _, l := range r.loops {
		if !l.writes.on.Load() {
			return 0, false
		}
		answered += l.writes.answered[slot].Load() // first: what is sent meanwhile is then under way
	}
	for _, l := range r.loops {
		sent += l.writes.sent[slot].Load()
	}
	return sent, sent == answered
}

// countSent counts a write that goes into a slot. While there is no cache this costs nothing.
func (l *loop) countSent(q *request, slot int) {
	if l.hot != nil && !q.readonly {
		q.counted = true
		countWrite(&l.writes.sent, slot)
	}
}

// countInflight counts the writes that are under way when the cache is switched on.
func (l *loop) countInflight() {
	for _, s := range slices.Concat(l.servers, l.retired) {
		for _, b := range s.allConns() {
			for q := range b.fifo.all() {
				if q = q.whole(); q.readonly || q.counted {
					continue
				}
				q.counted = true
				for _, slot := range q.slots {
					countWrite(&l.writes.sent, int(slot))
				}
			}
		}
	}
}

// countWrite notes that a write goes into a slot, or is over.
func countWrite(counts *[topology.SlotCount]atomic.Uint32, slot int) {
	if slot != everySlot {
		counts[slot].Add(1)
		return
	}
	for i := range counts {
		counts[i].Add(1)
	}
}

// adoptHotKeys follows the setting. All replies are forgotten with each new table: their slots may have another master.
func (l *loop) adoptHotKeys() {
	switch {
	case l.table.limits.hotKeyCache == 0:
		l.hot = nil
		l.writes.on.Store(false)
	case l.hot == nil:
		l.hot = &hotKeys{seed: maphash.MakeSeed(), keys: make(map[uint64]*hotKey), began: l.now}
		l.countInflight()
		l.writes.on.Store(true)
	default:
		l.forgetHot()
	}
}

// usesHot says whether the session's reads may be answered from the cache. Those with WATCH or tracking rely on what the
// server knows of their reads.
func (s *session) usesHot() bool { return s.watch == nil && s.tracking == nil }

// readHot answers a read of a hot key with the reply that is kept, or sends it to the master and keeps the reply. It
// returns false if the request goes the usual way.
func (s *session) readHot(cmd *command.Command, key []byte, slot int, r *route, frame []byte) (taken bool) {
	l, srv := s.l, s.l.servers[r.master]
	k := l.hot.fresh(srv, s.db, key, slot)
	if k == nil {
		return false
	}
	if kept := k.reply(s.lane(), frame, l.now); kept != nil {
		l.hot.top = k
		l.stats.hotReads++
		s.answer(cmd, kept.bytes)
		return true
	}
	read, until := hotRead{s.lane(), string(frame)}, int64(math.MaxInt64)
	if cmd.Family == command.FamilyHash || cmd.Name == "type" { // servers report expired hash fields late, even the last one
		until = l.now + int64(freshTime)
	}
	if q := s.forward(cmd, srv, slot, frame); q != nil {
		q.then = func(l *loop, q *request, reply []byte) {
			if !q.lost && !resp.IsError(reply) && l.hot != nil && l.hot.has(k) {
				l.keepHot(k, &hotReply{cmd, read, bytes.Clone(reply), until})
			}
			l.complete(q, reply)
		}
	}
	return true
}

// again answers the request at the start of buf, if it equals the one that was last answered from the cache and means the same:
// then it need not be read. It returns the request's length, or 0 if it goes the usual way.
func (s *session) again(buf []byte) int {
	l := s.l
	k := l.hot.top
	if k == nil || k.last == nil || k.last.cmd == nil || !bytes.HasPrefix(buf, []byte(k.last.to.frame)) {
		return 0
	}
	frame, r := buf[:len(k.last.to.frame)], l.table.slots[k.slot]
	if s.limited || s.tx != nil || !s.usesHot() || s.reply != replyOn || s.db != k.db || s.waitsSince != 0 ||
		r == nil || !l.leased() || l.sampler.wait <= 1 {
		return 0
	}
	if k = k.check(l.servers[r.master]); k == nil {
		return 0
	}
	kept := k.reply(s.lane(), frame, l.now)
	if kept == nil {
		return 0
	}
	k.reads++
	l.sampler.wait--
	l.stats.hotReads++
	s.lastCommand = kept.cmd
	s.answer(kept.cmd, kept.bytes)
	return len(frame)
}

// fresh counts a read, and returns the key if it is hot and the server tells of its changes. No write is under way for it.
func (h *hotKeys) fresh(srv *server, db int, key []byte, slot int) *hotKey {
	k := h.find(srv.l, db, key, slot)
	if k == nil {
		return nil
	}
	return k.check(srv)
}

// check returns the key if its replies may be given.
func (k *hotKey) check(srv *server) *hotKey {
	l := srv.l
	written, settled := l.r.written(k.slot)
	if written != k.written {
		k = l.forgetHotKey(k)
		k.written = written
	}
	if !settled {
		return nil
	}
	if k.watch(srv); l.now >= min(k.watched, k.expires) {
		return nil
	}
	return k
}

// find counts a read, and returns the key if it is hot.
func (h *hotKeys) find(l *loop, db int, key []byte, slot int) *hotKey {
	h.skip--
	if len(h.keys) == 0 && h.skip > 0 {
		return nil
	}
	id := h.id(db, key)
	if k := h.keys[id]; k != nil && k.db == db && k.name == string(key) {
		k.reads++
		return k
	}
	if h.skip > 0 {
		return nil
	}
	h.skip = 1 + rand.IntN(2*sampling-1)
	at := &h.reads[id%uint64(len(h.reads))]
	switch {
	case at.id == id:
		at.count++
	case at.count > 0:
		at.count--
	default:
		at.id, at.count = id, 1
	}
	if at.id != id || at.count*sampling < l.table.limits.hotKeyReads {
		return nil
	}
	k := &hotKey{db: db, name: string(key), slot: slot, reads: at.count * sampling}
	h.keys[id] = k
	return k
}

func (h *hotKeys) id(db int, key []byte) uint64 { return maphash.Bytes(h.seed, key) + uint64(db) }

func (h *hotKeys) has(k *hotKey) bool { return h.keys[h.id(k.db, []byte(k.name))] == k }

// watch has the server tell of the key's next change, if nothing else makes sure of that for a while.
func (k *hotKey) watch(srv *server) {
	l := srv.l
	if k.asked || l.now < k.watched-int64(freshTime/2) {
		return
	}
	b, err := srv.ready(lane(k.db + trackedLanes))
	if err != nil {
		return
	}
	k.asked = true
	q := l.newRequest(nil, uint8(command.FamilyGeneric))
	q.readonly = true
	q.then = func(l *loop, q *request, reply []byte) {
		k.asked = false
		if left, ok := resp.Int(reply); ok && b.tracks && !q.lost && l.hot != nil && l.hot.has(k) {
			if q.start >= k.expires { // it has expired since the replies were read
				k.empty(l.hot)
			}
			k.watched, k.expires = q.start+int64(freshTime), math.MaxInt64
			if left >= 0 {
				k.expires = q.start + left*int64(time.Millisecond)
			}
		}
		l.freeRequest(q)
	}
	b.send(q, resp.AppendCommandStrings(nil, "PTTL", k.name))
}

// keepHot stores a reply. When there is no room, the replies of all keys make place.
func (l *loop) keepHot(k *hotKey, r *hotReply) {
	limit := l.share(l.table.limits.hotKeyCache)
	if r.size() > limit/largestKept {
		return
	}
	if k.replies == nil {
		k.replies = make(map[hotRead]*hotReply)
	}
	grown := r.size()
	if before := k.replies[r.to]; before != nil {
		grown -= before.size()
	}
	k.replies[r.to], k.last = r, r
	k.size += grown
	if l.hot.size += grown; l.hot.size > limit {
		l.forgetHot()
	}
}

// size is about what the reply takes, with its place in the map.
func (r *hotReply) size() int { return len(r.to.frame) + len(r.bytes) + 120 }

// empty forgets the replies.
func (k *hotKey) empty(h *hotKeys) {
	h.size -= k.size
	k.size, k.last = 0, nil
	clear(k.replies)
}

// forgetHotKey puts a key in the place of one that may have changed.
func (l *loop) forgetHotKey(k *hotKey) *hotKey {
	if len(k.replies) > 0 {
		l.stats.hotDrops++
	}
	k.empty(l.hot)
	next := &hotKey{db: k.db, name: k.name, slot: k.slot, written: k.written, reads: k.reads}
	l.hot.keys[l.hot.id(k.db, []byte(k.name))] = next
	return next
}

// forgetHot forgets all replies: servers may not have told of all changes.
func (l *loop) forgetHot() {
	if l.hot == nil {
		return
	}
	for _, k := range l.hot.keys {
		l.forgetHotKey(k)
	}
}

// toldOfHot is called when a server has told that a key has changed.
func (l *loop) toldOfHot(db int, key []byte) {
	if l.hot == nil {
		return
	}
	if k := l.hot.keys[l.hot.id(db, key)]; k != nil {
		l.forgetHotKey(k)
	}
}

// checkHotKeys is called at each tick. Each second the counting of reads begins anew, and keys go that are not hot any
// more.
func (l *loop) checkHotKeys() {
	h := l.hot
	if h == nil || l.now-h.began < int64(time.Second) {
		return
	}
	clear(h.reads[:])
	h.began = l.now
	for id, k := range h.keys {
		if k.reads*cooling < l.table.limits.hotKeyReads {
			k.empty(h)
			delete(h.keys, id)
		}
		k.reads = 0
	}
}
