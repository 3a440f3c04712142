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
	"codis/router/internal/stats"
	"codis/router/resp"
)

// Clients block in the proxy, never on a server (COMMANDS B1). The proxy sends the command's non-blocking form as an
// ordinary request, so blocked clients cost the servers nothing and do not delay a pause.
//
//	request ─► first attempt ─nothing─► wait ─► timeout: null
//	                                    │  ▲
//	                 a key has changed  ▼  │ nothing
//	                                    take ─► element or error
//
// block_queue.go decides whose turn it is.

const (
	notFloatText      = "-ERR timeout is not a float or out of range\r\n"
	notIntTimeoutText = "-ERR timeout is not an integer or out of range\r\n"
	negativeText      = "-ERR timeout is negative\r\n"
	noGroupText       = "-NOGROUP the stream or the consumer group this client was blocked on no longer exists\r\n"
	unblockedText     = "-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n"
)

// blocked is a session that waits for an element.
type blocked struct {
	s   *session
	cmd *command.Command
	// args is the request, kept for users whose permissions can be revoked.
	args [][]byte
	// q is the request that waits for its reply.
	q *request
	// entries are its places in the queues of its keys, in the client's order.
	entries []*waitEntry
	class   waitClass
	// takes are the commands that take from each key, or a single one that takes from all.
	takes [][]byte
	// joint is the request if a single take uses several keys, and jointSlot their slot.
	joint     *affinity.Request
	jointSlot int
	// withKey is set when the reply begins with the key that was taken from.
	withKey bool
	timer   *time.Timer
	// taking is set when a request for it is in flight: for slot, or for several if that is noSlot. deferred are the
	// entries whose queues have to be settled after that, and ending is the reply if its timeout has passed meanwhile.
	taking   bool
	slot     int
	deferred []*waitEntry
	ending   []byte
	// waiting is set after the first attempt, validated once a server has accepted the command.
	waiting, validated bool
}

// block answers the commands that wait.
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
		refusal = w.checkKeys(args, keys)
	}
	if limit := l.table.Limits.BlockedKeys; refusal == nil && bl.entries+len(keys) > l.share(limit) {
		refusal = resp.AppendError(nil, fmt.Sprintf("ERR this node has reached its limit of %d keys in blocking commands, see CODIS.CONFIG GET blocked-max-keys", limit))
	}
	if refusal != nil {
		s.answer(cmd, refusal)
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
		case fromNow: // it cannot wait before it knows the last ID
			_, answered := s.awaitSlot(cmd, slot)
			return answered
		case s.l.pauses.wait(s, h.seen): // a short timeout must not pass before the first attempt
			return false
		}
	}
	if w.jointSlot == everySlot && fromNow {
		if free, answered := s.awaitSlot(cmd, everySlot); !free {
			return answered
		}
	}
	w.q = s.suspend(cmd, requestBlocked)
	if s.login.account != nil {
		w.args = cloneArgs(args)
	}
	s.blocked = w
	if timeout > 0 {
		w.timer = time.AfterFunc(timeout, func() { l.post(func() { w.end(w.s.nullArray()) }) })
	}
	if w.moves() {
		keys = keys[:1]
	}
	for i, key := range keys {
		bl.queueFor(waitKey{db: s.db, name: string(args[key])}, w.class).add(w, w.takes[min(i, len(w.takes)-1)])
	}
	if fromNow {
		w.resolveLastIDs(args, keys)
	} else {
		w.attempt()
	}
	return true
}

// moves reports whether the command's second key is a destination, which it does not wait for.
func (w *blocked) moves() bool { return w.cmd.Name == "blmove" || w.cmd.Name == "brpoplpush" }

// checkKeys refuses reserved keys, and keys of several slots where one command takes from
// all of them.
func (w *blocked) checkKeys(args [][]byte, keys []int) (refusal []byte) {
	r, err := affinity.Request{DB: w.s.db, Cmd: w.cmd, Args: args, Keys: keys}, error(nil)
	if len(w.takes) == len(keys) {
		_, err = w.s.l.locator.locate(&r)
	} else {
		w.joint = &affinity.Request{DB: r.DB, Cmd: r.Cmd, Args: cloneArgs(args), Keys: slices.Clone(keys)}
		w.jointSlot, err = w.s.l.locator.admit(&r)
	}
	if err != nil {
		return resp.AppendError(nil, w.s.login.redact(err))
	}
	return nil
}

// parse finds out how long the client waits, and makes the commands that take.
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

// parseTimeout reads seconds; 0 is to wait forever.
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

// isLastID reports whether XREAD wants only new entries.
func isLastID(id []byte) bool { return string(id) == "$" }

// resolveLastIDs replaces each $ of XREAD by the ID of the stream's last entry, before the first
// take. Sent again as it came, it would never find anything (COMMANDS B10).
func (w *blocked) resolveLastIDs(args [][]byte, keys []int) {
	w.taking = true
	args = cloneArgs(args)
	ids := args[keys[len(keys)-1]+1:]
	var wanted []int
	for i, id := range ids {
		if i < len(keys) && isLastID(id) {
			wanted = append(wanted, i)
		}
	}
	missing := len(wanted)
	for _, i := range wanted {
		ask := resp.AppendCommandStrings(nil, "XREVRANGE", string(args[keys[i]]), "+", "-", "COUNT", "1")
		sent := w.send(w.entries[0].queue.slot, ask, ownReply, func(reply []byte, _ bool) {
			if w.s.blocked != w {
				return
			}
			r, _, err := resp.ParseReply(reply)
			if err != nil || r.Err() != nil {
				w.finish(reply)
				return
			}
			ids[i] = []byte("0-0")
			if len(r.Array) > 0 && len(r.Array[0].Array) > 0 {
				ids[i] = bytes.Clone(r.Array[0].Array[0].Str)
			}
			if missing--; missing == 0 {
				read, _ := w.cmd.ParseStreamRead(args) // parse has accepted it
				w.takes[0] = resp.AppendCommand(nil, read.Args...)
				for _, e := range w.entries {
					e.take = w.takes[0]
				}
				w.attempt()
			}
		})
		if !sent && w.s.blocked == w {
			w.finish([]byte("-TRYAGAIN cannot read the stream's last ID right now\r\n"))
			return
		}
	}
}

// end unblocks the client on timeout or CLIENT UNBLOCK, after any take in flight (COMMANDS B5).
func (w *blocked) end(reply []byte) {
	switch {
	case w.s.blocked != w:
	case w.taking:
		w.ending = reply
	default:
		w.finish(reply)
	}
}

// finish answers the client.
func (w *blocked) finish(reply []byte) {
	s := w.s
	w.leave()
	w.q.start = s.l.now // the waiting is no latency
	s.l.wake(w.q, reply)
}

// leave removes the client from its queues, and lets the next clients take.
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

// A take is the non-blocking form of a client's command. A client has at most one in flight, so it gets at most one element.

// attempt is a client's own first try, whoever else waits for its keys (COMMANDS B3).
func (w *blocked) attempt() {
	if len(w.takes) == 1 {
		w.take(w.entries[0], func() { w.park() })
		return
	}
	// The keys may be on several servers. One round trip finds those that exist.
	w.taking = true
	exists, missing := make([]bool, len(w.entries)), 1
	answered := func() {
		if missing--; missing == 0 && w.s.blocked == w {
			w.takeFirst(w.entries, exists)
		}
	}
	for i, e := range w.entries {
		if w.send(e.queue.slot, resp.AppendCommandStrings(nil, "EXISTS", e.queue.key.name), ownReply, func(reply []byte, _ bool) {
			exists[i] = string(reply) != ":0\r\n"
			answered()
		}) {
			missing++
		}
	}
	answered()
}

// takeFirst takes from the first of the existing keys that has an element.
func (w *blocked) takeFirst(entries []*waitEntry, exists []bool) {
	for i, e := range entries {
		if exists[i] {
			w.take(e, func() { w.takeFirst(entries[i+1:], exists[i+1:]) })
			return
		}
	}
	w.validated = true
	w.park()
}

// take sends a take. Unless that ends the client's wait, it calls next.
func (w *blocked) take(e *waitEntry, next func()) {
	covered := []*waitEntry{e}
	if len(w.takes) == 1 {
		covered = w.entries
	}
	for _, e := range covered {
		e.begin()
	}
	typed := e.queue.typed
	done := func(reply []byte, lost bool) {
		if w.s.blocked != w { // the client has disconnected, and the element is lost with it
			return
		}
		answered := !lost && (!isTransient(reply) || !w.waiting && isPersistent(reply))
		if answered {
			if final := w.result(e, reply, typed); final != nil {
				w.finish(final)
				return
			}
			w.validated = w.validated || len(w.takes) == 1
		}
		for _, e := range covered {
			e.offered, e.queue.retry = false, e.queue.retry || !answered
		}
		next()
	}
	w.taking, w.slot = true, e.queue.slot
	if !w.send(e.queue.slot, e.take, w.s.l.ifUnconfirmed(w.cmd, errorUnlessEmpty), done) {
		done(nil, true)
	}
}

// result returns the client's reply for that of a take; nil if the client keeps waiting. typed is set when the key was known
// to have the right type.
func (w *blocked) result(e *waitEntry, reply []byte, typed bool) []byte {
	wrongType := bytes.HasPrefix(reply, []byte("-WRONGTYPE"))
	switch {
	case isEmpty(reply):
		return nil
	case !resp.IsError(reply) && w.withKey:
		return withKey(e.queue.key.name, reply)
	case !resp.IsError(reply), !w.validated, bytes.HasPrefix(reply, []byte(unconfirmedPrefix)): // the last has consumed an element
		return reply
	case w.class.grouped && (wrongType || bytes.HasPrefix(reply, []byte("-NOGROUP"))):
		return []byte(noGroupText)
	case w.class.grouped, w.moves() && (typed || !wrongType): // no element fixes the group or the destination
		return reply
	case w.class.shared && typed && len(w.entries) > 1: // another key's type would hide this stream's entries forever
		return reply
	}
	return nil
}

// park follows a take that has found nothing, and handles what has happened meanwhile.
func (w *blocked) park() {
	w.taking, w.waiting = false, true
	switch {
	case w.ending != nil:
		w.finish(w.ending)
	case w.s.ended:
		w.s.abort()
	}
	for len(w.deferred) > 0 && !w.taking && w.s.blocked == w {
		e := w.deferred[0]
		w.deferred, e.deferred = w.deferred[1:], false
		if e.missed {
			e.offer()
		}
		e.queue.settle()
	}
}

// isEmpty reports whether a take has found nothing.
func isEmpty(reply []byte) bool {
	return reply[0] == '_' || len(reply) > 2 && reply[1] == '-' && (reply[0] == '$' || reply[0] == '*') || string(reply) == "*0\r\n"
}

// isPersistent reports whether an error may stand until an operator acts. As in Redis, a new request gets it, and a waiting
// client does not.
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

// send sends an internal request in the client's protocol, or returns false. lost means that the server did not reply.
func (w *blocked) send(slot int, frame []byte, unconfirmed unconfirmedReply, done func(reply []byte, lost bool)) bool {
	l := w.s.l
	if w.joint != nil {
		slot = w.jointSlot
	}
	r := l.table.Slots[slot]
	if r == nil || !l.leased() && l.bound(w.cmd) {
		return false
	}
	b, err := w.s.connection(l.servers[r.Master], w.cmd)
	if err != nil {
		return false
	}
	t := l.newRequest(nil, uint8(w.cmd.Family))
	t.unconfirmed, t.bound = unconfirmed, l.bound(w.cmd)
	t.then = func(l *loop, t *request, reply []byte) {
		lost := t.lost && !t.large  // a retry would be rejected too
		if t.bound && !l.leased() { // the slot may have been given away meanwhile
			if w.s.blocked == w {
				w.s.abort()
			}
		} else {
			done(reply, lost)
		}
		l.freeRequest(t)
	}
	l.enter(t, slot)
	b.send(t, frame)
	return true
}

// recheckBlocked unblocks the session with an error if its user may no longer run the command.
func (s *session) recheckBlocked() {
	if w := s.blocked; w != nil && s.login.account != nil {
		if refusal := s.login.refusal(w.cmd, w.args); refusal != "" {
			w.end(resp.AppendError(nil, refusal))
		}
	}
}
