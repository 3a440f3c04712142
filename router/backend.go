package router

import (
	"errors"
	"fmt"
	"math"
	"time"

	"codis/router/command"
	"codis/router/internal/buffer"
	"codis/router/internal/routing"
	"codis/router/internal/scripts"
	"codis/router/internal/stats"
	"codis/router/resp"
)

var (
	// errBackendTimeout is returned when a connection makes no progress for backend-timeout.
	errBackendTimeout = errors.New("timed out waiting for the reply, outcome unknown")
	// errBackendClosed is returned when a connection breaks before the reply arrives.
	errBackendClosed = errors.New("connection lost before the reply, outcome unknown")
	// errBackendGarbage is returned when a server sends malformed or unsolicited data.
	errBackendGarbage = errors.New("unexpected bytes from the server, connection closed, outcome unknown")
	// errBackendUnproven is returned during the backoff after a connection closed before its first reply.
	errBackendUnproven = errors.New("not sent, the previous connection closed before its first reply")
	// errBackendNoLease is returned when the lease expired while a request was waiting for a connection.
	errBackendNoLease = errors.New("this node's lease has expired, nothing was sent")
	// errBackendBusy is returned when a connection's write queue is full.
	errBackendBusy = errors.New("the request queue for this server is full")
)

const (
	// directWrite is the minimum size of a reply that is written immediately, instead of being buffered until the end of the round.
	directWrite = 16 << 10
	// directRequest is the equivalent of directWrite for requests. It is larger because batching the requests of many clients saves
	// the server a wakeup for each.
	directRequest = 80 << 10

	// backendQueueLimit is the maximum size of a connection's write queue. A single command may exceed it.
	backendQueueLimit = 256 << 20
	// Bounds of the exponential backoff between dials to one server.
	backoffMin = 50 * time.Millisecond
	backoffMax = time.Second
)

// backendState is the state of a server connection:
//
//	opening ─► ready ─► closed
//	      └─► unrecorded ─► ready or closed
type backendState uint8

const (
	// backendOpening means that a goroutine is dialing. Requests are queued.
	backendOpening backendState = iota
	// backendUnrecorded means that the server's run ID does not match the table yet. Requests are queued.
	backendUnrecorded
	// backendReady means that the connection is registered with the loop and in use.
	backendReady
	// backendClosed means that the connection has failed or was retired. A new one is dialed on demand.
	backendClosed
)

func (s backendState) String() string {
	return [...]string{"opening", "unrecorded", "ready", "closed"}[s]
}

// backend is a loop's pipelined connection to one database of one server. Replies arrive in request order.
type backend struct {
	l     *loop
	srv   *server
	key   poolKey
	state backendState
	conn  socket
	// clientID is the connection's CLIENT ID, or 0 if unknown. See unsettledConn.
	clientID int64
	// runID is the server's run ID when the connection was made.
	runID string
	// lapses is the loop's count of lease lapses when the dial began. opening is when the state became backendUnrecorded.
	lapses  uint64
	opening int64
	fifo    fifo
	// out buffers requests until the end of the round. in buffers an incomplete reply.
	out, in []byte
	// expected is the predicted size of the next reply if the last was large, or 0. See buffer.Expect.
	expected int
	// splices is set if the last reply was large enough to splice. See startSplice.
	splices bool
	scan    resp.ReplyScanner
	dirty   bool
	// skipped is non-nil while an oversized reply is being discarded, see gatherHuge.
	skipped *skipped
	// durable is non-nil on connections whose writes wait for replicas.
	durable *durable
	window  window
	markers markers
	// timing is set between the two TIME commands of dispatchTimed.
	timing bool
	// scripts tracks the scripts that the server is known to have.
	scripts scripts.Loaded
	users   scriptUsers
	// isRedis is set once the connection is open, unless the server is Valkey.
	isRedis bool
	// version is the server's version, once the connection is open.
	version string
	// transacts is set if the server permits MULTI and EXEC on this connection.
	transacts bool
	// events is the notify-keyspace-events value that this pub/sub connection has set on the server.
	events string
	// tracks is set if the server sends invalidations on this connection.
	tracks bool
	// untracked is set if the server has refused a BCAST prefix.
	untracked bool
	// dedicated is set if one session at a time uses the connection. owner is that session, or nil.
	dedicated bool
	owner     *session
	// largeFor is the ID of the client that last used this large-request connection, or 0 for other connections. sentLarge is set
	// once a connection of any kind has carried a large request.
	largeFor  int64
	sentLarge bool
	// takes is set if the connection carries the pops of blocked clients, and overdue if they have exceeded backend-timeout.
	takes, overdue bool
	// began is set once requests may have been written.
	began bool
	// proven is set by the first reply, which resets the server's dial backoff.
	proven bool
	// mayStall is set if requests were still outstanding after the last read. If no data arrives for a tick, check sends one
	// resp.EmptyLine.
	mayStall bool
	// progress is when data was last transferred. unsent and missing are the bytes that then remained to be written and spliced,
	// respectively.
	progress        int64
	unsent, missing int
}

// push registers a request as awaiting a reply. The caller queues its command next.
func (b *backend) push(q *request) {
	if b.l.timed != nil {
		b.startTiming(q)
	}
	if b.fifo.push(q); b.fifo.len() > minPipeline {
		if s := q.sender(); s != nil && s.pending > minPipeline {
			s.checkShare(b, q.whole().command)
		}
	}
}

// send queues one command for this connection, and a marker if it needs one.
func (b *backend) send(q *request, raw []byte) {
	_, header, _ := resp.ArrayLen(raw)
	name, _ := resp.CutBulk(raw[header:])
	b.sendCommand(q, command.Lookup(name), raw)
}

// sendCommand is like send for a command that has been looked up. A listener needs no markers, because its replies only confirm.
func (b *backend) sendCommand(q *request, cmd *command.Command, raw []byte) {
	marked := needsMarker(cmd, raw) && b.key != listenerKey
	if b.sendUnmarked(q, raw); marked {
		b.mark(1)
	}
}

// sendUnmarked queues a command of a unit, which the caller ends with mark.
func (b *backend) sendUnmarked(q *request, raw []byte) {
	b.push(q)
	if len(raw) >= directWrite {
		b.sentLarge = b.sentLarge || len(raw) >= largeRequest/2 // see isLarge
		b.window.largestValue = max(b.window.largestValue, len(raw)/int(1+q.also))
	}
	if b.out == nil && len(raw) > buffer.MaxPooled {
		b.out = b.l.pool.Hold(raw)
		b.markDirty()
		return
	}
	if len(raw) >= directRequest && b.state == backendReady && b.durable == nil && b.admit() {
		if s := b.l.inputOwner; s != nil && &raw[0] == &s.in[:1][0] {
			b.writeWhole(s, raw)
			return
		}
		b.writeNow(raw)
		return
	}
	if b.out == nil && len(raw) >= directWrite && len(raw) < directRequest {
		b.out = b.l.pool.Get(4 * len(raw)) // leave room for more requests, since growing would copy this one again
	}
	b.out = b.l.pool.Append(b.out, raw)
	b.markDirty()
}

// busy reports whether the write queue is too long to accept another request.
func (b *backend) busy() bool {
	queued := len(b.out) + b.unsent
	if queued <= outputHighWater {
		return false
	}
	queued = len(b.out)
	if b.conn != nil {
		queued += b.conn.Unsent()
	}
	return queued > backendQueueLimit || len(b.l.current) > smallRequest && (queued > b.l.queueLimit() || b.l.memory.free() < -b.l.memory.overdraft())
}

// queueLimit returns the write queue size above which a shared connection accepts only small requests. This keeps a hung server
// from using more than half of the memory budget.
func (l *loop) queueLimit() int { return l.share(int(min(l.table.Limits.NodeMemory/2, math.MaxInt))) }

func (b *backend) markDirty() {
	if !b.dirty {
		b.dirty = true
		b.l.dirtyBackends = append(b.l.dirtyBackends, b)
	}
}

// flush writes the requests buffered during the round.
func (b *backend) flush() {
	b.dirty = false
	switch {
	case b.state != backendReady || len(b.out) == 0:
	case b.durable != nil:
		if b.seal() {
			b.writeNow(nil)
		}
	case b.admit():
		b.writeNow(nil)
	default:
		b.writeAdmitted()
	}
}

// writeNow writes the buffered requests and raw in one system call. The connection copies any unsent remainder.
func (b *backend) writeNow(raw []byte) {
	out := b.out[b.window.offset:]
	b.window.offset, b.window.unwritten, b.window.admitted = 0, 0, b.fifo.len()
	b.srv.stats.BytesOut += uint64(len(out) + len(raw))
	if len(out) > buffer.MaxPooled {
		b.l.writeHuge(b.conn, out)
		b.conn.WriteBoth(raw, nil)
	} else {
		b.conn.WriteBoth(out, raw)
	}
	b.l.pool.Put(b.out)
	b.out = nil
	b.unsent = b.conn.Unsent()
}

// writeWhole writes a request that occupies the session's entire input buffer. Unlike writeNow, it hands that buffer to the
// connection instead of copying the unsent bytes.
func (b *backend) writeWhole(s *session, raw []byte) {
	if len(b.out) > 0 {
		b.writeNow(nil)
	}
	b.window.unwritten = 0
	b.srv.stats.BytesOut += uint64(len(raw))
	if b.conn.Give(raw) {
		s.in = nil
		b.l.inputOwner = nil
	}
	b.unsent = b.conn.Unsent()
}

// Drained implements poll.Handler.
func (b *backend) Drained() { b.unsent, b.progress = 0, b.l.now }

// Closed implements poll.Handler.
func (b *backend) Closed(error) {
	if b.state != backendClosed {
		b.Ended()
	}
}

// Ended implements poll.Handler.
func (b *backend) Ended() {
	if b.mayBeRejected() {
		b.abort(errLargeClosed)
		return
	}
	if b.proven {
		b.srv.markLost()
	}
	b.abort(errBackendClosed)
	b.srv.probe()
}

// abort fails all pending requests and closes the connection.
func (b *backend) abort(err error) {
	b.drop(err)
	if b.conn != nil { // nil while dialing; opened closes the socket in that case
		b.conn.Close()
	}
}

// Room implements poll.Handler. It returns the buffer for a large reply or its remainder.
func (b *backend) Room() (space []byte, more bool) {
	more = b.fifo.len() > 1
	if need := b.scan.Need(); len(b.in) > 0 && b.in[0] == '$' && need >= directWrite {
		return b.in[len(b.in):min(need, cap(b.in))], more
	} else if len(b.in) > 0 {
		return buffer.Room(b.in, cap(b.in)), more // the size of other types is unknown
	}
	size := b.expected
	if b.splices && spliceable(b.fifo.peek()) {
		size = peekSize
	}
	if size > 0 && b.in == nil {
		b.in = b.l.pool.Get(size)
	}
	return b.in[:min(size, cap(b.in))], more
}

// Readable implements poll.Handler. It matches the replies in data to the pending requests.
func (b *backend) Readable(data []byte) {
	b.progress, b.overdue = b.l.now, false
	b.srv.markReplied()
	b.srv.stats.BytesIn += uint64(len(data))
	defer b.l.memory.check()
	if len(b.in) > 0 || b.skipped != nil {
		if data = b.gatherHuge(data); len(data) == 0 {
			return
		}
	}
	if b.in != nil {
		b.in = b.l.pool.Gather(b.in, data, b.scan.Need())
		data = b.in
	}
	used, last, writes := 0, 0, uint64(0)
	for used < len(data) {
		if data[used] == '>' && b.key >= trackedKeyBase && b.markers.unit.searched == 0 {
			n, err := b.scan.Next(data[used:])
			if err == nil && n > 0 {
				if message := data[used : used+n]; b.key == listenerKey {
					b.l.pubsub.deliver(b, message)
				} else {
					b.onInvalidation(message)
				}
				used += n
				continue
			} else if err == nil {
				break
			}
		}
		if b.fifo.len() == 0 || b.state != backendReady {
			b.srv.countWrites(writes)
			b.abort(errBackendGarbage)
			return
		}
		if b.fifo.peek().marker != 0 {
			n, done := b.readUnit(data[used:])
			if b.state != backendReady {
				b.srv.countWrites(writes)
				return
			}
			if used += n; !done {
				break
			}
			continue
		}
		n, err := b.scan.Next(data[used:])
		if err != nil {
			b.srv.countWrites(writes)
			b.abort(fmt.Errorf("%w: %v", errBackendGarbage, err))
			return
		}
		if n == 0 {
			break
		}
		if !b.proven { // a successful dial is not enough: a server may accept connections and fail every request
			b.proven = true
			b.srv.dialDelay, b.srv.lastErr = 0, nil
		}
		if n > buffer.MaxPooled && b.in != nil {
			b.l.pool.Retire(b.in)
			b.in = nil
		}
		reply := data[used : used+n]
		writes += b.deliver(reply)
		used += n
		last = n
		if b.mayBeRejected() && isProtocolError(reply) {
			b.srv.countWrites(writes)
			b.abort(errLargeClosed)
			return
		}
	}
	b.srv.countWrites(writes)
	b.keep(data, used)
	b.mayStall = b.fifo.len() > 0
	if used > 0 {
		b.splices, b.expected = last >= minSpliced && last <= maxSpliced, buffer.Expect(last)
	}
	if b.in != nil {
		b.startSplice()
	}
	if b.srv.retired {
		b.srv.closeIdle()
	}
}

// deliver passes a reply to the oldest request, and returns the number of writes that it acknowledges.
func (b *backend) deliver(reply []byte) (writes uint64) {
	q := b.pop(len(reply))
	took := b.l.now - q.start
	if !q.setup {
		b.srv.stats.Observe(took, reply)
	}
	if q.fallback != fallbackNone && b.fallBackIf(q, isTransient(reply)) {
		return 0
	}
	writes = ackedWrites(q, reply)
	if took+q.waited >= b.l.slowerThan {
		b.srv.noteSlow(q)
	}
	if q.traced != nil {
		b.srv.noteTraced(q, reply)
	}
	if b.durable != nil {
		b.take(q, reply)
	} else {
		b.l.complete(q, reply)
	}
	return writes
}

// keep buffers data[used:], the start of an incomplete reply.
func (b *backend) keep(data []byte, used int) {
	rest := data[used:]
	switch {
	case b.in == nil:
		if len(rest) > 0 {
			b.in = b.l.pool.Gather(nil, rest, b.scan.Need())
		}
	case len(rest) == 0:
		b.l.pool.Put(b.in)
		b.in = nil
	case used > 0 && cap(b.in) > buffer.MaxPooled:
		b.l.pool.Put(b.in)
		b.in = b.l.pool.Append(nil, rest)
	case used > 0:
		b.in = b.in[:copy(b.in, rest)]
	}
}

// drop fails all pending requests and removes the connection from its server. The caller closes the socket.
func (b *backend) drop(err error) {
	if b.state == backendClosed {
		return
	}
	sent := b.state == backendReady && err != errBackendNoLease
	large := err == errLargeClosed || err == errLargeEvicted
	if sent && !b.proven && !large && !b.srv.hung && !b.srv.retired && b.srv.role != routing.RoleAbandoned {
		b.srv.backOff(errBackendUnproven)
	}
	b.state = backendClosed
	for _, conns := range [][]*backend{b.srv.conns, b.srv.durables, b.srv.takes, b.srv.durableTakes} {
		if int(b.key) < len(conns) && conns[b.key] == b {
			conns[b.key] = nil
		}
	}
	b.srv.removeLarge(b)
	if b.dedicated {
		b.srv.removeDedicated(b)
	}
	if sent {
		b.unsettle(b.slotsOf())
	}
	text := b.srv.appendError(nil, err)
	if b.durable != nil {
		b.releaseHeld(text)
	}
	if b.key.tracked() || b.key == broadcastKey {
		b.trackingLost()
	}
	why := lossOf(err, sent)
	for q := b.fifo.pop(); q != nil; q = b.fifo.pop() {
		if !q.setup {
			b.srv.stats.Lost[why]++
		}
		if q.fallback != fallbackNone && b.fallBackIf(q, mayFallBack(q, err)) {
			continue
		}
		q.lost = true
		q.large = large
		if b.l.now-q.start+q.waited >= b.l.slowerThan {
			b.srv.noteSlow(q)
		}
		if q.traced != nil {
			b.srv.noteTraced(q, text)
		}
		if q.isWait {
			b.l.freeRequest(q)
		} else {
			b.l.complete(q, text)
		}
	}
	b.l.pool.Put(b.out)
	b.l.pool.Put(b.in)
	b.out, b.in = nil, nil
}

// lossOf classifies a connection error for the metrics. sent reports whether the requests may have reached the server.
func lossOf(err error, sent bool) stats.Loss {
	switch {
	case !sent:
		return stats.LossUnsent
	case errors.Is(err, errBackendTimeout):
		return stats.LossTimeout
	case errors.Is(err, errBackendGarbage):
		return stats.LossGarbage
	}
	return stats.LossClosed
}

// check runs on every tick. It aborts a connection that has requests in flight and made no progress for timeout.
func (b *backend) check(timeout time.Duration) {
	b.window.tick()
	b.relieve()
	if b.state == backendUnrecorded && b.l.now-b.opening >= int64(b.l.table.Limits.HoldDeadline) {
		b.refuse()
	}
	if b.state != backendReady || b.fifo.len() == 0 {
		if (b.dedicated || b.largeFor != 0) && b.owner == nil && b.state == backendReady && b.l.now-b.progress > int64(dedicatedIdle) {
			b.abort(errBackendClosed)
		}
		return
	}
	if unsent, missing := b.conn.Unsent(), b.conn.Missing(); unsent < b.unsent || missing != b.missing {
		b.unsent, b.missing, b.progress = unsent, missing, b.l.now
	}
	if b.mayStall && b.l.now-b.progress >= int64(tickInterval) {
		b.mayStall = false
		b.conn.WriteBoth([]byte(resp.EmptyLine), nil)
	}
	if b.durable != nil {
		timeout += b.l.table.Limits.DurableTimeout
	}
	if b.overdue && b.srv.hung && !b.srv.retired { // its second timeout starts when the server replies again
		b.progress = b.l.now
	}
	if b.l.now-max(b.progress, b.fifo.peek().start) < int64(timeout) {
		return
	}
	if b.srv.markHung(); b.takes && !b.overdue {
		b.progress, b.overdue = b.l.now, true
		return
	}
	b.abort(errBackendTimeout)
}
