// Package hotkeys finds the most requested keys of an event loop and caches their replies (hot-key-cache).
//
//	read often ─► hot ─► PTTL on a tracked connection ─► valid: replies are cached and served
//	               ▲                                       │
//	               └─ invalidation, write to the slot, or change of table, lease or connection
//
// The router's PTTL makes the server track the key. It also returns the expiry time, which is needed because servers
// report expirations late. The PTTL is repeated within MaxStaleness, and its reply follows all earlier invalidations on
// the connection. That bounds staleness even if the server hangs or is unreachable.
package hotkeys

import (
	"bytes"
	"hash/maphash"
	"math"
	"math/rand/v2"
	"time"

	"codis/router/command"
)

const (
	// MaxStaleness is how long replies are served without confirmation from the server.
	MaxStaleness = 100 * time.Millisecond
	// sampling is the mean interval, in reads, between two sampled reads.
	sampling = 16
	// hysteresis is the factor by which a key's read rate may fall below the threshold before it is dropped.
	hysteresis = 4
	// A single reply may use at most 1/largestShare of the cache.
	largestShare = 8
)

// Cache holds the hot keys of one event loop. Times are in nanoseconds on that loop's clock.
type Cache struct {
	// Limit is the capacity in bytes. Threshold is the number of reads per second that makes a key hot.
	Limit, Threshold int
	Keys             map[uint64]*Key

	seed  maphash.Seed
	size  int
	drops *uint64
	// reads tracks the most frequent key of each hash bucket in the current sampling window, using a majority vote. skip counts
	// down to the next sampled read.
	reads [1024]struct {
		id    uint64
		count int
	}
	skip  int
	began int64
}

// NewCache returns an empty cache that counts its invalidations in drops.
func NewCache(now int64, drops *uint64) *Cache {
	return &Cache{Keys: make(map[uint64]*Key), seed: maphash.MakeSeed(), drops: drops, began: now}
}

// Key is one version of a hot key. An invalidation replaces the Key, so that replies still in flight for the old version are not
// cached.
type Key struct {
	DB, Slot int
	Name     string
	// Written is the slot's write count just before the cached replies were fetched.
	Written uint32
	// Replies holds the cached replies. Last is the most recently served one, which is usually requested again.
	Replies map[Request]*Reply
	Last    *Reply
	size    int
	// Validating is set while a PTTL is in flight.
	Validating          bool
	ValidUntil, Expires int64
	Reads               int // in the current second
}

// Request is the cache key of a reply. Frame is the encoded request, and is empty for an element of MGET.
type Request struct {
	Lane  int // identifies the database and protocol
	Frame string
}

// Reply is a cached reply.
type Reply struct {
	Cmd     *command.Command // nil for an element of an MGET reply
	Request Request
	Bytes   []byte
	Until   int64
}

// Reply returns the cached reply to a request, or nil.
func (k *Key) Reply(at int, frame []byte, now int64) *Reply {
	r := k.Last
	if r == nil || r.Request.Lane != at || r.Request.Frame != string(frame) {
		if r = k.Replies[Request{at, string(frame)}]; r == nil {
			return nil
		}
		k.Last = r
	}
	if now >= r.Until {
		return nil
	}
	return r
}

// Find counts a read, and returns the key if it is hot.
func (c *Cache) Find(db int, key []byte, slot int) *Key {
	c.skip--
	if len(c.Keys) == 0 && c.skip > 0 {
		return nil
	}
	id := c.id(db, key)
	if k := c.Keys[id]; k != nil && k.DB == db && k.Name == string(key) {
		k.Reads++
		return k
	}
	if c.skip > 0 {
		return nil
	}
	c.skip = 1 + rand.IntN(2*sampling-1)
	at := &c.reads[id%uint64(len(c.reads))]
	switch {
	case at.id == id:
		at.count++
	case at.count > 0:
		at.count--
	default:
		at.id, at.count = id, 1
	}
	if at.id != id || at.count*sampling < c.Threshold {
		return nil
	}
	k := &Key{DB: db, Name: string(key), Slot: slot, Reads: at.count * sampling}
	c.Keys[id] = k
	return k
}

func (c *Cache) id(db int, key []byte) uint64 { return maphash.Bytes(c.seed, key) + uint64(db) }

func (c *Cache) has(k *Key) bool { return c.Keys[c.id(k.DB, []byte(k.Name))] == k }

// Store caches a copy of a reply, unless k was invalidated. A full cache is emptied.
func (c *Cache) Store(k *Key, r *Reply) {
	if !c.has(k) || r.size() > c.Limit/largestShare {
		return
	}
	if k.Replies == nil {
		k.Replies = make(map[Request]*Reply)
	}
	grown := r.size()
	if before := k.Replies[r.Request]; before != nil {
		grown -= before.size()
	}
	k.Replies[r.Request], k.Last = r, r
	r.Bytes = bytes.Clone(r.Bytes)
	k.size += grown
	if c.size += grown; c.size > c.Limit {
		c.InvalidateAll()
	}
}

// size estimates the memory of a reply, including its map entry.
func (r *Reply) size() int { return len(r.Request.Frame) + len(r.Bytes) + 120 }

// empty discards the key's cached replies.
func (k *Key) empty(c *Cache) {
	c.size -= k.size
	k.size, k.Last = 0, nil
	clear(k.Replies)
}

// Invalidate replaces a key with an empty version, which it returns.
func (c *Cache) Invalidate(k *Key) *Key {
	if len(k.Replies) > 0 {
		*c.drops++
	}
	k.empty(c)
	next := &Key{DB: k.DB, Name: k.Name, Slot: k.Slot, Written: k.Written, Reads: k.Reads}
	c.Keys[c.id(k.DB, []byte(k.Name))] = next
	return next
}

// InvalidateAll drops all replies.
func (c *Cache) InvalidateAll() {
	for _, k := range c.Keys {
		c.Invalidate(k)
	}
}

// InvalidateName handles a server's invalidation message.
func (c *Cache) InvalidateName(db int, key []byte) {
	if k := c.Keys[c.id(db, key)]; k != nil {
		c.Invalidate(k)
	}
}

// Tick restarts the read counts once per second, and drops the keys that are no longer hot.
func (c *Cache) Tick(now int64) {
	if now-c.began < int64(time.Second) {
		return
	}
	clear(c.reads[:])
	c.began = now
	for id, k := range c.Keys {
		if k.Reads*hysteresis < c.Threshold {
			k.empty(c)
			delete(c.Keys, id)
		}
		k.Reads = 0
	}
}

// Validate records the reply to a PTTL that was sent at start. A negative ttl means no expiry.
func (c *Cache) Validate(k *Key, start int64, ttl int64) {
	if !c.has(k) {
		return
	}
	if start >= k.Expires { // the key has expired since the replies were read
		k.empty(c)
	}
	k.ValidUntil, k.Expires = start+int64(MaxStaleness), math.MaxInt64
	if ttl >= 0 {
		k.Expires = start + ttl*int64(time.Millisecond)
	}
}
