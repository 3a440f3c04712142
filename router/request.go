package router

import (
	"iter"
	"math"

	"codis/router/internal/slowlog"
	"codis/router/resp"
)

// requestState says what a request waits for. See the diagram in DESIGN.md.
type requestState uint8

const (
	// requestWaiting: a backend owes the reply, or its connection is opening.
	requestWaiting requestState = iota
	// requestJoining: its parts wait, each at a backend of its own.
	requestJoining
	// requestBackground: a goroutine works on it and its session takes no more
	// requests until it has posted the reply.
	requestBackground
	// requestBlocked: its session waits for an element, see blocked.
	requestBlocked
	// requestDone: the reply is here and waits for the replies before it.
	requestDone
)

func (s requestState) String() string {
	return [...]string{requestWaiting: "waiting", "joining", "background", "blocked", "done"}[s]
}

// request is one command of a session, or one part of a command that was split over
// several backends. Requests belong to their loop, which reuses them.
type request struct {
	// next links the requests of a session, oldest first, and the free list.
	next *request
	// sess is the session that waits; nil when it is gone or for a part.
	sess *session
	// then takes the reply, instead of the session; nil for most requests.
	then func(l *loop, q *request, reply []byte)
	// parent and part say whose part this is; parent is nil for a whole request.
	parent *request
	part   int
	// join collects the parts' replies; nil for a request that is not split.
	join *join
	// reply holds the answer from the time it is known until it may be sent, in a
	// buffer of the loop's pool.
	reply []byte
	// size is its contribution to session.sent. kept is the memory that a blocked or background command holds.
	size, kept int
	// start is when the request was dispatched, in the loop's time.
	start int64
	state requestState
	// family and command are the command's family and ID, for the metrics.
	family  uint8
	command uint16
	// silent drops the reply (CLIENT REPLY OFF and SKIP). bound requests may only be
	// answered under a lease.
	silent, bound bool
	// lost is set when the reply is not the server's: there was none.
	lost bool
	// large is set if its size may be the reason.
	large bool
	// unconfirmed selects the reply if too few replicas acknowledge the request.
	unconfirmed unconfirmedReply
	// readonly requests change nothing, however late they run. isWait marks the router's own
	// requests after a batch of durable writes.
	readonly, isWait bool
	// transaction marks MULTI, EXEC and the commands between. also counts the additional writes that the reply
	// acknowledges.
	transaction bool
	// counted is set when it is a write which WriteCounts has.
	counted bool
	// setup marks a command of the node that prepares a client's request. The server's metrics leave it out.
	setup bool
	// anyKey is set while a script may write keys outside its slots.
	anyKey bool
	also   uint32
	// slots are those in which the request counts as in flight.
	slots []uint16
	// waited is how long it had to wait before it could be dispatched, in ns.
	waited int64
	// traced is set for requests of the sample and their parts, see Config.Trace.
	traced *traced
	// slow is set when the server's reply was late, see Log. head[:headLen] are the
	// first bytes of the request, for the slow log.
	slow    *slow
	headLen uint8
	head    *[slowlog.HeadSize]byte // kept for reuse: to clear an array here would cost more
}

// whole is the request that a part belongs to, or the request itself.
func (q *request) whole() *request {
	if q.parent != nil {
		return q.parent
	}
	return q
}

// maxKeptSlots bounds what a request on the free list keeps of a huge MGET.
const maxKeptSlots = 64

// maxFreeRequests bounds the free list, which is outside the memory budget.
const maxFreeRequests = 1 << 15

// newRequest takes a request from the loop's free list.
func (l *loop) newRequest(s *session, family uint8) *request {
	q := l.freeRequests
	if q == nil {
		q = &request{head: new([slowlog.HeadSize]byte)}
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
	*q = request{slots: slots, head: q.head}
	if l.numFree < maxFreeRequests {
		q.next, l.freeRequests = l.freeRequests, q
		l.numFree++
	}
}

// complete takes the reply of a request, which may point into a read buffer, and
// sends it if all replies before it are out.
func (l *loop) complete(q *request, reply []byte) {
	switch {
	case q.then != nil:
		then := q.then
		q.then = nil
		then(l, q, reply)
		return
	case q.bound && !l.leased():
		l.loseLease(q)
		return
	}
	if q.lost && !q.large && q.sess != nil {
		reply = q.sess.answerLost(q, reply)
	}
	l.leave(q)
	l.stats.Observe(q.family, q.command, l.now-q.start+q.waited, reply)
	s := q.sess
	switch {
	case s == nil: // the client is gone
		l.freeRequest(q)
	case s.head == q:
		s.replySize += (len(reply) - s.replySize) / 8
		s.pop() // before the write, which may close the session and forget its queue
		if !q.silent {
			s.write(reply)
		}
		l.freeRequest(q)
		s.release()
	default:
		s.replySize += (len(reply) - s.replySize) / 8
		if !q.silent {
			q.reply = l.pool.Hold(reply)
		}
		s.shelve(q)
	}
}

// fifo is a ring of requests that grows by doubling: what a backend connection
// owes, oldest first.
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

// pop takes the oldest request; nil when there is none.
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

// peek returns the oldest request without taking it; nil when there is none.
func (f *fifo) peek() *request {
	if f.size == 0 {
		return nil
	}
	return f.ring[f.head]
}

// all are the requests, oldest first.
func (f *fifo) all() iter.Seq[*request] {
	return func(yield func(*request) bool) {
		for i := range f.size {
			if !yield(f.ring[(f.head+i)&(len(f.ring)-1)]) {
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

// queueScanner parses requests that have already passed the limits.
func queueScanner() resp.Scanner {
	return resp.Scanner{Limits: resp.Limits{MaxBulk: math.MaxInt, MaxInline: 1 << 20, MaxArgs: math.MaxInt}}
}
