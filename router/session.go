package router

import (
	"errors"
	"sync/atomic"

	"codis/router/command"
	"codis/router/internal/buffer"
	"codis/router/internal/routing"
	"codis/router/internal/stats"
	"codis/router/poll"
	"codis/router/resp"
	"codis/router/secured"
)

const (
	// A session's pipeline window is the number of requests whose replies are expected to total windowBytes, clamped between
	// minPipeline and maxPipeline. The estimate uses a moving average of reply sizes that starts at firstReply. Further requests
	// stay in the input buffer until half of the window is free.
	maxPipeline = 4096
	minPipeline = 16
	windowBytes = 16 << 20
	firstReply  = 256 << 10
	// outputHighWater is the amount of unsent output above which a session is paused until the client has read all of it.
	outputHighWater = 1 << 20
	// inputHighWater is how much input a paused session buffers before reading stops and the client's writes block. maxReadAhead
	// replaces it if the client is not reading its replies; see readAhead.
	inputHighWater = 1 << 20
	maxReadAhead   = 64 << 20
	// smallRequest is the size up to which a request is limited only by maxPipeline.
	smallRequest = 1 << 10
)

// pause is a set of reasons why a session does not dispatch requests.
type pause uint16

const (
	// pauseBackground waits for a background command or a preparatory step.
	pauseBackground pause = 1 << iota
	// pausePipeline waits for room in the pipeline window.
	pausePipeline
	// pauseShare waits until the session has less than its share of a server connection.
	pauseShare
	// pauseQuota waits for the limits of the session's user.
	pauseQuota
	// pauseOutput waits for the client to read its replies.
	pauseOutput
	// pauseDelay is the penalty for a wrong password.
	pauseDelay
	// pauseHeld waits for a slot to resume, a newer table or the first lease.
	pauseHeld
	// pauseReplies waits for all earlier requests to complete.
	pauseReplies
	// pauseBlocked waits for a blocking command.
	pauseBlocked
	// pauseClosing is set if the session closes after its pending replies.
	pauseClosing
)

// replyMode is the mode set by CLIENT REPLY.
type replyMode uint8

const (
	replyOn replyMode = iota
	replyOff
	// replySkipNext is set by CLIENT REPLY SKIP. After that command it becomes replySkip,
	// and after the next one replyOn.
	replySkipNext
	replySkip
)

// session is one client connection. It belongs to one loop.
type session struct {
	l    *loop
	conn socket
	id   int64
	// head and tail delimit the list of pending requests, oldest first.
	head, tail *request
	// pending is the number of pending requests. path selects the server connections that they all use.
	pending int
	path    connPath
	// onReplicas is nil unless a pending request may fall back from a replica to its master.
	onReplicas *replicaReads
	// work, if non-nil, starts the session's background command. See inBackground.
	work func()
	// replySize is a moving average of the reply sizes, in bytes.
	replySize int
	pause     pause
	// dirty is set if the session is in loop.dirtySessions. closed is set once the connection is closed.
	dirty, closed bool
	// ended is set once the client has half-closed the connection.
	ended bool
	// aborted is set if the session closes without delivering its replies. lingers is set while it is half-closed and waits for the
	// client to close; see hangUp.
	aborted, lingers bool
	// refused is set if the session is closing because the memory budget is exhausted.
	refused bool
	// in[inPos:] is the undispatched input. scan is a scanner borrowed from the loop while a frame is incomplete, or nil.
	in    []byte
	inPos int
	// expected is the predicted size of the next request if the last was large, or 0. See buffer.Expect.
	expected int
	scan     *resp.Scanner
	// out buffers replies until the end of the round. unsent is the backlog after the last write, in bytes.
	out    []byte
	unsent int
	// stuckSince is when the current output backlog began, or 0 if there is none.
	stuckSince int64
	// shelved is the size in bytes of the completed replies that wait for earlier ones.
	shelved int
	// joining is the size of the buffered partial replies to split commands. sent is the size in bytes of the requests in flight.
	joining, sent int
	// charged is the session's contribution to account.state.
	charged int
	cost    cost
	quota   quota
	// used is what the connection has consumed, and reported is the part of it that has been added to loop.clients.
	used, reported stats.Use

	sessionState
	// waitsSince is when the next request was first paused, or 0.
	waitsSince int64
	// shown is set if the paused request has been passed to MONITOR clients.
	shown bool
	// stepsDone lists the preparatory steps completed for the paused request.
	stepsDone []string
	// scriptCalls holds what is known about the script calls of the paused request, by callID.
	scriptCalls map[uint64]*waitedCall
	// blocked is non-nil during a blocking command.
	blocked *blocked
	writes  writeSet

	// reserved is set for an operator session admitted beyond maxclients. limited is set if each command needs an access check, see
	// limit.
	reserved, limited bool
	// strandedAt is when the session first needed a lease that the node lacked, or 0. See closeStranded.
	strandedAt int64
	// operator is set once an operator has run a CODIS command on it.
	operator  atomic.Bool
	discovery discovery

	name            string
	library         library
	addr, localAddr string
	created, active int64
	lastCommand     *command.Command
}

// sessionState is the connection state that commands change and RESET clears.
type sessionState struct {
	login    login
	db       int
	protocol resp.Protocol
	readFrom routing.ReadFrom
	reply    replyMode
	noEvict  bool
	txn      txState
	// tracking is nil unless CLIENT TRACKING is on.
	tracking *tracking
	subs     subscriptions
	monitor  *monitoring
}

// opened is called by the loop once the connection is registered.
func (s *session) opened(c socket) {
	s.conn = c
	s.replySize = firstReply
	s.created, s.active = s.l.now, s.l.now
	s.l.sessions[s.id] = s
	s.updateQuota()
	s.l.stats.Accepted++
	if d := s.l.table.Limits.KeepAlive; d > 0 {
		c.SetKeepAlive(max(1, int(d.Seconds())))
	}
}

// Room returns the buffer into which a large request is read. Input after that request stays in the kernel, since it could exceed
// readAhead.
func (s *session) Room() (space []byte, more bool) {
	if s.in == nil && s.pause == 0 && s.expected > 0 {
		n := min(s.expected, int(s.l.table.Limits.QueryBuffer/2))
		s.in = s.l.pool.Get(n)
		return buffer.Room(s.in, n), false
	}
	return buffer.Room(s.in, s.inPos+s.need()-len(s.in)), false
}

// releaseInput frees the input buffer. The number of bytes used serves to predict the size of the next request.
func (s *session) releaseInput(used int) {
	s.l.pool.Put(s.in)
	s.in, s.inPos, s.expected = nil, 0, buffer.Expect(used)
}

// need returns a lower bound for the size of the incomplete request.
func (s *session) need() int {
	if s.scan == nil {
		return 0
	}
	return s.scan.Need()
}

// Readable implements poll.Handler.
func (s *session) Readable(data []byte) {
	s.active = s.l.now
	s.l.stats.BytesIn += uint64(len(data))
	s.used.BytesIn += int64(len(data))
	defer s.l.memory.check()
	if s.pause&pauseClosing != 0 {
		return
	}
	if s.pause == 0 && s.inPos == len(s.in) { // fast path: no buffered input
		used := s.consume(data)
		switch rest := data[used:]; {
		case len(rest) == 0 || s.pause&pauseClosing != 0:
			if s.in != nil {
				s.releaseInput(used)
			}
		case len(rest) < cap(s.in)/buffer.AheadFactor: // do not pin a large buffer for a small remainder
			large := s.in
			s.in = s.l.pool.Append(nil, rest)
			s.l.pool.Put(large)
		default:
			s.in = s.l.pool.Gather(s.in, rest, s.need())
		}
		return
	}
	var ok bool
	if s.in, ok = s.l.memory.reserve(s.in, len(data), s.inPos+s.need(), s); !ok {
		s.l.memory.refuse(s, max(len(s.in), s.need()))
		s.releaseInput(0)
		return
	}
	s.in = s.l.pool.Gather(s.in, data, s.inPos+s.need())
	switch {
	case s.overQueryLimit():
		s.discard()
	case s.pause == 0:
		s.resume()
	case len(s.in)-s.inPos > s.readAhead():
		s.conn.PauseReading()
	}
}

// readAhead returns how many bytes to read from a paused session. Most clients write a whole pipeline before they read, so stopping
// early would deadlock.
func (s *session) readAhead() int {
	if s.pause&pauseOutput == 0 {
		return inputHighWater
	}
	return min(max(inputHighWater, int(s.l.table.Limits.QueryBuffer/2)), maxReadAhead)
}

// read resumes reading unless the client has half-closed.
func (s *session) read() {
	if !s.ended {
		s.conn.ResumeReading()
	}
}

// resume dispatches the requests that have waited in the session's input.
func (s *session) resume() {
	s.read()
	used := s.consume(s.in[s.inPos:])
	for used == inputReplaced {
		used = s.consume(s.in)
	}
	s.inPos += used
	switch {
	case s.in == nil || s.inPos == len(s.in) || s.pause&pauseClosing != 0:
		s.releaseInput(s.inPos)
	case cap(s.in) > buffer.MaxPooled && max(len(s.in)-s.inPos, s.need()) < cap(s.in)/buffer.AheadFactor:
		rest := s.l.pool.Append(nil, s.in[s.inPos:])
		s.releaseInput(0)
		s.in = rest
	case s.inPos > len(s.in)/2:
		s.in = s.in[:copy(s.in, s.in[s.inPos:])]
		s.inPos = 0
	}
	if s.finished() {
		s.markDirty()
	}
}

// inputReplaced is returned by consume when a huge request has taken the input buffer, see dispatchHuge.
const inputReplaced = -1

// consume dispatches the complete requests in buf until the session pauses. It returns the number of bytes consumed.
func (s *session) consume(buf []byte) (used int) {
	l := s.l
	scan := s.scan
	if scan == nil {
		scan = l.scan
	}
	user := s.login.user
	scan.Limits = l.scanLimits(user != userNone)
	defer s.l.memory.charge(s)
	for used != inputReplaced && used < len(buf) && s.pause == 0 {
		if l.hot != nil && scan.Need() == 0 && !s.quota.checked {
			if n := l.hot.repeat(s, buf[used:]); n > 0 {
				used += n
				s.used.Requests++
				continue
			}
		}
		n, err := scan.Next(buf[used:])
		if err != nil {
			s.protocolError(err)
			return len(buf)
		}
		if n == 0 {
			if s.scan == nil {
				s.scan, l.scan = scan, l.lendScanner()
			}
			return used
		}
		frame := buf[used : used+n]
		used += n
		args := scan.Args()
		if len(args) == 0 {
			continue
		}
		if s.quota.checked && !s.admitRequest(args) {
			used -= n
			break
		}
		if scan.Inline() {
			l.frame = resp.AppendCommand(l.frame[:0], args...)
			frame = l.frame
		}
		l.current = frame
		if l.sampler.Wait--; l.sampler.Wait <= 0 {
			l.sampler.Sample(l.now, l.table.Placement, s.db, args)
		}
		if (n > buffer.ReadAlone || s.txn.active()) && !s.l.memory.admit(s, args, n) {
			break
		}
		var taken bool
		if n > buffer.MaxPooled && n > len(s.in)/2 {
			if taken = s.dispatchHuge(args, frame, buf[used:]); taken {
				used = inputReplaced
			}
		} else {
			if n > poll.ReadSize && n == len(buf) && s.in != nil && &frame[0] == &s.in[:1][0] {
				l.inputOwner = s
			}
			if s.cost.wait > 0 {
				taken = s.dispatch(args, frame)
			} else {
				taken = s.dispatchTimed(args, frame)
			}
			l.inputOwner = nil
		}
		if !taken {
			used -= n // it is dispatched again when the session resumes
			if s.waitsSince == 0 {
				s.waitsSince = l.now
			}
			break
		}
		if s.used.Requests++; n > smallRequest {
			s.noteSize(args, n)
		}
		if s.waitsSince != 0 {
			l.stats.Waits.Observe(l.now - s.waitsSince)
			s.waitsSince, s.stepsDone, s.scriptCalls = 0, nil, nil
		}
		if s.txn.active() && s.lastCommand != nil && s.lastCommand.Policy == command.PolicyExec { // even a refused EXEC ends it
			s.txn.reset(s)
		}
		if s.tracking != nil && !s.txn.active() {
			s.tracking.endRequest(s.lastCommand)
		}
		switch s.reply {
		case replySkip:
			s.reply = replyOn
		case replySkipNext:
			s.reply = replySkip
		}
		if s.login.user != user {
			user = s.login.user
			scan.Limits = l.scanLimits(user != userNone)
		}
	}
	if s.scan != nil {
		l.returnScanner(s.scan)
		s.scan = nil
	}
	return used
}

// noteSize accounts for the request that was just dispatched. It pauses a session with too many bytes in flight, so that
// one client can't fill the queue of a shared connection.
func (s *session) noteSize(args [][]byte, n int) {
	if s.tail == nil {
		return
	}
	if s.tail.state == requestBlocked || s.tail.state == requestBackground {
		kept := s.l.memory.estimate(s, args, n)
		s.tail.kept += kept
		s.l.memory.state += int64(kept)
	}
	s.tail.size += n
	if s.sent += n; s.sent > s.sendWindow() {
		s.pause |= pausePipeline
	}
}

func (s *session) sendWindow() int { return min(windowBytes, s.l.queueLimit()/8) }

// overQueryLimit reports, and logs, whether the undispatched input exceeds client-query-buffer-limit.
func (s *session) overQueryLimit() bool {
	waiting := int64(len(s.in) - s.inPos)
	if waiting > s.l.table.Limits.QueryBuffer {
		s.l.stats.Events[stats.OverQueryLimit]++
		s.l.warn("client closed: query buffer limit reached", "client", s.addr, "bytes", waiting)
		return true
	}
	return false
}

// protocolError replies to a malformed request and closes the session.
func (s *session) protocolError(err error) {
	s.l.stats.ProtocolErrors++
	var bad *resp.ProtocolError
	text := err.Error()
	if errors.As(err, &bad) {
		text = bad.Text
	}
	s.reply = replyOn
	s.respond(nil, resp.AppendError(nil, "ERR Protocol error: "+text))
	s.close()
}

// enqueue appends a request to the session's pending list.
func (s *session) enqueue(q *request) {
	if s.tail == nil {
		s.head = q
	} else {
		s.tail.next = q
	}
	s.tail = q
	s.pending++
	if s.pending >= minPipeline && s.pending >= s.window() {
		s.pause |= pausePipeline
	}
}

// window returns the maximum number of requests in flight, based on the expected size of their replies.
func (s *session) window() int {
	return min(max(windowBytes/max(s.replySize, 1), minPipeline), maxPipeline)
}

// pop removes the oldest request, which the caller frees.
func (s *session) pop() {
	q := s.head
	s.head, q.next = q.next, nil
	if s.head == nil {
		s.tail = nil
	}
	s.pending--
	s.startWork()
	if s.pause&pauseReplies != 0 && s.pending == 0 {
		s.unpause(pauseReplies)
	}
	if s.pause&pauseShare != 0 && s.pending <= s.cost.resumeAt {
		s.unpause(pauseShare)
	}
	s.shelved -= len(q.reply)
	s.sent -= q.size
	if s.pause&pausePipeline != 0 && s.pending <= s.window()/2 && s.sent <= s.sendWindow() {
		s.unpause(pausePipeline)
	}
}

// unpause removes one reason to wait. The session resumes at the end of the round, because the caller may be in the
// middle of another session's work.
func (s *session) unpause(reason pause) {
	s.pause &^= reason
	s.l.memory.charge(s)
	switch {
	case s.pause != 0 || s.closed:
	case s.inPos < len(s.in):
		s.l.resumable = append(s.l.resumable, s)
	case s.finished():
		s.markDirty()
	}
}

// socket is the part of poll.Conn and secured.Conn that sessions and backends use. Its methods run on the loop and
// never block. Benchmarks substitute a sink.
type socket interface {
	WriteBoth(a, b []byte)
	WriteShared(s *poll.Shared, part []byte)
	Give(b []byte) (kept bool)
	Unsent() int
	Missing() int
	HasUnread() bool
	PauseReading()
	ResumeReading()
	SetKeepAlive(seconds int)
	CloseWrite()
	Close()
	Fd() int
}

var (
	_ socket = (*poll.Conn)(nil)
	_ socket = (*secured.Conn)(nil)
)
