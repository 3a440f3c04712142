package router

import (
	"bytes"
	"slices"
	"strconv"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/resp"
)

// join collects the replies to a command that was split over several backends. It belongs
// to the request that the client waits for. Joins are reused.
type join struct {
	next *join // the free list
	kind command.Join
	// replies[i] is the reply to part i, in a buffer of the pool. Each part is a request
	// of its own at one backend. waiting counts the parts without a reply.
	replies [][]byte
	waiting int
	// held is its contribution to session.joining.
	held int
	// order[k] is the part that has the k-th key, whose slot is request.slots[k]. It is
	// empty when every part is the same whole command.
	order []uint16
	// cursor[i] is how far replies[i] has been read while joining.
	cursor []int
	// dropped is set when the replies are not kept, because the client is gone or the memory budget is exhausted.
	dropped bool
}

func (l *loop) newJoin(kind command.Join) *join {
	j := l.freeJoins
	if j == nil {
		j = new(join)
	} else {
		l.freeJoins = j.next
		j.next = nil
	}
	j.kind = kind
	return j
}

// maxKeptOrder bounds what a join on the free list keeps of a huge MGET.
const maxKeptOrder = 4096

func (l *loop) dropReplies(j *join) {
	for _, reply := range j.replies {
		l.pool.put(reply)
	}
	clear(j.replies)
	j.dropped = true
}

func (l *loop) freeJoin(j *join) {
	l.dropReplies(j)
	j.dropped, j.held = false, 0
	j.replies = j.replies[:0]
	j.cursor = j.cursor[:0]
	j.order = j.order[:0]
	j.waiting = 0
	if cap(j.order) > maxKeptOrder {
		j.order = nil
	}
	j.next = l.freeJoins
	l.freeJoins = j
}

// bulkOverhead is the most that encoding adds to an argument.
const bulkOverhead = 16

// piece is one part of a split command while it is built: the backend that gets it, and
// how many keys it has. That with the keys whose values hotKeys keeps has no backend.
type piece struct {
	b    *backend
	keys int
	size int // an upper bound for its encoded arguments
}

// split divides a command with keys in several slots over their groups' servers: one
// sub-command per backend. The replies are joined in the order of the keys. A command
// whose keys all live on one server goes there as it is.
func (s *session) split(cmd *command.Command, args [][]byte, frame []byte) (taken bool) {
	l := s.l
	l.stamp++
	pieces, order := l.pieces[:0], l.order[:0]
	defer func() { l.pieces, l.order = pieces[:0], order[:0] }()

	if (len(args)-1)%cmd.Step != 0 { // MSET with a key that has no value
		s.answer(cmd, cmd.AppendArityError(nil))
		return true
	}
	if len(l.holds) > 0 {
		for i := cmd.First; i < len(args); i += cmd.Step {
			if free, answered := s.free(cmd, topology.SlotOf(args[i])); !free {
				return answered
			}
		}
	}
	hot, kept := l.hot != nil && cmd.Join == command.JoinArray && s.usesHot(), -1
	if hot {
		defer l.dropParts()
	}
	slots := l.slots[:0]
	for i := cmd.First; i < len(args); i += cmd.Step {
		slot := topology.SlotOf(args[i])
		srv, err := s.serverOf(cmd, slot, args[i])
		if err != nil {
			s.fail(cmd, err)
			return true
		}
		if hot && s.readHotPart(args[i], slot, i-cmd.First) {
			if kept < 0 {
				kept = len(pieces)
				pieces = append(pieces, piece{})
			}
			slots, order = append(slots, uint16(slot)), append(order, uint16(kept))
			l.slots = slots[:0]
			continue
		}
		if s.awaits(srv) {
			return false
		}
		slots = append(slots, uint16(slot))
		l.slots = slots[:0]
		if srv.stamp != l.stamp {
			b, err := s.connection(srv, cmd)
			if err != nil {
				s.unserved(cmd, srv, err)
				return true
			}
			srv.stamp, srv.part = l.stamp, len(pieces)
			pieces = append(pieces, piece{b: b})
		}
		pieces[srv.part].keys++
		for _, arg := range args[i : i+cmd.Step] {
			pieces[srv.part].size += len(arg) + bulkOverhead
		}
		order = append(order, uint16(srv.part))
	}
	if len(pieces) == 1 {
		if kept == 0 {
			reply := l.takeParts()
			s.answer(cmd, reply)
			l.pool.put(reply)
			return true
		}
		q := s.newRequest(cmd)
		s.keepParts(q)
		l.enterAll(q, slots)
		pieces[0].b.send(q, frame)
		s.followPart(q, pieces[0].b, cmd, args, func(int) bool { return true })
		return true
	}
	s.sendPieces(cmd, args, pieces, order, slots)
	return true
}

// serverOf returns the server for one key of a split command whose slots are free.
func (s *session) serverOf(cmd *command.Command, slot int, key []byte) (*server, error) {
	l := s.l
	if fence.IsReserved(key) {
		return nil, errReserved
	}
	if r := l.table.slots[slot]; r != nil {
		return l.servers[s.pickOnce(r, cmd)], nil
	}
	return nil, l.noOwner(slot)
}

// pickOnce is pick, but all keys of one group and one command go to one server:
// the first choice stands until the stamp changes.
func (s *session) pickOnce(r *route, cmd *command.Command) int {
	if s.readFrom == readDefault && s.l.table.readFrom == readMaster || s.readFrom == readMaster {
		return r.master
	}
	if r := s.l.picked[r.group]; r.stamp == s.l.stamp {
		return r.server
	}
	server := s.pick(r, cmd)
	s.l.picked[r.group] = picked{stamp: s.l.stamp, server: server}
	return server
}

// sendPieces writes the sub-commands straight into the backends' buffers.
func (s *session) sendPieces(cmd *command.Command, args [][]byte, pieces []piece, order, slots []uint16) {
	l := s.l
	q := s.newJoined(cmd, len(pieces))
	l.enterAll(q, slots)
	q.join.order = append(q.join.order, order...)
	s.keepParts(q)
	for i := range pieces {
		b := pieces[i].b
		if b == nil {
			q.join.replies[i] = l.takeParts()
			q.join.waiting--
			continue
		}
		part := l.newPart(q, i)
		b.fifo.push(part)
		s.followPart(part, b, cmd, args, func(k int) bool { return int(order[k]) == i })
		b.out = l.pool.grow(b.out, 64+len(args[0])+pieces[i].size)
		b.out = resp.AppendArray(b.out, 1+pieces[i].keys*cmd.Step)
		b.out = resp.AppendBulk(b.out, args[0])
		b.markDirty()
	}
	for k, part := range order {
		b := pieces[part].b
		if b == nil {
			continue
		}
		first := cmd.First + k*cmd.Step
		for _, arg := range args[first : first+cmd.Step] {
			b.out = resp.AppendBulk(b.out, arg)
		}
	}
}

// broadcast sends a command to every master that owns slots, and scripts and
// functions to every master, because slots may come to it later.
func (s *session) broadcast(cmd *command.Command, args [][]byte, frame []byte) (taken bool) {
	if !s.permitted(cmd) {
		return true
	}
	l := s.l
	if free, answered := s.onPromotion(cmd); !free {
		return answered
	}
	if cmd.Flags.Has(command.FlagFlush) { // it concerns the slots on hold, too
		for slot := range l.holds {
			_, answered := s.free(cmd, slot)
			return answered
		}
	}
	if len(l.table.mixed) > 0 && cmd.Name == "dbsize" {
		s.countClean(cmd)
		return true
	}
	masters := l.table.owners
	if cmd.Family == command.FamilyScripting {
		masters = l.table.masters
	}
	if len(masters) == 0 {
		s.fail(cmd, l.noOwner(0))
		return true
	}
	pieces := l.pieces[:0]
	defer func() { l.pieces = pieces[:0] }()
	for _, index := range masters {
		srv := l.servers[index]
		if s.awaits(srv) {
			return false
		}
		b, err := s.connection(srv, cmd)
		if err != nil { // before anything is sent: all masters or none
			s.unserved(cmd, srv, err)
			return true
		}
		pieces = append(pieces, piece{b: b})
	}
	if !s.shareScript(cmd, args, frame) {
		return false
	}
	parts := len(pieces)
	if cmd.Join == command.JoinCount {
		parts *= 2
	}
	q := s.newJoined(cmd, parts)
	if cmd.Flags.Has(command.FlagFlush) {
		l.enter(q, everySlot)
	}
	for i := range pieces {
		pieces[i].b.send(l.newPart(q, i), frame)
		if cmd.Join == command.JoinCount {
			pieces[i].b.send(l.newPart(q, len(pieces)+i), ownKeysFrame)
		}
	}
	return true
}

// ownKeysFrame counts the keys that stay at a master and are not of clients.
var ownKeysFrame = resp.AppendCommandStrings(nil, fence.CountPermanent()...)

// newJoined queues the request that stands for all parts.
func (s *session) newJoined(cmd *command.Command, parts int) *request {
	q := s.newRequest(cmd)
	q.state = requestJoining
	q.join = s.l.newJoin(cmd.Join)
	q.join.waiting = parts
	for range parts {
		q.join.replies = append(q.join.replies, nil)
		q.join.cursor = append(q.join.cursor, 0)
	}
	return q
}

func (l *loop) newPart(parent *request, index int) *request {
	q := l.newRequest(nil, 0)
	q.parent, q.part, q.waited, q.traced = parent, index, parent.waited, parent.traced
	q.then = (*loop).completePart
	return q
}

// completePart keeps the reply of a part and completes the whole with the last one.
func (l *loop) completePart(q *request, reply []byte) {
	whole, part := q.parent, q.part
	whole.lost = whole.lost || q.lost
	l.freeRequest(q)
	j := whole.join
	if j.waiting--; j.waiting > 0 {
		if !j.dropped {
			j.replies[part] = l.pool.hold(reply)
		}
		if whole.sess != nil {
			j.held += len(reply)
			whole.sess.joining += len(reply)
		}
		return
	}
	if whole.sess != nil {
		whole.sess.joining -= j.held
	}
	if size := j.held + len(reply); j.dropped || size > maxPooled && !l.makeRoom(size, size+j.held, whole.sess) {
		l.dropReplies(j)
		l.complete(whole, []byte(droppedText))
		return
	}
	j.replies[part] = reply // the last reply needs no copy
	joined := j.appendTo(l.pool.get(joinSize(j)), whole.readonly)
	j.replies[part] = nil
	l.dropReplies(j)
	if len(joined) > maxPooled {
		l.pool.retire(joined)
		l.complete(whole, joined)
		return
	}
	l.complete(whole, joined)
	l.pool.put(joined)
}

func joinSize(j *join) int {
	size := 32 + len(partlyText)
	for _, reply := range j.replies {
		size += len(reply)
	}
	return size
}

// appendTo writes the joined reply: the first error of any part, else what the
// kind of the join makes of them. It needs no more room than joinSize says.
func (j *join) appendTo(dst []byte, readonly bool) []byte {
	for _, reply := range j.replies {
		if !resp.IsError(reply) {
			continue
		}
		dst = append(dst, reply...)
		if !readonly && !mayBeDone(reply) && slices.ContainsFunc(j.replies, mayBeDone) {
			dst = append(dst[:len(dst)-len("\r\n")], partlyText...)
		}
		return dst
	}
	switch j.kind {
	case command.JoinArray:
		return j.appendArray(dst)
	case command.JoinSum:
		return j.appendSum(dst, len(j.replies))
	case command.JoinCount:
		return j.appendSum(dst, len(j.replies)/2)
	case command.JoinMin:
		return j.appendMin(dst)
	case command.JoinSame:
		return j.appendSame(dst)
	default: // every part said OK
		return append(dst, j.replies[0]...)
	}
}

// partlyText is appended to the error of a part that was not done, when another part may
// have been done. Else the client would think that nothing was done.
const partlyText = "; other keys of the command may have been written, outcome unknown\r\n"

// mayBeDone says whether the part that got this reply may have been carried out.
func mayBeDone(reply []byte) bool {
	return !resp.IsError(reply) || bytes.Contains(reply, []byte("outcome unknown")) || string(reply) == droppedText
}

// appendArray puts the elements of the parts' arrays into the order of the keys.
func (j *join) appendArray(dst []byte) []byte {
	for i, reply := range j.replies {
		_, header, ok := resp.ArrayLen(reply)
		if !ok {
			return appendBadPart(dst)
		}
		j.cursor[i] = header
	}
	start := len(dst)
	dst = resp.AppendArray(dst, len(j.order))
	for _, part := range j.order {
		rest := j.replies[part][j.cursor[part]:]
		size := bulkSize(rest)
		if size == 0 {
			return appendBadPart(dst[:start])
		}
		dst = append(dst, rest[:size]...)
		j.cursor[part] += size
	}
	for i, reply := range j.replies {
		if j.cursor[i] != len(reply) {
			return appendBadPart(dst[:start])
		}
	}
	return dst
}

// bulkSize returns how many bytes the bulk string at the start of buf takes, 0
// when there is something else.
func bulkSize(buf []byte) int {
	if len(buf) >= 3 && buf[0] == '_' { // the null of RESP3
		return 3
	}
	if len(buf) < 4 || buf[0] != '$' {
		return 0
	}
	if buf[1] == '-' { // $-1
		return 5
	}
	n, i := 0, 1
	for ; i < len(buf) && buf[i] >= '0' && buf[i] <= '9'; i++ {
		n = n*10 + int(buf[i]-'0')
	}
	if size := i + 2 + n + 2; size <= len(buf) {
		return size
	}
	return 0
}

// appendSum adds up the first replies, as many as added says, and takes off the others.
func (j *join) appendSum(dst []byte, added int) []byte {
	var sum int64
	for i, reply := range j.replies {
		n, ok := resp.Int(reply)
		if !ok {
			return appendBadPart(dst)
		}
		if i >= added {
			n = -n
		}
		sum += n
	}
	return resp.AppendInt(dst, sum)
}

// appendMin is the element-wise minimum of arrays of integers: SCRIPT EXISTS says
// 1 only for a script that every group has.
func (j *join) appendMin(dst []byte) []byte {
	var least []int64
	for i, reply := range j.replies {
		parsed, _, err := resp.ParseReply(reply)
		if err != nil || parsed.Kind != resp.KindArray || i > 0 && len(parsed.Array) != len(least) {
			return appendBadPart(dst)
		}
		for k, element := range parsed.Array {
			if i == 0 {
				least = append(least, element.Int)
			}
			least[k] = min(least[k], element.Int)
		}
	}
	dst = resp.AppendArray(dst, len(least))
	for _, n := range least {
		dst = resp.AppendInt(dst, n)
	}
	return dst
}

func (j *join) appendSame(dst []byte) []byte {
	for i, reply := range j.replies {
		if string(reply) != string(j.replies[0]) {
			return resp.AppendError(dst, "ERR groups returned different replies (replies 1 and "+
				strconv.Itoa(i+1)+" differ): retry the command, and compare the server versions in CODIS.GROUPS")
		}
	}
	return append(dst, j.replies[0]...)
}

func appendBadPart(dst []byte) []byte {
	return resp.AppendError(dst, "ERR a server returned an unexpected reply to its part of the command")
}
