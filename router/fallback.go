package router

import (
	"context"
	"hash/maphash"
	"time"

	"codis/router/affinity"
	"codis/router/command"
	"codis/router/internal/routing"
)

// A read that a replica cannot answer falls back to the group's master. It keeps its place among the session's replies. It must not see
// the session's later writes either, so a write waits while a replica has a read of the same key.

// fallback says how a request that a replica cannot answer is repeated on the master.
type fallback uint8

const (
	fallbackNone fallback = iota
	// fallbackResend sends the same bytes.
	fallbackResend
	// fallbackRedo dispatches the request again. It is for scripts, which are prepared for one server. No later request of the session may
	// have been dispatched.
	fallbackRedo
)

const (
	// replicaStall is how long reads wait for a silent replica that the probes find unusable.
	replicaStall = time.Second
	// stepFallback marks a request that is dispatched again for the master.
	stepFallback = "fallback"
)

// replicaReads describes a session's requests that may still fall back.
type replicaReads struct {
	count int
	// hasScript is set if the newest request has fallbackRedo.
	hasScript bool
	// lapses is the loop's count of lease lapses when the first request was sent.
	lapses uint64
	// keys has a bit for the hash of each key that was read since count was 0.
	keys [64]uint64
}

// keyBit returns the position of a key in replicaReads.keys.
func (l *loop) keyBit(key []byte) (word int, mask uint64) {
	h := maphash.Bytes(l.keySeed, key)
	return int(h >> 6 % uint64(len(replicaReads{}.keys))), 1 << (h % 64)
}

// allowFallback lets a request that was just sent to a replica fall back. It takes over frame, which is a pool buffer.
func (s *session) allowFallback(q *request, how fallback, frame []byte) {
	if s.onReplicas == nil {
		r, _ := s.l.spareReads.Get().(*replicaReads)
		if r == nil {
			r = new(replicaReads)
		}
		r.lapses, s.onReplicas = s.l.lapses, r
	}
	s.onReplicas.count++
	s.onReplicas.hasScript = how == fallbackRedo
	q.fallback, q.reply = how, frame
}

// noteReplicaRead records a key of the request that was last passed to allowFallback.
func (s *session) noteReplicaRead(key []byte) {
	word, mask := s.l.keyBit(key)
	s.onReplicas.keys[word] |= mask
}

// endFallback frees what a request has kept in order to fall back.
func (l *loop) endFallback(q *request) {
	l.pool.Put(q.reply)
	q.fallback, q.reply = fallbackNone, nil
	s := q.sender()
	if s.onReplicas.count--; s.onReplicas.count == 0 {
		*s.onReplicas = replicaReads{}
		l.spareReads.Put(s.onReplicas)
		s.onReplicas = nil
	}
}

// overtakesReplicaRead reports whether a request must wait, because it could change the result of an earlier one that falls back. cmd may be nil.
func (s *session) overtakesReplicaRead(cmd *command.Command, args [][]byte) bool {
	l := s.l
	switch {
	case s.onReplicas.hasScript || cmd == nil:
		return true
	case cmd.Flags.Has(command.FlagReadonly) || cmd.Policy == command.PolicyLocal || cmd.Policy == command.PolicyPublish:
		return false
	case cmd.RunsScript() || !cmd.CheckArity(len(args)):
		return true
	}
	var err error
	if l.keys, err = cmd.AppendKeys(l.keys[:0], args); err != nil || len(l.keys) == 0 {
		return true
	}
	for _, i := range l.keys {
		if word, mask := l.keyBit(args[i]); s.onReplicas.keys[word]&mask != 0 {
			return true
		}
	}
	return false
}

// fallBack repeats a request on the master, and reports whether it could. If so, the caller must not complete the request.
func (b *backend) fallBack(q *request) bool {
	l, whole := b.l, q.whole()
	s := whole.sess
	if s == nil || whole.needsLease && (!l.leased() || s.onReplicas.lapses != l.lapses) { // the slot may have migrated (SAFETY L4)
		return false
	}
	if q.fallback == fallbackRedo {
		if s.pause&pauseClosing != 0 {
			return false
		}
		if s.scan != nil { // it has scanned part of the next request
			l.returnScanner(s.scan)
			s.scan = nil
		}
		frame := q.reply
		q.reply, q.then = nil, nil
		l.endFallback(q)
		s.redo(q, frame, stepFallback)
		l.pool.Put(frame)
		return true
	}
	// The request is still in flight, so a pause of its slots has not drained, and their owner still has the keys.
	var master *server
	for _, slot := range q.appendSlots(nil) {
		r := l.table.Owner(int(slot) % everySlot)
		if r == nil || r.Group != b.srv.Group {
			return false
		}
		master = l.servers[r.Master]
	}
	if master == nil || master.lostSince != 0 {
		return false
	}
	to, err := s.connection(master, &anyRead)
	if err != nil {
		return false
	}
	q.marker, q.attached, q.expected = 0, false, 0
	q.start, q.waited = l.now, q.waited+l.now-q.start
	to.send(q, q.reply)
	l.endFallback(q)
	return true
}

// anyRead selects the connection for a read.
var anyRead = command.Command{Flags: command.FlagReadonly}

// fallBackIf is called when a replica has finished with a request, which may fall back if it has failed. It reports whether it has.
func (b *backend) fallBackIf(q *request, failed bool) bool {
	if failed && b.fallBack(q) {
		return true
	}
	b.l.endFallback(q)
	return false
}

// mayFallBack reports whether a request may fall back after its connection has failed. A script that has timed out may be endless, and would
// block the master too.
func mayFallBack(q *request, err error) bool {
	return err != errLargeEvicted && (q.fallback != fallbackRedo || err != errBackendTimeout)
}

// relieve lets the reads on a stalled replica fall back before backend-timeout. Placeholders take the replies, should they still come.
func (b *backend) relieve() {
	if b.srv.role != routing.RoleReplica || b.srv.health.Usable || !b.lags(replicaStall) || b.l.now-b.progress < int64(replicaStall) {
		return
	}
	for i := range b.fifo.len() {
		q := b.fifo.at(i)
		if was := *q; q.fallback == fallbackResend && b.fallBack(q) {
			stub := b.l.newMarker()
			stub.start, stub.marker, stub.attached, stub.expected, stub.values = was.start, was.marker, was.attached, was.expected, was.values
			b.fifo.set(i, stub)
		}
	}
}

// runOnReplica is like scriptGuard.run, but lets the call fall back.
func (s *session) runOnReplica(script *affinity.Request, slot int, srv *server, frame []byte) (taken bool) {
	before := s.pending
	if taken = s.l.scriptGuard.run(s, script, slot, srv, frame); taken && s.pending > before && s.tail.state == requestWaiting {
		s.allowFallback(s.tail, fallbackRedo, s.l.pool.Append(nil, frame))
	}
	return taken
}

// awaitsReplicaProbes pauses the node's first READONLY and returns true until Config.WatchReplicas has returned.
func (s *session) awaitsReplicaProbes() bool {
	l := s.l
	if l.r.cfg.WatchReplicas == nil || l.r.watchesReplicas.Load() {
		return false
	}
	resume := s.awaitStep("READONLY")
	l.r.spawn(func(ctx context.Context) {
		l.r.cfg.WatchReplicas()
		_ = l.r.eachLoop(ctx, func(*loop) {}) // every loop adopts the new health
		l.r.watchesReplicas.Store(true)
		l.post(resume)
	})
	return true
}
