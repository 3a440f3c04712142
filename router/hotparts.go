package router

import (
	"bytes"
	"math"
	"slices"

	"codis/router/resp"
)

// hotParts is what the cache has to do with the MGET that is being dispatched: it gives the values that are kept, and
// keeps those of other hot keys when they come.
type hotParts struct {
	// values has those that are kept, as they stand in the reply, in a buffer of the pool. count is how many there are.
	values []byte
	count  int
	// wanted are the hot keys that a server is asked for.
	wanted []wantedPart
}

// wantedPart is a hot key, and its place among the keys of the command.
type wantedPart struct {
	key *hotKey
	at  int
}

// readHotPart takes the value of a key of MGET from the cache, if it is there.
func (s *session) readHotPart(key []byte, slot, at int) (kept bool) {
	l := s.l
	parts := &l.hot.parts
	if len(parts.values) > outputHighWater { // the rest comes from the server, within the memory budget
		return false
	}
	k := l.hot.fresh(l.servers[l.table.slots[slot].master], s.db, key, slot)
	if k == nil {
		return false
	}
	value := k.reply(s.lane(), nil, l.now)
	if value == nil {
		parts.wanted = append(parts.wanted, wantedPart{k, at})
		return false
	}
	l.stats.hotReads++
	parts.values = l.pool.append(parts.values, value.bytes)
	parts.count++
	return true
}

// takeParts returns what a server would answer to an MGET of the keys whose values are kept, in a buffer of the pool.
func (l *loop) takeParts() []byte {
	parts := &l.hot.parts
	reply := append(resp.AppendArray(l.pool.get(32+len(parts.values)), parts.count), parts.values...)
	l.dropParts()
	return reply
}

// dropParts forgets what the cache had to do with an MGET.
func (l *loop) dropParts() {
	parts := &l.hot.parts
	l.pool.put(parts.values)
	clear(parts.wanted)
	parts.values, parts.count, parts.wanted = nil, 0, parts.wanted[:0]
}

// keepParts has the values of the wanted keys kept when the MGET is answered.
func (s *session) keepParts(q *request) {
	if s.l.hot == nil || len(s.l.hot.parts.wanted) == 0 {
		return
	}
	wanted, read := slices.Clone(s.l.hot.parts.wanted), hotRead{lane: s.lane()}
	q.then = func(l *loop, q *request, reply []byte) {
		if !q.lost {
			l.keepValues(wanted, read, reply)
		}
		l.complete(q, reply)
	}
}

func (l *loop) keepValues(wanted []wantedPart, read hotRead, reply []byte) {
	_, header, ok := resp.ArrayLen(reply)
	if !ok { // an error
		return
	}
	rest := reply[header:]
	for at := 0; len(wanted) > 0; at++ {
		size := bulkSize(rest)
		if size == 0 {
			return
		}
		if wanted[0].at == at {
			if l.hot != nil && l.hot.has(wanted[0].key) {
				l.keepHot(wanted[0].key, &hotReply{nil, read, bytes.Clone(rest[:size]), math.MaxInt64})
			}
			wanted = wanted[1:]
		}
		rest = rest[size:]
	}
}
