package router

import (
	"bytes"
	"fmt"
	"math"
	"slices"
	"strconv"
	"time"

	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/resp"
)

// A client that waits in BLPOP and its like waits here, and the servers never block
// (COMMANDS B1): it is a session whose last request has no reply yet. What it waits for is
// taken by the command without the waiting, as an ordinary request. So ten thousand waiting
// clients cost memory here and nothing at the servers, and a hold has no blocks to end.
//
//	request ─► take ─nothing─► look ─► take what is there ─nothing─► wait ─► timeout: null
//	            ▲                                                      │
//	            └───────── pass: a key has changed, or the table ◄─────┘
//
// A look (EXISTS over a tracked connection, see waiters.go) makes the server tell of the next
// change of the key. It comes before the last take, so nothing can change unnoticed.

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
	// q is the request that waits for its reply.
	q *request
	// queues are those of the keys, in the order in which the client wants them. takes are
	// the commands that take from each of them, or a single one that takes from all.
	queues []*waiters
	takes  [][]byte
	// withKey says that the reply begins with the key that was taken from.
	withKey bool
	timer   *time.Timer
	// passing says that a pass is under way; there is what it knows to be there and has not
	// tried to take, by key, and
	// missing how many looks are still to be answered.
	passing bool
	there   []bool
	missing int
	// taking says that a take is under way. Its element is given even if the timeout has
	// passed meanwhile, which expired says, with the reply in ending.
	taking  bool
	expired bool
	ending  []byte
	// again says that it has waited, or that a take was answered before: most of what is wrong since then is not told.
	again bool
}

// block answers the commands that wait.
func (s *session) block(cmd *command.Command, args [][]byte) (taken bool) {
	if !s.enterExclusive() {
		return false
	}
	keys, err := cmd.AppendKeys(s.l.keys[:0], args)
	s.l.keys = keys[:0]
	w := &blocked{s: s, cmd: cmd}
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
	if limit := s.l.table.limits.blockedKeys; refusal == nil && s.l.numBlocked+len(keys) > s.l.share(limit) {
		refusal = resp.AppendError(nil, fmt.Sprintf("ERR the clients of one node may wait for %d keys, see CODIS.CONFIG GET blocked-max-keys", limit))
	}
	if refusal != nil {
		s.answer(cmd, refusal)
		return true
	}
	kind, fromNow := cmd.Family, false
	if cmd.Name == "xread" {
		kind = command.FamilyOther // takes nothing away, so all are woken
		ids := args[keys[len(keys)-1]+1:]
		fromNow = slices.ContainsFunc(ids[:min(len(ids), len(keys))], isLastID)
	}
	if fromNow { // the stream has to be asked first
		if free, answered := s.free(cmd, topology.SlotOf(args[keys[0]])); !free {
			return answered
		}
	}
	w.q = s.newRequest(cmd)
	w.q.state = requestBlocked
	s.blocked = w
	s.pause |= pauseBlocked
	if timeout > 0 {
		l := s.l
		w.timer = time.AfterFunc(timeout, func() { l.post(func() { w.end(w.s.nullArray()) }) })
	}
	for _, key := range keys {
		queue := s.l.waitersOf(waitKey{db: s.db, kind: kind, key: string(args[key])})
		queue.list = append(queue.list, w)
		w.queues = append(w.queues, queue)
	}
	w.there = make([]bool, len(keys))
	s.l.numBlocked += len(keys)
	first := func(q *waiters) bool { return len(q.list) == 1 }
	switch {
	case fromNow:
		w.askLastIDs(args, keys)
	case kind != command.FamilyOther && !slices.ContainsFunc(w.queues, first):
		w.rest(true) // others have waited for longer
	case len(w.takes) == 1:
		w.pass(w.queues[0])
	default: // its keys have an order
		w.pass(nil)
	}
	return true
}

// checkKeys refuses reserved keys, and keys of several slots where one command takes from
// all of them.
func (w *blocked) checkKeys(args [][]byte, keys []int) (refusal []byte) {
	if len(w.takes) > 1 {
		for i := range keys {
			if _, err := slotOf(args, keys[i:i+1]); err != nil {
				return resp.AppendError(nil, err.Error())
			}
		}
		return nil
	}
	if _, err := slotOf(args, keys); err != nil {
		return resp.AppendError(nil, err.Error())
	}
	return nil
}

// parse finds out how long the client waits, and makes the commands that take.
func (w *blocked) parse(args [][]byte, keys []int) (timeout time.Duration, refusal []byte) {
	last := len(args) - 1
	take := func(name string, rest ...[]byte) {
		w.takes = append(w.takes, resp.AppendCommand(nil, append([][]byte{[]byte(name)}, rest...)...))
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
	return read.Timeout, nil
}

// parseTimeout reads seconds; 0 is to wait for ever.
func parseTimeout(arg []byte) (time.Duration, []byte) {
	seconds, err := strconv.ParseFloat(string(arg), 64)
	switch {
	case err != nil || math.IsNaN(seconds) || seconds > math.MaxInt64/float64(time.Second):
		return 0, []byte(notFloatText)
	case seconds < 0:
		return 0, []byte(negativeText)
	case seconds == 0:
		return 0, nil
	}
	return max(time.Duration(seconds*float64(time.Second)), time.Millisecond), nil
}

// isLastID says whether XREAD asks for what comes after now.
func isLastID(id []byte) bool { return string(id) == "$" }

// askLastIDs replaces each $ of XREAD by the ID of the stream's last entry, before the first
// take. Sent again as it came, it would never find anything (COMMANDS B10).
func (w *blocked) askLastIDs(args [][]byte, keys []int) {
	w.beginPass() // else a change would begin another one meanwhile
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
		sent := w.send(w.queues[i].slot, ask, func(reply []byte, _ bool) {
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
				w.again = true                         // they are streams, or were none yet
				read, _ := w.cmd.ParseStreamRead(args) // parse has accepted it
				w.takes[0] = resp.AppendCommand(nil, read.Args...)
				w.look()
			}
		})
		if !sent && w.s.blocked == w {
			w.finish([]byte("-TRYAGAIN the stream can't be asked for its last ID now\r\n"))
			return
		}
	}
}

// pass looks for an element once more. A client is woken for a key and tries that one first.
func (w *blocked) pass(woken *waiters) {
	w.beginPass()
	for i, queue := range w.queues {
		w.there[i] = queue == woken
	}
	if woken == nil {
		w.look()
		return
	}
	w.take(false)
}

// take takes from the first key that is there. looked says that a look was before it: if
// there is nothing now, the client waits.
func (w *blocked) take(looked bool) {
	for i, there := range w.there {
		if !there {
			continue
		}
		queue, frame := w.queues[i], w.takes[min(i, len(w.takes)-1)]
		if len(w.takes) > 1 {
			w.there[i] = false
		}
		w.taking = w.send(queue.slot, frame, func(reply []byte, lost bool) {
			w.taking = false
			w.took(queue, reply, taken{lost: lost, looked: looked})
		})
		if !w.taking {
			w.rest(false)
		}
		return
	}
	if looked {
		w.rest(true)
	} else {
		w.look()
	}
}

// taken is what is known beside the reply to a take.
type taken struct{ lost, looked bool }

// took handles the reply to a take.
func (w *blocked) took(queue *waiters, reply []byte, by taken) {
	first, failed := !w.again, resp.IsError(reply)
	passes := by.lost || isPassing(reply)
	w.again = true
	switch {
	case w.s.blocked != w: // the client has gone, and the element with it
	case !failed && !isNothing(reply):
		if w.withKey {
			reply = withKey(queue.key.key, reply)
		}
		w.finish(reply)
	case failed && !passes && (first || w.tellsLate()):
		if !first && w.cmd.Name == "xreadgroup" {
			reply = []byte(noGroupText)
		}
		w.finish(reply)
	case w.expired:
		w.finish(w.ending)
	case passes:
		w.rest(false)
	default: // nothing, or the key has another type now
		if len(w.takes) == 1 {
			clear(w.there)
		}
		w.take(by.looked)
	}
}

// tellsLate says whether the client is told of an error though it has waited: it may be about the destination or the
// consumer group, which no element mends.
func (w *blocked) tellsLate() bool {
	switch w.cmd.Name {
	case "blmove", "brpoplpush", "xreadgroup":
		return true
	}
	return false
}

// isNothing says whether a take has found nothing.
func isNothing(reply []byte) bool {
	return reply[0] == '_' || len(reply) > 2 && reply[1] == '-' && (reply[0] == '$' || reply[0] == '*') || string(reply) == "*0\r\n"
}

// isPassing says whether an error will pass by itself. A blocked client is not told: workers
// of many libraries end at any error (COMMANDS B8).
func isPassing(reply []byte) bool {
	if reply[0] != '-' {
		return false
	}
	switch errorCodes[errorCode(reply)] {
	case "LOADING", "READONLY", "MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN", "BUSY", "UNBLOCKED", "MISCONF":
		return true
	}
	return false
}

// withKey puts the key in front of what was taken: an element, or a member and its score.
func withKey(key string, reply []byte) []byte {
	n, header, isArray := resp.ArrayLen(reply)
	if !isArray {
		n, header = 1, 0
	}
	out := resp.AppendArray(make([]byte, 0, len(reply)+len(key)+32), n+1)
	return append(resp.AppendBulkString(out, key), reply[header:]...)
}

// rest ends a pass that has found nothing. looked says that the servers tell of changes from
// here on; else the next tick brings another pass.
func (w *blocked) rest(looked bool) {
	w.again = true
	w.endPass()
	if w.s.ended {
		w.s.abort()
		return
	}
	for _, queue := range w.queues {
		if !looked {
			queue.changed = true
			continue
		}
		queue.settle()
	}
}

func (w *blocked) beginPass() {
	w.passing = true
	for _, queue := range w.queues {
		queue.passing++
	}
}

func (w *blocked) endPass() {
	if w.passing {
		w.passing = false
		for _, queue := range w.queues {
			queue.passing--
		}
	}
}

// end ends the waiting with a reply, because of the timeout or CLIENT UNBLOCK. A take that is
// under way is waited for (COMMANDS B5).
func (w *blocked) end(reply []byte) {
	switch {
	case w.s.blocked != w:
	case w.taking:
		w.expired, w.ending = true, reply
	default:
		w.finish(reply)
	}
}

// finish answers the client.
func (w *blocked) finish(reply []byte) {
	s := w.s
	w.leave()
	w.q.start = s.l.now // the waiting is no latency
	s.l.complete(w.q, reply)
	s.unpause(pauseBlocked)
}

// leave takes the client out of the queues. What it was woken for may still be there.
func (w *blocked) leave() {
	w.s.blocked = nil
	w.s.l.numBlocked -= len(w.queues)
	if w.timer != nil {
		w.timer.Stop()
	}
	w.endPass()
	for i, queue := range w.queues {
		if w.there[i] { // found by a look, and left for the next one
			queue.changed = true
		}
		queue.remove(w)
	}
	for _, queue := range w.queues {
		queue.settle()
	}
}

// send sends a request of the router's own for the client, in the client's protocol. done is
// told whether the request got no reply of the server. It returns false if nothing can be sent
// now.
func (w *blocked) send(slot int, frame []byte, done func(reply []byte, lost bool)) bool {
	l := w.s.l
	r := l.table.slots[slot]
	if r == nil || !l.leased() && l.bound(w.cmd) {
		return false
	}
	b, err := w.s.connection(l.servers[r.master], w.cmd)
	if err != nil {
		return false
	}
	t := l.newRequest(nil, uint8(w.cmd.Family))
	t.takes, t.bound = true, l.bound(w.cmd)
	t.then = func(l *loop, t *request, reply []byte) {
		lost := t.lost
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
