package router

import (
	"bytes"
	"strconv"

	"codis/router/affinity"
	"codis/router/resp"
)

// A new rule can move watched keys to another server, and not every client retries an EXEC that returns nil. A session that waits for
// a rule therefore parks its WATCH: it takes a digest of the keys, and afterwards watches them again if the digest is the same
// (COMMANDS U2). Whenever that is not possible, EXEC returns nil.

// maxParkedBytes bounds the names that a watch keeps.
const maxParkedBytes = 4 << 10

// digestScript returns a digest of the values and expiry times of its keys, or nil if one is too large.
const digestScript = `local digest = '' for _, key in ipairs(KEYS) do ` +
	`if (redis.call('memory', 'usage', key) or 0) > 1048576 then return end ` +
	`local expiry = redis.pcall('pexpiretime', key) if type(expiry) ~= 'number' then expiry = math.min(redis.call('pttl', key), 0) end ` +
	`digest = redis.sha1hex(digest .. expiry .. ' ' .. (redis.call('dump', key) or '')) end return digest`

// watchedNames holds the keys of a WATCH, all of one database.
type watchedNames struct {
	db, size int
	keys     [][]byte
}

// add records more keys. It returns nil once they are too many to keep. n may be nil.
func (n *watchedNames) add(db int, keys [][]byte) *watchedNames {
	for i := 0; n != nil && i < len(keys); i++ {
		if n.size += len(keys[i]) + 1; n.size > maxParkedBytes || db != n.db {
			return nil
		}
		n.keys = append(n.keys, bytes.Clone(keys[i]))
	}
	return n
}

func (n *watchedNames) digestRequest() []byte {
	return resp.AppendCommand(nil, append([][]byte{[]byte("EVAL"), []byte(digestScript), []byte(strconv.Itoa(len(n.keys)))}, n.keys...)...)
}

// parked is the state of a WATCH that has no connection.
type parked struct {
	// digest is the reply to digestScript, or nil if a key had already changed. It is valid once taken is set.
	digest []byte
	taken  bool
	// resume is set if the session waits for the digest.
	resume func()
}

// park parks the session's WATCH, if it has a valid one.
func (t *txState) park(s *session) {
	l, w := s.l, t.watch
	if w == nil || w.b == nil || w.names == nil || w.names.db != w.b.key.db() || t.watchedSlot(l) == noSlot {
		return
	}
	if r := l.table.Slots[w.slot]; r == nil || !w.valid(l.servers[r.Master], s.path.key.protocol()) {
		return
	}
	p, ignore := new(parked), func([]byte) {}
	w.b.sendUnmarked(l.newInternal(ignore), []byte(multiFrame))
	w.b.sendUnmarked(l.newInternal(ignore), w.names.digestRequest())
	w.b.sendUnmarked(l.newInternal(func(reply []byte) {
		if p.taken = true; bytes.HasPrefix(reply, []byte("*1\r\n$40\r\n")) {
			p.digest = bytes.Clone(reply[len("*1\r\n"):])
		}
		if p.resume != nil {
			p.resume()
		}
	}), []byte(execFrame))
	w.b.mark(3)
	w.parked = p
	w.release()
}

// unpark watches the keys of a parked WATCH again. It returns false if it has paused the session.
func (t *txState) unpark(s *session) (ready bool) {
	l, w := s.l, t.watch
	p, slot := w.parked, noSlot
	for _, key := range w.names.keys {
		slot = affinity.Join(slot, l.table.Placement.Slot(w.names.db, key))
	}
	if !p.taken {
		p.resume = s.awaitStep("digest")
		return false
	}
	if h := l.pauses.holds[slot]; h != nil && l.pauses.wait(s, h.seen) || !l.watchGate.admits(s) {
		return false
	}
	w.parked = nil
	r := l.table.Slots[slot]
	if r == nil || p.digest == nil || w.names.db != s.db {
		return true
	}
	b, err := l.servers[r.Master].acquireDedicated(s)
	if err != nil {
		return true
	}
	w.b, w.slot, w.layout, w.stamp, w.since, w.lapses = b, slot, l.table.Layout, l.table.Stamps.Now, l.now, l.lapses
	resume, refused := s.awaitStep("watch"), false
	b.request(resp.AppendCommand(nil, append([][]byte{[]byte("WATCH")}, w.names.keys...)...), func(reply []byte) { refused = resp.IsError(reply) })
	b.request(w.names.digestRequest(), func(reply []byte) {
		if refused || !bytes.Equal(reply, p.digest) {
			w.release()
		}
		resume()
	})
	return false
}
