package router

import (
	"context"
	"math/bits"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/resp"
)

// SCAN returns every key that is there from the first call to the last, while slots move and
// masters change (COMMANDS S1 to S7). It goes over the groups in rounds, and returns of each the
// keys of the slots that the group owns. When slots have changed their owner meanwhile, another
// round looks at these alone: they may have come to a group that had been read already. Any node
// takes any node's cursor, since all of its state is in it, below 2^53:
//
//	| 6 bits: how far back | 14 bits: stamp | 19 bits: position | 14 bits: group |
//
// The stamp (topology.Stamps) is that of the table when the round began. The round looks at the
// slots whose stamps are newer than that less "how far back"; allSlots stands for every slot.
const (
	groupBits  = 14
	scanBits   = 19
	stampBits  = 14
	backBits   = 6
	allSlots   = 1<<backBits - 1
	laterCount = 1000 // the least COUNT of a round that looks at some slots only
)

// walk is the state of a SCAN between two calls.
type walk struct {
	group    int
	position uint64
	stamp    uint64 // whole, not only its low bits
	back     uint64
}

// parseWalk reads a cursor. ahead says that it comes from a node with a newer table.
func parseWalk(cursor uint64, t *table) (w walk, ahead bool) {
	if cursor == 0 {
		return walk{stamp: t.stamps.Now, back: allSlots}, false
	}
	w.group = int(cursor & (1<<groupBits - 1))
	w.position = cursor >> groupBits & (1<<scanBits - 1)
	w.back = cursor >> (groupBits + scanBits + stampBits) & (1<<backBits - 1)
	low := cursor >> (groupBits + scanBits)
	behind := (t.stamps.Now - low) & (1<<stampBits - 1)
	if behind >= 1<<(stampBits-1) || behind > t.stamps.Now {
		return w, true
	}
	w.stamp = t.stamps.Now - behind
	return w, false
}

func (w walk) cursor() uint64 {
	return uint64(w.group) | w.position<<groupBits | w.stamp&(1<<stampBits-1)<<(groupBits+scanBits) |
		w.back<<(groupBits+scanBits+stampBits)
}

// wants says whether the round looks at a slot.
func (w walk) wants(t *table, slot int) bool {
	return w.back == allSlots || t.stamps.Slots[slot]+w.back > w.stamp
}

// again begins another round, for the slots of this one and all that have moved since.
func (w walk) again(t *table) walk {
	since := t.stamps.Now - w.stamp
	return walk{stamp: t.stamps.Now, back: min(w.back+since, allSlots)}
}

// settle moves on to the group that is to be read next. It returns false at the end.
func (w walk) settle(t *table) (next walk, more bool) {
	if w.position > 0 && t.stamps.Groups[w.group] > w.stamp { // its keys are in another order now
		w = w.again(t)
	}
	for {
		if i := slices.IndexFunc(t.owners, func(i int) bool { return t.targets[i].group >= max(w.group, 1) }); i >= 0 {
			if group := t.targets[t.owners[i]].group; group != w.group {
				w.group, w.position = group, 0
			}
			return w, true
		}
		if w.stamp == t.stamps.Now {
			return w, false
		}
		// Only what has moved since this round began is left.
		w = walk{stamp: t.stamps.Now, back: min(t.stamps.Now-w.stamp, allSlots)}
	}
}

// isAhead says whether a server's cursor, cut to scanBits, is behind the place where the call
// began. Servers count from the highest bit down.
func isAhead(cursor, from uint64) bool {
	reversed := func(c uint64) uint64 { return bits.Reverse64(c & (1<<scanBits - 1)) }
	return reversed(cursor) > reversed(from)
}

// scanAll answers SCAN.
func (s *session) scanAll(cmd *command.Command, args [][]byte) (taken bool) {
	l, t := s.l, s.l.table
	cursor, err := strconv.ParseUint(string(args[1]), 10, 64)
	if err != nil {
		s.answer(cmd, []byte("-ERR invalid cursor\r\n"))
		return true
	}
	if len(t.owners) == 0 {
		s.fail(cmd, l.noOwner(0))
		return true
	}
	w, ahead := parseWalk(cursor, t)
	for _, h := range l.holds {
		if ahead || h.split {
			return s.waitHeld(cmd, h.seen, "slots are migrating")
		}
	}
	if ahead {
		return s.waitHeld(cmd, s.waitingSince(), "this node's slot table is older than the cursor")
	}
	if free, answered := s.onPromotion(cmd); !free {
		return answered
	}
	w, more := w.settle(t)
	if !more {
		s.answer(cmd, []byte("*2\r\n$1\r\n0\r\n*0\r\n"))
		return true
	}
	p := &page{s: s, cmd: cmd, lane: s.lane(), walk: w, from: w.position, count: 10}
	p.options = cloneArgs(args[2:])
	for i := 0; i+1 < len(p.options); i += 2 {
		if command.OptionIs(p.options[i], "count") {
			if n, err := strconv.Atoi(string(p.options[i+1])); err == nil && n > 0 {
				p.count, p.countAt = n, i+1
			}
		}
	}
	if w.back != allSlots {
		p.count = max(p.count, laterCount)
	}
	p.ask(w.position)
	return true
}

// page is one call of SCAN while the server is asked.
type page struct {
	s       *session
	cmd     *command.Command
	lane    lane // of the session when it asked; it may have selected another database since
	walk    walk
	from    uint64
	options [][]byte
	count   int
	countAt int    // in options; 0 for none
	found   []byte // encoded keys
	keys    int    // their number
	q       *request
}

// ask sends a SCAN to the group's master. It may take two, until the cursor is ahead of the
// place that the client's cursor can name.
func (p *page) ask(cursor uint64) {
	s, l := p.s, p.s.l
	options := p.options
	count := []byte(strconv.Itoa(p.count))
	if p.countAt > 0 {
		options = slices.Clone(options)
		options[p.countAt] = count
	} else {
		options = append(options[:len(options):len(options)], []byte("COUNT"), count)
	}
	master := slices.IndexFunc(l.table.targets, func(at target) bool { return at.group == p.walk.group })
	for _, i := range l.table.owners {
		if l.table.targets[i].group == p.walk.group {
			master = i
		}
	}
	frame := resp.AppendCommand(nil, append([][]byte{[]byte("SCAN"), []byte(strconv.FormatUint(cursor, 10))}, options...)...)
	srv := l.servers[master]
	if p.q == nil {
		if p.q = s.forward(p.cmd, srv, noSlot, frame); p.q != nil {
			p.q.then = p.answered
		}
		return
	}
	b, err := srv.readyFor(p.lane, len(frame))
	if err != nil {
		l.complete(p.q, srv.appendError(nil, err))
		return
	}
	q := l.newRequest(nil, uint8(p.cmd.Family))
	q.readonly = true
	q.then = func(l *loop, q *request, reply []byte) {
		l.freeRequest(q)
		p.answered(l, p.q, reply)
	}
	b.send(q, frame)
}

func (p *page) answered(l *loop, q *request, reply []byte) {
	fields, header, ok := resp.ArrayLen(reply)
	if !ok || fields != 2 {
		l.complete(q, reply)
		return
	}
	position, rest := cutBulk(reply[header:])
	next, err := strconv.ParseUint(string(position), 10, 64)
	keys, header, ok := resp.ArrayLen(rest)
	if err != nil || !ok {
		l.complete(q, appendBadPart(nil))
		return
	}
	t := l.table
	rest = rest[header:]
	if size := 2 * (len(p.found) + len(rest)); size > maxPooled && !l.makeRoom(size, size, q.sess) {
		l.complete(q, []byte(droppedText))
		return
	}
	p.found = slices.Grow(p.found, len(rest))
	for range keys {
		var key []byte
		key, rest = cutBulk(rest)
		slot := topology.SlotOf(key)
		if !fence.IsReserved(key) && t.ownerOf(slot) == p.walk.group && p.walk.wants(t, slot) {
			p.found = resp.AppendBulk(p.found, key)
			p.keys++
		}
	}
	if next != 0 && !isAhead(next, p.from) {
		p.count = max(p.count, laterCount)
		p.ask(next)
		return
	}
	w := p.walk
	if w.position = next & (1<<scanBits - 1); next == 0 {
		w.group++
	}
	cursor := uint64(0)
	if w, more := w.settle(t); more {
		cursor = w.cursor()
	}
	out := resp.AppendBulkString(resp.AppendArray(nil, 2), strconv.FormatUint(cursor, 10))
	l.complete(q, append(resp.AppendArray(out, p.keys), p.found...))
}

// ownerOf returns the group that owns a slot, on hold or not; 0 for none.
func (t *table) ownerOf(slot int) int {
	if r := t.slots[slot]; r != nil {
		return r.group
	}
	if h, held := t.holds[slot]; held {
		return h.from.group
	}
	return 0
}

type walkOptions struct {
	db      int
	pattern string
}

// walkKeys calls visit with every key that is there all the time, some of them twice, until it
// returns false.
func (r *Router) walkKeys(ctx context.Context, o walkOptions, visit func(key string) bool) error {
	clients := make(map[string]*resp.Client)
	defer func() {
		for _, client := range clients {
			client.Close()
		}
	}()
	t, err := r.quietTable(ctx)
	if err != nil {
		return err
	}
	w, more := walk{stamp: t.stamps.Now, back: allSlots}.settle(t)
	for more {
		at := t.masterOf(w.group)
		client := clients[at.addr]
		if client == nil {
			if client, err = r.dialTool(ctx, at, o.db); err != nil {
				return err
			}
			clients[at.addr] = client
		}
		reply, err := client.Do(ctx, "SCAN", strconv.FormatUint(w.position, 10), "MATCH", o.pattern, "COUNT", scanCount)
		if err != nil {
			return err
		}
		if t, err = r.quietTable(ctx); err != nil {
			return err
		}
		for _, key := range reply.Array[1].Array {
			slot := topology.SlotOf(key.Str)
			if !fence.IsReserved(key.Str) && t.ownerOf(slot) == w.group && w.wants(t, slot) && !visit(string(key.Str)) {
				return nil
			}
		}
		if w.position, _ = strconv.ParseUint(reply.Array[0].Text(), 10, 64); w.position == 0 {
			w.group++
		}
		w, more = w.settle(t)
	}
	return nil
}

// quietTable returns the table once no slot is on its way and no group gets another master.
func (r *Router) quietTable(ctx context.Context) (*table, error) {
	for {
		t := r.table.Load()
		moving := len(t.promoting) > 0
		for _, h := range t.holds {
			moving = moving || h.split
		}
		if !moving {
			return t, nil
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(tickInterval):
		}
	}
}

// masterOf returns the server that is the master of a group that owns slots.
func (t *table) masterOf(group int) target {
	for _, i := range t.owners {
		if t.targets[i].group == group {
			return t.targets[i]
		}
	}
	return target{}
}

// randomTries is how many keys RANDOMKEY looks at, until it finds one that clients can see.
const randomTries = 100

// randomKey answers RANDOMKEY: a master by its share of the keys, and a key of it.
func (s *session) randomKey(cmd *command.Command) {
	r, db, protocol := s.l.r, s.db, s.protocol
	s.inBackground(cmd, func(ctx context.Context) []byte {
		t := r.table.Load()
		var sizes []int64
		var clients []*resp.Client
		total := int64(0)
		for _, index := range t.owners {
			client, err := r.dialTool(ctx, t.targets[index], db)
			var size, own resp.Reply
			if err == nil {
				defer client.Close()
				size, err = client.Do(ctx, "DBSIZE")
			}
			if err == nil {
				own, _ = client.Do(ctx, fence.CountPermanent()...)
				size.Int = max(0, size.Int-own.Int)
			}
			if err != nil {
				return resp.AppendError(nil, "ERR RANDOMKEY: "+err.Error())
			}
			clients, sizes = append(clients, client), append(sizes, size.Int)
			total += size.Int
		}
		for range randomTries {
			if total == 0 {
				break
			}
			at, i := rand.Int64N(total), 0
			for at >= sizes[i] {
				at -= sizes[i]
				i++
			}
			reply, err := clients[i].Do(ctx, "RANDOMKEY")
			if err != nil {
				return resp.AppendError(nil, "ERR RANDOMKEY: "+err.Error())
			}
			if key := reply.Str; !reply.IsNil() && !fence.IsReserved(key) && t.ownerOf(topology.SlotOf(key)) == t.targets[t.owners[i]].group {
				return resp.AppendBulk(nil, key)
			}
		}
		return protocol.AppendAs(nil, resp.AppendNull(nil))
	})
}
