package router

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/poll"
	"codis/router/resp"
)

// This file has the operations that features build on, in the order of use: find a server or wait, send, reply.
// Features never touch the buffers, queues, pause flags or socket of a session or backend (TestFeatureBoundaries).
//
// A handler returns taken = false after a wait operation has paused the session. It must have sent nothing by then,
// because the same request is dispatched again.

// masterOf returns the master of a slot, or any master for noSlot. If srv is nil, the caller must stop and return taken as its
// result.
func (s *session) masterOf(cmd *command.Command, slot int) (srv *server, taken bool) {
	l := s.l
	if slot == noSlot {
		return s.anyMaster(cmd)
	}
	if r := l.table.Slots[slot]; r != nil {
		if srv = l.servers[r.Master]; s.awaitsMaster(srv) {
			return nil, false
		}
		return srv, false
	}
	if free, replied := s.awaitSlot(cmd, slot); !free {
		return nil, replied
	}
	s.fail(cmd, l.noOwner(slot))
	return nil, true
}

// awaitSlot reports in free whether a slot is available. If it is paused, the caller must stop and return replied as its result.
func (s *session) awaitSlot(cmd *command.Command, slot int) (free, replied bool) {
	if slot == everySlot {
		for slot = range s.l.pauses.holds { // pick any paused slot
			break
		}
	}
	h := s.l.pauses.holds[slot]
	if h == nil {
		return true, false
	}
	return false, s.l.pauses.waitOrFail(s, cmd, h.seen, fmt.Sprintf("slot %d has been paused", slot))
}

// awaitPromotion is like awaitSlot for a command that affects whole groups. It waits during their failovers and switchovers.
func (s *session) awaitPromotion(cmd *command.Command, groups groupSet) (free, replied bool) {
	for _, group := range s.l.table.Promoting {
		if groups&setOf(group) != 0 {
			return false, s.l.pauses.waitOrFail(s, cmd, s.l.pauses.promotingSince[group], fmt.Sprintf("group %d has been in a failover or switchover", group))
		}
	}
	return true, false
}

// awaitsMaster pauses the request and returns true while a lost master may return or be replaced.
func (s *session) awaitsMaster(srv *server) bool {
	return srv.lostSince != 0 && srv.role == routing.RoleMaster && s.l.pauses.wait(s, srv.lostSince)
}

// awaitDedicated pauses a request until another session releases a dedicated connection.
func (s *session) awaitDedicated(cmd *command.Command) (replied bool) {
	if s.l.pauses.waitOrFail(s, cmd, s.waitingSince(), errNoDedicated.Error()) {
		return true
	}
	s.l.pauses.waiting[len(s.l.pauses.waiting)-1].until = s.l.now // retry on the next tick
	return false
}

// awaitReplies pauses the next request until all earlier ones have completed.
func (s *session) awaitReplies() (taken bool) {
	s.pause |= pauseReplies
	return false
}

// awaitStep pauses the session while a preparatory step for its next request runs. Call resume on the loop when the step is done.
func (s *session) awaitStep(step string) (resume func()) {
	s.pause |= pauseBackground
	return func() {
		if !s.hasDone(step) {
			s.stepsDone = append(s.stepsDone, step)
		}
		s.unpause(pauseBackground)
	}
}

// throttle pauses the session for a reason that the calling feature owns, until unthrottle.
func (s *session) throttle(reason pause) { s.pause |= reason }

func (s *session) unthrottle(reason pause) { s.unpause(reason) }

func (s *session) isPausedFor(reason pause) bool { return s.pause&reason != 0 }

// hasDone reports whether the current request has already waited for a step.
func (s *session) hasDone(step string) bool { return slices.Contains(s.stepsDone, step) }

// connection returns the connection to srv that the session's current connPath selects.
func (s *session) connection(srv *server, cmd *command.Command) (*backend, error) {
	return s.connectionFor(srv, cmd, false)
}

// connectionFor is like connection. isTake is set for the pop of a blocked client.
func (s *session) connectionFor(srv *server, cmd *command.Command, isTake bool) (b *backend, err error) {
	writes := isWrite(cmd)
	durable := writes && s.l.table.Limits.DurableReplicas > 0
	waits := (durable || s.path.durable) && srv.role != routing.RoleReplica
	switch {
	case s.path.large:
		b, err = srv.readyLarge(s.id, s.path.key, waits)
	case isTake && waits:
		b, err = srv.readyIn(&srv.durableTakes, s.path.key)
	case isTake:
		b, err = srv.readyIn(&srv.takes, s.path.key)
	case waits:
		b, err = srv.readyIn(&srv.durables, s.path.key)
	default:
		b, err = srv.ready(s.path.key)
	}
	if err == nil && writes {
		if s.writes.groups |= setOf(srv.Group); durable && waits {
			b.durable.writes = true
		}
	}
	return b, err
}

// useDedicated is the equivalent of connection for one that the session already has.
func (s *session) useDedicated(b *backend, writes bool) error {
	switch {
	case b.srv.hung:
		return errBackendHung
	case b.state == backendClosed:
		return errBackendClosed
	case !writes:
		return nil
	}
	if s.writes.groups |= setOf(b.srv.Group); s.l.table.Limits.DurableReplicas > 0 {
		if b.durable == nil {
			b.durable = new(durable)
		}
		b.durable.writes = true
	}
	return nil
}

// lags reports whether the connection's oldest request has waited for at least d.
func (b *backend) lags(d time.Duration) bool {
	return b.fifo.len() > 0 && b.l.now-b.fifo.peek().start >= int64(d)
}

// isSubscribing reports whether messages must queue behind the reply to a subscription command.
func (s *session) isSubscribing() bool { return s.pending > 0 && s.path == subscriberPath }

// newRequest queues a request whose reply will come from a server.
func (s *session) newRequest(cmd *command.Command) *request {
	q := s.l.newRequest(s, uint8(cmd.Family))
	q.command = cmd.ID
	q.muted = s.muted()
	q.needsLease = s.l.needsLease(cmd)
	q.readonly, q.unconfirmed = cmd.Flags.Has(command.FlagReadonly), s.l.ifUnconfirmed(cmd, alwaysError)
	if cmd.Flags&(command.FlagWrite|command.FlagTakes|command.FlagReturnsData|command.FlagLearned) != command.FlagWrite {
		q.values = 1
	}
	s.cost.wait--
	s.used.ServerNanos += s.cost.nanos
	if s.waitsSince != 0 {
		q.waited = s.l.now - s.waitsSince
	}
	if s.l.slowerThan != routing.NoSlowLog {
		q.headLen = uint8(copy(q.logged.bytes[:], s.l.current))
	}
	if s.l.tracer.every > 0 {
		s.l.tracer.pick(q, cmd)
	}
	s.enqueue(q)
	return q
}

// forward sends a whole command to one server. Without a connection it replies with an error and returns nil.
func (s *session) forward(cmd *command.Command, srv *server, slot int, frame []byte) *request {
	b, err := s.connection(srv, cmd)
	if err != nil {
		s.failAt(cmd, srv, err)
		return nil
	}
	q := s.newRequest(cmd)
	if slot != noSlot {
		s.l.enter(q, slot)
	}
	b.sendCommand(q, cmd, frame)
	return q
}

// suspend queues a background or blocked request. The session dispatches nothing else until wake.
func (s *session) suspend(cmd *command.Command, state requestState) *request {
	q := s.newRequest(cmd)
	q.state = state
	s.pause |= q.pauseReason()
	return q
}

// repeat discards a request that has had no effect, and dispatches frame in its place. number is the value of s.used.Requests when it was
// sent. It returns false if the client has sent more since then, which may have run already.
func (s *session) repeat(q *request, number int64, frame []byte) bool {
	if q.sess != s || q.muted || s.used.Requests != number+1 || s.inPos < len(s.in) || s.pause != 0 || s.l.closer.draining {
		return false
	}
	s.releaseInput(0)
	s.in, s.waitsSince, s.shown, q.muted = s.l.pool.Append(nil, frame), s.l.now, true, true
	s.l.complete(q, []byte(okText))
	s.unpause(0)
	return true
}

// redo discards a suspended request that has had no effect, and dispatches frame in its place, with a step marked as done.
func (s *session) redo(q *request, frame []byte, step string) {
	if q.sess == s && s.pause&pauseClosing != 0 {
		s.abort()
	} else if q.sess == s {
		in := s.l.pool.Append(s.l.pool.Append(nil, frame), s.in[s.inPos:])
		if s.releaseInput(0); q.muted && s.reply == replyOn {
			s.reply = replySkip
		}
		if t := s.tracking; t != nil {
			t.caching = t.mode == trackOptIn
		}
		s.in, s.waitsSince, s.stepsDone, s.shown = in, s.l.now, []string{step}, true
	}
	q.muted, q.needsLease = true, false
	s.l.wake(q, []byte(okText))
}

// wake completes a suspended request and resumes its session, if that is still open.
func (l *loop) wake(q *request, reply []byte) {
	s, reason := q.sess, q.pauseReason()
	l.complete(q, reply)
	if s != nil {
		s.unpause(reason)
	}
}

func (q *request) pauseReason() pause {
	if q.state == requestBlocked {
		return pauseBlocked
	}
	return pauseBackground
}

// inBackground runs work on a goroutine, after the session's earlier requests and before its later ones.
func (s *session) inBackground(cmd *command.Command, work func(ctx context.Context) []byte) {
	l := s.l
	q := l.newRequest(s, uint8(cmd.Family))
	q.command = cmd.ID
	q.state = requestBackground
	q.muted = s.muted()
	s.enqueue(q)
	s.pause |= pauseBackground
	s.work = func() {
		l.r.spawn(func(ctx context.Context) {
			reply := work(ctx)
			l.post(func() { l.wake(q, reply) })
		})
	}
	s.startWork()
}

// query is like inBackground for work that can fail. A map, verbatim string or null is converted to the client's protocol.
func (s *session) query(cmd *command.Command, work func(ctx context.Context) ([]byte, error)) {
	protocol := s.protocol
	s.inBackground(cmd, func(ctx context.Context) []byte {
		reply, err := work(ctx)
		switch {
		case err != nil:
			return resp.AppendError(nil, "ERR "+displayName(cmd.Name)+": "+err.Error())
		case reply[0] == '%' || reply[0] == '=' || reply[0] == '_':
			return protocol.AppendAs(nil, reply)
		}
		return reply
	})
}

// displayName turns "client|list" into "CLIENT LIST".
func displayName(name string) string { return strings.ToUpper(strings.ReplaceAll(name, "|", " ")) }

// request sends an internal command that changes no data, and passes its reply to done.
func (b *backend) request(frame []byte, done func(reply []byte)) *request {
	q := b.l.newInternal(done)
	b.send(q, frame)
	return q
}

// newInternal returns a request that changes no data, and whose reply goes to done.
func (l *loop) newInternal(done func(reply []byte)) *request {
	q := l.newRequest(nil, 0)
	q.readonly = true
	q.then = func(l *loop, q *request, reply []byte) {
		done(reply)
		l.freeRequest(q)
	}
	return q
}

// sendInternal sends an internal command and ignores its reply.
func (b *backend) sendInternal(frame string) {
	if len(frame) >= largeRequest && b.largeFor == 0 {
		return // too large for a shared connection, which the server might close
	}
	b.request([]byte(frame), func([]byte) {}).setup = true
}

// rewrite describes how to modify a client's command before it is sent, and how to convert the server's reply back.
type rewrite struct {
	// frame, if not nil, is sent instead of the command.
	frame []byte
	// finish converts the server's reply to the client's.
	finish func(reply []byte) []byte
}

// frameFor returns the frame to send for a command. w may be nil.
func (w *rewrite) frameFor(original []byte) []byte {
	if w == nil || w.frame == nil {
		return original
	}
	return w.frame
}

const pingFrame = "*1\r\n$4\r\nPING\r\n"

// beginCommand queues a command that the caller completes with appendArg. size bounds the encoded arguments.
func (b *backend) beginCommand(q *request, name []byte, args, size int) {
	b.push(q)
	b.out = resp.AppendBulk(resp.AppendArray(b.l.pool.Grow(b.out, 64+len(name)+size), 1+args), name)
	b.markDirty()
}

func (b *backend) appendArg(arg []byte) { b.out = resp.AppendBulk(b.out, arg) }

// respond sends a copy of a locally generated reply, after the replies to earlier requests.
func (s *session) respond(cmd *command.Command, b []byte) {
	if cmd != nil {
		s.l.stats.ObserveLocal(cmd, b)
	}
	if !s.muted() {
		s.inTurn(b)
	}
}

// respondAs is like respond, but converts a RESP3 reply to the client's protocol.
func (s *session) respondAs(cmd *command.Command, b []byte) {
	if s.protocol != resp.RESP3 {
		b = s.protocol.AppendAs(nil, b)
	}
	s.respond(cmd, b)
}

// fail replies with an error whose text starts with its code.
func (s *session) fail(cmd *command.Command, err error) {
	s.respond(cmd, resp.AppendError(nil, s.login.redact(err)))
}

// failAt fails a request that cannot be sent to its server.
func (s *session) failAt(cmd *command.Command, srv *server, err error) {
	if s.l.table.Limits.CloseOnLoss {
		s.close()
		return
	}
	s.unavailable(cmd, srv.appendError(nil, err))
}

// nullArray returns the nil reply of EXEC and blocking commands.
func (s *session) nullArray() []byte {
	if s.protocol == resp.RESP3 {
		return resp.AppendNull(nil)
	}
	return []byte("*-1\r\n")
}

// inTurn sends a copy of b after the replies to all earlier requests.
func (s *session) inTurn(b []byte) {
	if s.head == nil {
		s.write(b)
		return
	}
	q := s.l.newRequest(s, 0)
	q.reply = s.l.pool.Append(nil, b)
	s.enqueue(q)
	s.shelve(q)
}

// push sends a push message after all replies that have already arrived, including those queued behind earlier requests. Otherwise
// a client could cache a stale value after its invalidation (COMMANDS I2).
func (s *session) push(message []byte) {
	var last *request
	for q := s.head; q != nil; q = q.next {
		if q.state == requestDone || q.state == requestJoining {
			last = q
		}
	}
	if last == nil {
		s.write(message)
		return
	}
	q := s.l.newRequest(s, 0)
	q.reply = s.l.pool.Append(nil, message)
	q.next, last.next = last.next, q
	if s.tail == last {
		s.tail = q
	}
	s.pending++
	s.shelve(q)
}

// tryWrite sends a copy of a message, unless it is large or the client is slow.
func (s *session) tryWrite(message []byte) bool {
	switch {
	case s.unsent != 0 || len(message) >= directWrite:
		return false
	case len(s.out)+len(message) < directWrite:
		s.write(message)
	default:
		s.writeNow(message)
	}
	return true
}

// writeShared sends part of a buffer that several clients share.
func (s *session) writeShared(shared *poll.Shared, part []byte) {
	if len(s.out) > 0 {
		s.writeNow(nil)
	}
	s.countOutput(len(part))
	s.conn.WriteShared(shared, part)
	s.checkOutput()
}

// sessionIO describes a session's socket and buffers. Sizes are in bytes.
type sessionIO struct{ fd, input, inputFree, inputCap, output, queued, total int }

func (s *session) io() sessionIO {
	return sessionIO{fd: s.conn.Fd(), input: len(s.in) - s.inPos, inputFree: cap(s.in) - len(s.in), inputCap: cap(s.in), output: len(s.out), queued: s.unsent,
		total: cap(s.in) + cap(s.out) + s.unsent}
}

// isOnLoop reports whether the session has been handed to its loop.
func (s *session) isOnLoop() bool { return s.conn != nil }

// depth returns the number of requests that await a reply.
func (b *backend) depth() int { return b.fifo.len() }
