package router

import (
	"bytes"
	"time"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/command"
	"codis/router/internal/buffer"
	"codis/router/internal/masterinfo"
	"codis/router/internal/merge"
	"codis/router/internal/routing"
	"codis/router/internal/scripts"
	"codis/router/resp"
)

// splitter sends a loop's multi-key and broadcast commands to several servers, and joins the replies.
type splitter struct {
	l         *loop
	freeJoins *join

	// Scratch space for the command being split. stamp is unique to that command.
	stamp        uint64
	pieces       []piece
	order, slots []uint16
	picked       map[int]picked // by group
}

// picked is the server chosen in a group for the command identified by stamp.
type picked struct {
	stamp  uint64
	server int
}

// trim frees scratch space that a huge command has enlarged.
func (sp *splitter) trim() {
	clear(sp.picked)
	if max(cap(sp.order), cap(sp.slots)) > maxKeptOrder {
		sp.order, sp.slots = nil, nil
	}
}

// join collects the replies to a split command in pool buffers. It belongs to the client's request, and is reused.
type join struct {
	merge.Parts
	next *join // the free list
	// waiting counts the parts without a reply. held is the contribution to session.joining.
	waiting, held int
	// dropped is set when replies are discarded, because the client has disconnected or memory is exhausted.
	dropped bool
}

func (sp *splitter) newJoin(kind command.Join) *join {
	j := sp.freeJoins
	if j == nil {
		j = new(join)
	} else {
		sp.freeJoins = j.next
		j.next = nil
	}
	j.Kind = kind
	return j
}

// maxKeptOrder is the largest capacity of Order that a join keeps when it is returned to the free list.
const maxKeptOrder = 4096

func (sp *splitter) dropReplies(j *join) {
	for _, reply := range j.Replies {
		sp.l.pool.Put(reply)
	}
	clear(j.Replies)
	j.dropped = true
}

func (sp *splitter) freeJoin(j *join) {
	sp.dropReplies(j)
	j.dropped, j.held = false, 0
	j.Replies = j.Replies[:0]
	j.Order = j.Order[:0]
	j.waiting = 0
	if cap(j.Order) > maxKeptOrder {
		j.Order = nil
	}
	j.next = sp.freeJoins
	sp.freeJoins = j
}

// bulkOverhead is the most that encoding adds to an argument.
const bulkOverhead = 16

// piece is one part of a split command while it is built. The piece for hot-key cache hits has no backend.
type piece struct {
	b    *backend
	keys int
	size int // an upper bound for its encoded arguments
	// onReplica is the piece's request if it goes to a replica.
	onReplica *request
}

// split sends one subcommand per server for a multi-key command, and joins the replies in key order. If one server has all keys,
// the command is sent unchanged.
func (sp *splitter) split(s *session, cmd *command.Command, args [][]byte, frame []byte) (taken bool) {
	l := sp.l
	sp.stamp++
	pieces, order := sp.pieces[:0], sp.order[:0]
	defer func() { sp.pieces, sp.order = pieces[:0], order[:0] }()

	if (len(args)-1)%cmd.Step != 0 { // MSET with a key that has no value
		s.respond(cmd, cmd.AppendArityError(nil))
		return true
	}
	if len(l.pauses.holds) > 0 {
		for i := cmd.First; i < len(args); i += cmd.Step {
			if free, replied := s.awaitSlot(cmd, l.table.Placement.Slot(s.db, args[i])); !free {
				return replied
			}
		}
	}
	hot, kept := l.hot.serves(s) && cmd.Join == command.JoinArray, -1
	if hot {
		defer l.hot.resetValues()
	}
	slots := sp.slots[:0]
	for i := cmd.First; i < len(args); i += cmd.Step {
		slot := l.table.Placement.Slot(s.db, args[i])
		srv, err := sp.serverOf(s, cmd, slot, args[i])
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
			sp.slots = slots[:0]
			continue
		}
		if hot && l.hot.missed(i-cmd.First) { // the cache would keep a replica's outdated value
			srv = l.servers[l.table.Slots[slot].Master]
		}
		if s.awaitsMaster(srv) {
			return false
		}
		slots = append(slots, uint16(slot))
		sp.slots = slots[:0]
		if srv.stamp != sp.stamp {
			b, err := s.connection(srv, cmd)
			if err != nil {
				s.failAt(cmd, srv, err)
				return true
			}
			srv.stamp, srv.part = sp.stamp, len(pieces)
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
			s.respond(cmd, reply)
			l.pool.Put(reply)
			return true
		}
		q := s.newRequest(cmd)
		l.hot.fillMisses(s, q)
		l.enterAll(q, slots)
		q.values *= uint32(pieces[0].keys)
		pieces[0].b.sendCommand(q, cmd, frame)
		if pieces[0].b.srv.role == routing.RoleReplica {
			s.allowFallback(q, fallbackResend, l.pool.Append(nil, frame))
			for i := cmd.First; i < len(args); i += cmd.Step {
				s.noteReplicaRead(args[i])
			}
		}
		l.tracker.trackPart(s, q, pieces[0].b, cmd, args, func(int) bool { return true })
		return true
	}
	if l.table.Placement.HasExact() && sp.awaitsReunion(s, cmd, args) {
		return false
	}
	sp.sendPieces(s, cmd, args, pieces, order, slots)
	return true
}

// awaitsReunion pauses the session and returns true if a rule for exact keys has separated keys that share a hash tag or an object. The
// application can expect such a command to be atomic.
func (sp *splitter) awaitsReunion(s *session, cmd *command.Command, args [][]byte) bool {
	p := sp.l.table.Placement
	if last := args[len(args)-cmd.Step]; !bytes.Equal(p.Tag(s.db, args[cmd.First]), p.Tag(s.db, last)) {
		return false
	}
	use := affinity.Use{Kind: topology.AffinityCommand}
	for i := cmd.First; i < len(args); i += cmd.Step {
		use.Keys = append(use.Keys, affinity.Key{DB: s.db, Name: args[i]})
	}
	return use.HasOneTag(p) && use.Slot(p) == everySlot && sp.l.r.automatic() && sp.l.colocator.resolve(s, cmd, &crossSlot{error: errCrossSlot, use: use}) == nil
}

// serverOf returns the server for one key of a split command whose slots are not paused.
func (sp *splitter) serverOf(s *session, cmd *command.Command, slot int, key []byte) (*server, error) {
	if fence.IsReserved(key) {
		return nil, errReserved
	}
	if r := sp.l.table.Slots[slot]; r != nil {
		return sp.l.servers[sp.pickOnce(s, r, cmd)], nil
	}
	return nil, sp.l.noOwner(slot)
}

// pickOnce is like pick, but returns the same server for all keys of a command in one group.
func (sp *splitter) pickOnce(s *session, r *routing.Route, cmd *command.Command) int {
	if s.readFrom == routing.ReadDefault && sp.l.table.ReadFrom == routing.ReadMaster || s.readFrom == routing.ReadMaster {
		return r.Master
	}
	if r := sp.picked[r.Group]; r.stamp == sp.stamp {
		return r.server
	}
	server := s.pick(r, cmd)
	sp.picked[r.Group] = picked{stamp: sp.stamp, server: server}
	return server
}

// sendPieces writes the sub-commands straight into the backends' buffers.
func (sp *splitter) sendPieces(s *session, cmd *command.Command, args [][]byte, pieces []piece, order, slots []uint16) {
	l := sp.l
	q := sp.newJoined(s, cmd, len(pieces))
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
		part := sp.newPart(q, i)
		l.tracker.trackPart(s, part, b, cmd, args, func(k int) bool { return int(order[k]) == i })
		part.values = q.values * uint32(pieces[i].keys)
		b.beginCommand(part, args[0], pieces[i].keys*cmd.Step, pieces[i].size)
		if b.srv.role == routing.RoleReplica {
			head := resp.AppendArray(l.pool.Get(64+len(args[0])+pieces[i].size), 1+pieces[i].keys*cmd.Step)
			s.allowFallback(part, fallbackResend, resp.AppendBulk(head, args[0]))
			pieces[i].onReplica = part
		}
	}
	for k, part := range order {
		b := pieces[part].b
		if b == nil {
			continue
		}
		first := cmd.First + k*cmd.Step
		for _, arg := range args[first : first+cmd.Step] {
			b.appendArg(arg)
			if q := pieces[part].onReplica; q != nil {
				q.reply = resp.AppendBulk(q.reply, arg)
				s.noteReplicaRead(arg)
			}
		}
	}
}

// newJoined queues the request that stands for all parts.
func (sp *splitter) newJoined(s *session, cmd *command.Command, parts int) *request {
	q := s.newRequest(cmd)
	q.state = requestJoining
	q.join = sp.newJoin(cmd.Join)
	q.join.waiting = parts
	for range parts {
		q.join.Replies = append(q.join.Replies, nil)
	}
	return q
}

func (sp *splitter) newPart(parent *request, index int) *request {
	q := sp.l.newRequest(nil, 0)
	q.parent, q.part, q.waited, q.traced = parent, uint16(index), parent.waited, parent.traced
	q.then = (*loop).completePart
	return q
}

// completePart stores a part's reply, and completes the parent request after the last part.
func (l *loop) completePart(q *request, reply []byte) {
	whole, part := q.parent, int(q.part)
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
	if size := j.held + len(reply); j.dropped || size > buffer.MaxPooled && !l.memory.makeRoom(size, size+j.held, whole.sess) {
		l.splitter.dropReplies(j)
		l.complete(whole, []byte(merge.DroppedText))
		return
	}
	j.Replies[part] = reply // the last reply needs no copy
	joined := j.AppendTo(l.pool.Get(j.Size()), whole.readonly)
	j.Replies[part] = nil
	l.splitter.dropReplies(j)
	if len(joined) > buffer.MaxPooled {
		l.pool.Retire(joined)
		l.complete(whole, joined)
		return
	}
	l.complete(whole, joined)
	l.pool.Put(joined)
}

// broadcast sends a command to every master that owns slots. Scripting commands also go to masters without slots, which may receive
// some later.
func (sp *splitter) broadcast(s *session, cmd *command.Command, args [][]byte, frame []byte) (taken bool) {
	l := sp.l
	if !s.permitted(cmd) {
		return true
	}
	if free, replied := s.awaitPromotion(cmd, allGroups); !free {
		return replied
	}
	if cmd.Flags.Has(command.FlagFlush) { // a flush also affects paused slots
		for slot := range l.pauses.holds {
			_, replied := s.awaitSlot(cmd, slot)
			return replied
		}
	}
	if len(l.table.Mixed) > 0 && cmd.Name == "dbsize" {
		s.readKeyspace(cmd, args) // servers may also store keys of slots that they do not own
		return true
	}
	masters := l.table.Owners
	if cmd.Family == command.FamilyScripting {
		masters = l.table.Masters
	} else if cmd.Name != "flushall" {
		masters = l.table.ForDatabase(s.db).Owners
	}
	if len(masters) == 0 {
		s.fail(cmd, l.noOwner(0))
		return true
	}
	pieces := sp.pieces[:0]
	defer func() { sp.pieces = pieces[:0] }()
	for _, index := range masters {
		srv := l.servers[index]
		if s.awaitsMaster(srv) {
			return false
		}
		b, err := s.connection(srv, cmd)
		if err != nil { // fail before sending, so that either all masters get the command or none
			s.failAt(cmd, srv, err)
			return true
		}
		pieces = append(pieces, piece{b: b})
	}
	if !l.scripts.share(s, cmd, args, frame) {
		return false
	}
	changes := changesFunctions(cmd, args)
	if changes {
		if ready, taken := l.scriptGuard.announceChange(s, cmd); !ready {
			return taken
		}
	}
	parts := len(pieces)
	if cmd.Join == command.JoinCount {
		parts *= 2
	}
	q := sp.newJoined(s, cmd, parts)
	if changes {
		l.scriptGuard.announceEnd(s, q)
	}
	if cmd.Flags.Has(command.FlagFlush) {
		l.enter(q, everySlot)
		f := newFlush(s, cmd, s.db)
		for i := range pieces {
			f.mark(pieces[i].b)
		}
		l.r.flushes.add(f)
	}
	for i := range pieces {
		pieces[i].b.send(sp.newPart(q, i), frame)
		if cmd.Join == command.JoinCount {
			pieces[i].b.send(sp.newPart(q, len(pieces)+i), ownKeysFrame)
		}
		if cmd.Flags.Has(command.FlagFlush) {
			pieces[i].b.relabel()
		}
	}
	return true
}

// ownKeysFrame is the encoded command that counts a master's permanent reserved keys.
var ownKeysFrame = resp.AppendCommandStrings(nil, fence.CountPermanent()...)

// toleratesOutage reports whether a broadcast may succeed while some masters are down. That holds for SCRIPT LOAD and SCRIPT
// EXISTS, because the node caches scripts and loads them on demand (COMMANDS N4).
func toleratesOutage(cmd *command.Command, args [][]byte) bool {
	return cmd.Name == "script|exists" || cmd.Name == "script|load" && len(args[2]) <= scripts.MaxBytes
}

// broadcastAvailable sends a command to every reachable master, and joins the replies that arrive in time.
func (sp *splitter) broadcastAvailable(s *session, cmd *command.Command, args [][]byte, frame []byte) (taken bool) {
	l := sp.l
	var conns []*backend
	for _, index := range l.table.Masters {
		if srv := l.servers[index]; srv.lostSince == 0 {
			if b, err := s.connection(srv, cmd); err == nil {
				conns = append(conns, b)
			}
		}
	}
	if len(conns) == 0 { // wait or fail like any other command
		return sp.broadcast(s, cmd, args, frame)
	}
	l.scripts.share(s, cmd, args, frame)
	p := &partialJoin{q: s.newRequest(cmd), join: join{Parts: merge.Parts{Kind: cmd.Join}, waiting: len(conns)}}
	p.q.state = requestJoining
	p.timer = time.AfterFunc(masterinfo.Timeout, func() {
		l.post(func() {
			p.overdue = true
			p.settle(l)
		})
	})
	for _, b := range conns {
		part := l.newRequest(nil, 0)
		part.readonly, part.then = true, p.collect
		l.scripts.loadQueried(b, cmd, args)
		b.send(part, frame)
	}
	return true
}

// partialJoin collects the replies of broadcastAvailable.
type partialJoin struct {
	join
	q       *request // nil after completion
	timer   *time.Timer
	overdue bool
	// failure is the reply to use if all masters are unavailable.
	failure []byte
}

func (p *partialJoin) collect(l *loop, part *request, reply []byte) {
	if part.lost || isTransient(reply) {
		p.failure = bytes.Clone(reply)
	} else {
		p.Replies = append(p.Replies, bytes.Clone(reply))
	}
	l.freeRequest(part)
	p.waiting--
	p.settle(l)
}

// settle replies to the client once all masters have replied, or one has and the rest are overdue.
func (p *partialJoin) settle(l *loop) {
	q, reply := p.q, p.failure
	if q == nil || p.waiting > 0 && (!p.overdue || len(p.Replies) == 0) {
		return
	}
	if len(p.Replies) > 0 {
		reply = p.AppendTo(nil, true)
	}
	p.q = nil
	p.timer.Stop()
	l.complete(q, reply)
}
