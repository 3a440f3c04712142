package copier

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"codis/migrate/pipeline"
	"codis/migrate/rdb"
	"codis/migrate/redis"
	"codis/router/door"
	"codis/router/resp"
)

// lane is the connections of one worker to a place. It sends many requests at a time, each to the server that has its key.
type lane struct {
	place *Place
	conns map[string]*pipeline.Conn
	sent  []*pipeline.Conn // in the order of the requests
}

func (l *lane) close() {
	for _, c := range l.conns {
		c.Close()
	}
	l.conns, l.sent = nil, nil
}

// to returns the connection on which the next request goes. It is about a key.
func (l *lane) to(ctx context.Context, key []byte) (*pipeline.Conn, error) {
	t := l.place.entry
	if l.place.slots != nil {
		t = l.place.master(l.place.slots[door.KeySlot(key)])
	}
	c := l.conns[t.Addr]
	if c == nil {
		var err error
		if c, err = dial(ctx, t); err != nil {
			return nil, err
		}
		if l.place.proxied {
			if _, err := c.One(ctx, "READWRITE"); err != nil { // which wants masters to answer reads, too
				c.Close()
				return nil, err
			}
		}
		if l.conns == nil {
			l.conns = map[string]*pipeline.Conn{}
		}
		l.conns[t.Addr] = c
	}
	l.sent = append(l.sent, c)
	return c, nil
}

// choose makes the next requests go to a database.
func (l *lane) choose(ctx context.Context, db int) error {
	if l.place.slots != nil {
		if db != 0 {
			return permanentError{fmt.Errorf("%s is %s, which has database 0 only, and there are keys in database %d", l.place.entry.Addr, l.place.Kind, db)}
		}
		return nil
	}
	c, err := l.to(ctx, nil)
	l.sent = l.sent[:0]
	if err != nil {
		return err
	}
	return c.Select(ctx, db)
}

// do sends the requests, and returns the replies in their order.
func (l *lane) do(ctx context.Context) ([][]byte, error) {
	replies := map[*pipeline.Conn][][]byte{}
	for _, c := range l.sent {
		if replies[c] != nil {
			continue
		}
		some, err := c.Do(ctx)
		if err != nil {
			return nil, err
		}
		replies[c] = some
	}
	all := make([][]byte, len(l.sent))
	for i, c := range l.sent {
		all[i], replies[c] = replies[c][0], replies[c][1:]
	}
	l.sent = l.sent[:0]
	return all, nil
}

// pair is what one worker copies with.
type pair struct{ from, to lane }

func (p *pair) close() {
	p.from.close()
	p.to.close()
}

// some is how many bytes of values are copied at a time, unless a single one has more.
const some = 8 << 20

// copy makes some keys of a database at the target what they are at the source. It returns those that could not be read or
// written for the moment, and why.
func (p *pair) copy(ctx context.Context, db int, keys [][]byte) (later [][]byte, why string, err error) {
	if err := p.from.choose(ctx, db); err != nil {
		return nil, "", err
	}
	if err := p.to.choose(ctx, db); err != nil {
		return nil, "", err
	}
	sizes, err := p.sizes(ctx, keys)
	if err != nil {
		return nil, "", err
	}
	for len(keys) > 0 {
		n, bytes := 1, sizes[0]
		for ; n < len(keys) && bytes+sizes[n] <= some; n++ {
			bytes += sizes[n]
		}
		left, reason, err := p.copySome(ctx, keys[:n])
		if err != nil {
			return nil, "", err
		}
		if left != nil {
			later, why = append(later, left...), reason
		}
		keys, sizes = keys[n:], sizes[n:]
	}
	return later, why, nil
}

// sizes returns about how many bytes each key takes; 0 where that is not known.
func (p *pair) sizes(ctx context.Context, keys [][]byte) ([]int64, error) {
	for _, key := range keys {
		c, err := p.from.to(ctx, key)
		if err != nil {
			return nil, err
		}
		c.Begin("MEMORY", 3)
		c.Word([]byte("USAGE"))
		c.Word(key)
	}
	replies, err := p.from.do(ctx)
	if err != nil {
		return nil, err
	}
	sizes := make([]int64, len(keys))
	for i, reply := range replies {
		sizes[i], _ = resp.Int(reply)
	}
	return sizes, nil
}

func (p *pair) copySome(ctx context.Context, keys [][]byte) (later [][]byte, why string, err error) {
	for _, key := range keys {
		for _, command := range []string{"DUMP", "PTTL"} {
			c, err := p.from.to(ctx, key)
			if err != nil {
				return nil, "", err
			}
			c.AddKey(command, key)
		}
	}
	values, err := p.from.do(ctx)
	if err != nil {
		return nil, "", err
	}
	var written [][]byte
	for i, key := range keys {
		value, expiry := values[2*i], values[2*i+1]
		if resp.IsError(value) || resp.IsError(expiry) {
			if resp.IsError(expiry) {
				value = expiry
			}
			if !passes(value) {
				return nil, "", permanentError{fmt.Errorf("%s: read key %s: %s", p.from.place.entry.Addr, show(key), text(value))}
			}
			later, why = append(later, key), text(value)
			continue
		}
		c, err := p.to.to(ctx, key)
		if err != nil {
			return nil, "", err
		}
		written = append(written, key)
		if pipeline.IsNull(value) {
			c.AddKey("UNLINK", key)
			continue
		}
		ms, _ := resp.Int(expiry)
		c.Begin("RESTORE", 5)
		c.Word(key)
		c.Word(strconv.AppendInt(nil, lifetime(ms), 10))
		c.Raw(value)
		c.Word([]byte("REPLACE"))
	}
	replies, err := p.to.do(ctx)
	if err != nil {
		return nil, "", err
	}
	for i, reply := range replies {
		if !resp.IsError(reply) {
			continue
		}
		if rdb.RejectsPayload(text(reply)) {
			return nil, "", permanentError{fmt.Errorf("%w: %s rejects the source's values (%s); upgrade its servers", rdb.ErrVersion, p.to.place.entry.Addr, text(reply))}
		}
		if !passes(reply) {
			return nil, "", permanentError{fmt.Errorf("%s: write key %s: %s", p.to.place.entry.Addr, show(written[i]), text(reply))}
		}
		later, why = append(later, written[i]), text(reply)
	}
	return later, why, nil
}

// lifetime returns what RESTORE takes for an answer of PTTL: 0 is for ever there, and now here.
func lifetime(ms int64) int64 {
	if ms < 0 { // none, or gone since the value was read
		return 0
	}
	return max(1, ms)
}

// permanentError is an error that comes again however often it is tried.
type permanentError struct{ error }

func (h permanentError) Unwrap() error { return h.error }

// passing says whether an error will end by itself: a node restarts, or a group gets another master.
func passing(err error) bool {
	if errors.Is(err, redis.ErrLoading) || errors.Is(err, redis.ErrBusy) {
		return true
	}
	return !errors.As(err, new(permanentError)) && !errors.As(err, new(*resp.ServerError)) && !errors.Is(err, ErrAgain)
}

// codes are those of the replies that end by themselves, or with a look at who has the slot.
var codes = []string{"MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "LOADING", "BUSY", "READONLY", "MASTERDOWN", "MISCONF", "NOREPLICAS", "OOM"}

func passes(reply []byte) bool {
	code, _, _ := bytes.Cut(reply[1:], []byte(" "))
	return slices.Contains(codes, string(code))
}

// text returns an error reply as people read it.
func text(reply []byte) string { return string(bytes.TrimSpace(reply[1:])) }

func show(key []byte) string { return strconv.QuoteToASCII(string(key[:min(len(key), 64)])) }
