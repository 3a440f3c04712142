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

// list copies a list that grows and shrinks at its ends, as queues do. Every element has a
// place that it keeps: places are counted from where the list began when it was first read, and
// what is pushed before that gets negative ones. After a write in the middle (LSET, LINSERT,
// LREM) the copy begins again.
type list struct {
	// changes are what clients have done since, in order. The Copy's lock guards them.
	changes  []change
	cost     int64
	receives bool // elements from another list, which a replay would need, too

	emptied bool // more was popped than it had, so the places are unknown
	seen    bool // now is known
	now     span // the source, as it was when it was last read
	begun   bool // the copy has a place to begin from, and nothing that it has was in vain
	has     span // the places whose elements the copy has
	// more is how many elements the copy has on each side that are out of date.
	more struct{ left, right int64 }
}

// span is from a place to the one behind the last.
type span struct{ first, end int64 }

// change is a write of a list. left and right are how many elements it has pushed there, or
// popped if negative. trim has the arguments of LTRIM.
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
			return true // it was named twice, as source and as target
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
		for _, word := range w.Args[2:] {
			n, err := strconv.ParseInt(string(word), 10, 64)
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

// apply makes a change. The copy keeps only what has been there all the time: a place that was
// popped may have got another element since.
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
	l.more.left, l.more.right = l.more.left+left, l.more.right+right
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
		// Where clients write all the time, there is always something left.
		switch left := l.now.end - l.has.end + l.has.first - l.now.first; {
		case !l.begun || left >= atOnce:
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

// step reads a part of the source, brings the copy up to date with that moment, and adds what
// it lacks at one end.
func (l *list) step(ctx context.Context, c *Copy, s Servers) (int, error) {
	// Some elements are read again, so that there is no gap if others were pushed or popped a
	// moment ago.
	n, from := c.count(), int64(0)
	switch {
	case l.has.end < l.now.end:
		from = max(0, l.has.end-l.now.first-n/8)
	case l.has.first > l.now.first:
		from = max(0, l.has.first-l.now.first-n+n/8)
	default:
		n = 1
	}
	words, err := l.read(ctx, c, s, from, n)
	if err != nil {
		return 0, err
	}
	if !l.begun {
		// In the middle there is most time before clients come that far.
		middle := (l.now.first + l.now.end) / 2
		l.begun, l.has, l.more.left, l.more.right = true, span{middle, middle}, 0, 0
		return 0, c.put(ctx, s, 0, func() { s.To.AddKey("UNLINK", c.name) })
	}
	return l.extend(ctx, c, s, from, words)
}

// extend adds to the copy what it lacks at one end, out of elements that begin at an index.
func (l *list) extend(ctx context.Context, c *Copy, s Servers, from int64, words [][]byte) (int, error) {
	push := "RPUSH"
	at := span{l.now.first + from, l.now.first + from + int64(len(words))}
	var add [][]byte
	switch {
	case at.first <= l.has.end && at.end > l.has.end:
		add = words[l.has.end-at.first:]
		l.has.end = at.end
	case at.end >= l.has.first && at.first < l.has.first:
		add = slices.Clone(words[:l.has.first-at.first])
		slices.Reverse(add)
		l.has.first = at.first
		push = "LPUSH"
	}
	return len(add), c.put(ctx, s, size(add), func() {
		if l.more.left > 0 || l.more.right > 0 {
			s.To.AddKey("LTRIM", c.name, decimal(l.more.left), decimal(-1-l.more.right))
			l.more.left, l.more.right = 0, 0
		}
		if len(add) > 0 {
			s.To.Begin(push, 2+len(add))
			s.To.Word(c.name)
			for _, word := range add {
				s.To.Raw(word)
			}
		}
	})
}

// read reads elements from an index on, and applies all changes up to that moment: the same
// transaction reads the offset of the source.
func (l *list) read(ctx context.Context, c *Copy, s Servers, from, n int64) (words [][]byte, err error) {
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
		words = append(words, resp.AppendBulk(nil, e.Str))
	}
	c.learn(words, 1)
	return words, nil
}
