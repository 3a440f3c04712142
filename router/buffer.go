package router

import (
	"math/bits"

	"codis/router/memory"
)

// Buffer classes are powers of two from 512 bytes to 4 MB; what is larger is
// made for one use and left to the garbage collector.
const (
	minBufferBits = 9
	maxBufferBits = 22
	maxPooled     = 1 << maxBufferBits
	// maxFree bounds what a pool keeps, in bytes.
	maxFree = 48 << 20
)

// bufferPool lends byte buffers to one event loop. Sessions and connections
// hold a buffer only while bytes are pending, which is what keeps an idle
// connection small. It is not safe for concurrent use: each loop owns one.
type bufferPool struct {
	free [maxBufferBits + 1][][]byte
	// low is the fewest free buffers that a class had since the last trim: that
	// many were not needed.
	low [maxBufferBits + 1]int
	// kept is the capacity in bytes of all free buffers.
	kept int
	// lent is the capacity in bytes of all buffers that are out.
	lent int64
	// withheld lowers maxFree under a small memory budget.
	withheld int
	// retired is the last buffer passed to retire, until the end of the round.
	retired []byte
}

// get lends an empty buffer with room for at least n bytes.
func (p *bufferPool) get(n int) []byte {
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

// put takes a buffer back; nil is fine. The caller must not use it again.
func (p *bufferPool) put(b []byte) {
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

// retire is put for a huge buffer whose content is still being processed. Huge buffers are never reused, so the next
// holder of the content can keep the buffer instead of a copy.
func (p *bufferPool) retire(b []byte) {
	p.put(b)
	p.retired = b
}

// isRetired reports whether data is a huge part of the retired buffer.
func (p *bufferPool) isRetired(data []byte) bool {
	r := p.retired
	return len(data) > maxPooled && r != nil && &data[:cap(data)][cap(data)-1] == &r[:cap(r)][cap(r)-1]
}

// hold returns a buffer with the content of data: the retired buffer if data is in it, else a copy.
func (p *bufferPool) hold(data []byte) []byte {
	if !p.isRetired(data) {
		return p.append(nil, data)
	}
	p.retired = nil
	p.lent += int64(cap(data))
	return data
}

// append is Go's append with room from the pool. The returned buffer replaces b, which
// may have gone back to the pool.
func (p *bufferPool) append(b, data []byte) []byte {
	return append(p.grow(b, len(data)), data...)
}

// gather appends data to b, the first part of something that has need bytes. If much is still to come, it makes
// room for that, too, but never for much more than has come.
func (p *bufferPool) gather(b, data []byte, need int) []byte {
	if n := len(b); n < cap(b) && len(data) > 0 && &b[:n+1][n] == &data[0] {
		b = b[:n+len(data)] // it was read to room(b)
		data = nil
	}
	got := len(b) + len(data)
	if got >= directWrite && need > cap(b) && need <= maxPooled {
		b = p.grow(b, min(need, aheadFactor*got)-len(b))
	}
	return p.append(b, data)
}

// aheadFactor is how much room a buffer has at most for what it holds, see gather.
const aheadFactor = 8

// room is where the next bytes for b, at most so many, are best read to: behind it, if there is much room.
func room(b []byte, most int) []byte {
	if free := min(cap(b)-len(b), most); free >= directWrite {
		return b[len(b) : len(b)+free]
	}
	return nil
}

// expect returns how large the next request or reply on a connection may be, after one of size bytes. It is 0 for a huge or small one:
// many small ones are read at once, to the loop's own buffer. A large one is read to a buffer of its own, and nothing behind it, so
// that neither it nor the next is copied.
func expect(size int) int {
	if size < readAlone || size > maxPooled {
		return 0
	}
	return size
}

// grow makes room for n more bytes. Beyond the classes it adds half, so that a
// value that arrives in pieces costs its own size in copies, not its square.
func (p *bufferPool) grow(b []byte, n int) []byte {
	if len(b)+n <= cap(b) {
		return b
	}
	return p.resize(b, max(len(b)+n, cap(b)+cap(b)/2))
}

// resize moves the content of b to a buffer of at least size bytes.
func (p *bufferPool) resize(b []byte, size int) []byte {
	bigger := append(p.get(size), b...)
	p.put(b)
	return bigger
}

// trim drops the buffers that nobody needed since the last trim.
func (p *bufferPool) trim() {
	for class := minBufferBits; class <= maxBufferBits; class++ {
		free := p.free[class]
		keep := len(free) - p.low[class]
		p.kept -= p.low[class] << class
		clear(free[keep:])
		p.free[class] = free[:keep]
		p.low[class] = keep
	}
}
