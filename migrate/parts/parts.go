// Package parts copies large keys while clients write to them, and keeps the copies up to date from the replication stream.
// A Replay does so for keys of any type, starting from a snapshot. A Copy reads one key of a core type in chunks, with
// ordinary commands. DESIGN.md describes when package mover uses which.
package parts

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"

	"codis/migrate/stream"
	"codis/router/resp"
)

// These errors, returned wrapped, abort the copy of a key. All of them wrap ErrAgain.
var (
	// ErrAgain means that the key must be read again.
	ErrAgain = errors.New("the copy of a large key must be restarted")
	// ErrReplay means that a chunked copy cannot apply the key's writes.
	ErrReplay = fmt.Errorf("%w from a snapshot", ErrAgain)
	// ErrState means that chunks would drop some of the key's state (SAFETY K4).
	ErrState = fmt.Errorf("%w to preserve its state", ErrReplay)
	// ErrChunks means that a replay is unsafe, because fields could expire on the target (SAFETY K5).
	ErrChunks = fmt.Errorf("%w in chunks", ErrAgain)
	// ErrRejected means that a server has rejected the value.
	ErrRejected = fmt.Errorf("%w after an error", ErrAgain)
)

// Work is estimated as a cost, whose unit is the time to copy one byte of a collection: about 5 ns.
const (
	commandCost = 256
	elementCost = 256
	tripCost    = 16 << 10
)

// Key describes a key that is being copied.
type Key struct {
	// Kind is the reply to TYPE.
	Name, Kind string
	// Size is the approximate size in bytes when the copy started.
	Size int64
	// Chunked is true if the key was copied in chunks by a Copy.
	Chunked  bool
	volatile bool // has field TTLs, which expire independently on each server, so lengths may differ
}

// Cost estimates the work of copying the whole key.
func (k Key) Cost() int64 {
	if k.Kind == "string" { // strings are cheaper because they are not parsed
		return commandCost + k.Size/4
	}
	return commandCost + k.Size
}

const (
	// chunkElements is the number of elements per read or write, which takes a server about 0.2 ms.
	chunkElements = 200
	// chunkBytes bounds a chunk of large elements. A single element may exceed it.
	chunkBytes = 64 << 10
)

// lengths maps each core type to the command that returns its length.
var lengths = map[string]string{
	"string": "STRLEN", "list": "LLEN", "set": "SCARD", "zset": "ZCARD", "hash": "HLEN", "stream": "XLEN",
}

// Length returns the command that counts the elements of a type, or the bytes of a string. It returns "" for types that cannot be
// copied in chunks.
func Length(kind string) string { return lengths[kind] }

// Copy copies one key in chunks. Written is called from the goroutine that reads the replication stream, and the other methods from
// one other goroutine.
type Copy struct {
	// Size is the key's approximate size in bytes when it was found.
	Size int64

	name []byte
	kind string

	mu     sync.Mutex
	lost   error // why the copy cannot continue
	stale  bool  // the key was written after the last round started, or that round left work
	value  value
	exists bool // whether the key existed on the target after the last write
	// whole is true once every chunk has been copied at least once.
	whole bool
	// average is the approximate element size in bytes, or 0 before the first read.
	average int64
}

// value implements the type-specific part of a Copy. All methods except round are called with the lock held.
type value interface {
	// written records the effect of a command. It returns false if the effect is unknown.
	written(w stream.Write) bool
	// round copies the dirty elements, initially all of them, and returns their number.
	round(ctx context.Context, c *Copy, s Servers) (int, error)
	// backlog returns the memory of the recorded writes and the cost of applying them. shed frees them.
	backlog() (bytes, cost int64)
	shed()
}

// New returns a Copy for a key whose type has a Length command. The first Round starts copying.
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
		c.value = &elements{typeCommands: kinds[kind]}
	}
	return c
}

// Written records a write to the key. It returns false if the copy must be restarted.
func (c *Copy) Written(w stream.Write) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lost != nil || keepsValue(w) {
		return c.lost == nil
	}
	if c.stale = true; replaces(w) {
		c.lost = ErrAgain
	} else if !c.value.written(w) {
		c.lost = fmt.Errorf("%w: chunks cannot follow %s", ErrReplay, strings.ToUpper(w.Command))
	}
	return c.lost == nil
}

// Key returns a description of the key.
func (c *Copy) Key() Key {
	e, ok := c.value.(*elements)
	return Key{Name: string(c.name), Kind: c.kind, Size: c.Size, Chunked: true, volatile: ok && e.volatile}
}

// Pending returns the cost of bringing the copy up to date, or 0 if it is current.
func (c *Copy) Pending() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch _, cost := c.value.backlog(); {
	case !c.whole || c.lost != nil:
		return 2*tripCost + c.Key().Cost()
	case c.stale:
		return 2*tripCost + cost
	}
	return 0
}

// Backlog returns the approximate memory that recorded writes occupy. It is safe for concurrent use.
func (c *Copy) Backlog() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	bytes, _ := c.value.backlog()
	return bytes
}

// Shed frees the backlog and abandons the copy. It is safe for concurrent use.
func (c *Copy) Shed() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.value.shed()
	c.lost = ErrAgain
}

// Whole reports whether the initial copy is complete, so that only later writes remain.
func (c *Copy) Whole() bool { return c.whole }

// Round copies the dirty elements, initially all of them, and returns their number.
func (c *Copy) Round(ctx context.Context, s Servers) (int, error) {
	c.mu.Lock()
	c.stale = false
	err := c.lost
	c.mu.Unlock()
	if err == nil && !c.whole {
		s.To.AddKey("UNLINK", c.name)
		_, err = s.write(ctx)
	}
	if err != nil {
		return 0, err
	}
	n, err := c.value.round(ctx, c, s)
	err = c.classify(ctx, s, err)
	c.whole = c.whole || err == nil
	return n, err
}

// classify distinguishes an error reply caused by a concurrent write from a rejection of the value.
func (c *Copy) classify(ctx context.Context, s Servers, err error) error {
	if err == nil {
		return c.Err()
	}
	if errors.Is(err, ErrAgain) || !aboutKey(err) {
		return err
	}
	_, replies, failed := s.atOffset(ctx, func() { s.From.AddKey("TYPE", c.name) })
	if failed == nil && parsed(replies[0]).Text() != c.kind {
		return ErrAgain
	}
	return cmp.Or(failed, c.Err(), fmt.Errorf("%w: %w", ErrRejected, err))
}

// Settle verifies a copy that has no pending writes. If ok is true and no write has arrived since, the copy is exact at the
// returned offset, and a Replay can adopt it.
func (c *Copy) Settle(ctx context.Context, s Servers) (offset int64, ok bool, err error) {
	c.mu.Lock()
	l, isList := c.value.(*list)
	receives := isList && l.receives
	c.mu.Unlock()
	k := c.Key()
	if receives || k.volatile || !c.exists || c.Pending() > 0 {
		return 0, false, nil
	}
	offset, replies, err := s.atOffset(ctx, func() { s.From.AddKey(lengths[c.kind], c.name) })
	if err != nil || c.Pending() > 0 {
		return 0, false, err
	}
	length, err := s.To.One(ctx, lengths[c.kind], k.Name)
	if err == nil {
		err = k.compare(state{length: integer(replies[0])}, state{length: length.Int})
	}
	return offset, err == nil, err
}

// Finish calls the package-level Finish for this key alone. The last Round must have found nothing to copy.
func (c *Copy) Finish(ctx context.Context, s Servers) error {
	lost := c.Err()
	if lost != nil {
		return lost
	}
	err := Finish(ctx, s, []Key{c.Key()}, func(_ Key, why error) { lost = why })
	return cmp.Or(err, lost)
}

// put sends the writes added by the queue callback, whose approximate size is bytes. Their transaction also verifies that the
// target has not evicted the key (SAFETY K1).
func (c *Copy) put(ctx context.Context, s Servers, bytes int, queue func()) error {
	s.To.AddKey("PERSIST", c.name) // an abandoned cutover may have set the TTL
	s.To.AddKey("EXISTS", c.name)
	queue()
	s.To.AddKey("EXISTS", c.name)
	replies, err := s.write(ctx)
	if len(replies) > 0 && !resp.IsError(replies[1]) && c.exists != (integer(replies[1]) == 1) {
		return fmt.Errorf("%w: the target has dropped it", ErrAgain)
	}
	if err = cmp.Or(err, c.Err()); err != nil {
		return err
	}
	c.exists = integer(replies[len(replies)-1]) == 1
	return s.Pace(ctx, int64(bytes))
}

// Err returns the reason why a write has invalidated the copy, or nil.
func (c *Copy) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lost
}

// count returns the number of elements to request per chunk.
func (c *Copy) count() int64 {
	if c.average == 0 {
		return 16
	}
	return min(max(chunkBytes/c.average, 1), chunkElements)
}

// updateAverage updates the average element size from a chunk with perElement strings per element.
func (c *Copy) updateAverage(args [][]byte, perElement int) {
	if n := int64(len(args) / perElement); n > 0 {
		bytes := int64(size(args))
		c.average = max(1, (c.average+bytes/n)/2, bytes/n)
	}
}

// portion returns the number of leading strings that form one chunk: at least one element, at most chunkElements, and about
// chunkBytes.
func portion(args [][]byte, perElement int) int {
	n, bytes := 0, 0
	for n < len(args) && n < chunkElements*perElement && (n == 0 || bytes < chunkBytes) {
		for range perElement {
			bytes += len(args[n])
			n++
		}
	}
	return n
}

func size(args [][]byte) (bytes int) {
	for _, arg := range args {
		bytes += len(arg)
	}
	return bytes
}

func decimal(n int64) string { return strconv.FormatInt(n, 10) }

func keysOf(set map[string]struct{}) [][]byte {
	all := make([][]byte, 0, len(set))
	for name := range set {
		all = append(all, []byte(name))
	}
	return slices.Clip(all)
}
