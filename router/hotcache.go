package router

import (
	"bytes"
	"math"
	"slices"

	"codis/router/command"
	"codis/router/internal/hotkeys"
	"codis/router/resp"
)

// hotCache serves a loop's reads from the hot-key cache. It is nil while hot-key-cache is 0.
type hotCache struct {
	*hotkeys.Cache
	l    *loop
	last *hotkeys.Key // the most recent hit

	// Scratch space for the MGET being dispatched: the encoded cache hits, and the hot keys that missed the cache.
	values []byte
	hits   int
	misses []hotMiss
}

type hotMiss struct {
	key   *hotkeys.Key
	index int // position among the command's keys
}

// adoptHotKeys applies the settings of a new table. It drops all replies, because slots may have a new master.
func (l *loop) adoptHotKeys(relocated bool) {
	limits := &l.table.Limits
	if limits.HotKeyCache == 0 {
		l.hot = nil
		l.writes.Enabled.Store(false)
		return
	}
	if l.hot == nil {
		l.hot = &hotCache{Cache: hotkeys.NewCache(l.now, &l.stats.HotDrops), l: l}
		l.countInflight()
		l.writes.Enabled.Store(true)
	}
	l.hot.InvalidateAll()
	if relocated {
		for _, k := range l.hot.Keys {
			k.Slot = l.table.Placement.Slot(k.DB, []byte(k.Name))
		}
		l.hot.last = nil
	}
	l.hot.Limit, l.hot.Threshold = l.share(limits.HotKeyCache), limits.HotKeyReads
}

func (h *hotCache) len() int {
	if h == nil {
		return 0
	}
	return len(h.Keys)
}

// serves reports whether a session may use the cache. WATCH and tracking need the server to see the reads.
func (h *hotCache) serves(s *session) bool { return h != nil && !s.txn.watching() && s.tracking == nil }

// read serves a read of a hot key from the cache or the master. It returns false for other keys.
func (h *hotCache) read(s *session, cmd *command.Command, key []byte, slot int, frame []byte) (taken bool) {
	k := h.usable(h.Find(s.db, key, slot))
	if k == nil {
		return false
	}
	if cached := k.Reply(int(s.poolKey()), frame, h.l.now); cached != nil {
		h.last = k
		h.l.stats.HotReads++
		s.respond(cmd, cached.Bytes)
		return true
	}
	read, until := hotkeys.Request{Lane: int(s.poolKey()), Frame: string(frame)}, int64(math.MaxInt64)
	if cmd.Family == command.FamilyHash || cmd.Name == "type" { // servers report hash field expiry late, even if it deletes the key
		until = h.l.now + int64(hotkeys.MaxStaleness)
	}
	if q := s.forward(cmd, h.master(k), slot, frame); q != nil {
		q.then = func(l *loop, q *request, reply []byte) {
			if !q.lost && !resp.IsError(reply) {
				h.Store(k, &hotkeys.Reply{Cmd: cmd, Request: read, Bytes: reply, Until: until})
			}
			l.complete(q, reply)
		}
	}
	return true
}

// repeat serves the request at the start of buf without parsing it, if it is identical to the last hit. It returns the request's
// length, or 0.
func (h *hotCache) repeat(s *session, buf []byte) int {
	l, k := h.l, h.last
	if k == nil || k.Last == nil || k.Last.Cmd == nil || !bytes.HasPrefix(buf, []byte(k.Last.Request.Frame)) {
		return 0
	}
	frame := buf[:len(k.Last.Request.Frame)]
	if s.limited || s.txn.active() || !h.serves(s) || s.reply != replyOn || s.db != k.DB || s.waitsSince != 0 || s.onReplicas != nil ||
		l.table.Slots[k.Slot] == nil || !l.leased() || l.sampler.Wait <= 1 || l.r.monitors.Active() {
		return 0
	}
	if k = h.usable(k); k == nil {
		return 0
	}
	cached := k.Reply(int(s.poolKey()), frame, l.now)
	if cached == nil {
		return 0
	}
	k.Reads++
	l.sampler.Wait--
	l.stats.HotReads++
	s.lastCommand = cached.Cmd
	s.respond(cached.Cmd, cached.Bytes)
	return len(frame)
}

// master returns the master of a key whose slot is not paused.
func (h *hotCache) master(k *hotkeys.Key) *server { return h.l.servers[h.l.table.Slots[k.Slot].Master] }

// usable returns the current version of k if it is valid and its slot has no write in flight. Otherwise it returns nil.
func (h *hotCache) usable(k *hotkeys.Key) *hotkeys.Key {
	if k == nil {
		return nil
	}
	written, settled := h.l.r.written(k.Slot)
	if written != k.Written {
		k = h.Invalidate(k)
		k.Written = written
	}
	if !settled {
		return nil
	}
	if !k.Validating && h.l.now >= k.ValidUntil-int64(hotkeys.MaxStaleness/2) {
		h.revalidate(k)
	}
	if h.l.now >= min(k.ValidUntil, k.Expires) {
		return nil
	}
	return k
}

func (h *hotCache) revalidate(k *hotkeys.Key) {
	b, err := h.master(k).ready(poolKey(k.DB + trackedKeyBase))
	if err != nil {
		return
	}
	k.Validating = true
	start := h.l.now
	b.request(resp.AppendCommandStrings(nil, "PTTL", k.Name), func(reply []byte) {
		k.Validating = false
		if ttl, ok := resp.Int(reply); ok && b.tracks {
			h.Validate(k, start, ttl)
		}
	})
}

// readValue looks up one key of an MGET.
func (h *hotCache) readValue(s *session, key []byte, slot, index int) (hit bool) {
	if len(h.values) > outputHighWater { // the rest comes from the server, within the memory budget
		return false
	}
	k := h.usable(h.Find(s.db, key, slot))
	if k == nil {
		return false
	}
	value := k.Reply(int(s.poolKey()), nil, h.l.now)
	if value == nil {
		h.misses = append(h.misses, hotMiss{k, index})
		return false
	}
	h.l.stats.HotReads++
	h.values = h.l.pool.Append(h.values, value.Bytes)
	h.hits++
	return true
}

// missed reports whether the last key that readValue has looked up, at index, is to be cached.
func (h *hotCache) missed(index int) bool {
	return len(h.misses) > 0 && h.misses[len(h.misses)-1].index == index
}

// takeValues returns the hits of an MGET as an array, in a pool buffer.
func (h *hotCache) takeValues() []byte {
	reply := append(resp.AppendArray(h.l.pool.Get(32+len(h.values)), h.hits), h.values...)
	h.resetValues()
	return reply
}

func (h *hotCache) resetValues() {
	h.l.pool.Put(h.values)
	clear(h.misses)
	h.values, h.hits, h.misses = nil, 0, h.misses[:0]
}

// fillMisses caches the missing values when the reply to MGET arrives.
func (h *hotCache) fillMisses(s *session, q *request) {
	if h == nil || len(h.misses) == 0 {
		return
	}
	misses, read := slices.Clone(h.misses), hotkeys.Request{Lane: int(s.poolKey())}
	q.then = func(l *loop, q *request, reply []byte) {
		if _, header, ok := resp.ArrayLen(reply); ok && !q.lost {
			h.storeValues(misses, read, reply[header:])
		}
		l.complete(q, reply)
	}
}

func (h *hotCache) storeValues(misses []hotMiss, read hotkeys.Request, values []byte) {
	for i := 0; len(misses) > 0; i++ {
		size := resp.BulkSize(values)
		if size == 0 {
			return
		}
		if misses[0].index == i {
			h.Store(misses[0].key, &hotkeys.Reply{Request: read, Bytes: values[:size], Until: math.MaxInt64})
			misses = misses[1:]
		}
		values = values[size:]
	}
}

// written returns the number of writes that all loops have sent to a slot. settled is true if none is in flight.
func (r *Router) written(slot int) (sent uint32, settled bool) {
	var replied uint32
	for _, l := range r.loops {
		if !l.writes.Enabled.Load() {
			return 0, false
		}
		replied += l.writes.Answered.Of(slot) // read first, so that a concurrent write appears to be in flight
	}
	for _, l := range r.loops {
		sent += l.writes.Sent.Of(slot)
	}
	return sent, sent == replied
}
