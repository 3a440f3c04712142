package mover

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"

	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/router/resp"
)

// item is a key in transit. Its name and value stay RESP-encoded, so they pass from the source's replies into the target's requests
// unchanged.
type item struct {
	name []byte
	// value is a string, a sequence of encoded commands, or a DUMP payload. It is nil if the key no longer exists.
	value    []byte
	string   bool
	commands int
	// expiry is the expiration time in Unix milliseconds, or noExpiry. If Transfer.relative is set, it is a TTL instead.
	expiry int64
	// age is the reply to OBJECT IDLETIME or FREQ, or "" if it is not preserved.
	age string
	// memory is the key's size on the source, if it was measured.
	memory int64
	// unfit is the reason why the key cannot be copied faithfully, or nil.
	unfit error
}

func (it *item) size() int { return len(it.name) + len(it.value) }

const (
	noExpiry   = -1
	keyMissing = -2
)

// fetch reads the values of a page in batches, and emits each batch.
func (m *Mover) fetch(ctx context.Context, p page, emit func([]item) error) error {
	if err := m.read.Select(ctx, p.db); err != nil {
		return err
	}
	for names := p.names; len(names) > 0; {
		if err := m.measureHeadroom(ctx); err != nil {
			return err
		}
		n := min(m.keysPerRead(), len(names))
		m.dirty.forgetBig(p.db, names[:n])
		p.names = names[:n]
		if err := m.readPage(ctx, p, m.trackBig, emit); err != nil {
			return err
		}
		names = names[n:]
	}
	return nil
}

// bigFilter removes the big keys from a page and returns the rest.
type bigFilter func(context.Context, page, []key) ([]key, error)

// readPage emits the values of a page, except for its big keys.
func (t *Transfer) readPage(ctx context.Context, p page, small bigFilter, emit func([]item) error) error {
	items, others, err := t.readShort(ctx, p.names, t.headroom.pageBytes()/int64(len(p.names)), p.volatile)
	if err == nil {
		err = emit(items)
	}
	if err != nil {
		return err
	}
	return t.readLong(ctx, p, others, small, emit)
}

// skipsAfter is the number of pages that bypass readShort after a page turns out to have few short strings.
const skipsAfter = 15

// readShort reads the keys that are strings of at most limit bytes, and returns the names of the others. This is the cheapest read
// for the server, and most datasets have either mostly short strings or none.
func (t *Transfer) readShort(ctx context.Context, names [][]byte, limit int64, volatile bool) (items []item, others [][]byte, err error) {
	if t.restores || t.skips > 0 {
		t.skips = max(0, t.skips-1)
		return nil, names, nil
	}
	last := strconv.AppendInt(nil, limit, 10) // one extra byte reveals longer strings
	items = make([]item, len(names))
	for i, name := range names {
		items[i] = item{name: name, expiry: noExpiry}
		t.read.Begin("GETRANGE", 4)
		t.read.Raw(name)
		t.read.Raw([]byte("$1\r\n0\r\n"))
		t.read.Word(last)
	}
	if volatile {
		t.queueExpiries(items)
	}
	replies, err := t.read.Do(ctx)
	if err != nil {
		return nil, nil, err
	}
	for i, reply := range replies[:len(items)] {
		w := pipeline.Walker{Rest: reply}
		value, err := w.Word()                                                        // fails if the key is not a string
		if n := int64(len(pipeline.Text(value))); err == nil && n > 0 && n <= limit { // an empty reply may mean a missing key
			items[i].value, items[i].string = value, true
		}
	}
	if volatile {
		if err := t.parseExpiries(items, replies[len(items):]); err != nil {
			return nil, nil, err
		}
	}
	items = slices.DeleteFunc(items, func(it item) bool {
		if !it.string {
			others = append(others, it.name)
		}
		return !it.string
	})
	if 2*len(others) > len(names) {
		t.skips = skipsAfter
	}
	return items, others, nil
}

// readLong reads the remaining keys, in batches that fit the source's free memory.
func (t *Transfer) readLong(ctx context.Context, p page, names [][]byte, small bigFilter, emit func([]item) error) error {
	if len(names) == 0 {
		return nil
	}
	queueSizes(t.read, names)
	replies, err := t.read.Do(ctx)
	if err != nil {
		return err
	}
	keys, err := small(ctx, p, sized(names, replies))
	if err != nil {
		return err
	}
	for len(keys) > 0 {
		n, bytes := 1, keys[0].size
		for ; n < len(keys) && bytes+keys[n].size <= t.headroom.pageBytes(); n++ {
			bytes += keys[n].size
		}
		items, err := t.readWhole(ctx, keys[:n], p.volatile)
		for i := range items {
			items[i].memory = keys[i].size
		}
		if err == nil {
			err = emit(items)
		}
		if err != nil {
			return err
		}
		keys = keys[n:]
	}
	return nil
}

// readWhole reads the complete values of keys of any type.
func (t *Transfer) readWhole(ctx context.Context, keys []key, volatile bool) ([]item, error) {
	if t.noDump {
		return t.plain(ctx, keys, volatile)
	}
	c, items := t.read, make([]item, len(keys))
	if t.age != "" { // read the age first, because reading the value resets it
		for _, k := range keys {
			c.Begin("OBJECT", 3)
			c.Word([]byte(t.age))
			c.Raw(k.name)
		}
	}
	for i, k := range keys {
		items[i] = item{name: k.name, string: k.long, expiry: noExpiry}
		if k.long { // use GETRANGE, because DUMP would spend time compressing the string
			c.Begin("GETRANGE", 4)
			c.Raw(k.name)
			c.Raw([]byte("$1\r\n0\r\n$2\r\n-1\r\n"))
			continue
		}
		c.Begin("DUMP", 2)
		c.Raw(k.name)
	}
	if volatile {
		t.queueExpiries(items)
	}
	replies, err := c.Do(ctx)
	if err != nil {
		return nil, err
	}
	if t.age != "" {
		for i := range items {
			if n, ok := integer(replies[i]); ok {
				items[i].age = strconv.FormatInt(n, 10)
			}
		}
		replies = replies[len(items):]
	}
	for i, k := range keys {
		if k.long && bytes.HasPrefix(replies[i], []byte("-WRONGTYPE")) {
			continue // the key has been modified and will be copied again
		}
		w := pipeline.Walker{Rest: replies[i]}
		if items[i].value, err = w.Word(); err != nil {
			return nil, fmt.Errorf("%s: read %s: %w", c.Addr(), quoteKey(k.name), err)
		}
	}
	if volatile {
		err = t.parseExpiries(items, replies[len(items):])
	}
	return items, err
}

// queueExpiries queues the requests for the items' expiry times. Before Redis 7, that takes TIME and PTTL.
func (t *Transfer) queueExpiries(items []item) {
	command := "PEXPIRETIME"
	if t.relative {
		command = "PTTL"
	} else if !t.source.AtLeast(7, 0) {
		command = "PTTL"
		t.read.Add("TIME")
	}
	for i := range items {
		t.read.Begin(command, 2)
		t.read.Raw(items[i].name)
	}
}

// parseExpiries parses the replies to queueExpiries.
func (t *Transfer) parseExpiries(items []item, replies [][]byte) error {
	now := int64(0)
	if !t.relative && !t.source.AtLeast(7, 0) {
		r, err := t.read.Parse("TIME", replies[0])
		if err != nil {
			return err
		}
		now, replies = redis.UnixMilli(r), replies[1:]
	}
	for i := range items {
		n, ok := integer(replies[i])
		switch {
		case !ok:
			_, err := t.read.Parse("expiry of "+quoteKey(items[i].name), replies[i])
			return cmp.Or(err, resp.ErrProtocol)
		case n == keyMissing:
			items[i].value = nil
		case n >= 0:
			items[i].expiry = max(1, now+n) // RESTORE treats 0 as no expiry
		}
	}
	return nil
}

// quoteKey quotes and truncates a RESP-encoded key name for display.
func quoteKey(name []byte) string {
	text := pipeline.Text(name)
	if len(text) > 64 {
		return strconv.QuoteToASCII(string(text[:64])) + "..."
	}
	return strconv.QuoteToASCII(string(text))
}

// store writes values to the target, and deletes the keys that no longer exist on the source.
func (m *Mover) store(ctx context.Context, v values) error {
	if m.dirty.isFlushed(v.db) {
		return nil
	}
	c, limits := m.to, m.cfg.Limits()
	if err := c.Select(ctx, v.db); err != nil {
		return err
	}
	if err := m.mark(ctx, v.db); err != nil {
		return err
	}
	if err := m.checkRoom(ctx, c, memoryOf(v.items)); err != nil {
		return err
	}
	if err := m.claim(ctx, &v); err != nil {
		return err
	}
	if err := m.write(ctx, v, m.cfg.Mark, limits); err != nil {
		return m.checkFlush(v.db, err)
	}
	return m.noteLapsed(ctx, v)
}

// write sends values to the selected database.
func (t *Transfer) write(ctx context.Context, v values, mark string, limits Limits) error {
	c := t.to
	if buffer := t.format.limits.buffer; buffer.bytes > 0 { // leave room for overhead, such as key names repeated to set TTLs
		limits.Bytes = min(limits.Bytes, buffer.bytes/4)
	}
	owners := make([]*item, 0, len(v.items)) // the item of each request; nil for multi-key requests
	for items := v.items; len(items) > 0; {
		n, bytes := 0, 0
		for ; n < len(items) && n < limits.Keys && (n == 0 || int64(bytes+items[n].size()) <= limits.Bytes); n++ {
			bytes += items[n].size()
		}
		var err error
		if owners, err = t.transaction(v.db, owners, items[:n]); err != nil {
			return err
		}
		if items = items[n:]; len(items) > 0 {
			c.Cut()
		}
	}
	// Writing the marker distinguishes these transactions from client writes, detects a flushed target, and keeps the marker from
	// being evicted.
	replies, err := c.DoMarked(ctx, mark)
	if err != nil {
		return err
	}
	for i, reply := range replies {
		if resp.IsError(reply) {
			r, err := c.Parse("write", reply)
			// Other errors, such as OOM, NOPERM and READONLY, concern the server rather than the key.
			if e := refusal(r); owners[i] != nil && e != nil && e.Code == "ERR" && !e.UnknownCommand() {
				return &KeyError{v.db, string(pipeline.Text(owners[i].name)), fmt.Errorf("%w; give that server the source's version and modules, or delete the key", err)}
			}
			return err
		}
	}
	return nil
}

// transaction queues the requests that write items, and appends the item of each request to owners.
func (t *Transfer) transaction(db int, owners []*item, items []item) ([]*item, error) {
	c, msetKeys, deletions := t.to, 0, 0
	for i := range items {
		it := &items[i]
		if err := t.fits(it); err != nil {
			return nil, &KeyError{db, string(pipeline.Text(it.name)), err}
		}
		switch {
		case it.value == nil && t.singly:
			c.AddKey("UNLINK", pipeline.Text(it.name))
			owners = append(owners, nil)
		case it.value == nil:
			deletions++
		case it.commands > 0:
			c.AddKey("UNLINK", pipeline.Text(it.name))
			c.Requests(it.value, it.commands)
			for range 1 + it.commands {
				owners = append(owners, it)
			}
			owners = t.expire(owners, it)
		case it.string && t.relative && it.expiry >= 0:
			c.Begin("SET", 5)
			c.Raw(it.name)
			c.Raw(it.value)
			c.Word([]byte("PX"))
			c.Word(strconv.AppendInt(nil, it.expiry, 10))
			owners = append(owners, it)
		case it.string && t.singly:
			c.Begin("SET", 3)
			c.Raw(it.name)
			c.Raw(it.value)
			owners = t.expire(append(owners, it), it)
		case it.string:
			msetKeys++
		default:
			t.restore(it)
			owners = append(owners, it)
		}
	}
	if msetKeys > 0 {
		c.Begin("MSET", 1+2*msetKeys)
		for _, it := range items {
			if it.value != nil && it.string {
				c.Raw(it.name)
				c.Raw(it.value)
			}
		}
		owners = append(owners, nil)
		for i := range items {
			if it := &items[i]; it.value != nil && it.string {
				owners = t.expire(owners, it)
			}
		}
	}
	if deletions > 0 {
		c.Begin("UNLINK", 1+deletions)
		for _, it := range items {
			if it.value == nil {
				c.Raw(it.name)
			}
		}
		owners = append(owners, nil)
	}
	return owners, nil
}

// fits fails if a value cannot be copied faithfully, or is too long for the target.
func (t *Transfer) fits(it *item) error {
	if it.unfit != nil || it.value == nil {
		return it.unfit
	}
	if limit := t.format.limits.argument; limit.below(int64(len(it.value))) {
		return limit.check(it.longest())
	}
	return nil
}

// longest returns the length of the value's longest argument.
func (it *item) longest() (n int64) {
	for w := (pipeline.Walker{Rest: it.value}); len(w.Rest) > 0; {
		if w.Rest[0] == '*' {
			_, _ = w.Array() // on error, Text fails too
		}
		arg, err := w.Text()
		if err != nil {
			break
		}
		n = max(n, int64(len(arg)))
	}
	return n
}

// expire queues the request that sets a key's expiry, if it has one.
func (t *Transfer) expire(owners []*item, it *item) []*item {
	if it.expiry < 0 {
		return owners
	}
	command := "PEXPIREAT"
	if t.relative {
		command = "PEXPIRE"
	}
	t.to.AddKey(command, pipeline.Text(it.name), strconv.FormatInt(it.expiry, 10))
	return append(owners, it)
}

func (t *Transfer) restore(it *item) {
	c, n := t.to, 6
	if t.relative {
		n--
	}
	if it.age != "" {
		n += 2
	}
	c.Begin("RESTORE", n)
	c.Raw(it.name)
	c.Word(strconv.AppendInt(nil, max(it.expiry, 0), 10))
	c.Raw(it.value)
	c.Word([]byte("REPLACE"))
	if !t.relative {
		c.Word([]byte("ABSTTL"))
	}
	if it.age != "" {
		c.Word([]byte(t.age))
		c.Word([]byte(it.age))
	}
}
