package poll

// Shared is a reference-counted, append-only buffer that several connections of one loop can queue without copying it.
// It counts once in Loop.Held.
type Shared struct {
	l    *Loop
	b    []byte
	refs int
}

// Held returns the bytes of memory in the connections' output queues, except for buffers passed to Give.
func (l *Loop) Held() int64 { return int64(l.held) }

// Share takes ownership of b. The caller holds one reference.
func (l *Loop) Share(b []byte) *Shared {
	l.held += cap(b)
	return &Shared{l: l, b: b, refs: 1}
}

// Extend appends data to the buffer last, or to a new buffer if last is nil, full or released. It returns the buffer, on which the
// caller holds a reference, and the appended part.
func (l *Loop) Extend(last *Shared, data []byte) (s *Shared, part []byte) {
	switch {
	case last == nil:
		s = l.Share(make([]byte, 0, len(data)))
	case len(data) > cap(last.b)-len(last.b):
		s = l.Share(make([]byte, 0, max(len(data), min(2*cap(last.b), chunkSize/len(data)*len(data)))))
	default:
		s = last
		s.refs++
	}
	s.b = append(s.b, data...)
	return s, s.b[len(s.b)-len(data):]
}

// Release drops one reference.
func (s *Shared) Release() {
	if s.refs--; s.refs == 0 {
		s.l.held -= cap(s.b)
		s.b = nil
	}
}

// WriteShared is like Write for a part of s, but queues a reference instead of a copy.
func (c *Conn) WriteShared(s *Shared, part []byte) {
	if !c.closed && c.unsent == 0 {
		part = part[c.check(write(c.fd, part)):]
	}
	if !c.closed && len(part) > 0 {
		c.out = appendShared(c.out, s, part)
		c.unsent += len(part)
		c.awaitRoom()
	}
}

// referenceSize is the memory that one queued reference takes, including the queue's spare capacity.
const referenceSize = 64

// appendShared queues a part of s. Adjacent parts merge into one chunk.
func appendShared(queue []chunk, s *Shared, part []byte) []chunk {
	if n := len(queue); n > 0 {
		if last := &queue[n-1]; last.shared == s && cap(last.b)-len(last.b) == cap(part) {
			last.b = last.b[:len(last.b)+len(part)]
			return queue
		}
	}
	s.refs++
	s.l.held += referenceSize
	return append(queue, chunk{b: part, shared: s})
}

func (s *Shared) dequeued() {
	s.l.held -= referenceSize
	s.Release()
}

// Backlog is a queue of parts of shared buffers, for a layer above Conn that encodes its output.
type Backlog struct {
	chunks []chunk
	size   int
}

// Len returns the number of queued bytes.
func (q *Backlog) Len() int { return q.size }

// Push queues a part of s.
func (q *Backlog) Push(s *Shared, part []byte) {
	q.chunks = appendShared(q.chunks, s, part)
	q.size += len(part)
}

// Pop removes and returns up to n bytes. The backlog must not be empty.
func (q *Backlog) Pop(n int) []byte {
	first := &q.chunks[0]
	part := first.b[:min(n, len(first.b))]
	if first.b = first.b[len(part):]; len(first.b) == 0 {
		first.shared.dequeued()
		*first, q.chunks = chunk{}, q.chunks[1:]
	}
	if q.size -= len(part); q.size == 0 {
		q.chunks = nil
	}
	return part
}

// Clear drops all queued bytes.
func (q *Backlog) Clear() {
	for q.size > 0 {
		q.Pop(q.size)
	}
}
