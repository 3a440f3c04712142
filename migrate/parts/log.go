package parts

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/migrate/stream"
	"codis/router/resp"
)

// log copies a Redis stream in ID order. Each page holds the entries and pending entries of one ID range, read at one replication
// offset. The commands up to that offset are replayed first, which has no effect on IDs that the copy lacks. The copy is therefore
// always an exact prefix of the stream, and after the last page only the replay continues.
type log struct {
	// The Copy's lock guards writes and bytes.
	writes []write
	bytes  int64

	begun  bool
	groups []string
	next   id // the first ID of the next page
}

func (l *log) backlog() (bytes, cost int64) { return l.bytes, l.bytes }

func (l *log) shed() { l.writes, l.bytes = nil, 0 }

func (l *log) written(w stream.Write) bool {
	next := verbatim(w)
	l.writes, l.bytes = append(l.writes, next), l.bytes+next.cost()
	return !next.joint
}

// take removes the writes up to an offset from the backlog.
func (l *log) take(c *Copy, offset int64) (writes []write) {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := 0
	for ; n < len(l.writes) && l.writes[n].offset <= offset; n++ {
		l.bytes -= l.writes[n].cost()
	}
	writes, l.writes = l.writes[:n], slices.Clone(l.writes[n:])
	return writes
}

func (l *log) round(ctx context.Context, c *Copy, s Servers) (n int, err error) {
	if c.whole {
		writes := l.take(c, math.MaxInt64)
		return len(writes), l.replay(ctx, c, s, writes)
	}
	for {
		p, err := l.read(ctx, c, s)
		if err != nil {
			return n, err
		}
		if p == nil {
			continue
		}
		if writes := l.take(c, p.offset); l.begun {
			if writes, p.trimmed, err = onPrefix(writes); err == nil {
				err = l.replay(ctx, c, s, writes)
			}
			if err != nil {
				return n, err
			}
		}
		n += len(p.entries)
		if err := c.put(ctx, s, p.bytes, func() { l.store(s, string(c.name), p) }); err != nil || p.end == maxID {
			return n, err
		}
		l.begun, l.next = true, p.end.next()
	}
}

// onPrefix returns the writes that apply to an incomplete copy, and whether the stream was trimmed.
func onPrefix(writes []write) (apply []write, trimmed bool, err error) {
	for _, w := range writes {
		switch name := strings.ToUpper(w.args[0]); {
		case (name == "XADD" || name == "XTRIM") && !(w.trims && w.byGroups):
			trimmed = trimmed || w.trims
		case slices.Contains([]string{"XACK", "XCLAIM", "XDEL", "XDELEX", "XACKDEL", "XGROUP"}, name):
			apply = append(apply, w)
		default:
			return nil, false, fmt.Errorf("%w: chunks cannot follow %s", ErrReplay, name)
		}
	}
	return apply, trimmed, nil
}

// portable reports whether both Redis 7 and Valkey understand a write to a stream.
func (w write) portable() bool {
	return w.idmp == nil && !w.byGroups && slices.Contains([]string{"XADD", "XTRIM", "XDEL", "XACK", "XCLAIM", "XGROUP", "XSETID"}, strings.ToUpper(w.args[0]))
}

func (l *log) replay(ctx context.Context, c *Copy, s Servers, writes []write) error {
	for batch := range slices.Chunk(writes, int(c.count())) {
		bytes := 0
		for _, w := range batch {
			if bytes += w.size(); s.Portable && !w.portable() {
				return fmt.Errorf("%w: the target may not support this %s", ErrAgain, w.args[0])
			}
		}
		batch, err := recordIdempotent(ctx, s, batch)
		if err == nil {
			err = c.put(ctx, s, bytes, func() {
				for _, w := range batch {
					s.To.Add(w.args...)
				}
			})
		}
		if aboutKey(err) || denied(err) { // the error need not mean that the value itself is rejected
			return fmt.Errorf("%w: %w", ErrAgain, err)
		} else if err != nil {
			return err
		}
	}
	return nil
}

// page holds the contents of a stream for one range of IDs.
type page struct {
	offset            int64
	end               id
	info              map[string]resp.Reply
	groups, consumers []resp.Reply
	entries           []entry
	claims            []claim
	bytes             int
	trimmed           bool // the copy may have entries that the source has trimmed
}

// claim is a pending entry, with its delivery time in Unix ms and its delivery count.
type claim struct {
	id              id
	group, consumer string
	at, count       int64
}

// copiedFields are the fields of XINFO STREAM that chunks reproduce, or that only describe the encoding.
var copiedFields = []string{"length", "radix-tree-keys", "radix-tree-nodes", "last-generated-id", "max-deleted-entry-id", "entries-added",
	"recorded-first-entry-id", "groups", "first-entry", "last-entry"}

// fieldDefaults holds the nonzero defaults of the XINFO STREAM fields that are not in copiedFields.
var fieldDefaults = map[string]int64{"idmp-duration": 100, "idmp-maxsize": 100}

// read returns the next page, or nil if it must be read again because the set of groups has changed.
func (l *log) read(ctx context.Context, c *Copy, s Servers) (*page, error) {
	name, count := string(c.name), c.count()
	offset, replies, err := s.atOffset(ctx, func() {
		s.From.Add("TIME")
		s.From.Add("XINFO", "STREAM", name)
		s.From.Add("XINFO", "GROUPS", name)
		s.From.Add("XRANGE", name, l.next.text(), "+", "COUNT", decimal(count))
		for _, group := range l.groups {
			s.From.Add("XPENDING", name, group, l.next.text(), "+", decimal(count))
		}
		for i := 0; i < len(l.groups) && !l.begun; i++ {
			s.From.Add("XINFO", "CONSUMERS", name, l.groups[i])
		}
	})
	if err = cmp.Or(err, c.Err()); err != nil {
		return nil, err
	}
	p := &page{offset: offset, end: maxID, info: redis.Fields(parsed(replies[1])), groups: parsed(replies[2]).Array, bytes: len(replies[3])}
	var groups []string
	for _, group := range p.groups {
		groups = append(groups, redis.Fields(group)["name"].Text())
	}
	if !slices.Equal(groups, l.groups) {
		l.groups = groups
		return nil, nil
	}
	if err := firstError(s.From, replies); err != nil {
		return nil, err
	}
	for name, value := range p.info {
		if !slices.Contains(copiedFields, name) && (value.Int != fieldDefaults[name] || len(value.Str)+len(value.Array) > 0) {
			return nil, fmt.Errorf("%w: the stream has %s", ErrState, name)
		}
	}
	if p.entries, err = readEntries(replies[3]); err != nil {
		return nil, err
	}
	if c.average = int64(p.bytes / max(1, len(p.entries))); int64(len(p.entries)) == count {
		p.end = p.entries[count-1].id
	}
	for i, group := range groups {
		if err := p.addClaims(group, parsed(replies[4+i]).Array, count, redis.UnixMilli(parsed(replies[0]))); err != nil {
			return nil, err
		}
	}
	for _, reply := range replies[4+len(groups):] {
		p.consumers = append(p.consumers, parsed(reply))
	}
	p.entries = slices.DeleteFunc(p.entries, func(e entry) bool { return e.id.compare(p.end) > 0 })
	p.claims = slices.DeleteFunc(p.claims, func(c claim) bool { return c.id.compare(p.end) > 0 })
	return p, nil
}

// addClaims parses an XPENDING reply. If the reply is full, the page ends at its last ID or earlier.
func (p *page) addClaims(group string, pending []resp.Reply, count, now int64) error {
	for i, e := range pending {
		if len(e.Array) != 4 || e.Array[2].Int < 0 {
			return fmt.Errorf("%w: the stream has pending entries without a consumer", ErrState)
		}
		at, err := parseID(e.Array[0].Str)
		if err != nil {
			return err
		}
		p.claims = append(p.claims, claim{at, group, e.Array[1].Text(), now - e.Array[2].Int, e.Array[3].Int})
		if int64(i+1) == count && at.compare(p.end) < 0 {
			p.end = at
		}
	}
	return nil
}

// store queues the commands that add a page to the copy. A deleted entry may still be pending, but XCLAIM needs an entry. So
// a placeholder is added for it and deleted afterwards.
func (l *log) store(s Servers, name string, p *page) {
	if !l.begun {
		s.To.Add("XGROUP", "CREATE", name, "codis", "0", "MKSTREAM") // the only way to create a stream without adding an entry
		s.To.Add("XGROUP", "DESTROY", name, "codis")
		for i, group := range p.groups {
			s.setGroup("CREATE", name, redis.Fields(group))
			s.addConsumers(name, l.groups[i], p.consumers[i])
		}
	}
	var placeholders []id
	for _, c := range p.claims {
		if i, found := slices.BinarySearchFunc(p.entries, c.id, func(e entry, at id) int { return e.id.compare(at) }); !found {
			p.entries = slices.Insert(p.entries, i, entry{id: c.id, argc: 2, raw: []byte("$1\r\nf\r\n$1\r\nv\r\n")})
			placeholders = append(placeholders, c.id)
		}
	}
	for _, e := range p.entries {
		s.To.Begin("XADD", 3+e.argc)
		s.To.Word([]byte(name))
		s.To.Word([]byte(e.id.text()))
		s.To.Raw(e.raw)
	}
	for _, c := range p.claims {
		s.To.Add("XCLAIM", name, c.group, c.consumer, "0", c.id.text(), "TIME", decimal(c.at), "RETRYCOUNT", decimal(c.count), "FORCE", "JUSTID")
	}
	first, trim := maxID, []string{"MAXLEN", "0"}
	if e := p.info["first-entry"].Array; len(e) > 0 {
		first, _ = parseID(e[0].Str)
		trim = []string{"MINID", e[0].Text()}
	}
	for _, at := range placeholders {
		if at.compare(first) < 0 && !s.NoCounters { // XDEL would raise max-deleted-entry-id
			p.trimmed = true
		} else {
			s.To.Add("XDEL", name, at.text())
		}
	}
	if p.trimmed {
		s.To.AddKey("XTRIM", []byte(name), trim...)
	}
	if p.end == maxID {
		set := []string{"XSETID", name, p.info["last-generated-id"].Text()}
		if added, ok := p.info["entries-added"]; ok && !s.NoCounters {
			set = append(set, "ENTRIESADDED", decimal(added.Int), "MAXDELETEDID", p.info["max-deleted-entry-id"].Text())
		}
		s.To.Add(set...)
	}
}

// setGroup queues XGROUP CREATE or SETID for a group as XINFO GROUPS describes it.
func (s Servers) setGroup(verb, key string, group map[string]resp.Reply) {
	args := []string{"XGROUP", verb, key, group["name"].Text(), group["last-delivered-id"].Text()}
	if read, ok := group["entries-read"]; ok && read.Kind == resp.KindInteger && !s.NoCounters {
		args = append(args, "ENTRIESREAD", decimal(read.Int))
	}
	s.To.Add(args...)
}

// addConsumers queues the creation of the consumers in a reply to XINFO CONSUMERS.
func (s Servers) addConsumers(key, group string, consumers resp.Reply) {
	for _, consumer := range consumers.Array {
		if name := redis.Fields(consumer)["name"].Text(); s.NoCounters { // Redis 6.0 has no CREATECONSUMER
			s.To.Add("XREADGROUP", "GROUP", group, name, "STREAMS", key, id{maxID.ms, 0}.text())
		} else {
			s.To.Add("XGROUP", "CREATECONSUMER", key, group, name)
		}
	}
}

// entry is a stream entry. raw holds its argc fields and values, still RESP-encoded.
type entry struct {
	id   id
	argc int
	raw  []byte
}

// readEntries parses an XRANGE reply.
func readEntries(reply []byte) ([]entry, error) {
	w := pipeline.Walker{Rest: reply}
	n, err := w.Array()
	if err != nil {
		return nil, err
	}
	entries := make([]entry, n)
	for i := range entries {
		e := &entries[i]
		if _, err := w.Array(); err != nil {
			return nil, err
		}
		text, err := w.Text()
		if err != nil {
			return nil, err
		}
		if e.id, err = parseID(text); err != nil {
			return nil, err
		}
		if e.argc, err = w.Array(); err != nil {
			return nil, err
		}
		begin := w.Rest
		for range e.argc {
			if _, err := w.Word(); err != nil {
				return nil, err
			}
		}
		e.raw = begin[:len(begin)-len(w.Rest)]
	}
	return entries, nil
}

// id is a stream entry ID.
type id struct{ ms, seq uint64 }

var maxID = id{1<<64 - 1, 1<<64 - 1}

func parseID(text []byte) (id, error) {
	ms, seq, _ := strings.Cut(string(text), "-")
	var at id
	var err, err2 error
	at.ms, err = strconv.ParseUint(ms, 10, 64)
	at.seq, err2 = strconv.ParseUint(seq, 10, 64)
	if err != nil || err2 != nil {
		return id{}, fmt.Errorf("stream ID %.64q: %w", text, resp.ErrProtocol)
	}
	return at, nil
}

func (i id) compare(o id) int { return cmp.Or(cmp.Compare(i.ms, o.ms), cmp.Compare(i.seq, o.seq)) }

// next returns the following ID, or i itself if it is maxID.
func (i id) next() id {
	switch {
	case i.seq < 1<<64-1:
		i.seq++
	case i.ms < 1<<64-1:
		i.ms, i.seq = i.ms+1, 0
	}
	return i
}

func (i id) text() string {
	return strconv.FormatUint(i.ms, 10) + "-" + strconv.FormatUint(i.seq, 10)
}
