package parts

import (
	"context"
	"fmt"
	"strconv"

	"codis/migrate/pipeline"
	"codis/migrate/stream"
	"codis/router/resp"
)

const (
	// textBytes is the size of a part of a string. It may be larger than others, since the bytes
	// are copied without being parsed.
	textBytes = 256 << 10
	// blockBytes is how much of a string is copied again after a write.
	blockBytes = 4 << 10
)

// text copies a string, such as a bitmap.
type text struct {
	dirty map[int64]struct{} // blocks; the Copy's lock guards them
	size  int64              // of the copy
}

func (t *text) written(w stream.Write) bool {
	number := func(at int) int64 {
		n, err := strconv.ParseInt(string(w.Args[at]), 10, 64)
		if err != nil {
			return -1
		}
		return n
	}
	first, last := int64(0), int64(0)
	switch w.Command {
	case "append":
		return true // what is longer than the copy is copied anyway
	case "setbit":
		first = number(2) / 8
		last = first
	case "setrange":
		first = number(2)
		last = first + max(int64(len(w.Args[3])), 1) - 1
	default:
		return false
	}
	if t.dirty == nil {
		t.dirty = map[int64]struct{}{}
	}
	for block := first / blockBytes; block <= last/blockBytes; block++ {
		t.dirty[block] = struct{}{}
	}
	return first >= 0
}

func (t *text) round(ctx context.Context, c *Copy, s Servers) (n int, err error) {
	s.From.AddKey("STRLEN", c.name)
	replies, err := c.answers(ctx, s.From)
	if err != nil {
		return 0, err
	}
	w := pipeline.Walker{Rest: replies[0]}
	size, err := w.Integer()
	if err != nil {
		return 0, err
	}
	if t.size == 0 {
		t.size = size
		return int(size / blockBytes), t.begin(ctx, c, s)
	}
	if size < t.size {
		return 0, fmt.Errorf("%w: the string has become shorter", ErrAgain)
	}
	c.mu.Lock()
	dirty := t.dirty
	t.dirty = nil
	c.mu.Unlock()
	for t.size < size {
		n++
		end := min(size, t.size+blockBytes)
		if err := t.again(ctx, c, s, t.size, end); err != nil {
			return n, err
		}
		t.size = end
	}
	for block := range dirty {
		n++
		if err := t.again(ctx, c, s, block*blockBytes, min(size, (block+1)*blockBytes)); err != nil {
			return n, err
		}
	}
	return n, nil
}

// again copies some bytes.
func (t *text) again(ctx context.Context, c *Copy, s Servers, from, to int64) error {
	s.From.AddKey("GETRANGE", c.name, decimal(from), decimal(to-1))
	replies, err := c.answers(ctx, s.From)
	if err != nil {
		return err
	}
	s.To.Begin("SETRANGE", 4)
	s.To.Word(c.name)
	s.To.Word([]byte(decimal(from)))
	s.To.Raw(replies[0])
	return c.put(ctx, s, len(replies[0]))
}

// begin copies the string as one SET that is sent part by part. The target allocates room for
// all of it once, and makes the value of what it has read. So no server does more at a time
// than handle one part. With APPEND it would copy what it has whenever the value must be moved
// to grow: that takes 618 ms with 512 MB.
func (t *text) begin(ctx context.Context, c *Copy, s Servers) error {
	s.To.Begin("SET", 3)
	s.To.Word(c.name)
	s.To.Raw(fmt.Appendf(nil, "$%d\r\n", t.size))
	for at := int64(0); at < t.size; {
		end := min(at+textBytes, t.size)
		s.From.AddKey("GETRANGE", c.name, decimal(at), decimal(end-1))
		replies, err := s.From.Do(ctx)
		if err != nil {
			return err
		}
		if resp.IsError(replies[0]) { // the target is in the middle of SET, and can't be used any more
			return fmt.Errorf("read a chunk of a string: %.80q", replies[0])
		}
		part := pipeline.Text(replies[0])
		s.To.Raw(part)
		s.To.Raw(make([]byte, end-at-int64(len(part)))) // it has become shorter: SET must end all the same
		if err := s.To.Send(ctx); err != nil {
			return err
		}
		if err := s.Pace(ctx, int64(len(part))); err != nil {
			return err
		}
		at = end
	}
	s.To.Raw([]byte("\r\n"))
	_, err := c.answers(ctx, s.To)
	return err
}

func (t *text) finish(context.Context, *Copy, Servers) error { return nil }
