package router

import (
	"context"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/internal/buffer"
	"codis/router/internal/cursor"
	"codis/router/internal/merge"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// laterCount is the minimum COUNT for a partial round or a repeated call.
const laterCount = 1000

// scanAll answers SCAN.
func (s *session) scanAll(cmd *command.Command, args [][]byte) (taken bool) {
	l, t := s.l, s.l.table
	encoded, err := strconv.ParseUint(string(args[1]), 10, 64)
	if err != nil {
		s.answer(cmd, []byte("-ERR invalid cursor\r\n"))
		return true
	}
	if len(t.Owners) == 0 {
		s.fail(cmd, l.noOwner(0))
		return true
	}
	w, ahead := cursor.ParseKeyspace(encoded, t)
	for _, h := range l.holds {
		if ahead || format4Split(h.Slot) {
			return s.waitHeld(cmd, h.seen, "slots are migrating")
		}
	}
	if ahead {
		return s.waitHeld(cmd, s.waitingSince(), "this node's slot table is older than the cursor")
	}
	if free, answered := s.onPromotion(cmd); !free {
		return answered
	}
	w, more := w.Next(t)
	if !more {
		s.answer(cmd, []byte("*2\r\n$1\r\n0\r\n*0\r\n"))
		return true
	}
	p := &page{s: s, cmd: cmd, lane: s.lane(), walk: w, from: w.Position, count: 10}
	p.options = cloneArgs(args[2:])
	for i := 0; i+1 < len(p.options); i += 2 {
		if command.OptionIs(p.options[i], "count") {
			if n, err := strconv.Atoi(string(p.options[i+1])); err == nil && n > 0 {
				p.count, p.countAt = n, i+1
			}
		}
	}
	if w.Partial() {
		p.count = max(p.count, laterCount)
	}
	p.ask(w.Position)
	return true
}

// page is one call of SCAN while the server is asked.
type page struct {
	s       *session
	cmd     *command.Command
	lane    lane // of the session when it asked; it may have selected another database since
	walk    cursor.Keyspace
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
	master := slices.IndexFunc(l.table.Targets, func(at routing.Target) bool { return at.Group == p.walk.Group })
	for _, i := range l.table.Owners {
		if l.table.Targets[i].Group == p.walk.Group {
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
	position, rest := resp.CutBulk(reply[header:])
	next, err := strconv.ParseUint(string(position), 10, 64)
	keys, header, ok := resp.ArrayLen(rest)
	if err != nil || !ok {
		l.complete(q, merge.AppendUnexpected(nil))
		return
	}
	t := l.table
	rest = rest[header:]
	if size := 2 * (len(p.found) + len(rest)); size > buffer.MaxPooled && !l.makeRoom(size, size, q.sess) {
		l.complete(q, []byte(merge.DroppedText))
		return
	}
	p.found = slices.Grow(p.found, len(rest))
	for range keys {
		var key []byte
		key, rest = resp.CutBulk(rest)
		slot := topology.SlotOf(key)
		if !fence.IsReserved(key) && t.GroupOf(slot) == p.walk.Group && p.walk.Covers(t, slot) {
			p.found = resp.AppendBulk(p.found, key)
			p.keys++
		}
	}
	if next != 0 && !cursor.IsAhead(next, p.from) {
		p.count = max(p.count, laterCount)
		p.ask(next)
		return
	}
	w := p.walk
	if w.Position = next; next == 0 {
		w.Group++
	}
	cursor := uint64(0)
	if w, more := w.Next(t); more {
		cursor = w.Encode()
	}
	out := resp.AppendBulkString(resp.AppendArray(nil, 2), strconv.FormatUint(cursor, 10))
	l.complete(q, append(resp.AppendArray(out, p.keys), p.found...))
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
	w, more := cursor.Start(t).Next(t)
	for more {
		at := t.MasterOf(w.Group)
		client := clients[at.Addr]
		if client == nil {
			if client, err = r.dialTool(ctx, at, o.db); err != nil {
				return err
			}
			clients[at.Addr] = client
		}
		reply, err := client.Do(ctx, "SCAN", strconv.FormatUint(w.Position, 10), "MATCH", o.pattern, "COUNT", scanCount)
		if err != nil {
			return err
		}
		if t, err = r.quietTable(ctx); err != nil {
			return err
		}
		for _, key := range reply.Array[1].Array {
			slot := topology.SlotOf(key.Str)
			if !fence.IsReserved(key.Str) && t.GroupOf(slot) == w.Group && w.Covers(t, slot) && !visit(string(key.Str)) {
				return nil
			}
		}
		if w.Position, _ = strconv.ParseUint(reply.Array[0].Text(), 10, 64); w.Position == 0 {
			w.Group++
		}
		w, more = w.Next(t)
	}
	return nil
}

// quietTable returns the table once no slot is on its way and no group gets another master.
func (r *Router) quietTable(ctx context.Context) (*routing.Table, error) {
	for {
		t := r.table.Load()
		moving := len(t.Promoting) > 0
		for _, h := range t.Holds {
			moving = moving || format4Split(h.Slot)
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
		for _, index := range t.Owners {
			client, err := r.dialTool(ctx, t.Targets[index], db)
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
			if key := reply.Str; !reply.IsNil() && !fence.IsReserved(key) && t.GroupOf(topology.SlotOf(key)) == t.Targets[t.Owners[i]].Group {
				return resp.AppendBulk(nil, key)
			}
		}
		return protocol.AppendAs(nil, resp.AppendNull(nil))
	})
}

// scanKey sends HSCAN, SSCAN or ZSCAN to the master of its key.
func (s *session) scanKey(cmd *command.Command, args [][]byte, slot int, srv *server) *request {
	c, ok := cursor.ParseElement(args, srv.runID)
	if !ok {
		return s.forward(cmd, srv, slot, s.l.current)
	}
	s.l.frame = c.AppendRequest(s.l.frame[:0], args)
	q := s.forward(cmd, srv, slot, s.l.frame)
	if q != nil {
		q.then = func(l *loop, q *request, reply []byte) {
			out := c.AppendReply(l.pool.Get(len(reply)+32), reply, srv.runID)
			l.complete(q, out)
			l.pool.Put(out)
		}
	}
	return q
}

// allKeys answers KEYS with a complete SCAN, so that no server blocks (COMMANDS S10). It leaves a quarter of the memory
// budget to other clients, because it can't be evicted.
func (s *session) allKeys(cmd *command.Command, args [][]byte) {
	r, db, pattern := s.l.r, s.db, string(args[1])
	s.inBackground(cmd, func(ctx context.Context) []byte {
		keys := cursor.NewKeySet()
		reserved, refusal := int64(0), ""
		defer func() { r.budget.used.Add(-reserved) }()
		err := r.walkKeys(ctx, walkOptions{db: db, pattern: pattern}, func(key string) bool {
			keys.Add(key)
			switch more := keys.Memory() - reserved; {
			case keys.Size() > maxKeysBytes:
				refusal = "-ERR the reply to KEYS exceeds 64 MB, use SCAN\r\n"
			case more < fairShare:
			case r.budget.reserve(more, r.MemoryBudget()/4*3):
				reserved += more
			default:
				refusal = "-OOM KEYS needs more memory than the proxy has left (node-memory-limit), use SCAN\r\n"
			}
			return refusal == ""
		})
		switch {
		case err != nil:
			return resp.AppendError(nil, "ERR KEYS: "+err.Error())
		case refusal != "":
			return []byte(refusal)
		}
		return keys.Reply()
	})
}

const maxKeysBytes = 64 << 20
