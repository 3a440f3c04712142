package parts

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"codis/migrate/pipeline"
	"codis/migrate/stream"
	"codis/router/resp"
)

// log copies a stream: its entries while clients add to it, and the groups with what is pending
// when nobody writes it any more. Entries that are deleted meanwhile are deleted from the copy
// in the end.
//
// A deleted entry may still be pending. But XCLAIM makes an entry pending only if the stream
// has one of that ID, and XADD can add only at the end. So a place-holder is copied for such
// an entry, and deleted after the XCLAIM.
type log struct {
	deleted map[string]struct{} // IDs that clients have deleted; the Copy's lock guards them
	holders []id                // of deleted entries that are pending
	read    id                  // up to which entries were copied
	ended   ending
	changed bool // since finish began; the Copy's lock guards it
}

// ending says how far finish came. It deletes entries that it needs to make others pending, so
// it can't be done twice.
type ending int

const (
	notBegun ending = iota
	halfDone
	done
)

func (l *log) written(w stream.Write) bool {
	l.changed = true
	switch w.Command {
	case "xadd", "xtrim", "xack", "xclaim", "xautoclaim", "xsetid", "xreadgroup",
		"xgroup|create", "xgroup|createconsumer", "xgroup|delconsumer", "xgroup|destroy", "xgroup|setid":
		return true // entries are copied from the last one on, all else in the end
	case "xdel":
		if l.deleted == nil {
			l.deleted = map[string]struct{}{}
		}
		for _, at := range w.Args[2:] {
			l.deleted[string(at)] = struct{}{}
		}
		return true
	}
	return false
}

// round copies the entries behind those that it has copied before.
func (l *log) round(ctx context.Context, c *Copy, s Servers) (n int, err error) {
	last, err := inspectStream(ctx, c, s)
	if err != nil {
		return 0, err
	}
	for {
		from := l.read.next()
		adds, to, err := l.page(ctx, c, s, from)
		if err != nil {
			return n, err
		}
		if len(adds) > 0 {
			bytes := 0
			for _, e := range adds {
				s.To.Begin("XADD", 3+e.words)
				s.To.Word(c.name)
				s.To.Word([]byte(e.id.text()))
				s.To.Raw(e.raw)
				bytes += len(e.raw)
			}
			n += len(adds)
			if err := c.put(ctx, s, bytes); err != nil {
				return n, err
			}
		}
		if l.read = to; len(adds) == 0 || to.compare(last) >= 0 {
			return n, nil
		}
	}
}

// maxPending is how many pending entries may be left for the cutover.
const maxPending = 1000

// copiedFields are the fields of XINFO STREAM that chunks reproduce, or that only describe the encoding.
var copiedFields = []string{"length", "radix-tree-keys", "radix-tree-nodes", "last-generated-id", "max-deleted-entry-id", "entries-added",
	"recorded-first-entry-id", "groups", "first-entry", "last-entry"}

// fieldDefaults are the values of other fields in a new stream, where they are not zero.
var fieldDefaults = map[string]int64{"idmp-duration": 100, "idmp-maxsize": 100}

// inspectStream returns a stream's last ID, or ErrReplay if chunks do not suit it (SAFETY K4).
func inspectStream(ctx context.Context, c *Copy, s Servers) (last id, err error) {
	info, err := streamInfo(ctx, c, s, "STREAM")
	if err != nil {
		return last, err
	}
	for name, value := range fields(info) {
		if !slices.Contains(copiedFields, name) && (value.Int != fieldDefaults[name] || len(value.Str)+len(value.Array) > 0) {
			return last, fmt.Errorf("%w: the stream has %s", ErrReplay, name)
		}
	}
	groups, err := streamInfo(ctx, c, s, "GROUPS")
	if err != nil {
		return last, err
	}
	pending := int64(0)
	for _, g := range groups.Array {
		pending += fields(g)["pending"].Int
	}
	if pending > maxPending && c.Size <= MaxSnapshot {
		return last, fmt.Errorf("%w: the stream has %d pending entries", ErrReplay, pending)
	}
	return parseID(fields(info)["last-generated-id"].Str)
}

// page reads some entries from an ID on, and returns up to which ID these are all, with place-holders for those that are
// pending and deleted.
func (l *log) page(ctx context.Context, c *Copy, s Servers, from id) (adds []entry, to id, err error) {
	// What is added from now on has greater IDs than this one.
	info, err := streamInfo(ctx, c, s, "STREAM")
	if err != nil {
		return nil, to, err
	}
	if to, err = parseID(fields(info)["last-generated-id"].Str); err != nil {
		return nil, to, err
	}
	if to.compare(from) < 0 {
		return nil, l.read, nil
	}
	count := min(c.count(), entriesAtOnce)
	s.From.AddKey("XRANGE", c.name, from.text(), to.text(), "COUNT", decimal(count))
	replies, err := c.answers(ctx, s.From)
	if err != nil {
		return nil, to, err
	}
	if adds, err = readEntries(replies[0]); err != nil {
		return nil, to, err
	}
	if int64(len(adds)) == count {
		to = adds[count-1].id
	}
	if len(adds) > 0 {
		c.average = max(1, int64(len(replies[0])/len(adds)))
	}
	groups, err := streamInfo(ctx, c, s, "GROUPS")
	if err != nil {
		return nil, to, err
	}
	for _, g := range groups.Array {
		of := fields(g)
		for more, at := of["pending"].Int > 0, from; more; {
			var claims []claim
			if claims, more, err = l.pending(ctx, c, s, of["name"].Str, at, to); err != nil {
				return nil, to, err
			}
			for _, claim := range claims {
				adds, at = l.hold(adds, claim.id), claim.id.next()
			}
		}
	}
	return adds, to, nil
}

const entriesAtOnce = 100

// hold adds a place-holder if there is no entry of that ID.
func (l *log) hold(adds []entry, at id) []entry {
	i, found := slices.BinarySearchFunc(adds, at, func(e entry, at id) int { return e.id.compare(at) })
	if found {
		return adds
	}
	l.holders = append(l.holders, at)
	return slices.Insert(adds, i, entry{id: at, words: 2, raw: []byte("$1\r\nf\r\n$1\r\nv\r\n")})
}

// finish makes the groups, deletes what is not there any more, and sets the counters.
func (l *log) finish(ctx context.Context, c *Copy, s Servers) error {
	c.mu.Lock()
	changed := l.changed
	l.changed = false
	c.mu.Unlock()
	switch {
	case l.ended == done && !changed:
		return nil
	case l.ended != notBegun:
		return fmt.Errorf("%w: the stream was written after its groups were copied", ErrAgain)
	}
	l.ended = halfDone
	info, err := streamInfo(ctx, c, s, "STREAM")
	if err != nil {
		return err
	}
	of := fields(info)
	list, err := streamInfo(ctx, c, s, "GROUPS")
	if err != nil {
		return err
	}
	for _, g := range list.Array {
		if err := l.group(ctx, c, s, fields(g)); err != nil {
			return err
		}
	}
	first := id{}
	if e := of["first-entry"].Array; len(e) > 0 {
		if first, err = parseID(e[0].Str); err != nil {
			return err
		}
		s.To.AddKey("XTRIM", c.name, "MINID", first.text())
	} else {
		s.To.AddKey("XTRIM", c.name, "MAXLEN", "0")
	}
	c.mu.Lock()
	gone := keysOf(l.deleted)
	c.mu.Unlock()
	for _, at := range l.holders {
		gone = append(gone, []byte(at.text()))
	}
	for _, text := range gone {
		// XDEL raises the highest ID that was ever deleted, XTRIM does not.
		if at, err := parseID(text); err == nil && at.compare(first) > 0 {
			s.To.AddKey("XDEL", c.name, at.text())
		}
	}
	set := []string{of["last-generated-id"].Text()}
	if added, ok := of["entries-added"]; ok { // from 7.0 on
		set = append(set, "ENTRIESADDED", decimal(added.Int), "MAXDELETEDID", of["max-deleted-entry-id"].Text())
	}
	s.To.AddKey("XSETID", c.name, set...)
	if err := c.put(ctx, s, 0); err != nil {
		return err
	}
	l.ended = done
	return nil
}

// copyGroup copies a group's position and consumers. verb is CREATE, or SETID if the target has the group.
func copyGroup(ctx context.Context, c *Copy, s Servers, of map[string]resp.Reply, verb string) error {
	name := of["name"].Str
	command := func(words ...string) { // of XGROUP, which has the key behind the sub-command
		s.To.Begin("XGROUP", 3+len(words))
		s.To.Word([]byte(words[0]))
		s.To.Word(c.name)
		s.To.Word(name)
		for _, word := range words[1:] {
			s.To.Word([]byte(word))
		}
	}
	create := []string{verb, of["last-delivered-id"].Text()}
	if verb == "CREATE" {
		create = append(create, "MKSTREAM")
	}
	if read, ok := of["entries-read"]; ok && read.Kind == resp.KindInteger {
		create = append(create, "ENTRIESREAD", decimal(read.Int))
	}
	command(create...)
	consumers, err := streamInfo(ctx, c, s, "CONSUMERS", string(name))
	if err != nil {
		return err
	}
	for _, consumer := range consumers.Array {
		command("CREATECONSUMER", fields(consumer)["name"].Text())
	}
	return c.put(ctx, s, 0)
}

// group creates a group with its consumers and pending entries.
func (l *log) group(ctx context.Context, c *Copy, s Servers, of map[string]resp.Reply) error {
	name := of["name"].Str
	err := copyGroup(ctx, c, s, of, "CREATE")
	if err != nil {
		return err
	}
	for more, at := true, (id{}); more; {
		var claims []claim
		if claims, more, err = l.pending(ctx, c, s, name, at, maxID); err != nil {
			return err
		}
		for len(claims) > 0 {
			n := 1
			for n < len(claims) && claims[n].with(claims[0]) {
				n++
			}
			s.To.Begin("XCLAIM", 5+n+6)
			for _, word := range [][]byte{c.name, name, claims[0].consumer, []byte("0")} {
				s.To.Word(word)
			}
			for _, claim := range claims[:n] {
				s.To.Word([]byte(claim.id.text()))
			}
			for _, word := range []string{"TIME", decimal(claims[0].at), "RETRYCOUNT", decimal(claims[0].count), "FORCE", "JUSTID"} {
				s.To.Word([]byte(word))
			}
			at, claims = claims[n-1].id.next(), claims[n:]
		}
		if err := c.put(ctx, s, 0); err != nil {
			return err
		}
	}
	return nil
}

// claim is a pending entry: at is when its consumer last got it, in Unix ms, and count how often
// it did.
type claim struct {
	id        id
	consumer  []byte
	at, count int64
}

// with says whether two entries fit into one XCLAIM.
func (c claim) with(o claim) bool {
	return c.at == o.at && c.count == o.count && string(c.consumer) == string(o.consumer)
}

// pending reads some of the entries of a group that are pending, between two IDs; more says
// that there are more. XPENDING gives idle times, which mean something only together with the
// clock. So one transaction asks for both.
func (l *log) pending(ctx context.Context, c *Copy, s Servers, group []byte, from, to id) (claims []claim, more bool, err error) {
	s.From.Add("MULTI")
	s.From.Add("TIME")
	s.From.AddKey("XPENDING", c.name, string(group), from.text(), to.text(), decimal(entriesAtOnce))
	s.From.Add("EXEC")
	replies, err := c.answers(ctx, s.From)
	if err != nil {
		return nil, false, err
	}
	r, err := s.From.Parse("XPENDING", replies[3])
	if err == nil && len(r.Array) != 2 {
		err = fmt.Errorf("XPENDING: %w", resp.ErrProtocol)
	}
	if err == nil {
		err = r.Array[1].Err()
	}
	if se := (*resp.ServerError)(nil); errors.As(err, &se) && se.Code == "NOGROUP" {
		return nil, false, nil // it was destroyed a moment ago, or the whole stream was
	}
	if err != nil {
		return nil, false, err
	}
	now := unixMilli(r.Array[0])
	for _, e := range r.Array[1].Array {
		if len(e.Array) != 4 {
			return nil, false, fmt.Errorf("XPENDING: %w", resp.ErrProtocol)
		}
		at, err := parseID(e.Array[0].Str)
		if err != nil {
			return nil, false, err
		}
		claims = append(claims, claim{id: at, consumer: e.Array[1].Str, at: now - e.Array[2].Int, count: e.Array[3].Int})
	}
	return claims, len(claims) == entriesAtOnce, nil
}

// streamInfo sends XINFO.
func streamInfo(ctx context.Context, c *Copy, s Servers, what string, more ...string) (resp.Reply, error) {
	s.From.Begin("XINFO", 3+len(more))
	s.From.Word([]byte(what))
	s.From.Word(c.name)
	for _, word := range more {
		s.From.Word([]byte(word))
	}
	replies, err := c.answers(ctx, s.From)
	if err != nil {
		return resp.Reply{}, err
	}
	return s.From.Parse("XINFO", replies[0])
}

// fields makes a map of a list in which names and values take turns.
func fields(list resp.Reply) map[string]resp.Reply {
	of := make(map[string]resp.Reply, len(list.Array)/2)
	for i := 0; i+1 < len(list.Array); i += 2 {
		of[list.Array[i].Text()] = list.Array[i+1]
	}
	return of
}

// entry is an entry of a stream, with its words as they came.
type entry struct {
	id    id
	words int
	raw   []byte
}

// readEntries reads the answer to XRANGE.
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
		if e.words, err = w.Array(); err != nil {
			return nil, err
		}
		begin := w.Rest
		for range e.words {
			if _, err := w.Word(); err != nil {
				return nil, err
			}
		}
		e.raw = begin[:len(begin)-len(w.Rest)]
	}
	return entries, nil
}

// id is an entry's.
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

func (i id) compare(o id) int {
	switch {
	case i == o:
		return 0
	case i.ms < o.ms || i.ms == o.ms && i.seq < o.seq:
		return -1
	}
	return 1
}

// next returns the ID after this one, or the same for the last.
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
