package parts

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"

	"codis/migrate/stream"
	"codis/router/command"
	"codis/router/resp"
)

// list copies a list that grows and shrinks at its ends, such as a queue. Every element keeps a fixed position, counted from the
// head at the time of the first read; elements pushed before that head have negative positions. A write in the middle (LSET,
// LINSERT, LREM) restarts the copy.
type list struct {
	// changes are the writes that have not been applied yet, in order. The Copy's lock guards them.
	changes  []change
	cost     int64
	receives bool // the list receives elements from another list, so it cannot be replayed on its own

	emptied bool // more elements were popped than the list had, so positions are unknown
	seen    bool // the now field has been set
	now     span // the source's positions at the last read
	begun   bool // the copy has a starting position, and its elements are still useful
	has     span // the positions that the copy holds
	// stale counts the outdated elements at each end of the copy.
	stale struct{ left, right int64 }
}

// span is the half-open range of positions [first, end).
type span struct{ first, end int64 }

// change is one write to a list. left and right are the numbers of elements pushed at each end, or popped if negative. trim holds
// the arguments of LTRIM.
type change struct {
	offset      int64
	left, right int64
	trim        []int64
}

func (l *list) backlog() (bytes, cost int64) { return 64 * int64(len(l.changes)), l.cost }

func (l *list) shed() { l.changes = nil }

func (l *list) written(w stream.Write) bool {
	l.cost += int64(size(w.Args) + 16*len(w.Args))
	pushed, popped := int64(len(w.Args)-2), int64(1)
	if len(w.Args) > 2 && (w.Command == "lpop" || w.Command == "rpop") {
		popped, _ = strconv.ParseInt(string(w.Args[2]), 10, 64)
	}
	add := func(c change) { l.changes = append(l.changes, c) }
	switch w.Command {
	case "lpush", "lpushx":
		add(change{offset: w.Offset, left: pushed})
	case "rpush", "rpushx":
		add(change{offset: w.Offset, right: pushed})
	case "lpop":
		add(change{offset: w.Offset, left: -popped})
	case "rpop":
		add(change{offset: w.Offset, right: -popped})
	case "rpoplpush", "lmove":
		if n := len(l.changes); n > 0 && l.changes[n-1].offset == w.Offset {
			return true // the key was reported twice, as source and as destination
		}
		pop, push := change{offset: w.Offset, right: -1}, change{offset: w.Offset, left: 1}
		if w.Command == "lmove" && command.OptionIs(w.Args[3], "left") {
			pop.left, pop.right = -1, 0
		}
		if w.Command == "lmove" && command.OptionIs(w.Args[4], "right") {
			push.left, push.right = 0, 1
		}
		if bytes.Equal(w.Args[1], w.Key) {
			add(pop)
		}
		if bytes.Equal(w.Args[2], w.Key) {
			add(push)
			l.receives = true
		}
	case "ltrim":
		c := change{offset: w.Offset}
		for _, arg := range w.Args[2:] {
			n, err := strconv.ParseInt(string(arg), 10, 64)
			if err != nil {
				return false
			}
			c.trim = append(c.trim, n)
		}
		add(c)
	default:
		return false
	}
	return true
}

// apply updates the positions for a change. The copy keeps only positions that were never popped, because a later push may have put
// a different element there.
func (l *list) apply(c change) {
	if c.trim != nil {
		size := l.now.end - l.now.first
		from, to := c.trim[0], c.trim[1]
		if from < 0 {
			from = max(from+size, 0)
		}
		if to < 0 {
			to += size
		}
		l.now = span{l.now.first + from, min(l.now.end, l.now.first+to+1)}
	} else {
		l.now = span{l.now.first - c.left, l.now.end + c.right}
	}
	l.emptied = l.emptied || l.now.first > l.now.end
	left, right := max(0, l.now.first-l.has.first), max(0, l.has.end-l.now.end)
	l.has = span{l.has.first + left, l.has.end - right}
	l.stale.left, l.stale.right = l.stale.left+left, l.stale.right+right
	if left+right > 0 && l.has.first >= l.has.end {
		l.begun = false
	}
}

func (l *list) round(ctx context.Context, c *Copy, s Servers) (n int, err error) {
	for near := 0; ; {
		moved, err := l.step(ctx, c, s)
		if n += moved; err != nil {
			return n, err
		}
		// Under constant writes, the copy never catches up completely.
		switch left := l.now.end - l.has.end + l.has.first - l.now.first; {
		case !l.begun || left >= chunkElements:
		case left == 0:
			return n, nil
		case near < 3:
			near++
		default:
			c.mu.Lock()
			c.stale, l.cost = true, l.cost+left*c.average
			c.mu.Unlock()
			return n + int(left), nil
		}
	}
}

// step reads a chunk of the source, applies the changes up to that moment, and extends the copy at one end.
func (l *list) step(ctx context.Context, c *Copy, s Servers) (int, error) {
	// Overlap with the copied range, so that a concurrent push or pop leaves no gap.
	n, from := c.count(), int64(0)
	switch {
	case l.has.end < l.now.end:
		from = max(0, l.has.end-l.now.first-n/8)
	case l.has.first > l.now.first:
		from = max(0, l.has.first-l.now.first-n+n/8)
	default:
		n = 1
	}
	args, err := l.read(ctx, c, s, from, n)
	if err != nil {
		return 0, err
	}
	if !l.begun {
		// Start in the middle, because pops from either end affect it last.
		middle := (l.now.first + l.now.end) / 2
		l.begun, l.has, l.stale.left, l.stale.right = true, span{middle, middle}, 0, 0
		return 0, c.put(ctx, s, 0, func() { s.To.AddKey("UNLINK", c.name) })
	}
	return l.extend(ctx, c, s, from, args)
}

// extend appends or prepends the elements that the copy lacks. args are the source's elements starting at index from.
func (l *list) extend(ctx context.Context, c *Copy, s Servers, from int64, args [][]byte) (int, error) {
	push := "RPUSH"
	at := span{l.now.first + from, l.now.first + from + int64(len(args))}
	var add [][]byte
	switch {
	case at.first <= l.has.end && at.end > l.has.end:
		add = args[l.has.end-at.first:]
		l.has.end = at.end
	case at.end >= l.has.first && at.first < l.has.first:
		add = slices.Clone(args[:l.has.first-at.first])
		slices.Reverse(add)
		l.has.first = at.first
		push = "LPUSH"
	}
	return len(add), c.put(ctx, s, size(add), func() {
		if l.stale.left > 0 || l.stale.right > 0 {
			s.To.AddKey("LTRIM", c.name, decimal(l.stale.left), decimal(-1-l.stale.right))
			l.stale.left, l.stale.right = 0, 0
		}
		if len(add) > 0 {
			s.To.Begin(push, 2+len(add))
			s.To.Word(c.name)
			for _, arg := range add {
				s.To.Raw(arg)
			}
		}
	})
}

// read returns n elements starting at index from, and applies all changes up to that moment. The same transaction reads the
// source's replication offset.
func (l *list) read(ctx context.Context, c *Copy, s Servers, from, n int64) (args [][]byte, err error) {
	offset, replies, err := s.atOffset(ctx, func() {
		s.From.AddKey("LLEN", c.name)
		s.From.AddKey("LRANGE", c.name, decimal(from), decimal(from+n-1))
	})
	if err = cmp.Or(err, c.Err()); err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	done := 0
	for ; done < len(l.changes) && l.changes[done].offset <= offset; done++ {
		if l.seen {
			l.apply(l.changes[done])
		}
	}
	l.changes = slices.Delete(l.changes, 0, done)
	l.cost = 0
	length := integer(replies[0])
	if !l.seen {
		l.seen, l.now = true, span{0, length}
	}
	if length == 0 || l.emptied || l.now.end-l.now.first != length {
		return nil, fmt.Errorf("%w: it has %d elements, not %d", ErrAgain, length, l.now.end-l.now.first)
	}
	for _, e := range parsed(replies[1]).Array {
		args = append(args, resp.AppendBulk(nil, e.Str))
	}
	c.updateAverage(args, 1)
	return args, nil
}
