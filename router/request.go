package router

import (
	"iter"
	"math"

	"codis/router/internal/slowlog"
	"codis/router/resp"
)

// requestState is the stage of a request. See the diagram in DESIGN.md.
type requestState uint8

const (
	// requestWaiting means that the request is queued on a backend.
	requestWaiting requestState = iota
	// requestJoining means that the request's parts are queued on several backends.
	requestJoining
	// requestBackground means that a goroutine is serving the request. The session is paused until it replies.
	requestBackground
	// requestBlocked means that the request is a blocking command. See blocked.
	requestBlocked
	// requestDone means that the reply is waiting for earlier replies to be sent.
	requestDone
)

func (s requestState) String() string {
	return [...]string{requestWaiting: "waiting", "joining", "background", "blocked", "done"}[s]
}

// request is a session's command, or one part of a split command. Each loop owns and reuses its requests.
// It fills three cache lines, and a fourth would cost a pipelined GET several percent.
type request struct {
	// next links the requests of a session, oldest first, and the free list.
	next *request
	// sess is the client's session. It is nil for a part, and after the client has disconnected.
	sess *session
	// origin stands in for sess after the client has disconnected, and in a part of a split transaction. See sender.
	origin *session
	// then is an optional callback that receives the reply instead of the session.
	then func(l *loop, q *request, reply []byte)
	// marker is the token that must arrive before the reply is used, or 0. See marker.go.
	marker markerToken
	// parent is the split request that this is a part of, or nil. part is its index there.
	parent *request
	part   uint16
	// headLen is the number of valid bytes in logged.bytes, or 0 for a request that the slow log omits.
	headLen uint8
	// fallback is set while a replica has the request, and the master could take it over.
	fallback fallback
	// expected is the size that the backend's window assumes for the reply, or 0 if it does not count the request.
	expected int32
	// join collects the replies of a split request's parts.
	join *join
	// reply holds the reply in a pool buffer until it can be sent. While fallback is set, it holds the encoded request.
	reply []byte
	// size is the request's contribution to session.sent. kept is the memory that a blocked or background command holds.
	size, kept int
	// start is when the request was dispatched, in the loop's time.
	start int64
	state requestState
	// family and command are the command's family and ID, for the metrics.
	family  uint8
	command uint16
	// muted suppresses the reply (CLIENT REPLY OFF and SKIP). needsLease is set if the reply may be sent only under a lease.
	muted, needsLease bool
	// lost is set if the connection failed before the server replied.
	lost bool
	// large is set if the request's size may have caused the connection failure.
	large bool
	// unconfirmed selects the reply if too few replicas acknowledge the request.
	unconfirmed unconfirmedReply
	// readonly is set if the request changes no data, so a late execution is harmless. isWait marks the internal requests that
	// follow a batch of durable writes.
	readonly, isWait bool
	// transaction marks MULTI, EXEC and the commands between them.
	transaction bool
	// counted is set if the request is included in hotkeys.WriteCounts.
	counted bool
	// setup marks an internal command that prepares a client's request. It is excluded from the server's metrics.
	setup bool
	// anyKey is set while a script may write keys outside its slots.
	anyKey bool
	// attached is set if the request must be written together with the one before it.
	attached bool
	// also is the number of additional writes that the reply acknowledges.
	also uint32
	// values is the number of stored values that the reply may contain.
	values uint32
	// slots lists the slots in which the request counts as in flight.
	slots []uint16
	// waited is the time spent paused before dispatch, in nanoseconds.
	waited int64
	// traced is non-nil for a sampled request and its parts. See Config.Trace.
	traced *traced
	// slow is non-nil if the request belongs in the slow log.
	slow   *slow
	logged *loggedRequest // a reused pointer, which is cheaper than clearing an array
}

// loggedRequest is what the slow log needs to know about a request.
type loggedRequest struct {
	bytes [slowlog.HeadSize]byte
	// queues is slowlog.Entry.Queues. It is valid only for a transaction.
	queues uint64
}

// whole returns the parent of a part, or else q.
func (q *request) whole() *request {
	if q.parent != nil {
		return q.parent
	}
	return q
}

// sender returns the session that has caused the request, which may be closed, or nil for an internal request.
func (q *request) sender() *session {
	if q = q.whole(); q.sess != nil {
		return q.sess
	}
	return q.origin
}

// maxKeptSlots bounds the slots capacity that a freed request retains.
const maxKeptSlots = 64

// maxFreeRequests bounds the free list, which is outside the memory budget.
const maxFreeRequests = 1 << 15

// newRequest takes a request from the loop's free list.
func (l *loop) newRequest(s *session, family uint8) *request {
	q := l.freeRequests
	if q == nil {
		q = allocRequest()
	} else {
		l.freeRequests = q.next
		l.numFree--
		q.next = nil
	}
	l.memory.state += requestCost
	q.sess = s
	q.family = family
	q.start = l.now
	return q
}

// allocRequest places a request next to its buffers, which saves cache misses.
func allocRequest() *request {
	block := new(struct {
		q      request
		slots  [12]uint16
		logged loggedRequest
	})
	block.q.slots, block.q.logged = block.slots[:0], &block.logged
	return &block.q
}

func (l *loop) freeRequest(q *request) {
	if q.join != nil {
		l.splitter.freeJoin(q.join)
	}
	if q.slow != nil {
		l.logSlow(q)
	}
	if q.traced != nil && q.traced.whole == q {
		l.tracer.done = append(l.tracer.done, q.traced)
	}
	l.pool.Put(q.reply)
	l.leave(q)
	slots := q.slots
	if cap(slots) > maxKeptSlots {
		slots = nil
	}
	l.memory.state -= requestCost + int64(q.kept)
	*q = request{slots: slots, logged: q.logged}
	if l.numFree < maxFreeRequests {
		q.next, l.freeRequests = l.freeRequests, q
		l.numFree++
	}
}

// complete handles a request's reply, and sends it once all earlier replies are sent. reply may alias a read buffer.
func (l *loop) complete(q *request, reply []byte) {
	switch {
	case q.then != nil:
		then := q.then
		q.then = nil
		then(l, q, reply)
		return
	case q.needsLease && !l.leased():
		l.loseLease(q)
		return
	}
	if q.lost && !q.large && q.sess != nil {
		reply = q.sess.lostReply(q, reply)
	}
	l.leave(q)
	l.stats.Observe(q.family, q.command, l.now-q.start+q.waited, reply)
	s := q.sess
	switch {
	case s == nil: // the client has disconnected
		l.freeRequest(q)
	case s.head == q:
		s.replySize += (len(reply) - s.replySize) / 8
		s.pop() // before the write, which may close the session and forget its queue
		if !q.muted {
			s.write(reply)
		}
		l.freeRequest(q)
		s.release()
	default:
		s.replySize += (len(reply) - s.replySize) / 8
		if !q.muted {
			q.reply = l.pool.Hold(reply)
		}
		s.shelve(q)
	}
}

// fifo is a growable ring of a backend's pending requests.
type fifo struct {
	ring       []*request // length is a power of two
	head, size int
}

func (f *fifo) len() int { return f.size }

func (f *fifo) push(q *request) {
	if f.size == len(f.ring) {
		f.grow()
	}
	f.ring[(f.head+f.size)&(len(f.ring)-1)] = q
	f.size++
}

// insert adds a request after the i oldest ones.
func (f *fifo) insert(i int, q *request) {
	f.push(q)
	for ; i < f.size; i++ {
		at := (f.head + i) & (len(f.ring) - 1)
		f.ring[at], q = q, f.ring[at]
	}
}

// pop removes and returns the oldest request, or nil.
func (f *fifo) pop() *request {
	if f.size == 0 {
		return nil
	}
	q := f.ring[f.head]
	f.ring[f.head] = nil
	f.head = (f.head + 1) & (len(f.ring) - 1)
	f.size--
	return q
}

// peek returns the oldest request, or nil.
func (f *fifo) peek() *request {
	if f.size == 0 {
		return nil
	}
	return f.ring[f.head]
}

// at returns the ith oldest request.
func (f *fifo) at(i int) *request { return f.ring[(f.head+i)&(len(f.ring)-1)] }

// set replaces the ith oldest request.
func (f *fifo) set(i int, q *request) { f.ring[(f.head+i)&(len(f.ring)-1)] = q }

// all yields the requests, oldest first.
func (f *fifo) all() iter.Seq[*request] {
	return func(yield func(*request) bool) {
		for i := range f.size {
			if !yield(f.at(i)) {
				return
			}
		}
	}
}

func (f *fifo) grow() {
	bigger := make([]*request, max(64, 2*len(f.ring)))
	n := copy(bigger, f.ring[f.head:])
	copy(bigger[n:], f.ring[:f.head])
	f.ring, f.head = bigger, 0
}

// queueScanner returns a scanner for queued requests, which have already been checked against the size limits.
func queueScanner() resp.Scanner {
	return resp.Scanner{Limits: resp.Limits{MaxBulk: math.MaxInt, MaxInline: 1 << 20, MaxArgs: math.MaxInt}}
}
