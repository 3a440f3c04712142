// Package buffer pools the byte buffers of one event loop and accounts for their memory.
package buffer

import (
	"math/bits"

	"codis/router/memory"
)

// Size classes are powers of two from 512 bytes to MaxPooled. Larger ("huge") buffers are never reused.
const (
	minBufferBits = 9
	maxBufferBits = 22
	MaxPooled     = 1 << maxBufferBits
	// maxFree is the maximum total capacity of a pool's free buffers, in bytes.
	maxFree = 48 << 20
	// minRoom is the smallest free space that is worth reading into directly.
	minRoom = 16 << 10
	// ReadAlone is the minimum size at which a request or reply is read into a dedicated buffer.
	ReadAlone = 32 << 10
)

// Pool lends buffers to connections while they have bytes pending. It is not safe for concurrent use.
type Pool struct {
	free [maxBufferBits + 1][][]byte
	// low holds each size class's lowest count of free buffers since the last Trim. That many buffers went unused.
	low [maxBufferBits + 1]int
	// kept is the capacity in bytes of all free buffers.
	kept int
	// lent is the capacity in bytes of all buffers in use.
	lent int64
	// withheld is subtracted from maxFree when the memory budget is small.
	withheld int
	// retired is the last buffer passed to Retire. It is kept until the end of the loop iteration.
	retired []byte
}

// Get lends an empty buffer with room for at least n bytes.
func (p *Pool) Get(n int) []byte {
	class := max(bits.Len(uint(max(n, 1)-1)), minBufferBits)
	if class > maxBufferBits {
		p.lent += int64(n)
		return memory.Allocate(n)
	}
	p.lent += 1 << class
	free := p.free[class]
	if len(free) == 0 {
		return make([]byte, 0, 1<<class)
	}
	last := len(free) - 1
	b := free[last]
	free[last] = nil
	p.free[class] = free[:last]
	p.kept -= 1 << class
	p.low[class] = min(p.low[class], last)
	return b
}

// Put returns a buffer, which may be nil, to the pool. The caller must not use it again.
func (p *Pool) Put(b []byte) {
	size := cap(b)
	if size == 0 {
		return
	}
	p.lent -= int64(size)
	class := bits.Len(uint(size - 1))
	if class > maxBufferBits || p.kept+1<<class > maxFree-p.withheld {
		return
	}
	p.kept += 1 << class
	p.free[class] = append(p.free[class], b[:0])
}

// Retire is like Put, for a huge buffer whose content is still in use. Hold can then adopt the buffer instead of copying it.
func (p *Pool) Retire(b []byte) {
	p.Put(b)
	p.retired = b
}

// IsRetired reports whether data is a slice of the retired buffer and is larger than MaxPooled.
func (p *Pool) IsRetired(data []byte) bool {
	r := p.retired
	return len(data) > MaxPooled && r != nil && &data[:cap(data)][cap(data)-1] == &r[:cap(r)][cap(r)-1]
}

// Hold returns a buffer with the content of data: the retired buffer if data is in it, else a copy.
func (p *Pool) Hold(data []byte) []byte {
	if !p.IsRetired(data) {
		return p.Append(nil, data)
	}
	p.retired = nil
	p.lent += int64(cap(data))
	return data
}

// Append is like the built-in append, but allocates from the pool. The result replaces b, which may have been returned to the pool.
func (p *Pool) Append(b, data []byte) []byte {
	return append(p.Grow(b, len(data)), data...)
}

// Gather appends data to b, which holds the start of a frame whose total size is need. It preallocates for the rest of the frame,
// limited by AheadFactor.
func (p *Pool) Gather(b, data []byte, need int) []byte {
	if n := len(b); n < cap(b) && len(data) > 0 && &b[:n+1][n] == &data[0] {
		b = b[:n+len(data)] // data was read in place, into Room(b)
		data = nil
	}
	got := len(b) + len(data)
	if got >= minRoom && need > cap(b) && need <= MaxPooled {
		b = p.Grow(b, min(need, AheadFactor*got)-len(b))
	}
	return p.Append(b, data)
}

// AheadFactor is the largest ratio of a buffer's capacity to the bytes received.
const AheadFactor = 8

// Room returns up to limit bytes of b's spare capacity to read into, or nil if less than minRoom is available.
func Room(b []byte, limit int) []byte {
	if free := min(cap(b)-len(b), limit); free >= minRoom {
		return b[len(b) : len(b)+free]
	}
	return nil
}

// Expect returns the buffer size to use after a frame of size bytes. Reading a large frame into a dedicated buffer avoids copies.
// The result is 0 for huge frames, and for small ones, which are read in batches.
func Expect(size int) int {
	if size < ReadAlone || size > MaxPooled {
		return 0
	}
	return size
}

// Grow makes room for n more bytes. It grows by at least half, so that appending takes linear time.
func (p *Pool) Grow(b []byte, n int) []byte {
	if len(b)+n <= cap(b) {
		return b
	}
	return p.Resize(b, max(len(b)+n, cap(b)+cap(b)/2))
}

// Resize moves the content of b to a buffer of at least size bytes.
func (p *Pool) Resize(b []byte, size int) []byte {
	bigger := append(p.Get(size), b...)
	p.Put(b)
	return bigger
}

// Trim drops the buffers that were unused since the last call.
func (p *Pool) Trim() {
	for class := minBufferBits; class <= maxBufferBits; class++ {
		free := p.free[class]
		keep := len(free) - p.low[class]
		p.kept -= p.low[class] << class
		clear(free[keep:])
		p.free[class] = free[:keep]
		p.low[class] = keep
	}
}

// Unretire undoes Retire for a buffer that no other holder has taken.
func (p *Pool) Unretire(b []byte) { p.lent += int64(cap(b)) }

// DropRetired releases the retired buffer to the garbage collector.
func (p *Pool) DropRetired() { p.retired = nil }

// LimitFree caps the capacity of the free buffers, in bytes.
func (p *Pool) LimitFree(n int64) { p.withheld = maxFree - int(min(maxFree, n)) }

// Lent returns the capacity of the buffers in use, in bytes.
func (p *Pool) Lent() int64 { return p.lent }

// Kept returns the capacity of the free buffers, in bytes.
func (p *Pool) Kept() int { return p.kept }
