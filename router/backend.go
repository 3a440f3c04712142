package router

import (
	"errors"
	"fmt"
	"math"
	"time"

	"codis/router/internal/buffer"
	"codis/router/internal/routing"
	"codis/router/internal/scripts"
	"codis/router/internal/stats"
	"codis/router/resp"
)

var (
	// errBackendTimeout is returned to requests whose backend made no progress
	// for backend-timeout.
	errBackendTimeout = errors.New("timed out waiting for the reply, outcome unknown")
	// errBackendClosed is returned to requests whose connection broke first.
	errBackendClosed = errors.New("connection lost before the reply, outcome unknown")
	// errBackendGarbage is returned when a backend sent what no request asked for.
	errBackendGarbage = errors.New("unexpected bytes from the server, connection closed, outcome unknown")
	// errBackendUnproven is returned to requests that are not sent, because the last
	// connection ended before its first reply and it is too early to try again.
	errBackendUnproven = errors.New("not sent, the previous connection closed before its first reply")
	// errBackendNoLease is returned to requests that waited for a connection until
	// the lease had expired: they were not sent.
	errBackendNoLease = errors.New("this node's lease has expired, nothing was sent")
	// errBackendBusy is returned when too many bytes wait for a backend already.
	errBackendBusy = errors.New("the request queue for this server is full")
)

const (
	// directWrite is the size from which a reply is written immediately, instead of being copied and written at the end of
	// the round.
	directWrite = 16 << 10
	// directRequest is that for requests. It is larger, since those of many clients leave together: a server that gets them
	// one by one wakes up for each.
	directRequest = 80 << 10

	// backendQueueLimit bounds the bytes that wait for one backend connection; a
	// single command may exceed it.
	backendQueueLimit = 256 << 20
	// Back-off of connection attempts to one server.
	backoffMin = 50 * time.Millisecond
	backoffMax = time.Second
)

// backendState is the life of a shared connection:
//
//	opening ─► ready ─► closed
//	      └─► unrecorded ─► ready or closed
type backendState uint8

const (
	// backendOpening: dialed on a goroutine; requests queue meanwhile.
	backendOpening backendState = iota
	// backendUnrecorded: connected to a process that the table does not know as the
	// master yet; requests queue.
	backendUnrecorded
	// backendReady: registered with the loop, and used.
	backendReady
	// backendClosed: broken or retired; the server makes another when needed.
	backendClosed
)

func (s backendState) String() string {
	return [...]string{"opening", "unrecorded", "ready", "closed"}[s]
}

// backend is a shared, pipelined connection of one loop to one database of one
// server. Replies come in the order of the requests: fifo.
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
	// lapses is loop.lapses when the connection was asked for. opening is when it entered
	// the state backendUnrecorded.
	lapses  uint64
	opening int64
	fifo    fifo
	// out holds requests until the end of the round. in holds the first part of a reply
	// whose rest has not come yet.
	out, in []byte
	// expected is the size of the next reply if the last was large, else 0: see buffer.Expect.
	expected int
	// splices is set if the last reply had a size for splicing, see startSplice.
	splices bool
	scan    resp.ReplyScanner
	dirty   bool
	// skipped is set while a reply is discarded, see gatherHuge.
	skipped *skipped
	// durable is set on connections for writes that wait for replicas, else nil.
	durable *durable
	// window is for servers with an output limit.
	window window
	// scripts are those that need not be loaded there.
	scripts scripts.Loaded
	users   scriptUsers
	// transacts is set when the server takes MULTI and EXEC from this connection.
	transacts bool
	// events is the notify-keyspace-events value that a listener has set.
	events string
	// tracks is set if the server sends invalidations on this connection.
	tracks bool
	// untracked is set if the server has refused a BCAST prefix.
	untracked bool
	// dedicated is set when one session at a time has the connection. owner is that session,
	// nil for none.
	dedicated bool
	owner     *session
	// largeFor is the client that last used a connection for large requests, and 0 on other connections. sentLarge is set
	// on any connection once it has carried one.
	largeFor  int64
	sentLarge bool
	// proven is set when a reply has come. Only then does the back-off of the server end.
	proven bool
	// progress is the time of the last transfer. unsent and missing are the bytes left to write and to splice at that
	// time.
	progress        int64
	unsent, missing int
}

// send queues one command for this connection.
func (b *backend) send(q *request, raw []byte) {
	b.fifo.push(q)
	if len(raw) >= largeRequest/2 { // see isLarge
		b.sentLarge = true
	}
	if b.out == nil && len(raw) > buffer.MaxPooled {
		b.out = b.l.pool.Hold(raw)
		b.markDirty()
		return
	}
	if len(raw) >= directRequest && b.state == backendReady && b.durable == nil && b.srv.health.OutputLimit == 0 {
		if s := b.l.inputOwner; s != nil && &raw[0] == &s.in[:1][0] {
			b.writeWhole(s, raw)
			return
		}
		b.writeNow(raw)
		return
	}
	if b.out == nil && len(raw) >= directWrite && len(raw) < directRequest {
		b.out = b.l.pool.Get(4 * len(raw)) // others are likely to follow, and to grow would copy this one again
	}
	b.out = b.l.pool.Append(b.out, raw)
	b.markDirty()
}

// busy reports whether too much waits already to take another request.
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

// queueLimit is the queue size from which a shared connection takes only small requests, so that a server that hangs
// leaves half of the memory budget to the others.
func (l *loop) queueLimit() int { return l.share(int(min(l.table.Limits.NodeMemory/2, math.MaxInt))) }

func (b *backend) markDirty() {
	if !b.dirty {
		b.dirty = true
		b.l.dirtyBackends = append(b.l.dirtyBackends, b)
	}
}

// flush writes what the round has gathered.
func (b *backend) flush() {
	b.dirty = false
	switch {
	case b.state != backendReady || len(b.out) == 0:
	case b.durable != nil:
		if b.seal() {
			b.writeNow(nil)
		}
	case b.srv.health.OutputLimit > 0 && b.key != listenerKey: // servers have another limit for subscribers
		b.writeSome()
	default:
		b.writeNow(nil)
	}
}

// writeNow writes what is pending and then raw, with one system call. The
// connection keeps a copy of what the kernel does not take.
func (b *backend) writeNow(raw []byte) {
	b.srv.stats.BytesOut += uint64(len(b.out) + len(raw))
	if len(b.out) > buffer.MaxPooled {
		b.l.writeHuge(b.conn, b.out)
		b.conn.WriteBoth(raw, nil)
	} else {
		b.conn.WriteBoth(b.out, raw)
	}
	b.l.pool.Put(b.out)
	b.out = nil
	b.unsent = b.conn.Unsent()
}

// writeWhole is writeNow for a request that has the session's input buffer to itself. The connection keeps that
// instead of a copy.
func (b *backend) writeWhole(s *session, raw []byte) {
	if len(b.out) > 0 {
		b.writeNow(nil)
	}
	b.srv.stats.BytesOut += uint64(len(raw))
	if b.conn.Give(raw) {
		s.in = nil
		b.l.inputOwner = nil
	}
	b.unsent = b.conn.Unsent()
}

// Drained is called by the loop when the kernel has taken all that waited.
func (b *backend) Drained() { b.unsent, b.progress = 0, b.l.now }

// Closed is called by the loop when the connection is gone.
func (b *backend) Closed(error) {
	if b.state != backendClosed {
		b.Ended()
	}
}

// Ended is called by the loop when the server sends no more.
func (b *backend) Ended() {
	if b.mayBeRejected() {
		b.abort(errLargeClosed)
		return
	}
	if b.proven {
		b.srv.markLost()
	}
	b.abort(errBackendClosed)
	b.srv.probeLost()
}

// abort answers all requests that wait with an error and closes the connection.
func (b *backend) abort(err error) {
	b.drop(err)
	if b.conn != nil { // else it is still being dialed, see opened
		b.conn.Close()
	}
}

// Room is where a large reply is read to, or its rest.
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

// Readable hands the replies in data to the requests that wait for them.
func (b *backend) Readable(data []byte) {
	b.progress = b.l.now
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
		if data[used] == '>' && b.key >= trackedKeyBase {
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
		n, err := b.scan.Next(data[used:])
		if err != nil {
			b.srv.countWrites(writes)
			b.abort(fmt.Errorf("%w: %v", errBackendGarbage, err))
			return
		}
		if n == 0 {
			break
		}
		if !b.proven { // only now: a server may accept connections and fail every request
			b.proven = true
			b.srv.failures, b.srv.lastErr = 0, nil
		}
		if n > buffer.MaxPooled && b.in != nil {
			b.l.pool.Retire(b.in)
			b.in = nil
		}
		q, reply := b.fifo.pop(), data[used:used+n]
		took := b.l.now - q.start
		if !q.setup {
			b.srv.stats.Observe(took, reply)
		}
		writes += answeredWrites(q, reply)
		if took+q.waited >= b.l.slowerThan {
			b.srv.noteSlow(q)
		}
		if q.traced != nil {
			b.srv.noteTraced(q, reply)
		}
		if b.window.inFlight > 0 {
			b.window.answered(len(reply))
		}
		if b.durable != nil {
			b.take(q, reply)
		} else {
			b.l.complete(q, reply)
		}
		used += n
		last = n
		if b.mayBeRejected() && isProtocolError(reply) {
			b.srv.countWrites(writes)
			b.abort(errLargeClosed)
			return
		}
	}
	b.srv.countWrites(writes)
	if b.srv.health.OutputLimit > 0 && len(b.out) > 0 {
		b.markDirty() // there is room for more, see window
	}
	b.keep(data, used)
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

// keep stores data[used:], the first part of a reply whose rest has not come yet.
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

// drop answers all requests that wait with an error and forgets the connection. The
// caller closes the socket. Other connections are not touched.
func (b *backend) drop(err error) {
	if b.state == backendClosed {
		return
	}
	sent := b.state == backendReady && err != errBackendNoLease
	large := err == errLargeClosed || err == errLargeEvicted
	if sent && !b.proven && !large && !b.srv.retired && b.srv.role != routing.RoleAbandoned {
		b.srv.backOff(errBackendUnproven)
	}
	b.state = backendClosed
	for _, conns := range [][]*backend{b.srv.conns, b.srv.durables} {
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
		q.lost = true
		q.large = large
		b.srv.stats.Lost[why]++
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

// lossOf is why the requests of a connection that ends with err got no reply; sent
// reports whether they may have reached the server.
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
	if b.durable != nil {
		timeout += b.l.table.Limits.DurableTimeout
	}
	if b.l.now-max(b.progress, b.fifo.peek().start) < int64(timeout) {
		return
	}
	b.abort(errBackendTimeout)
}

// window limits the requests in flight to a server with a client-output-buffer-limit, which the replies to many
// clients on one connection could exceed. Further requests wait in backend.out.
type window struct {
	// inFlight is how many requests were sent and not answered.
	inFlight int
	// largest is the size of the largest reply, and shrinks slowly.
	largest int
}

// usualReply is what each reply is taken for at least: the next ones may be larger than the last ones.
const usualReply = 64 << 10

func (w *window) answered(reply int) {
	w.inFlight--
	w.largest = max(reply, w.largest-w.largest/1024)
}

// room returns how many requests may be sent. One always may.
func (w *window) room(limit int64) int {
	return max(1, int(limit/2)/max(w.largest, usualReply)) - w.inFlight
}

// writeSome writes as many of the pending requests as there is room for. The next replies make room for more.
func (b *backend) writeSome() {
	scan := queueScanner()
	end := 0
	for room := b.window.room(b.srv.health.OutputLimit); room > 0 && end < len(b.out); room-- {
		n, err := scan.Next(b.out[end:])
		if err != nil || n == 0 {
			panic("router: a connection's output buffer does not match its request queue")
		}
		end += n
		b.window.inFlight++
	}
	if end == 0 {
		return
	}
	rest := b.l.pool.Append(nil, b.out[end:])
	b.out = b.out[:end]
	b.writeNow(nil)
	if len(rest) > 0 {
		b.out = rest
	}
}
