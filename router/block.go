package router

import (
	"bytes"
	"fmt"
	"math"
	"slices"
	"strconv"
	"time"

	"codis/router/affinity"
	"codis/router/command"
	"codis/router/internal/compose"
	"codis/router/internal/stats"
	"codis/router/resp"
)

// Clients block in the proxy, never on a server (COMMANDS B1). The proxy sends a take, the non-blocking form of the command, as an
// ordinary request. Blocked clients therefore cost the servers nothing and do not delay a pause. A client has at most one take in
// flight, so it receives at most one element.
//
//	request ─► first attempt ─nothing─► wait ─► timeout: null
//	                                    │  ▲
//	                 a key has changed  ▼  │ nothing
//	                                    take ─► element or error
//
// block_queue.go schedules the clients, and block_take.go sends their requests.

const (
	notFloatText      = "-ERR timeout is not a float or out of range\r\n"
	notIntTimeoutText = "-ERR timeout is not an integer or out of range\r\n"
	negativeText      = "-ERR timeout is negative\r\n"
	noGroupText       = "-NOGROUP the stream or the consumer group this client was blocked on no longer exists\r\n"
	unblockedText     = "-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n"
)

// blocked is the state of a session in a blocking command.
type blocked struct {
	s   *session
	cmd *command.Command
	// args is the request, kept for users whose permissions can be revoked.
	args [][]byte
	// q is the client's pending request.
	q *request
	// entries has one queue entry per key, in argument order.
	entries []*waitEntry
	class   waitClass
	// takes holds the non-blocking command for each key, or a single command that covers all keys.
	takes [][]byte
	// joint is non-nil if a single non-blocking command uses several keys. jointSlot is the slot of those keys.
	joint     *affinity.Request
	jointSlot int
	// streams is non-nil for an XREAD whose keys may be in several slots.
	streams *compose.Call
	// withKey is set if the client's reply starts with the name of the key.
	withKey bool
	timer   *time.Timer
	// taking is set while a non-blocking attempt is in flight. slot is its slot, or noSlot if it covers several. deferred lists the
	// entries whose queues must be processed after the attempt. ending is the reply to send if the client timed out meanwhile.
	taking   bool
	slot     int
	deferred []*waitEntry
	ending   []byte
	// takingAt is the server of the last take. leaveTake, if not nil, continues without its reply.
	takingAt  *server
	leaveTake func()
	// waiting is set after the first attempt. validated is set once a server has accepted the command.
	waiting, validated bool
	// interrupted is set if a slot was paused during the first attempt, which must then be repeated. A take of just one key would ignore
	// the order of the keys, and would not report a key of the wrong type.
	interrupted bool
	// untried is set while the client is in blocker.untried.
	untried bool
}

// block handles the blocking commands.
func (bl *blocker) block(s *session, cmd *command.Command, args [][]byte) (taken bool) {
	l := bl.l
	if !s.enterExclusive() {
		return false
	}
	keys, err := cmd.AppendKeys(l.keys[:0], args)
	l.keys = keys[:0]
	w := &blocked{s: s, cmd: cmd, slot: noSlot}
	var timeout time.Duration
	refusal := []byte(nil)
	if err != nil {
		refusal = resp.AppendError(nil, err.Error())
	} else {
		timeout, refusal = w.parse(args, keys)
	}
	if refusal == nil {
		if err := w.checkKeys(args, keys); err != nil {
			return s.failOrWait(cmd, err)
		}
	}
	if limit := l.table.Limits.BlockedKeys; refusal == nil && bl.entries+len(keys) > l.share(limit) {
		refusal = resp.AppendError(nil, fmt.Sprintf("ERR this node has reached its limit of %d keys in blocking commands, see CODIS.CONFIG GET blocked-max-keys", limit))
	}
	if refusal != nil {
		s.respond(cmd, refusal)
		return true
	}
	ids := args[keys[len(keys)-1]+1:]
	fromNow := w.class.shared && len(ids) == len(keys) && slices.ContainsFunc(ids, isLastID)
	for _, key := range keys {
		slot := l.table.Placement.Slot(s.db, args[key])
		switch h := l.pauses.holds[slot]; {
		case l.table.Slots[slot] != nil:
		case h == nil:
			s.fail(cmd, l.noOwner(slot))
			return true
		case fromNow: // the last ID must be known before the client can block
			_, replied := s.awaitSlot(cmd, slot)
			return replied
		case s.l.pauses.wait(s, h.seen): // a short timeout must not expire before the first attempt
			return false
		}
	}
	if w.jointSlot == everySlot && fromNow {
		if free, replied := s.awaitSlot(cmd, everySlot); !free {
			return replied
		}
	}
	w.q = s.suspend(cmd, requestBlocked)
	if s.login.account != nil {
		w.args = cloneArgs(args)
	}
	s.blocked = w
	if timeout > 0 {
		w.timer = time.AfterFunc(timeout, func() { l.post(func() { bl.attemptAll(); w.end(w.s.nullArray()) }) })
	}
	if w.moves() {
		keys = keys[:1]
	}
	for i, key := range keys {
		bl.queueFor(waitKey{db: s.db, name: string(args[key])}, w.class).add(w, w.takes[min(i, len(w.takes)-1)])
	}
	if fromNow {
		w.resolveLastIDs(args, keys)
	} else if w.untried, bl.untried = true, append(bl.untried, w); w.withKey && w.isBehindOthers() {
		w.settleDeferred()
	} else {
		bl.attemptAll()
	}
	return true
}

// moves reports whether the command moves an element to its second key. The client does not block on that key.
func (w *blocked) moves() bool { return w.cmd.Name == "blmove" || w.cmd.Name == "brpoplpush" }

// checkKeys rejects reserved keys, and keys in different slots if a single command must pop from all of them.
func (w *blocked) checkKeys(args [][]byte, keys []int) (err error) {
	r := affinity.Request{DB: w.s.db, Cmd: w.cmd, Args: args, Keys: keys}
	if len(w.takes) == len(keys) {
		_, err = w.s.l.locator.locate(&r)
	} else if w.s.composes(&r) {
		w.streams = w.streamsOf(args)
		_, err = w.s.l.locator.locate(&r)
	} else {
		w.joint = &affinity.Request{DB: r.DB, Cmd: r.Cmd, Args: cloneArgs(args), Keys: slices.Clone(keys)}
		w.jointSlot, err = w.s.l.locator.admit(w.s, &r)
	}
	return err
}

// parse returns the client's timeout and builds the non-blocking commands.
func (w *blocked) parse(args [][]byte, keys []int) (timeout time.Duration, refusal []byte) {
	last := len(args) - 1
	take := func(name string, rest ...[]byte) {
		w.takes = append(w.takes, resp.AppendCommand(nil, append([][]byte{[]byte(name)}, rest...)...))
	}
	if w.class.keyType = "list"; w.cmd.Family == command.FamilySortedSet {
		w.class.keyType = "zset"
	}
	switch name := w.cmd.Name; name {
	case "blpop", "brpop", "bzpopmin", "bzpopmax":
		w.withKey = true
		for _, key := range keys {
			take(name[1:], args[key])
		}
		return parseTimeout(args[last])
	case "blmove", "brpoplpush":
		take(name[1:], args[1:last]...)
		return parseTimeout(args[last])
	case "blmpop", "bzmpop":
		take(name[1:], args[2:]...)
		return parseTimeout(args[1])
	}
	read, err := w.cmd.ParseStreamRead(args)
	if err != nil {
		return 0, resp.AppendError(nil, err.Error())
	}
	take(w.cmd.Name, read.Args[1:]...)
	w.class = waitClass{keyType: "stream", shared: w.cmd.Name == "xread", claims: read.Claims, minIdle: read.MinIdle}
	for at, option := range w.cmd.Options(args) {
		if option == "group" {
			w.class.grouped, w.class.group = true, string(args[at+1])
		}
	}
	return read.Timeout, nil
}

// parseTimeout parses a timeout in seconds. Zero means no timeout.
func parseTimeout(arg []byte) (time.Duration, []byte) {
	seconds, err := strconv.ParseFloat(string(arg), 64)
	switch {
	case err != nil || math.IsNaN(seconds) || seconds > math.MaxInt64/1000:
		return 0, []byte(notFloatText)
	case seconds < 0:
		return 0, []byte(negativeText)
	case seconds == 0, seconds >= math.MaxInt64/float64(time.Second):
		return 0, nil
	}
	return max(time.Duration(seconds*float64(time.Second)), time.Millisecond), nil
}

// end unblocks the client on timeout or CLIENT UNBLOCK, once any pop in flight has completed (COMMANDS B5).
func (w *blocked) end(reply []byte) {
	switch {
	case w.s.blocked != w:
	case w.taking:
		w.ending = reply
	default:
		w.finish(reply)
	}
}

// finish replies to the client and unblocks it.
func (w *blocked) finish(reply []byte) {
	s := w.s
	w.leave()
	w.q.start = s.l.now // time spent blocked does not count as latency
	s.l.wake(w.q, reply)
}

// leave removes the client from its queues and serves the next clients.
func (w *blocked) leave() {
	w.s.blocked = nil
	if w.timer != nil {
		w.timer.Stop()
	}
	for _, e := range w.entries {
		e.remove()
	}
	for _, e := range w.entries {
		e.queue.settle()
	}
}

// attempt makes the client's first try, regardless of other clients blocked on its keys (COMMANDS B3).
func (w *blocked) attempt() {
	if len(w.takes) == 1 {
		w.take(w.entries[0], func() { w.park() })
		return
	}
	// The keys may be on several servers. One round trip finds those that exist.
	w.taking, w.slot, w.interrupted = true, noSlot, false
	exists, missing := make([]bool, len(w.entries)), 1
	replied := func() {
		if missing--; missing == 0 && w.s.blocked == w {
			w.takeFirst(w.entries, exists)
		}
	}
	for i, e := range w.entries {
		if w.read(e.queue.slot, resp.AppendCommandStrings(nil, "EXISTS", e.queue.key.name), func(reply []byte, _ bool) {
			exists[i] = string(reply) != ":0\r\n"
			replied()
		}) {
			missing++
		}
	}
	replied()
}

// takeFirst pops from the first existing key that has an element.
func (w *blocked) takeFirst(entries []*waitEntry, exists []bool) {
	for i, e := range entries {
		switch {
		case !exists[i]:
			continue
		case w.s.l.table.Slots[e.queue.slot] == nil:
			w.interrupted = true
			e.queue.readyIf(true)
			w.park()
		default:
			w.take(e, func() { w.takeFirst(entries[i+1:], exists[i+1:]) })
		}
		return
	}
	w.validated = true
	w.park()
}

// take sends the non-blocking command for an entry. It calls next if the client remains blocked.
func (w *blocked) take(e *waitEntry, next func()) {
	covered := []*waitEntry{e}
	if len(w.takes) == 1 {
		covered = w.entries
	}
	for _, e := range covered {
		e.begin()
	}
	typed := e.queue.typed
	w.taking, w.slot = true, e.queue.slot
	w.sendTake(e, func(reply []byte) {
		replied := reply != nil && (!isTransient(reply) || !w.waiting && isPersistent(reply) && !w.spansGroups())
		if replied {
			if final := w.result(e, reply, typed); final != nil {
				w.finish(final)
				return
			}
			w.validated = w.validated || len(w.takes) == 1
		}
		for _, e := range covered {
			e.offered, e.queue.retry = false, e.queue.retry || !replied
		}
		next()
	})
}

// result converts the server's reply to the client's, or returns nil if the client remains blocked. typed is set if the key was
// known to have the right type.
func (w *blocked) result(e *waitEntry, reply []byte, typed bool) []byte {
	wrongType := isWrongType(reply)
	switch {
	case isEmpty(reply):
		return nil
	case !resp.IsError(reply) && w.withKey:
		return withKey(e.queue.key.name, reply)
	case !resp.IsError(reply), !w.validated, isUnconfirmed(reply): // a NOREPLICAS error means that an element was popped
		return reply
	case w.class.grouped && (wrongType || bytes.HasPrefix(reply, []byte("-NOGROUP"))):
		return []byte(noGroupText)
	case w.class.grouped, w.moves() && (typed || !wrongType): // a new element would not fix the group or the destination
		return reply
	case w.class.shared && typed && len(w.entries) > 1: // a key of the wrong type would fail every read of the other streams
		return reply
	}
	return nil
}

// park runs after an empty reply, and processes the events that were deferred while the request was in flight.
func (w *blocked) park() {
	w.taking, w.waiting = false, true
	switch {
	case w.ending != nil:
		w.finish(w.ending)
	case w.s.ended:
		w.s.abort()
	}
	w.settleDeferred()
}

func (w *blocked) settleDeferred() {
	for len(w.deferred) > 0 && !w.taking && w.s.blocked == w {
		e := w.deferred[0]
		w.deferred, e.deferred = w.deferred[1:], false
		if e.missed {
			e.offer()
		}
		e.queue.settle()
	}
}

// isEmpty reports whether a reply is null or an empty array.
func isEmpty(reply []byte) bool {
	return reply[0] == '_' || len(reply) > 2 && reply[1] == '-' && (reply[0] == '$' || reply[0] == '*') || string(reply) == "*0\r\n"
}

func isWrongType(reply []byte) bool { return bytes.HasPrefix(reply, []byte("-WRONGTYPE")) }

// isPersistent reports whether an error may last until an operator acts. As in Redis, such an error fails new requests but does not
// unblock waiting clients.
func isPersistent(reply []byte) bool {
	return bytes.HasPrefix(reply, []byte("-MISCONF ")) || bytes.HasPrefix(reply, []byte("-BUSY "))
}

// isTransient reports whether an error is temporary. Blocked clients do not get it, because the workers of many
// libraries exit on any error (COMMANDS B8).
func isTransient(reply []byte) bool {
	if reply[0] != '-' {
		return false
	}
	switch stats.ErrorCode(reply) {
	case "LOADING", "READONLY", "MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN", "BUSY", "UNBLOCKED", "MISCONF":
		return true
	}
	return false
}

// withKey prepends the key to an element, or to a member and its score.
func withKey(key string, reply []byte) []byte {
	n, header, isArray := resp.ArrayLen(reply)
	if !isArray {
		n, header = 1, 0
	}
	out := resp.AppendArray(make([]byte, 0, len(reply)+len(key)+32), n+1)
	return append(resp.AppendBulkString(out, key), reply[header:]...)
}

// recheckBlocked unblocks the session with an error if its user may no longer run the command.
func (s *session) recheckBlocked() {
	if w := s.blocked; w != nil && s.login.account != nil {
		if refusal := s.login.refusal(s, w.cmd, w.args); refusal != "" {
			w.end(resp.AppendError(nil, refusal))
		}
	}
}
