package router

import (
	"fmt"

	"codis/router/command"
	"codis/router/internal/buffer"
	"codis/router/internal/merge"
	"codis/router/poll"
	"codis/router/resp"
)

// A huge request or reply is larger than the pool's largest buffer. It needs room in the budget before it is read, and
// its buffer is passed on instead of copied.

// hugeSlack is extra space for data that arrives with the end of a huge value.
const hugeSlack = 2 * poll.ReadSize

// reserve makes room for n more bytes in b, which holds the start of a request or reply of at least need bytes. It returns false if
// the memory budget is exhausted. Pool.Gather grows buffers that are not huge.
func (m *account) reserve(b []byte, n, need int, owner *session) (_ []byte, ok bool) {
	got := len(b) + n
	if got <= cap(b) || max(got, need) <= buffer.MaxPooled {
		return b, true
	}
	if int64(need) > m.l.table.Limits.NodeMemory {
		return b, false
	}
	size := need + hugeSlack
	for size > 2*buffer.AheadFactor*got { // a declared length alone must not cause a large allocation
		size /= buffer.AheadFactor
	}
	size = max(size, got+got/2)
	if !m.makeRoom(size-cap(b), max(size, need), owner) {
		return b, false
	}
	m.noteHolder(size)
	return m.l.pool.Resize(b, size), true
}

// estimate returns the approximate memory that a request of n bytes needs besides its input buffer.
func (m *account) estimate(s *session, args [][]byte, n int) int {
	cmd, perArgument := command.Lookup(args[0]), argumentCost
	switch {
	case s.txn.active():
		n = 2 * (n + len(s.txn.frames()))
	case cmd == nil || s.tracking != nil || cmd.Flags&(command.FlagCursor|command.FlagMayBlock) != 0:
		n *= 2
	case cmd.Policy == command.PolicyRoute || cmd.Policy == command.PolicyPublish:
		n = 0
	case cmd.Policy == command.PolicySplit:
	case cmd.Family == command.FamilyPubSub && cmd.Subs == nil, cmd.Policy == command.PolicyBlock:
		n, perArgument = n*(2+len(m.l.table.Masters)), subscriptionCost
	case cmd.Policy == command.PolicyBroadcast || cmd.Subs != nil:
		n, perArgument = n*(1+len(m.l.table.Masters)), 2*argumentCost
	default:
		n *= 2
	}
	return n + len(args)*perArgument
}

// admit reports whether the budget has room to process a request. If not, it closes the session with an error.
func (m *account) admit(s *session, args [][]byte, n int) bool {
	extra := m.estimate(s, args, n)
	if extra < outputHighWater || m.makeRoom(extra, extra+s.heldMemory(), s) {
		return true
	}
	m.refuse(s, extra+s.heldMemory())
	return false
}

// dispatchHuge dispatches a request that fills most of the input buffer, and lets the backend keep that buffer. If the
// request is taken, a copy of rest becomes the session's input.
func (s *session) dispatchHuge(args [][]byte, frame, rest []byte) (taken bool) {
	pool, in, pos := &s.l.pool, s.in, s.inPos
	s.in, s.inPos = pool.Append(nil, rest), 0
	pool.Retire(in)
	if taken = s.dispatch(args, frame); !taken {
		pool.Put(s.in)
		pool.Unretire(in)
		s.in, s.inPos = in, pos
	}
	pool.DropRetired()
	return taken
}

// writeHuge sends a buffer that is never modified again, without copying it.
func (l *loop) writeHuge(to socket, b []byte) {
	shared := l.poll.Share(b)
	to.WriteShared(shared, b)
	shared.Release()
}

// skipped is a reply or push message that is being read and discarded, so that the connection stays usable for others.
type skipped struct {
	resp.ReplySkipper
	push bool
}

// gatherHuge makes room for data in b.in, or else discards the reply that data belongs to. It returns the bytes to
// process, in which an error replaces a discarded reply.
func (b *backend) gatherHuge(data []byte) []byte {
	if b.skipped == nil {
		var owner *session
		if q := b.fifo.peek(); q != nil {
			owner = q.whole().sess
		}
		in, ok := b.l.memory.reserve(b.in, len(data), b.scan.Need(), owner)
		if b.in = in; ok {
			return data
		}
		if b.startSkipping(); b.skipped == nil {
			return data
		}
	}
	rest, done, err := b.skipped.Skip(data)
	if err != nil {
		b.abort(fmt.Errorf("%w: %v", errBackendGarbage, err))
	}
	if !done {
		return nil
	}
	if !b.skipped.push {
		rest = append([]byte(merge.DroppedText), rest...)
	}
	b.skipped = nil
	return rest
}

// appendConsumers appends the backend's memory that can be freed by failing a single client's request.
func (b *backend) appendConsumers(all []consumer) []consumer {
	q := b.fifo.peek()
	if q == nil {
		return all
	}
	owner := q.whole().sess
	if cap(b.in) > buffer.MaxPooled && b.scan.Need()+b.markers.unit.searched > 0 && b.in[0] != '>' {
		return append(all, consumer{owner, cap(b.in), b.startSkipping})
	}
	if b.largeFor != 0 && owner != nil && len(b.out)+b.unsent > buffer.MaxPooled {
		return append(all, consumer{owner, len(b.out) + b.unsent, func() { b.abort(errLargeEvicted) }})
	}
	return all
}

func (b *backend) startSkipping() {
	head := b.in
	b.l.warn("reply dropped: the node's memory budget is exhausted (node-memory-limit)",
		"server", b.srv.Addr, "bytes", max(len(head), b.scan.Need()), "budget", b.l.table.Limits.NodeMemory)
	b.in, b.expected, b.splices = nil, 0, false
	defer b.l.pool.Put(head)
	if u := &b.markers.unit; u.searched > 0 { // only the marker shows where these replies end
		b.in = b.l.pool.Append(nil, head[max(len(head)-markerTail, 0):])
		u.dropped, u.searched = true, len(b.in)
		return
	}
	b.scan.Reset()
	b.skipped = &skipped{push: head[0] == '>'}
	_, _, _ = b.skipped.Skip(head) // the scanner has found these bytes valid and incomplete
	switch {
	case b.skipped.push && b.key == listenerKey:
		b.l.pubsub.evictRecipients(head)
	case b.skipped.push:
		b.trackingLost()
	}
}
