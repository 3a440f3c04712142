package parts

import (
	"context"
	"errors"
	"slices"
	"strconv"

	"codis/migrate/pipeline"
	"codis/migrate/stream"
	"codis/router/command"
	"codis/router/resp"
)

// typeCommands holds the command names for a set, a hash or a sorted set.
type typeCommands struct {
	scan, add, remove string
	// get reads one element. A null or 0 reply means that it does not exist.
	get string
	// width is the number of strings per element in the scan reply and in add. swap reverses each pair, because ZADD takes the
	// score first.
	width int
	swap  bool
}

var kinds = map[string]typeCommands{
	"set":  {scan: "SSCAN", add: "SADD", remove: "SREM", get: "SISMEMBER", width: 1},
	"hash": {scan: "HSCAN", add: "HSET", remove: "HDEL", get: "HGET", width: 2},
	"zset": {scan: "ZSCAN", add: "ZADD", remove: "ZREM", get: "ZSCORE", width: 2, swap: true},
}

// elements copies a set, a hash or a sorted set. SCAN returns every element that exists throughout the scan, and the replication
// stream names the others.
type elements struct {
	typeCommands
	changes
	copied bool
	// plain is true if the server does not support field TTLs. volatile is true if some field had one.
	plain, volatile bool
}

// changes are the writes since the last round. The Copy's lock guards them.
type changes struct {
	dirty       map[string]struct{}
	ranges      [][]string // score ranges that were removed
	popped      bool       // other members of a sorted set were removed without being named
	inner       bool       // the unnamed removed members may have been in the middle of the set
	bytes, cost int64
}

func (c *changes) backlog() (bytes, cost int64) { return c.bytes, c.cost }

func (c *changes) shed() { *c = changes{} }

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
			if named = w.Args[at:]; option == "" { // the options end at the first score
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
	case "zremrangebyscore":
		e.ranges = append(e.ranges, texts(named))
		e.bytes, e.cost = e.bytes+commandCost, e.cost+commandCost
		return true
	case "zpopmin", "zpopmax", "zremrangebyrank", "zremrangebylex":
		e.popped, e.cost = true, e.cost+elementCost
		if len(named) == 2 && !reachesEnd(string(named[0]), string(named[1])) {
			e.inner, e.cost = true, e.cost+tripCost
		}
		return true
	default:
		return false
	}
	if e.dirty == nil {
		e.dirty = map[string]struct{}{}
	}
	for i := 0; i < len(named); i += step {
		if _, ok := e.dirty[string(named[i])]; !ok {
			e.dirty[string(named[i])] = struct{}{}
			e.bytes += int64(len(named[i])) + 48
			e.cost += elementCost + int64(size(named[i:min(i+step, len(named))]))
		}
	}
	return true
}

func (e *elements) round(ctx context.Context, c *Copy, s Servers) (int, error) {
	n := 0
	if !e.copied {
		for cursor := "0"; ; {
			s.From.AddKey(e.scan, c.name, cursor, "COUNT", decimal(c.count()))
			replies, err := exchange(ctx, s.From)
			if err != nil {
				return n, err
			}
			var args [][]byte
			if cursor, args, err = pipeline.Page(replies[0]); err != nil {
				return n, err
			}
			c.updateAverage(args, e.width)
			n += len(args) / e.width
			if err := e.put(ctx, c, s, args); err != nil {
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
	was := e.changes
	e.shed()
	c.mu.Unlock()
	// Replaying a range removal may also remove a member that was added later. Such a member is dirty, so it is read again below.
	for ranges := range slices.Chunk(was.ranges, chunkElements) {
		if err := c.put(ctx, s, 0, func() {
			for _, r := range ranges {
				s.To.AddKey("ZREMRANGEBYSCORE", c.name, r...)
			}
		}); err != nil {
			return 0, err
		}
	}
	names := keysOf(was.dirty)
	n = len(names) + len(was.ranges)
	for len(names) > 0 {
		count := min(int(c.count()), len(names))
		if err := e.refresh(ctx, c, s, names[:count]); err != nil {
			return n, err
		}
		names = names[count:]
	}
	if was.popped {
		removed, err := e.compareEnds(ctx, c, s)
		if err == nil && was.inner && s.Portable { // otherwise the key is copied again from a snapshot
			err = e.compareRanks(ctx, c, s)
		}
		return n + removed, err
	}
	return n, nil
}

// put adds elements to the copy. They are encoded as in the scan reply.
func (e *elements) put(ctx context.Context, c *Copy, s Servers, args [][]byte) error {
	for len(args) > 0 {
		n := portion(args, e.width)
		some := args[:n]
		args = args[n:]
		expiries, err := e.fieldExpiries(ctx, c, s, some)
		if err != nil {
			return err
		}
		if err := c.put(ctx, s, size(some), func() {
			s.To.Begin(e.add, 2+n)
			s.To.Word(c.name)
			for i := range some {
				if e.swap {
					i ^= 1
				}
				s.To.Raw(some[i])
			}
			for i, at := range expiries {
				field := string(pipeline.Text(some[2*i]))
				if at.Int >= 0 {
					e.volatile = true
					s.To.AddKey("HPEXPIREAT", c.name, decimal(at.Int), "FIELDS", "1", field)
				} else if at.Int == absent { // the field has expired, which the source may replicate much later
					e.volatile = true
					s.To.AddKey("HDEL", c.name, field)
				}
			}
		}); err != nil {
			return err
		}
	}
	return nil
}

// fieldExpiries reads the expiry times of hash fields, if the server supports them.
func (e *elements) fieldExpiries(ctx context.Context, c *Copy, s Servers, args [][]byte) ([]resp.Reply, error) {
	if e.plain || c.kind != "hash" {
		return nil, nil
	}
	s.From.Begin("HPEXPIRETIME", 4+len(args)/2)
	s.From.Word(c.name)
	s.From.Word([]byte("FIELDS"))
	s.From.Word([]byte(strconv.Itoa(len(args) / 2)))
	for i := 0; i < len(args); i += 2 {
		s.From.Raw(args[i])
	}
	replies, err := exchange(ctx, s.From)
	if se := (*resp.ServerError)(nil); errors.As(err, &se) && se.Code == "ERR" { // unknown command
		e.plain = true
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return parsed(replies[0]).Array, nil
}

// refresh copies the named elements again, or removes them if the source no longer has them.
func (e *elements) refresh(ctx context.Context, c *Copy, s Servers, names [][]byte) error {
	for _, name := range names {
		s.From.AddKey(e.get, c.name, string(name))
	}
	replies, err := exchange(ctx, s.From)
	if err != nil {
		return err
	}
	var present, missing [][]byte
	for i, name := range names {
		arg := resp.AppendBulk(nil, name)
		switch {
		case pipeline.IsNull(replies[i]) || string(replies[i]) == ":0\r\n":
			missing = append(missing, arg)
		case e.width == 1:
			present = append(present, arg)
		default:
			present = append(present, arg, replies[i])
		}
	}
	if err := e.put(ctx, c, s, present); err != nil || len(missing) == 0 {
		return err
	}
	return e.drop(ctx, c, s, missing)
}

func (e *elements) drop(ctx context.Context, c *Copy, s Servers, args [][]byte) error {
	return c.put(ctx, s, size(args), func() {
		s.To.Begin(e.remove, 2+len(args))
		s.To.Word(c.name)
		for _, arg := range args {
			s.To.Raw(arg)
		}
	})
}
