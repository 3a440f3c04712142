package mover

import (
	"bytes"
	"context"
	"errors"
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
	// value is nil for a key that is gone. It is a string, or else a DUMP.
	value  []byte
	string bool
	// expiry is the Unix time in ms at which the key expires, or never.
	expiry int64
	// age is the answer to OBJECT IDLETIME or FREQ, "" if the key need not keep it.
	age string
}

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
		n := min(m.step(), len(words))
		m.dirty.forgetBig(p.db, words[:n])
		items, others, err := m.short(ctx, words[:n], int64(pageBytes/n), p.volatile)
		if err == nil {
			err = emit(items)
		}
		if err == nil {
			err = m.long(ctx, p, others, emit)
		}
		if err != nil {
			return err
		}
		words = words[n:]
	}
	return nil
}

// skipsAfter is how many pages are read without a look for short strings after one with few.
const skipsAfter = 15

// short reads those of the keys that are strings of at most so many bytes. That costs the server least, and most keys are
// such strings or none is. It returns the names of the others.
func (m *Mover) short(ctx context.Context, words [][]byte, most int64, volatile bool) (items []item, others [][]byte, err error) {
	if m.restores || m.skips > 0 {
		m.skips = max(0, m.skips-1)
		return nil, words, nil
	}
	last := strconv.AppendInt(nil, most, 10) // a byte more, to know longer ones
	items = make([]item, len(words))
	for i, word := range words {
		items[i] = item{name: word, expiry: never}
		m.read.Begin("GETRANGE", 4)
		m.read.Raw(word)
		m.read.Raw([]byte("$1\r\n0\r\n"))
		m.read.Word(last)
	}
	if volatile {
		m.askExpiries(items)
	}
	replies, err := m.read.Do(ctx)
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
		if err := m.expiries(items, replies[len(items):]); err != nil {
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
		m.skips = skipsAfter
	}
	return items, others, nil
}

// long reads all other keys, as many at a time as fit.
func (m *Mover) long(ctx context.Context, p page, words [][]byte, emit func([]item) error) error {
	if len(words) == 0 {
		return nil
	}
	askSizes(m.read, words)
	replies, err := m.read.Do(ctx)
	if err != nil {
		return err
	}
	keys, err := m.closer(ctx, p, sized(words, replies))
	if err != nil {
		return err
	}
	for len(keys) > 0 {
		n, bytes := 1, keys[0].size
		for ; n < len(keys) && bytes+keys[n].size <= pageBytes; n++ {
			bytes += keys[n].size
		}
		items, err := m.whole(ctx, keys[:n], p.volatile)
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
func (m *Mover) whole(ctx context.Context, keys []key, volatile bool) ([]item, error) {
	c, items := m.read, make([]item, len(keys))
	if m.age != "" { // before they are read, which makes them young
		for _, k := range keys {
			c.Begin("OBJECT", 3)
			c.Word([]byte(m.age))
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
		m.askExpiries(items)
	}
	replies, err := c.Do(ctx)
	if err != nil {
		return nil, err
	}
	if m.age != "" {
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
		err = m.expiries(items, replies[len(items):])
	}
	return items, err
}

// askExpiries asks when keys expire. Servers before Redis 7 tell only how long that is from
// now.
func (m *Mover) askExpiries(items []item) {
	command := "PEXPIRETIME"
	if !m.source.AtLeast(7, 0) {
		command = "PTTL"
		m.read.Add("TIME")
	}
	for i := range items {
		m.read.Begin(command, 2)
		m.read.Raw(items[i].name)
	}
}

// expiries reads the answers to askExpiries.
func (m *Mover) expiries(items []item, replies [][]byte) error {
	now := int64(0)
	if !m.source.AtLeast(7, 0) {
		r, err := m.read.Parse("TIME", replies[0])
		if err != nil {
			return err
		}
		now, replies = unixMilli(r), replies[1:]
	}
	for i := range items {
		n, ok := integer(replies[i])
		switch {
		case !ok:
			_, err := m.read.Parse("expiry of "+show(items[i].name), replies[i])
			return errors.Join(err, resp.ErrProtocol)
		case n == gone:
			items[i].value = nil
		case n >= 0:
			items[i].expiry = now + n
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
	c, limits := m.to, m.cfg.Limits()
	if err := c.Select(ctx, v.db); err != nil {
		return err
	}
	if err := m.mark(ctx, v.db); err != nil {
		return err
	}
	about := make([]*item, 0, len(v.items)) // of each request; nil for several
	for items := v.items; len(items) > 0; {
		n, bytes := 0, 0
		for ; n < len(items) && n < limits.Keys && (n == 0 || int64(bytes+len(items[n].value)) <= limits.Bytes); n++ {
			bytes += len(items[n].value)
		}
		var err error
		if about, err = m.transaction(v.db, about, items[:n]); err != nil {
			return err
		}
		if items = items[n:]; len(items) > 0 {
			c.Cut()
		}
	}
	// The mark shows that these are no writes of clients, and that the target was not emptied; and it is used so often that it
	// is not evicted.
	replies, err := c.DoMarked(ctx, m.cfg.Mark)
	if err != nil {
		return again(err)
	}
	for i, reply := range replies {
		if resp.IsError(reply) {
			_, err := c.Parse("write", reply)
			if about[i] != nil {
				return &KeyError{v.db, string(pipeline.Text(about[i].name)), err}
			}
			return err
		}
	}
	return nil
}

// transaction adds the requests for some keys, and what each is about.
func (m *Mover) transaction(db int, about []*item, items []item) ([]*item, error) {
	c, together, lost := m.to, 0, 0
	for i := range items {
		it := &items[i]
		if long := int64(len(it.value)); m.target.MaxBulk > 0 && long > m.target.MaxBulk && int64(len(pipeline.Text(it.value))) > m.target.MaxBulk {
			return nil, &KeyError{db, string(pipeline.Text(it.name)),
				fmt.Errorf("its value has %d bytes, but %s accepts at most %d; raise proto-max-bulk-len on that server", long, c.Addr(), m.target.MaxBulk)}
		}
		switch {
		case it.value == nil:
			lost++
		case it.string:
			together++
		default:
			m.restore(it)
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
			if it := &items[i]; it.value != nil && it.string && it.expiry >= 0 {
				c.Begin("PEXPIREAT", 3)
				c.Raw(it.name)
				c.Word(strconv.AppendInt(nil, it.expiry, 10))
				about = append(about, it)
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

func (m *Mover) restore(it *item) {
	c := m.to
	n := 6
	if it.age != "" {
		n = 8
	}
	c.Begin("RESTORE", n)
	c.Raw(it.name)
	c.Word(strconv.AppendInt(nil, max(it.expiry, 0), 10))
	c.Raw(it.value)
	c.Raw([]byte("$7\r\nREPLACE\r\n$6\r\nABSTTL\r\n"))
	if it.age != "" {
		c.Word([]byte(m.age))
		c.Word([]byte(it.age))
	}
}
