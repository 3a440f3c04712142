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
	// the lease had run out: they were not sent.
	errBackendNoLease = errors.New("this node's lease has expired, nothing was sent")
	// errBackendBusy is returned when too many bytes wait for a backend already.
	errBackendBusy = errors.New("the request queue for this server is full")
)

const (
	// directWrite is the size in bytes from which a reply is written at once, after what is pending. Smaller ones are copied
	// and written at the end of the round.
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
	switch s {
	case backendOpening:
		return "opening"
	case backendUnrecorded:
		return "unrecorded"
	case backendReady:
		return "ready"
	case backendClosed:
		return "closed"
	}
	return "unknown"
}

// lane is what requests must have in common to share a connection to a server: the
// database and the protocol, since replies of one protocol can't be turned into those of
// the other (COMMANDS R1). A database's number is its lane for RESP2.
type lane int

func (n lane) db() int { return int(n) % maxDatabases }

// trackedLanes is the first lane of connections over which servers tell of changed keys, in
// RESP3, see waiters.
const trackedLanes = 2 * maxDatabases

func (n lane) tracked() bool { return n >= trackedLanes && n < listenerLane }

// listenerLane is that of connections which are subscribed, see listener.go.
const listenerLane = 3 * maxDatabases

func (n lane) protocol() resp.Protocol {
	if n >= maxDatabases {
		return resp.RESP3
	}
	return 0
}

// lane is what the session's requests need.
func (s *session) lane() lane {
	if s.tracking != nil {
		return lane(s.db + trackedLanes)
	}
	if s.protocol == resp.RESP3 {
		return lane(s.db + maxDatabases)
	}
	return lane(s.db)
}

// backend is a shared, pipelined connection of one loop to one database of one
// server. Replies come in the order of the requests: fifo.
type backend struct {
	l     *loop
	srv   *server
	lane  lane
	state backendState
	conn  socket
	// clientID is the server's ID of this connection (CLIENT ID), 0 when it did not tell.
	// It is needed for CLIENT KILL ID, see unsettledConn.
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
	// expected is the size of the next reply if the last was large, else 0: see expect.
	expected int
	// passes says that the next reply may be one to pass on, like the last: see pass.
	passes bool
	scan   resp.ReplyScanner
	dirty  bool
	// skipped is set while a reply is discarded, see gatherHuge.
	skipped *skipped
	// durable is set on connections for writes that wait for replicas, else nil.
	durable *durable
	// window is for servers with an output limit.
	window window
	// scripts are those that need not be loaded there.
	scripts scripts.Loaded
	// transacts says that the server takes MULTI and EXEC from this connection.
	transacts bool
	// events are the keyspace events that the server was told to give, if it is a listener.
	events string
	// tracks says that it tells of the keys that were read over a tracked connection.
	tracks bool
	// private says that one session at a time has the connection. owner is that session,
	// nil for none.
	private bool
	owner   *session
	// largeFor is the client that last used a connection for large requests, and 0 on other connections. sentLarge is set
	// on any connection once it has carried one.
	largeFor  int64
	sentLarge bool
	// proven says that a reply has come. Only then does the back-off of the server end.
	proven bool
	// progress is when bytes last went in either direction. unsent is how many the kernel
	// had not taken then.
	// missing is how much was to come of a reply that is passed on, see pass.
	progress        int64
	unsent, missing int
}

// opened is called by the loop once the connection is registered.
func (b *backend) opened(c socket) {
	if b.state == backendClosed {
		c.Close()
		return
	}
	b.conn = c
	b.srv.runID = b.runID
	if !b.recorded() {
		b.awaitRecord()
		return
	}
	b.begin()
}

// begin sends what has queued, if it may still be sent.
func (b *backend) begin() {
	b.state, b.progress = backendReady, b.l.now
	if b.lapsed() && b.carriesBound() {
		// While a node is silent, the leader has its connections killed at the servers.
		// Requests that queued for this connection before or during the silence must not
		// be sent after that (SAFETY L4), not even under a new lease: their slots may
		// have left meanwhile. The loop read its clock after the connection was made, so
		// the check covers that time.
		b.giveUp(errBackendNoLease)
		return
	}
	if !b.transacts {
		b.refuseQueued()
	}
	b.markDirty()
}

// failed is called in the loop when the connection could not be made.
func (b *backend) failed(err error) {
	b.srv.stats.DialErrors++
	b.srv.backOff(err)
	b.drop(err)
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
		if s := b.l.giver; s != nil && &raw[0] == &s.in[:1][0] {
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

// busy says whether too much waits already to take another request.
func (b *backend) busy() bool {
	queued := len(b.out) + b.unsent
	if queued <= outputHighWater {
		return false
	}
	queued = len(b.out)
	if b.conn != nil {
		queued += b.conn.Unsent()
	}
	return queued > backendQueueLimit || len(b.l.current) > smallRequest && (queued > b.l.queueLimit() || b.l.freeMemory() < -b.l.overdraft())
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
	case b.srv.health.OutputLimit > 0 && b.lane != listenerLane: // servers have another limit for subscribers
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
		b.l.giver = nil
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
		b.giveUp(errLargeClosed)
		return
	}
	if b.proven {
		b.srv.lose()
	}
	b.giveUp(errBackendClosed)
	b.srv.seek()
}

// giveUp answers all requests that wait with an error and closes the connection.
func (b *backend) giveUp(err error) {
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
		return buffer.Room(b.in, cap(b.in)), more // of others nobody knows how much follows
	}
	size := b.expected
	if b.passes && passable(b.fifo.peek()) {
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
	defer b.l.checkMemory()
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
		if data[used] == '>' && b.lane >= trackedLanes {
			n, err := b.scan.Next(data[used:])
			if err == nil && n > 0 {
				if message := data[used : used+n]; b.lane == listenerLane {
					b.deliver(message)
				} else {
					b.toldOf(message)
				}
				used += n
				continue
			} else if err == nil {
				break
			}
		}
		if b.fifo.len() == 0 || b.state != backendReady {
			b.srv.countWrites(writes)
			b.giveUp(errBackendGarbage)
			return
		}
		n, err := b.scan.Next(data[used:])
		if err != nil {
			b.srv.countWrites(writes)
			b.giveUp(fmt.Errorf("%w: %v", errBackendGarbage, err))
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
		b.srv.stats.Observe(took, reply)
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
			b.giveUp(errLargeClosed)
			return
		}
	}
	b.srv.countWrites(writes)
	if b.srv.health.OutputLimit > 0 && len(b.out) > 0 {
		b.markDirty() // there is room for more, see window
	}
	b.keep(data, used)
	if used > 0 {
		b.passes, b.expected = last >= passedLeast && last <= passedMost, buffer.Expect(last)
	}
	if b.in != nil {
		b.pass()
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
		if int(b.lane) < len(conns) && conns[b.lane] == b {
			conns[b.lane] = nil
		}
	}
	b.srv.removeLarge(b)
	if b.private {
		b.srv.removePrivate(b)
	}
	if sent {
		b.unsettle(b.slotsOf())
	}
	text := b.srv.appendError(nil, err)
	if b.durable != nil {
		b.giveHeld(text)
	}
	if b.lane.tracked() {
		b.untold()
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
// says whether they may have reached the server.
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

// check is called at every tick: a connection that owes replies and moves no
// byte for timeout is given up.
func (b *backend) check(timeout time.Duration) {
	if b.state == backendUnrecorded && b.l.now-b.opening >= int64(b.l.table.Limits.HoldDeadline) {
		b.refuse()
	}
	if b.state != backendReady || b.fifo.len() == 0 {
		if (b.private || b.largeFor != 0) && b.owner == nil && b.state == backendReady && b.l.now-b.progress > int64(privateIdle) {
			b.giveUp(errBackendClosed)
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
	b.giveUp(errBackendTimeout)
}
