package parts

import (
	"context"
	"errors"
	"strconv"

	"codis/migrate/pipeline"
	"codis/migrate/stream"
	"codis/router/command"
	"codis/router/resp"
)

// how is what the commands of a set, a hash or a sorted set are called.
type how struct {
	scan, add, remove string
	// ask asks for one element. A null, or 0, says that it is not there.
	ask string
	// words is how many words an element has in the answer to scan and in add. swap says that
	// the two change places: ZADD takes the score first.
	words int
	swap  bool
}

var kinds = map[string]how{
	"set":  {scan: "SSCAN", add: "SADD", remove: "SREM", ask: "SISMEMBER", words: 1},
	"hash": {scan: "HSCAN", add: "HSET", remove: "HDEL", ask: "HGET", words: 2},
	"zset": {scan: "ZSCAN", add: "ZADD", remove: "ZREM", ask: "ZSCORE", words: 2, swap: true},
}

// elements copies a set, a hash or a sorted set. SCAN shows every element that is there all the
// time, and the replication stream names the others.
type elements struct {
	how
	// The Copy's lock guards dirty and popped.
	dirty  map[string]struct{}
	popped bool // elements of a sorted set were removed without being named
	copied bool
	// plain says that the server knows no expiries of fields. volatile: some field had one.
	plain, volatile bool
}

func (e *elements) written(w stream.Write) bool {
	named := w.Args[2:]
	step := 1
	switch w.Command {
	case "sadd", "srem", "hdel", "zrem":
	case "hset", "hmset":
		step = 2
	case "hsetnx", "hincrby", "hincrbyfloat":
		named = named[:1]
	case "smove", "zincrby":
		named = named[1:2]
	case "zadd":
		for at, option := range command.Lookup([]byte(w.Command)).Options(w.Args) {
			if named = w.Args[at:]; option == "" { // the first score
				break
			}
		}
		if len(named) < 2 {
			return false
		}
		named, step = named[1:], 2
	case "hexpire", "hpexpire", "hexpireat", "hpexpireat", "hpersist", "hgetdel", "hgetex", "hsetex":
		at := command.Lookup([]byte(w.Command)).Option(w.Args, "fields")
		if at == 0 {
			return false
		}
		if named = w.Args[at+2:]; w.Command == "hsetex" {
			step = 2
		}
	case "zpopmin", "zpopmax", "zremrangebyscore", "zremrangebyrank", "zremrangebylex":
		e.popped = true
		return true
	default:
		return false
	}
	if e.dirty == nil {
		e.dirty = map[string]struct{}{}
	}
	for i := 0; i < len(named); i += step {
		e.dirty[string(named[i])] = struct{}{}
	}
	return true
}

func (e *elements) round(ctx context.Context, c *Copy, s Servers) (int, error) {
	n := 0
	if !e.copied {
		for cursor := "0"; ; {
			s.From.AddKey(e.scan, c.name, cursor, "COUNT", decimal(c.count()))
			replies, err := c.answers(ctx, s.From)
			if err != nil {
				return n, err
			}
			var words [][]byte
			if cursor, words, err = pipeline.Page(replies[0]); err != nil {
				return n, err
			}
			c.learn(words, e.words)
			n += len(words) / e.words
			if err := e.put(ctx, c, s, words); err != nil {
				return n, err
			}
			if cursor == "0" {
				break
			}
		}
		e.copied = true
		return n, nil
	}
	c.mu.Lock()
	names, popped := keysOf(e.dirty), e.popped
	e.dirty, e.popped = nil, false
	c.mu.Unlock()
	n = len(names)
	for len(names) > 0 {
		few := min(atOnce, len(names))
		if err := e.again(ctx, c, s, names[:few]); err != nil {
			return n, err
		}
		names = names[few:]
	}
	if popped {
		removed, err := e.compareEnds(ctx, c, s)
		return n + removed, err
	}
	return n, nil
}

// put adds elements to the copy, as words of the answer to scan.
func (e *elements) put(ctx context.Context, c *Copy, s Servers, words [][]byte) error {
	for len(words) > 0 {
		n := portion(words, e.words)
		some := words[:n]
		words = words[n:]
		s.To.Begin(e.add, 2+n)
		s.To.Word(c.name)
		for i := 0; i < n; i += e.words {
			if e.swap {
				s.To.Raw(some[i+1])
				s.To.Raw(some[i])
				continue
			}
			for _, word := range some[i : i+e.words] {
				s.To.Raw(word)
			}
		}
		if e.add == "HSET" {
			if err := e.fieldExpiries(ctx, c, s, some); err != nil {
				return err
			}
		}
		if err := c.put(ctx, s, size(some)); err != nil {
			return err
		}
	}
	return nil
}

// fieldExpiries gives the fields of the copy their expiries, which there are from Redis 7.4 on.
func (e *elements) fieldExpiries(ctx context.Context, c *Copy, s Servers, words [][]byte) error {
	if e.plain {
		return nil
	}
	s.From.Begin("HPEXPIRETIME", 4+len(words)/2)
	s.From.Word(c.name)
	s.From.Word([]byte("FIELDS"))
	s.From.Word([]byte(strconv.Itoa(len(words) / 2)))
	for i := 0; i < len(words); i += 2 {
		s.From.Raw(words[i])
	}
	replies, err := s.From.Do(ctx)
	if err != nil {
		return err
	}
	r, err := s.From.Parse("HPEXPIRETIME", replies[0])
	if se := (*resp.ServerError)(nil); errors.As(err, &se) {
		e.plain = se.Code == "ERR" // an unknown command
		if e.plain {
			return nil
		}
	}
	if err != nil {
		return err
	}
	for i, at := range r.Array {
		if at.Int >= 0 {
			e.volatile = true
			s.To.Begin("HPEXPIREAT", 6)
			s.To.Word(c.name)
			s.To.Word(strconv.AppendInt(nil, at.Int, 10))
			s.To.Raw([]byte("$6\r\nFIELDS\r\n$1\r\n1\r\n"))
			s.To.Raw(words[2*i])
		}
	}
	return nil
}

// again copies elements that have been written, or removes them.
func (e *elements) again(ctx context.Context, c *Copy, s Servers, names [][]byte) error {
	for _, name := range names {
		s.From.AddKey(e.ask, c.name, string(name))
	}
	replies, err := c.answers(ctx, s.From)
	if err != nil {
		return err
	}
	var there, gone [][]byte
	for i, name := range names {
		word := resp.AppendBulk(nil, name)
		switch {
		case pipeline.IsNull(replies[i]) || string(replies[i]) == ":0\r\n":
			gone = append(gone, word)
		case e.words == 1:
			there = append(there, word)
		default:
			there = append(there, word, replies[i])
		}
	}
	if len(gone) > 0 {
		e.drop(c, s, gone)
	}
	if len(there) > 0 {
		return e.put(ctx, c, s, there)
	}
	return c.put(ctx, s, size(gone))
}

func (e *elements) drop(c *Copy, s Servers, words [][]byte) {
	s.To.Begin(e.remove, 2+len(words))
	s.To.Word(c.name)
	for _, word := range words {
		s.To.Raw(word)
	}
}

// compareEnds removes elements of a sorted set that the source has not any more. ZPOPMIN and
// its like do not name them, but they were at one of the ends. It goes on as long as it finds
// some.
func (e *elements) compareEnds(ctx context.Context, c *Copy, s Servers) (removed int, err error) {
	for _, command := range []string{"ZRANGE", "ZREVRANGE"} {
		for at := 0; ; {
			s.To.AddKey(command, c.name, strconv.Itoa(at), strconv.Itoa(at+atOnce-1))
			replies, err := c.answers(ctx, s.To)
			if err != nil {
				return removed, err
			}
			w := pipeline.Walker{Rest: replies[0]}
			n, err := w.Array()
			if err != nil {
				return removed, err
			}
			words := make([][]byte, n)
			for i := range words {
				if words[i], err = w.Word(); err != nil {
					return removed, err
				}
				s.From.AddKey("ZSCORE", c.name, string(pipeline.Text(words[i])))
			}
			if replies, err = c.answers(ctx, s.From); err != nil {
				return removed, err
			}
			var gone [][]byte
			for i, reply := range replies {
				if pipeline.IsNull(reply) {
					gone = append(gone, words[i])
				}
			}
			if len(gone) == 0 {
				break
			}
			e.drop(c, s, gone)
			if err := c.put(ctx, s, size(gone)); err != nil {
				return removed, err
			}
			removed, at = removed+len(gone), at+n-len(gone)
		}
	}
	return removed, nil
}

func (e *elements) finish(context.Context, *Copy, Servers) error { return nil }
