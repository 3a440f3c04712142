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
//	request ─► first attempt ─nothing─► wait ─► timeout: null
//	                                    │  ▲
//	                 a key has changed  ▼  │ nothing
//	                                    take ─► element or error
//
// block_take.go has the takes, and waiters.go decides whose turn it is.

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
	// withKey says that the reply begins with the key that was taken from.
	withKey bool
	timer   *time.Timer
	// taking says that a request for it is in flight: for slot, or for several if that is noSlot. deferred are the
	// entries whose queues have to be settled after that, and ending is the reply if its timeout has passed meanwhile.
	taking   bool
	slot     int
	deferred []*waitEntry
	ending   []byte
	// waiting says that its first attempt is over, and validated that a server has accepted the command.
	waiting, validated bool
}

// block answers the commands that wait.
func (s *session) block(cmd *command.Command, args [][]byte) (taken bool) {
	if !s.enterExclusive() {
		return false
	}
	keys, err := cmd.AppendKeys(s.l.keys[:0], args)
	s.l.keys = keys[:0]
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
	if limit := s.l.table.Limits.BlockedKeys; refusal == nil && s.l.numBlocked+len(keys) > s.l.share(limit) {
		refusal = resp.AppendError(nil, fmt.Sprintf("ERR this node has reached its limit of %d keys in blocking commands, see CODIS.CONFIG GET blocked-max-keys", limit))
	}
	if refusal != nil {
		s.answer(cmd, refusal)
		return true
	}
	ids := args[keys[len(keys)-1]+1:]
	fromNow := w.class.shared && len(ids) == len(keys) && slices.ContainsFunc(ids, isLastID)
	for _, key := range keys {
		slot := topology.SlotOf(args[key])
		switch h := s.l.holds[slot]; {
		case s.l.table.Slots[slot] != nil:
		case h == nil:
			s.fail(cmd, s.l.noOwner(slot))
			return true
		case fromNow: // it cannot wait before it knows the last ID
			_, answered := s.free(cmd, slot)
			return answered
		case s.waitSince(h.seen): // a short timeout must not pass before the first attempt
			return false
		}
	}
	w.q = s.newRequest(cmd)
	w.q.state = requestBlocked
	if s.who != nil {
		w.args = cloneArgs(args)
	}
	s.blocked = w
	s.pause |= pauseBlocked
	if timeout > 0 {
		l := s.l
		w.timer = time.AfterFunc(timeout, func() { l.post(func() { w.end(w.s.nullArray()) }) })
	}
	if w.moves() {
		keys = keys[:1]
	}
	for i, key := range keys {
		s.l.waitersOf(waitKey{db: s.db, name: string(args[key])}, w.class).add(w, w.takes[min(i, len(w.takes)-1)])
	}
	if fromNow {
		w.askLastIDs(args, keys)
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

// parseTimeout reads seconds; 0 is to wait for ever.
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

// isLastID says whether XREAD asks for what comes after now.
func isLastID(id []byte) bool { return string(id) == "$" }

// askLastIDs replaces each $ of XREAD by the ID of the stream's last entry, before the first
// take. Sent again as it came, it would never find anything (COMMANDS B10).
func (w *blocked) askLastIDs(args [][]byte, keys []int) {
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
		sent := w.send(w.entries[0].queue.slot, ask, func(reply []byte, _ bool) {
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

// end ends the waiting with a reply, because of the timeout or CLIENT UNBLOCK. A take that is
// under way is waited for (COMMANDS B5).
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
	s.l.complete(w.q, reply)
	s.unpause(pauseBlocked)
}

// leave takes the client out of the queues. What it was woken for may still be there.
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
