package parts

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"codis/migrate/pipeline"
	"codis/migrate/stream"
	"codis/router/command"
)

const (
	// textBytes is the chunk size for strings. It is larger than chunkBytes, because the bytes are copied without being parsed.
	textBytes = 256 << 10
	// blockBytes is the granularity at which modified parts of a string are copied again.
	blockBytes = 4 << 10
)

// text copies a string, such as a bitmap.
type text struct {
	// The Copy's lock guards dirty and appended.
	dirty    map[int64]struct{} // block numbers
	appended int64
	size     int64 // length of the copy
}

func (t *text) backlog() (bytes, cost int64) {
	return 32 * int64(len(t.dirty)), (t.appended + blockBytes*int64(len(t.dirty))) / 4
}

func (t *text) shed() { t.dirty, t.appended = nil, 0 }

func (t *text) written(w stream.Write) bool {
	number := func(arg []byte) int64 { // cannot fail, because the server has accepted the command
		digits, _, _ := strings.Cut(string(arg), "\x00")
		n, _ := strconv.ParseInt(digits, 10, 64)
		return n
	}
	switch w.Command {
	case "append": // round copies everything beyond the copy's length
		t.appended += int64(len(w.Args[2]))
	case "setbit":
		t.touch(number(w.Args[2])/8, 1)
	case "setrange":
		t.touch(number(w.Args[2]), int64(len(w.Args[3])))
	case "bitfield":
		for i := 2; i+3 < len(w.Args); i++ {
			if command.OptionIs(w.Args[i], "set") || command.OptionIs(w.Args[i], "incrby") {
				bit := number(w.Args[i+2])
				if w.Args[i+2][0] == '#' {
					bit = number(w.Args[i+2][1:]) * number(w.Args[i+1][1:])
				}
				t.touch(bit/8, 9)
			}
		}
	default:
		return false
	}
	return true
}

// touch marks n bytes as dirty.
func (t *text) touch(first, n int64) {
	if t.dirty == nil {
		t.dirty = map[int64]struct{}{}
	}
	for block := first / blockBytes; n > 0 && block*blockBytes < first+n; block++ {
		t.dirty[block] = struct{}{}
	}
}

func (t *text) round(ctx context.Context, c *Copy, s Servers) (n int, err error) {
	length, err := s.From.One(ctx, "STRLEN", string(c.name))
	switch {
	case err != nil:
		return 0, err
	case !c.whole:
		t.size = length.Int
		return int(t.size / blockBytes), t.begin(ctx, c, s)
	case length.Int < t.size:
		return 0, fmt.Errorf("%w: the string has become shorter", ErrAgain)
	}
	c.mu.Lock()
	t.touch(t.size, length.Int-t.size)
	dirty := t.dirty
	t.shed()
	c.mu.Unlock()
	t.size = length.Int
	for blocks := range slices.Chunk(slices.Sorted(maps.Keys(dirty)), int(max(1, s.limit(textBytes)/blockBytes))) {
		for _, block := range blocks {
			s.From.AddKey("GETRANGE", c.name, decimal(block*blockBytes), decimal((block+1)*blockBytes-1))
		}
		replies, err := exchange(ctx, s.From)
		if err != nil {
			return 0, err
		}
		if err := c.put(ctx, s, size(replies), func() {
			for i, block := range blocks {
				s.To.AddKey("SETRANGE", c.name, decimal(block*blockBytes), string(pipeline.Text(replies[i])))
			}
		}); err != nil {
			return 0, err
		}
	}
	return len(dirty), nil
}

// begin copies the string as a single SET that is sent in chunks. The target allocates the whole value once, so neither server
// handles more than one chunk at a time. With APPEND, every reallocation would copy the value, which takes 618 ms at 512 MB.
func (t *text) begin(ctx context.Context, c *Copy, s Servers) error {
	if err := s.fits(t.size); err != nil {
		return err
	}
	for left := t.size; left > 0; left -= textBytes { // throttle in advance, because a pause within the request could time out
		if err := s.Pace(ctx, min(left, textBytes)); err != nil {
			return err
		}
	}
	var unread error
	s.beginLarge()
	s.To.Begin("SET", 3)
	s.To.Word(c.name)
	s.To.Raw(fmt.Appendf(nil, "$%d\r\n", t.size))
	for at := int64(0); at < t.size; {
		end := min(at+s.limit(textBytes), t.size)
		s.From.AddKey("GETRANGE", c.name, decimal(at), decimal(end-1))
		replies, err := s.From.Do(ctx)
		if err != nil {
			return err
		}
		var part []byte
		if unread = cmp.Or(unread, firstError(s.From, replies)); unread == nil {
			part = pipeline.Text(replies[0])
		}
		s.To.Raw(part)
		s.To.Raw(make([]byte, end-at-int64(len(part)))) // if the string has shrunk, pad it to complete the SET
		if err := s.To.Send(ctx); err != nil {
			return err
		}
		at = end
	}
	s.To.Raw([]byte("\r\n"))
	replies, err := s.endLarge(ctx)
	c.exists = true
	return cmp.Or(err, unread, firstError(s.To, replies))
}
