package router

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/internal/buffer"
	"codis/router/internal/cursor"
	"codis/router/internal/keyscan"
	"codis/router/internal/merge"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// laterCount is the minimum COUNT for a partial round or a repeated call.
const laterCount = 1000

// scanAll handles SCAN.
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
	for _, h := range l.pauses.holds {
		if ahead || format4Split(h.Slot) {
			return s.l.pauses.waitOrFail(s, cmd, h.seen, "slots are migrating")
		}
	}
	if ahead {
		return s.l.pauses.waitOrFail(s, cmd, s.waitingSince(), "this node's slot table is older than the cursor")
	}
	if free, answered := s.awaitPromotion(cmd); !free {
		return answered
	}
	w, more := w.Next(t)
	if !more {
		s.answer(cmd, []byte("*2\r\n$1\r\n0\r\n*0\r\n"))
		return true
	}
	p := &page{s: s, cmd: cmd, key: s.poolKey(), walk: w, from: w.Position, count: 10}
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

// page is one SCAN call in progress.
type page struct {
	s       *session
	cmd     *command.Command
	key     poolKey // at dispatch; the session may have selected another database since
	walk    cursor.Keyspace
	from    uint64
	options [][]byte
	count   int
	countAt int    // in options; 0 for none
	found   []byte // encoded keys
	keys    int    // their number
	q       *request
}

// ask sends SCAN to the group's master. It is repeated until the truncated cursor has advanced.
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
	if master < 0 { // only between two round trips
		l.complete(p.q, []byte("-TRYAGAIN the group was removed during SCAN; retry with the same cursor\r\n"))
		return
	}
	srv := l.servers[master]
	if p.q == nil {
		if p.q = s.forward(p.cmd, srv, noSlot, frame); p.q != nil {
			p.q.then = p.answered
		}
		return
	}
	b, err := srv.readyFor(p.key, len(frame))
	if err != nil {
		l.complete(p.q, srv.appendError(nil, err))
		return
	}
	b.request(frame, func(reply []byte) { p.answered(l, p.q, reply) })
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
	if size := 2 * (len(p.found) + len(rest)); size > buffer.MaxPooled && !l.memory.makeRoom(size, size, q.sess) {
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

// allKeys handles KEYS with a complete SCAN, so that no server blocks (COMMANDS S10). It leaves a quarter of the memory
// budget to other clients, because it can't be evicted.
func (s *session) allKeys(cmd *command.Command, args [][]byte) {
	r, reader, pattern := s.l.r, s.l.r.keyReader(s.db), string(args[1])
	s.inBackground(cmd, func(ctx context.Context) []byte {
		keys := cursor.NewKeySet()
		reserved, refusal := int64(0), ""
		defer func() { r.budget.used.Add(-reserved) }()
		err := reader.Walk(ctx, pattern, func(key string) bool {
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

// randomKey handles RANDOMKEY.
func (s *session) randomKey(cmd *command.Command) {
	reader, protocol := s.l.r.keyReader(s.db), s.protocol
	s.inBackground(cmd, func(ctx context.Context) []byte {
		key, found, err := reader.Random(ctx)
		switch {
		case err != nil:
			return resp.AppendError(nil, "ERR RANDOMKEY: "+err.Error())
		case found:
			return resp.AppendBulk(nil, key)
		}
		return protocol.AppendAs(nil, resp.AppendNull(nil))
	})
}

func (r *Router) keyReader(db int) keyscan.Reader {
	return keyscan.Reader{DB: db, Table: r.table.Load, Dial: r.dialTool, Stable: func(t *routing.Table) bool {
		for _, h := range t.Holds {
			if format4Split(h.Slot) {
				return false
			}
		}
		return len(t.Promoting) == 0
	}}
}

// slotsInfo handles Codis 3's SLOTSINFO [start [count]] and SLOTSINFO addr, which return the key counts of nonempty
// slots. Stock servers have no slot index, so it scans their keys.
func (s *session) slotsInfo(cmd *command.Command, args [][]byte) {
	start, count, only := 0, topology.SlotCount, routing.AnyMaster
	if len(args) == 2 && bytes.IndexByte(args[1], ':') >= 0 {
		if only = s.l.table.MasterAt(string(args[1])); only == routing.AnyMaster {
			s.answer(cmd, resp.AppendError(nil, fmt.Sprintf("ERR backend server '%.100s' not found: CODIS.GROUPS lists the masters", args[1])))
			return
		}
		args = args[:1]
	}
	for i, into := range []*int{&start, &count} {
		if len(args) <= i+1 {
			break
		}
		n, err := strconv.Atoi(string(args[i+1]))
		if err != nil || n < 0 || i == 0 && n >= topology.SlotCount {
			s.answer(cmd, []byte(badSlotText))
			return
		}
		*into = n
	}
	if len(args) > 3 {
		s.answer(cmd, []byte(syntaxText))
		return
	}
	end := start + min(count, topology.SlotCount-start)
	reader := s.l.r.keyReader(s.db)
	s.inBackground(cmd, func(ctx context.Context) []byte {
		counts, err := reader.CountBySlot(ctx, only, start, end)
		if err != nil {
			return resp.AppendError(nil, "ERR SLOTSINFO: "+err.Error())
		}
		var b []byte
		rows := 0
		for slot, n := range counts {
			if n > 0 {
				rows++
				b = resp.AppendArray(b, 2)
				b = resp.AppendInt(b, int64(slot))
				b = resp.AppendInt(b, n)
			}
		}
		return append(resp.AppendArray(nil, rows), b...)
	})
}

// slotsMapping handles Codis 3's SLOTSMAPPING [slot]. Each row has the slot, its master, an always empty migration
// source, and the readable replicas or null.
func (s *session) slotsMapping(cmd *command.Command, args [][]byte) {
	t := s.l.table
	row := func(b []byte, slot int) []byte {
		master, replicas := "", []int(nil)
		if owner := t.Owner(slot); owner != nil {
			master = t.Targets[owner.Master].Addr
			if t.ReadFrom != routing.ReadMaster {
				replicas = owner.Replicas
			}
		}
		b = resp.AppendBulkString(resp.AppendArray(b, 4), strconv.Itoa(slot))
		b = resp.AppendBulkString(resp.AppendBulkString(b, master), "")
		if len(replicas) == 0 {
			return append(b, s.nullArray()...)
		}
		b = resp.AppendArray(resp.AppendArray(b, 1), len(replicas))
		for _, index := range replicas {
			b = resp.AppendBulkString(b, t.Targets[index].Addr)
		}
		return b
	}
	switch len(args) {
	case 1:
		b := resp.AppendArray(nil, topology.SlotCount)
		for slot := range topology.SlotCount {
			b = row(b, slot)
		}
		s.answer(cmd, b)
	case 2:
		slot, err := strconv.Atoi(string(args[1]))
		if err != nil || slot < 0 || slot >= topology.SlotCount {
			s.answer(cmd, []byte(badSlotText))
			return
		}
		s.answer(cmd, row(nil, slot))
	default:
		s.answer(cmd, cmd.AppendArityError(nil))
	}
}

// countServed handles DBSIZE during a migration, when servers also have keys that they do not serve.
func (s *session) countServed(cmd *command.Command) {
	reader := s.l.r.keyReader(s.db)
	s.inBackground(cmd, func(ctx context.Context) []byte {
		n, err := reader.Count(ctx)
		if err != nil {
			return resp.AppendError(nil, "ERR DBSIZE: "+err.Error())
		}
		return resp.AppendInt(nil, n)
	})
}

// slotsScan handles Codis 3's SLOTSSCAN slot cursor [COUNT n]. Pages may be empty. The scan restarts if the slot
// migrates, so keys may repeat but none is missed.
func (s *session) slotsScan(cmd *command.Command, args [][]byte) {
	slot, err := strconv.Atoi(string(args[1]))
	if err != nil || slot < 0 || slot >= topology.SlotCount {
		s.answer(cmd, []byte(badSlotText))
		return
	}
	cursor, err := strconv.ParseUint(string(args[2]), 10, 64)
	if err != nil {
		s.answer(cmd, []byte("-ERR invalid cursor\r\n"))
		return
	}
	count := "10"
	switch {
	case len(args) == 5 && command.OptionIs(args[3], "COUNT"):
		count = string(args[4])
		if n, err := strconv.Atoi(count); err != nil || n < 1 {
			s.answer(cmd, []byte(notIntText))
			return
		}
	case len(args) != 3:
		s.answer(cmd, []byte(syntaxText))
		return
	}
	t, reader := s.l.table, s.l.r.keyReader(s.db)
	owner := t.Owner(slot)
	if owner == nil {
		s.fail(cmd, s.l.noOwner(slot))
		return
	}
	s.inBackground(cmd, func(ctx context.Context) []byte {
		next, keys, err := reader.ScanSlot(ctx, t, owner, keyscan.SlotCursor{Slot: slot, At: cursor, Count: count})
		if err != nil {
			return resp.AppendError(nil, "ERR SLOTSSCAN: "+err.Error())
		}
		b := resp.AppendArray(nil, 2)
		b = resp.AppendBulkString(b, strconv.FormatUint(next, 10))
		b = resp.AppendArray(b, len(keys))
		for _, key := range keys {
			b = resp.AppendBulkString(b, key)
		}
		return b
	})
}
