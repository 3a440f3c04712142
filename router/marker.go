package router

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"iter"
	"math/rand/v2"

	"codis/router/command"
	"codis/router/internal/merge"
	"codis/router/resp"
)

// Servers copy clients' text into errors and status replies, and do not always remove its line breaks. One reply can then look like
// several, or like the start of a longer one. So a unit of requests that can get such a reply ends with a marker: a command that returns a
// random token. None of the unit's replies is used until the token has arrived, after exactly one reply per request.
//
// The marker is ECHO. A server that is busy with a script rejects that, but still names an unknown command in its error. That form is only
// the fallback, because the server counts it as an error.

const (
	tokenSize = 16
	// markerTail is more than the size of a marker's reply.
	markerTail = 256

	garbledText = "-ERR the server's reply is malformed, probably by a line break in an error or status text, outcome unknown\r\n"
	// invalidationStart begins every invalidation message.
	invalidationStart = ">2\r\n$10\r\ninvalidate\r\n"
)

// markerToken identifies a marker. It is never zero.
type markerToken uint64

// newToken uses the runtime's ChaCha8 generator, whose output cannot be predicted from earlier tokens.
func newToken() markerToken { return markerToken(rand.Uint64() | 1) }

func (t markerToken) append(dst []byte) []byte {
	return hex.AppendEncode(dst, binary.BigEndian.AppendUint64(make([]byte, 0, 8), uint64(t)))
}

// find returns the bounds of the complete reply that has the token at or after from. end is 0 if there is none.
func (t markerToken) find(data []byte, from int) (start, end int) {
	at := bytes.Index(data[from:], t.append(make([]byte, 0, tokenSize)))
	if at < 0 {
		return 0, 0
	}
	at += from
	rest := bytes.IndexByte(data[at:], '\n')
	if rest < 0 {
		return 0, 0
	}
	return bytes.LastIndexByte(data[:max(at-1, 0)], '\n') + 1, at + rest + 1 // a bulk string starts on the line before
}

// markers is the marker state of one connection.
type markers struct {
	// echoes is set once the connection is open, if the server's ACL and configuration permit ECHO.
	echoes bool
	// refusing is set while the server rejects most commands.
	refusing bool
	unit     pendingUnit
}

// pendingUnit describes the search for the marker of the oldest requests.
type pendingUnit struct {
	// searched is the number of buffered bytes that have been searched.
	searched int
	// fallback is the token of a second marker, sent because the first may have been rejected. ahead counts the requests before it.
	fallback markerToken
	ahead    int
	// dropped is set if the replies exceed the memory budget, and are being discarded.
	dropped bool
}

// needsMarker reports whether the reply to one encoded command can contain a line break that a client has chosen. cmd may be nil.
func needsMarker(cmd *command.Command, frame []byte) bool {
	switch {
	case cmd == nil, cmd.Family == command.FamilyScripting, cmd.Flags&(command.FlagLearned|command.FlagModule) != 0:
		return true // the text may be computed or stored
	case cmd.Flags.Has(command.FlagFixedText):
		return false
	}
	args, _, _ := resp.ArrayLen(frame)
	return bytes.Count(frame, []byte("\n")) != 1+2*args
}

// mark makes a unit of the last n queued requests.
func (b *backend) mark(n int) {
	t, head := newToken(), "*2\r\n$4\r\nECHO\r\n$16\r\n"
	if !b.markers.echoes || b.markers.refusing {
		head = "*1\r\n$16\r\n"
	}
	b.fifo.push(b.l.newMarker())
	b.out = append(t.append(append(b.l.pool.Grow(b.out, 64), head...)), "\r\n"...)
	b.markDirty()
	for i := range n + 1 {
		q := b.fifo.at(b.fifo.len() - 1 - i)
		q.marker, q.attached = t, q.attached || i < n
	}
}

func (l *loop) newMarker() *request {
	q := l.newRequest(nil, 0)
	q.readonly, q.setup = true, true
	q.then = func(l *loop, q *request, _ []byte) { l.freeRequest(q) }
	return q
}

// readUnit checks the replies to the oldest unit, which start data. If they are intact, it unmarks the requests, so that they are read
// like any others. Otherwise it consumes the replies and fails the requests. done is false if it needs more data.
func (b *backend) readUnit(data []byte) (used int, done bool) {
	u, t, n := &b.markers.unit, b.fifo.peek().marker, 1
	for n < b.fifo.len() && b.fifo.at(n).marker == t {
		n++
	}
	start, end := t.find(data, max(u.searched-markerTail, 0))
	if end == 0 {
		return b.awaitMarker(data, n)
	}
	replies, dropped := data[:start], u.dropped
	b.unmark(n)
	b.markers.refusing = isTransient(data) && b.markers.refusing
	intact, invalidations := b.countReplies(replies, n-1)
	if b.key >= trackedKeyBase && (dropped || bytes.Count(replies, []byte(invalidationStart)) != invalidations) {
		b.trackingLost()
	}
	var failure []byte
	switch {
	case dropped:
		failure = []byte(merge.DroppedText)
	case intact:
		return 0, true
	case n == 2 && bytes.HasPrefix(replies, []byte("-")): // later lines may include another client's invalidation
		failure = resp.AppendError(nil, string(replies[1:bytes.IndexAny(replies, "\r\n")])+" (truncated at a line break)")
	default:
		failure = []byte(garbledText)
	}
	for ; n > 0 && b.state == backendReady; n-- {
		b.deliver(failure)
	}
	return end, true
}

// countReplies reports whether data has exactly n replies. If so, it also counts the invalidations between them.
func (b *backend) countReplies(data []byte, n int) (exact bool, invalidations int) {
	var scan resp.ReplyScanner
	for len(data) > 0 {
		size, _ := scan.Next(data)
		switch {
		case size == 0:
			return false, 0
		case b.key >= trackedKeyBase && bytes.HasPrefix(data, []byte(invalidationStart)):
			invalidations++
		case data[0] == '>':
			return false, 0
		default:
			n--
		}
		data = data[size:]
	}
	if n != 0 {
		return false, 0
	}
	return true, invalidations
}

// awaitMarker is the part of readUnit for a unit of n requests whose token has not arrived.
func (b *backend) awaitMarker(data []byte, n int) (used int, done bool) {
	u := &b.markers.unit
	from, written := max(u.searched-markerTail, 0), b.window.admitted-b.window.unwritten
	switch {
	case n == 2 && !u.dropped && data[0] == '$' && len(data) > markerTail: // a string has a length, which lets a large one be read in place
		b.unmark(1)
		return 0, true
	case u.fallback != 0:
		start, end := u.fallback.find(data, from)
		if end == 0 {
			break
		}
		// The server has rejected the marker. Every reply has a line, so there is no extra line break if the counts are equal.
		if b.markers.refusing = true; u.dropped || bytes.Count(data[:start], []byte("\n")) != u.ahead {
			b.abort(errBackendGarbage)
			return 0, false
		}
		b.unmark(u.ahead)
		return 0, true
	case written >= n && (n == 1 && data[0] == '-' || bytes.Contains(data[from:], []byte("\n-"))):
		u.fallback, u.ahead = newToken(), written
		b.fifo.insert(written, b.l.newMarker()) // it overtakes the unwritten requests, which may be waiting for these replies
		b.window.admitted++
		b.conn.WriteBoth(resp.AppendCommand(nil, u.fallback.append(nil)), nil)
	}
	if u.dropped {
		used = max(len(data)-markerTail, 0)
	}
	u.searched = len(data) - used
	return used, false
}

// unmark ends the search for a marker, and lets the n oldest requests take the next replies.
func (b *backend) unmark(n int) {
	b.markers.unit = pendingUnit{}
	for i := range n {
		b.fifo.at(i).marker = 0
	}
}

// awaitedMarkers yields the tokens that masters have yet to return. Every script call in flight has one.
func (l *loop) awaitedMarkers() iter.Seq[markerToken] {
	return func(yield func(markerToken) bool) {
		for _, index := range l.table.Masters {
			for _, b := range l.servers[index].allConns() {
				for q := range b.fifo.all() {
					if q.marker != 0 && !yield(q.marker) {
						return
					}
				}
			}
		}
	}
}

// isUnreadable reports whether a reply stands in for one that the node has discarded. The command may have run.
func isUnreadable(reply []byte) bool {
	return string(reply) == garbledText || string(reply) == merge.DroppedText
}
