package mover

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"

	"codis/migrate/pipeline"
	"codis/router/resp"
)

// item is a key on its way. Its words are taken from one server's replies into the other's
// requests as they are.
type item struct {
	name []byte
	// value is nil for a key that is gone. It is a string, a number of encoded commands, or else a DUMP payload.
	value    []byte
	string   bool
	commands int
	// expiry is the Unix time in ms at which the key expires (but see Transfer.relative), or never.
	expiry int64
	// age is the answer to OBJECT IDLETIME or FREQ, "" if the key need not keep it.
	age string
	// memory is the key's size on the source, if it was measured.
	memory int64
	// unfit is why the key cannot be copied faithfully.
	unfit error
}

func (it *item) size() int { return len(it.name) + len(it.value) }

const (
	never = -1
	gone  = -2
)

// fetch reads the values of a page, some at a time, and emits them.
func (m *Mover) fetch(ctx context.Context, p page, emit func([]item) error) error {
	if err := m.read.Select(ctx, p.db); err != nil {
		return err
	}
	for words := p.words; len(words) > 0; {
		if err := m.measureHeadroom(ctx); err != nil {
			return err
		}
		n := min(m.step(), len(words))
		m.dirty.forgetBig(p.db, words[:n])
		p.words = words[:n]
		if err := m.readPage(ctx, p, m.closer, emit); err != nil {
			return err
		}
		words = words[n:]
	}
	return nil
}

// sieve takes the big keys out of a page and returns the others.
type sieve func(context.Context, page, []key) ([]key, error)

// readPage emits the values of a page, except for its big keys.
func (t *Transfer) readPage(ctx context.Context, p page, small sieve, emit func([]item) error) error {
	items, others, err := t.short(ctx, p.words, t.headroom.pageBytes()/int64(len(p.words)), p.volatile)
	if err == nil {
		err = emit(items)
	}
	if err != nil {
		return err
	}
	return t.long(ctx, p, others, small, emit)
}

// skipsAfter is how many pages are read without a look for short strings after one with few.
const skipsAfter = 15

// short reads those of the keys that are strings of at most so many bytes. That costs the server least, and most keys are
// such strings or none is. It returns the names of the others.
func (t *Transfer) short(ctx context.Context, words [][]byte, most int64, volatile bool) (items []item, others [][]byte, err error) {
	if t.restores || t.skips > 0 {
		t.skips = max(0, t.skips-1)
		return nil, words, nil
	}
	last := strconv.AppendInt(nil, most, 10) // a byte more, to know longer ones
	items = make([]item, len(words))
	for i, word := range words {
		items[i] = item{name: word, expiry: never}
		t.read.Begin("GETRANGE", 4)
		t.read.Raw(word)
		t.read.Raw([]byte("$1\r\n0\r\n"))
		t.read.Word(last)
	}
	if volatile {
		t.askExpiries(items)
	}
	replies, err := t.read.Do(ctx)
	if err != nil {
		return nil, nil, err
	}
	for i, reply := range replies[:len(items)] {
		w := pipeline.Walker{Rest: reply}
		value, err := w.Word()                                                       // an error: it is no string
		if n := int64(len(pipeline.Text(value))); err == nil && n > 0 && n <= most { // an empty one may be gone
			items[i].value, items[i].string = value, true
		}
	}
	if volatile {
		if err := t.expiries(items, replies[len(items):]); err != nil {
			return nil, nil, err
		}
	}
	items = slices.DeleteFunc(items, func(it item) bool {
		if !it.string {
			others = append(others, it.name)
		}
		return !it.string
	})
	if 2*len(others) > len(words) {
		t.skips = skipsAfter
	}
	return items, others, nil
}

// long reads all other keys, as many at a time as fit.
func (t *Transfer) long(ctx context.Context, p page, words [][]byte, small sieve, emit func([]item) error) error {
	if len(words) == 0 {
		return nil
	}
	askSizes(t.read, words)
	replies, err := t.read.Do(ctx)
	if err != nil {
		return err
	}
	keys, err := small(ctx, p, sized(words, replies))
	if err != nil {
		return err
	}
	for len(keys) > 0 {
		n, bytes := 1, keys[0].size
		for ; n < len(keys) && bytes+keys[n].size <= t.headroom.pageBytes(); n++ {
			bytes += keys[n].size
		}
		items, err := t.whole(ctx, keys[:n], p.volatile)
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

// whole reads the values of keys of any type.
func (t *Transfer) whole(ctx context.Context, keys []key, volatile bool) ([]item, error) {
	if t.noDump {
		return t.plain(ctx, keys, volatile)
	}
	c, items := t.read, make([]item, len(keys))
	if t.age != "" { // before they are read, which makes them young
		for _, k := range keys {
			c.Begin("OBJECT", 3)
			c.Word([]byte(t.age))
			c.Raw(k.word)
		}
	}
	for i, k := range keys {
		items[i] = item{name: k.word, string: k.long, expiry: never}
		if k.long { // DUMP would compress it
			c.Begin("GETRANGE", 4)
			c.Raw(k.word)
			c.Raw([]byte("$1\r\n0\r\n$2\r\n-1\r\n"))
			continue
		}
		c.Begin("DUMP", 2)
		c.Raw(k.word)
	}
	if volatile {
		t.askExpiries(items)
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
			continue // it has been written since, and comes again
		}
		w := pipeline.Walker{Rest: replies[i]}
		if items[i].value, err = w.Word(); err != nil {
			return nil, fmt.Errorf("%s: read %s: %w", c.Addr(), show(k.word), err)
		}
	}
	if volatile {
		err = t.expiries(items, replies[len(items):])
	}
	return items, err
}

// askExpiries asks when keys expire. Servers before Redis 7 tell only how long that is from
// now.
func (t *Transfer) askExpiries(items []item) {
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

// expiries reads the answers to askExpiries.
func (t *Transfer) expiries(items []item, replies [][]byte) error {
	now := int64(0)
	if !t.relative && !t.source.AtLeast(7, 0) {
		r, err := t.read.Parse("TIME", replies[0])
		if err != nil {
			return err
		}
		now, replies = unixMilli(r), replies[1:]
	}
	for i := range items {
		n, ok := integer(replies[i])
		switch {
		case !ok:
			_, err := t.read.Parse("expiry of "+show(items[i].name), replies[i])
			return cmp.Or(err, resp.ErrProtocol)
		case n == gone:
			items[i].value = nil
		case n >= 0:
			items[i].expiry = max(1, now+n) // RESTORE takes 0 for no expiry
		}
	}
	return nil
}

// unixMilli reads the answer to TIME.
func unixMilli(r resp.Reply) int64 {
	if len(r.Array) != 2 {
		return 0
	}
	seconds, _ := strconv.ParseInt(r.Array[0].Text(), 10, 64)
	micros, _ := strconv.ParseInt(r.Array[1].Text(), 10, 64)
	return seconds*1000 + micros/1000
}

// show quotes a word, cut to a length that can be printed.
func show(word []byte) string {
	text := pipeline.Text(word)
	if len(text) > 64 {
		return strconv.QuoteToASCII(string(text[:64])) + "..."
	}
	return strconv.QuoteToASCII(string(text))
}

// store writes values to the target, and deletes there what is gone.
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
	if buffer := t.format.limits.buffer; buffer.bytes > 0 { // a name is sent again with its TTL
		limits.Bytes = min(limits.Bytes, buffer.bytes/4)
	}
	about := make([]*item, 0, len(v.items)) // of each request; nil for several
	for items := v.items; len(items) > 0; {
		n, bytes := 0, 0
		for ; n < len(items) && n < limits.Keys && (n == 0 || int64(bytes+items[n].size()) <= limits.Bytes); n++ {
			bytes += items[n].size()
		}
		var err error
		if about, err = t.transaction(v.db, about, items[:n]); err != nil {
			return err
		}
		if items = items[n:]; len(items) > 0 {
			c.Cut()
		}
	}
	// The mark shows that these are no writes of clients, and that the target was not emptied; and it is used so often that it
	// is not evicted.
	replies, err := c.DoMarked(ctx, mark)
	if err != nil {
		return err
	}
	for i, reply := range replies {
		if resp.IsError(reply) {
			r, err := c.Parse("write", reply)
			// Other errors, such as OOM, NOPERM and READONLY, are about the server.
			if e := refusal(r); about[i] != nil && e != nil && e.Code == "ERR" && !e.UnknownCommand() {
				return &KeyError{v.db, string(pipeline.Text(about[i].name)), fmt.Errorf("%w; give that server the source's version and modules, or delete the key", err)}
			}
			return err
		}
	}
	return nil
}

// transaction adds the requests for some keys, and what each is about.
func (t *Transfer) transaction(db int, about []*item, items []item) ([]*item, error) {
	c, together, lost := t.to, 0, 0
	for i := range items {
		it := &items[i]
		if err := t.fits(it); err != nil {
			return nil, &KeyError{db, string(pipeline.Text(it.name)), err}
		}
		switch {
		case it.value == nil && t.singly:
			c.AddKey("UNLINK", pipeline.Text(it.name))
			about = append(about, nil)
		case it.value == nil:
			lost++
		case it.commands > 0:
			c.AddKey("UNLINK", pipeline.Text(it.name))
			c.Requests(it.value, it.commands)
			for range 1 + it.commands {
				about = append(about, it)
			}
			about = t.expire(about, it)
		case it.string && t.relative && it.expiry >= 0:
			c.Begin("SET", 5)
			c.Raw(it.name)
			c.Raw(it.value)
			c.Word([]byte("PX"))
			c.Word(strconv.AppendInt(nil, it.expiry, 10))
			about = append(about, it)
		case it.string && t.singly:
			c.Begin("SET", 3)
			c.Raw(it.name)
			c.Raw(it.value)
			about = t.expire(append(about, it), it)
		case it.string:
			together++
		default:
			t.restore(it)
			about = append(about, it)
		}
	}
	if together > 0 {
		c.Begin("MSET", 1+2*together)
		for _, it := range items {
			if it.value != nil && it.string {
				c.Raw(it.name)
				c.Raw(it.value)
			}
		}
		about = append(about, nil)
		for i := range items {
			if it := &items[i]; it.value != nil && it.string {
				about = t.expire(about, it)
			}
		}
	}
	if lost > 0 {
		c.Begin("UNLINK", 1+lost)
		for _, it := range items {
			if it.value == nil {
				c.Raw(it.name)
			}
		}
		about = append(about, nil)
	}
	return about, nil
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
			_, _ = w.Array() // Text fails if this does
		}
		arg, err := w.Text()
		if err != nil {
			break
		}
		n = max(n, int64(len(arg)))
	}
	return n
}

// expire adds the request that sets a key's expiry, if it has one.
func (t *Transfer) expire(about []*item, it *item) []*item {
	if it.expiry < 0 {
		return about
	}
	command := "PEXPIREAT"
	if t.relative {
		command = "PEXPIRE"
	}
	t.to.AddKey(command, pipeline.Text(it.name), strconv.FormatInt(it.expiry, 10))
	return append(about, it)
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
