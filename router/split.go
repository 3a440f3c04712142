package router

import (
	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/internal/buffer"
	"codis/router/internal/merge"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// join collects the replies to a split command in pool buffers. It belongs to the client's request, and is reused.
type join struct {
	merge.Parts
	next *join // the free list
	// waiting counts the parts without a reply. held is the contribution to session.joining.
	waiting, held int
	// dropped is set when replies are discarded, because the client has disconnected or memory is exhausted.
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
	j.Kind = kind
	return j
}

// maxKeptOrder bounds what a join on the free list keeps of a huge MGET.
const maxKeptOrder = 4096

func (l *loop) dropReplies(j *join) {
	for _, reply := range j.Replies {
		l.pool.Put(reply)
	}
	clear(j.Replies)
	j.dropped = true
}

func (l *loop) freeJoin(j *join) {
	l.dropReplies(j)
	j.dropped, j.held = false, 0
	j.Replies = j.Replies[:0]
	j.Order = j.Order[:0]
	j.waiting = 0
	if cap(j.Order) > maxKeptOrder {
		j.Order = nil
	}
	j.next = l.freeJoins
	l.freeJoins = j
}

// bulkOverhead is the most that encoding adds to an argument.
const bulkOverhead = 16

// piece is one part of a split command while it is built: the backend that gets it, and
// how many keys it has. That with the keys whose values HotKeys keeps has no backend.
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
	hot, kept := l.hot.serves(s) && cmd.Join == command.JoinArray, -1
	if hot {
		defer l.hot.resetValues()
	}
	slots := l.slots[:0]
	for i := cmd.First; i < len(args); i += cmd.Step {
		slot := topology.SlotOf(args[i])
		srv, err := s.serverOf(cmd, slot, args[i])
		if err != nil {
			s.fail(cmd, err)
			return true
		}
		if hot && l.hot.readValue(s, args[i], slot, i-cmd.First) {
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
			reply := l.hot.takeValues()
			s.answer(cmd, reply)
			l.pool.Put(reply)
			return true
		}
		q := s.newRequest(cmd)
		l.hot.fillMisses(s, q)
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
	if r := l.table.Slots[slot]; r != nil {
		return l.servers[s.pickOnce(r, cmd)], nil
	}
	return nil, l.noOwner(slot)
}

// pickOnce is pick, but all keys of one group and one command go to one server:
// the first choice stands until the stamp changes.
func (s *session) pickOnce(r *routing.Route, cmd *command.Command) int {
	if s.readFrom == routing.ReadDefault && s.l.table.ReadFrom == routing.ReadMaster || s.readFrom == routing.ReadMaster {
		return r.Master
	}
	if r := s.l.picked[r.Group]; r.stamp == s.l.stamp {
		return r.server
	}
	server := s.pick(r, cmd)
	s.l.picked[r.Group] = picked{stamp: s.l.stamp, server: server}
	return server
}

// sendPieces writes the sub-commands straight into the backends' buffers.
func (s *session) sendPieces(cmd *command.Command, args [][]byte, pieces []piece, order, slots []uint16) {
	l := s.l
	q := s.newJoined(cmd, len(pieces))
	l.enterAll(q, slots)
	q.join.Order = append(q.join.Order, order...)
	l.hot.fillMisses(s, q)
	for i := range pieces {
		b := pieces[i].b
		if b == nil {
			q.join.Replies[i] = l.hot.takeValues()
			q.join.waiting--
			continue
		}
		part := l.newPart(q, i)
		b.fifo.push(part)
		s.followPart(part, b, cmd, args, func(k int) bool { return int(order[k]) == i })
		b.out = l.pool.Grow(b.out, 64+len(args[0])+pieces[i].size)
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
	if len(l.table.Mixed) > 0 && cmd.Name == "dbsize" {
		s.countClean(cmd)
		return true
	}
	masters := l.table.Owners
	if cmd.Family == command.FamilyScripting {
		masters = l.table.Masters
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
		q.join.Replies = append(q.join.Replies, nil)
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
			j.Replies[part] = l.pool.Hold(reply)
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
	if size := j.held + len(reply); j.dropped || size > buffer.MaxPooled && !l.makeRoom(size, size+j.held, whole.sess) {
		l.dropReplies(j)
		l.complete(whole, []byte(merge.DroppedText))
		return
	}
	j.Replies[part] = reply // the last reply needs no copy
	joined := j.AppendTo(l.pool.Get(j.Size()), whole.readonly)
	j.Replies[part] = nil
	l.dropReplies(j)
	if len(joined) > buffer.MaxPooled {
		l.pool.Retire(joined)
		l.complete(whole, joined)
		return
	}
	l.complete(whole, joined)
	l.pool.Put(joined)
}
