package router

import (
	"context"
	"slices"
	"strconv"

	"codis/migrate/fence"
	"codis/router/command"
	"codis/router/internal/buffer"
	"codis/router/internal/cursor"
	"codis/router/internal/keyscan"
	"codis/router/internal/merge"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// laterCount is the minimum COUNT when rescanning migrated slots, or when repeating a SCAN whose cursor did not advance.
const laterCount = 1000

const (
	invalidCursorText = "-ERR invalid cursor\r\n"
	scanEndText       = "*2\r\n$1\r\n0\r\n*0\r\n"
)

// scanAll handles SCAN.
func (s *session) scanAll(cmd *command.Command, args [][]byte) (taken bool) {
	l, t := s.l, s.l.table.ForDatabase(s.db)
	encoded, err := strconv.ParseUint(string(args[1]), 10, 64)
	if err != nil {
		s.respond(cmd, []byte(invalidCursorText))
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
	if free, replied := s.awaitPromotion(cmd, allGroups); !free {
		return replied
	}
	w, more := w.Next(t)
	if !more {
		s.respond(cmd, []byte(scanEndText))
		return true
	}
	p := newPage(w, s.poolKey(), args)
	p.s, p.cmd = s, cmd
	p.send(w.Position)
	return true
}

func newPage(w cursor.Keyspace, key poolKey, args [][]byte) *page {
	p := &page{key: key, walk: w, from: w.Position, count: 10}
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
	return p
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
	countAt int    // index in options, or 0
	found   []byte // encoded keys
	keys    int    // the number of keys in found
	q       *request
}

// request returns the SCAN for a server.
func (p *page) request(cursor uint64) []byte {
	options := p.options
	count := []byte(strconv.Itoa(p.count))
	if p.countAt > 0 {
		options = slices.Clone(options)
		options[p.countAt] = count
	} else {
		options = append(options[:len(options):len(options)], []byte("COUNT"), count)
	}
	return resp.AppendCommand(nil, append([][]byte{[]byte("SCAN"), []byte(strconv.FormatUint(cursor, 10))}, options...)...)
}

// send sends SCAN to the group's master. The SCAN is repeated until the cursor, truncated to fit the client's cursor, has advanced.
func (p *page) send(cursor uint64) {
	s, l, frame := p.s, p.s.l, p.request(cursor)
	master := slices.IndexFunc(l.table.Targets, func(at routing.Target) bool { return at.Group == p.walk.Group })
	for _, i := range l.table.Owners {
		if l.table.Targets[i].Group == p.walk.Group {
			master = i
		}
	}
	if master < 0 { // possible only between two round trips
		l.complete(p.q, []byte("-TRYAGAIN the group was removed during SCAN; retry with the same cursor\r\n"))
		return
	}
	srv := l.servers[master]
	if p.q == nil {
		if p.q = s.forward(p.cmd, srv, noSlot, frame); p.q != nil {
			p.q.then = p.onReply
		}
		return
	}
	b, err := srv.readyFor(p.key, len(frame))
	if err != nil {
		l.complete(p.q, srv.appendError(nil, err))
		return
	}
	b.request(frame, func(reply []byte) { p.onReply(l, p.q, reply) })
}

func (p *page) onReply(l *loop, q *request, reply []byte) {
	if size := 2 * (len(p.found) + len(reply)); size > buffer.MaxPooled && !l.memory.makeRoom(size, size, q.sess) {
		l.complete(q, []byte(merge.DroppedText))
		return
	}
	t := l.table.ForDatabase(p.key.db())
	switch next, failure := p.add(t, reply); {
	case failure != nil:
		l.complete(q, failure)
	case next != 0 && !cursor.IsAhead(next, p.from):
		p.count = max(p.count, laterCount)
		p.send(next)
	default:
		l.complete(q, p.reply(t, next))
	}
}

// add collects the keys of a server's reply, and returns its cursor or the client's error.
func (p *page) add(t *routing.Table, reply []byte) (next uint64, failure []byte) {
	fields, header, ok := resp.ArrayLen(reply)
	if !ok || fields != 2 {
		return 0, reply
	}
	position, rest := resp.CutBulk(reply[header:])
	next, err := strconv.ParseUint(string(position), 10, 64)
	keys, header, ok := resp.ArrayLen(rest)
	if err != nil || !ok {
		return 0, merge.AppendUnexpected(nil)
	}
	rest = rest[header:]
	p.found = slices.Grow(p.found, len(rest))
	for range keys {
		var key []byte
		key, rest = resp.CutBulk(rest)
		slot := t.Placement.Slot(p.key.db(), key)
		if !fence.IsReserved(key) && t.GroupOf(slot) == p.walk.Group && p.walk.Covers(t, slot) {
			p.found = resp.AppendBulk(p.found, key)
			p.keys++
		}
	}
	return next, nil
}

// reply builds the client's reply, with a cursor that encodes the server's next cursor.
func (p *page) reply(t *routing.Table, next uint64) []byte {
	w := p.walk
	if w.Position = next; next == 0 {
		w.Group++
	}
	cursor := uint64(0)
	if w, more := w.Next(t); more {
		cursor = w.Encode()
	}
	out := resp.AppendBulkString(resp.AppendArray(nil, 2), strconv.FormatUint(cursor, 10))
	return append(resp.AppendArray(out, p.keys), p.found...)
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

// readKeyspace handles the commands of keyscan.Reader, such as KEYS. Their memory cannot be evicted, so they must leave a quarter
// of the budget to other clients.
func (s *session) readKeyspace(cmd *command.Command, args [][]byte) {
	if work, err := s.prepareKeyspace(s.db, cmd, args); err != nil {
		s.fail(cmd, err)
	} else {
		s.query(cmd, work)
	}
}

// keyspaceReply is like readKeyspace, but returns the function that computes the reply.
func (s *session) keyspaceReply(db int, cmd *command.Command, args [][]byte) func(context.Context) []byte {
	work, refusal := s.prepareKeyspace(db, cmd, args)
	return func(ctx context.Context) []byte {
		if refusal != nil {
			return resp.AppendError(nil, refusal.Error())
		}
		reply, err := work(ctx)
		if err != nil {
			return resp.AppendError(nil, "ERR "+displayName(cmd.Name)+": "+err.Error())
		}
		return reply
	}
}

func (s *session) prepareKeyspace(db int, cmd *command.Command, args [][]byte) (func(context.Context) ([]byte, error), error) {
	return s.keyReader(db).Prepare(s.l.table, cmd, args)
}

func (s *session) keyReader(db int) keyscan.Reader {
	r := s.l.r
	return keyscan.Reader{
		Table: func() *routing.Table { return r.table.Load().ForDatabase(db) },
		DB:    db, Dial: s.l.toolDialer(), Stable: scannable, NoOwner: s.l.noOwner,
		Reserve: func(n int64) bool { return r.budget.reserve(n, r.MemoryBudget()/4*3) },
		Release: func(n int64) { r.budget.used.Add(-n) },
	}
}

// scannable reports whether each slot's keys are on one known master.
func scannable(t *routing.Table) bool {
	for _, h := range t.Holds {
		if format4Split(h.Slot) {
			return false
		}
	}
	return len(t.Promoting) == 0
}
