// Package parts copies one key that is too large for one request, while clients go on writing
// it. It copies a few elements at a time, so that other clients do not notice. What is written
// meanwhile is named by the replication stream, and copied again. Package mover says which
// keys, and when nobody writes them any more.
//
// A key that chunks cannot follow is copied by snapshot and replay instead, see NewReplay.
//
// The copy keeps every element and its order, the bytes of strings, scores, expiries of the
// key and of a hash's fields, and a stream's IDs, counters, groups, consumers and pending
// entries. It does not keep what no command can set: LFU and idle time, when a stream's
// consumer was last seen, and delivery times to better than a few ms.
package parts

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"

	"codis/migrate/pipeline"
	"codis/migrate/stream"
	"codis/router/resp"
)

// ErrAgain is returned, wrapped, when the copy is worth nothing: the key has to be looked at
// anew.
var ErrAgain = errors.New("the copy of a large key must be restarted")

const (
	// atOnce is how many elements are read or written at a time: a fifth of a millisecond of a
	// server's time.
	atOnce = 200
	// atOnceBytes bounds them where elements are large. A single one may be larger.
	atOnceBytes = 64 << 10
)

// Servers are connections with the key's database selected.
type Servers struct {
	From, To *pipeline.Conn
	// Mark is a key that everything that is written to the target is marked with, see pipeline.DoMarked.
	Mark string
	// Reach blocks until all writes up to an offset of the source have been told to the copy.
	Reach func(ctx context.Context, offset int64) error
	// Pace is called after every part, with its bytes. It waits for as long as the settings ask
	// for.
	Pace func(ctx context.Context, bytes int64) error
}

// lengths are the commands that tell how many elements a key has.
var lengths = map[string]string{
	"string": "STRLEN", "list": "LLEN", "set": "SCARD", "zset": "ZCARD", "hash": "HLEN", "stream": "XLEN",
}

// Length returns the command that tells how many elements a key of a type has, or the bytes of
// a string; "" for types that can't be copied in parts.
func Length(kind string) string { return lengths[kind] }

// Copy is the copy of one key. Written is called by the goroutine that follows the source, the
// other methods by one other.
type Copy struct {
	// Size is about how many bytes the key took when it was found.
	Size int64

	name []byte
	kind string

	mu    sync.Mutex
	lost  bool // something was written of which it is not known what it has changed
	value value
	// whole says that every part has been copied at least once.
	whole bool
	// average is about the size of an element, in bytes; 0 before any has come.
	average int64
}

// value is what a type does its own way. written is called with the lock held, the others
// without.
type value interface {
	// written notes what a command has changed. It returns false where that can't be told.
	written(w stream.Write) bool
	// round copies what is dirty, at first everything, and returns how much that was.
	round(ctx context.Context, c *Copy, s Servers) (int, error)
	// finish copies what has to wait until nobody writes the key.
	finish(ctx context.Context, c *Copy, s Servers) error
}

// New returns the copy of a key of a type that has a Length. Nothing is copied yet.
func New(name []byte, kind string) *Copy {
	c := &Copy{name: name, kind: kind}
	switch kind {
	case "string":
		c.value = &text{}
	case "list":
		c.value = &list{}
	case "stream":
		c.value = &log{}
	default:
		c.value = &elements{how: kinds[kind]}
	}
	return c
}

// Written takes in a write of the key. It returns false if the key has to be looked at anew.
func (c *Copy) Written(w stream.Write) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch w.Command {
	case "expire", "pexpire", "expireat", "pexpireat", "persist": // read in the end
		return !c.lost
	}
	if only, ok := writesOnly[w.Command]; ok && string(w.Args[only]) != string(w.Key) {
		return !c.lost
	}
	c.lost = c.lost || !c.value.written(w)
	return !c.lost
}

// writesOnly has the commands that read other keys than the one that they write, and the place
// of that one.
var writesOnly = map[string]int{
	"sunionstore": 1, "sinterstore": 1, "sdiffstore": 1, "zunionstore": 1, "zinterstore": 1, "zdiffstore": 1,
	"zrangestore": 1, "geosearchstore": 1, "pfmerge": 1, "copy": 2, "bitop": 2,
}

// Whole says whether only what was written since has still to be copied.
func (c *Copy) Whole() bool { return c.whole }

// Round copies what is dirty, at first everything, and returns how many elements that were.
func (c *Copy) Round(ctx context.Context, s Servers) (int, error) {
	if !c.whole {
		s.To.AddKey("UNLINK", c.name)
		if err := c.put(ctx, s, 0); err != nil {
			return 0, err
		}
	}
	n, err := c.value.round(ctx, c, s)
	err = c.judge(ctx, s, err)
	c.whole = c.whole || err == nil
	return n, err
}

// judge returns ErrAgain if the key is not what it was, whatever a server has said to that.
func (c *Copy) judge(ctx context.Context, s Servers, err error) error {
	if se := (*resp.ServerError)(nil); errors.As(err, &se) {
		if kind, asked := s.From.One(ctx, "TYPE", string(c.name)); asked == nil && kind.Text() != c.kind {
			return ErrAgain
		}
	}
	if err == nil && c.gaveUp() {
		return ErrAgain
	}
	return err
}

// Finish copies the rest. Nobody may write the key any more, and Round must have found nothing.
func (c *Copy) Finish(ctx context.Context, s Servers) error {
	if err := c.judge(ctx, s, c.value.finish(ctx, c, s)); err != nil {
		return err
	}
	// The target may have evicted a part of the copy, or the whole.
	var length [2]int64
	for i, at := range []*pipeline.Conn{s.From, s.To} {
		at.AddKey(lengths[c.kind], c.name)
		replies, err := c.answers(ctx, at)
		if err != nil {
			return err
		}
		w := pipeline.Walker{Rest: replies[0]}
		if length[i], err = w.Integer(); err != nil {
			return err
		}
	}
	if e, ok := c.value.(*elements); length[0] != length[1] && !(ok && e.volatile) {
		why := ErrAgain
		if c.kind == "zset" && c.Size <= MaxSnapshot { // chunks follow the removal of a range only at either end
			why = ErrReplay
		}
		return fmt.Errorf("%w: the source has %d elements, the target %d", why, length[0], length[1])
	}
	return c.expiry(ctx, s)
}

// expiry gives the copy the key's expiry.
func (c *Copy) expiry(ctx context.Context, s Servers) error {
	s.From.Add("TIME")
	s.From.AddKey("PTTL", c.name)
	replies, err := c.answers(ctx, s.From)
	if err != nil {
		return err
	}
	now, err := s.From.Parse("TIME", replies[0])
	if err != nil {
		return err
	}
	left, err := s.From.Parse("PTTL", replies[1])
	switch {
	case err != nil:
		return err
	case left.Int == -1:
		s.To.AddKey("PERSIST", c.name)
	case left.Int == -2:
		s.To.AddKey("UNLINK", c.name)
	default:
		s.To.AddKey("PEXPIREAT", c.name, decimal(unixMilli(now)+left.Int))
	}
	return c.put(ctx, s, 0)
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

// answers sends what was added. An error reply is an error.
func (c *Copy) answers(ctx context.Context, at *pipeline.Conn) ([][]byte, error) {
	replies, err := at.Do(ctx)
	if err != nil {
		return nil, err
	}
	for _, reply := range replies {
		if resp.IsError(reply) {
			_, err := at.Parse("chunked copy", reply)
			return nil, err
		}
	}
	return replies, nil
}

// put sends what was added to the target, about so many bytes.
func (c *Copy) put(ctx context.Context, s Servers, bytes int) error {
	replies, err := s.To.DoMarked(ctx, s.Mark)
	if err != nil {
		return err
	}
	for _, reply := range replies {
		if _, err := s.To.Parse("chunked copy", reply); err != nil {
			return err
		}
	}
	if c.gaveUp() {
		return ErrAgain
	}
	return s.Pace(ctx, int64(bytes))
}

func (c *Copy) gaveUp() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lost
}

// count returns how many elements to ask for.
func (c *Copy) count() int64 {
	if c.average == 0 {
		return 16
	}
	return min(max(atOnceBytes/c.average, 1), atOnce)
}

// learn records how large elements are, of some words each.
func (c *Copy) learn(words [][]byte, perElement int) {
	if n := int64(len(words) / perElement); n > 0 {
		bytes := int64(size(words))
		c.average = max(1, (c.average+bytes/n)/2, bytes/n)
	}
}

// portion returns how many of the words go together: at most atOnce elements of some words,
// about atOnceBytes, and at least one.
func portion(words [][]byte, perElement int) int {
	n, bytes := 0, 0
	for n < len(words) && n < atOnce*perElement && (n == 0 || bytes < atOnceBytes) {
		for range perElement {
			bytes += len(words[n])
			n++
		}
	}
	return n
}

func size(words [][]byte) (bytes int) {
	for _, word := range words {
		bytes += len(word)
	}
	return bytes
}

func decimal(n int64) string { return strconv.FormatInt(n, 10) }

// keysOf returns the elements of a set.
func keysOf(set map[string]struct{}) [][]byte {
	all := make([][]byte, 0, len(set))
	for name := range set {
		all = append(all, []byte(name))
	}
	return slices.Clip(all)
}
