package router

import "math"

const (
	// A node lets a master buffer replies of up to 1/replyShare of its maxmemory.
	replyShare = 16
	// usualReply is the minimum size assumed for a reply if the server closes a connection that exceeds its output limit.
	usualReply = 64 << 10
)

// window limits the replies that a connection makes its server buffer. They count against maxmemory, so a burst of large ones evicts keys,
// and they can exceed the server's client-output-buffer-limit. Further requests wait in backend.out.
//
// A reply's size is known only when it arrives, so there are two limits. First, the expected sizes of the outstanding replies must fit
// into replyBudget. Second, in case those estimates are too low, the number of stored values being read is limited. That limit starts low,
// and doubles with each round trip while requests are waiting, as in TCP's slow start. It stops growing when that many values of the
// largest recent size would fill twice the budget.
type window struct {
	// admitted is the number of requests at the head of backend.fifo that have been sent or may be sent. unwritten is the number of admitted
	// requests that are still in backend.out.
	admitted, unwritten int
	// offset is the number of bytes at the start of backend.out that have been written.
	offset int
	// bytes and values are the sums of request.expected and request.values over the admitted requests.
	bytes, values int
	// extra is how far the limit on values has grown.
	extra int
	// peak is the highest number of values since the last tick.
	peak int
	// mean is a moving average of the reply sizes, and largest a slowly decaying maximum.
	mean, largest int
	// largestValue is the size of the largest value that was written or read. It halves in about a minute.
	largestValue int
}

// replyBudget returns the size of the replies that the server may buffer for this connection, or 0 for no limit.
func (b *backend) replyBudget() (budget int) {
	if b.durable != nil || b.key == listenerKey { // a WAIT must follow its whole batch, and subscribers have a separate output limit
		return 0
	}
	if limit := b.srv.health.MaxMemory; limit > 0 {
		budget = b.l.share(int(limit / replyShare))
	}
	if limit := int(b.srv.health.OutputLimit+1) / 2; limit > 0 && (budget == 0 || limit < budget) {
		budget = limit
	}
	return budget
}

// admit admits queued requests until the window is full, and reports whether it has admitted all.
func (b *backend) admit() bool {
	w, budget := &b.window, b.replyBudget()
	if budget == 0 {
		w.admitted = b.fifo.len()
		return true
	}
	least, maxValues := max(w.mean, 1), 1+budget/firstReply+w.extra
	if w.largestValue > 0 {
		maxValues = min(maxValues, 1+2*budget/min(w.largestValue, firstReply))
	}
	if b.srv.health.OutputLimit > 0 {
		least = max(w.largest, usualReply)
	}
	for ; w.admitted < b.fifo.len(); w.admitted++ {
		q := b.fifo.at(w.admitted)
		if (w.bytes >= budget || w.values >= maxValues) && !q.attached {
			break
		}
		size := least
		if s := q.sender(); s != nil && q.values > 0 {
			size = max(least, s.replySize)
		}
		q.expected = int32(min(size, math.MaxInt32))
		w.bytes, w.values, w.unwritten = w.bytes+int(q.expected), w.values+int(q.values), w.unwritten+1
	}
	w.peak = max(w.peak, w.values)
	return w.admitted == b.fifo.len()
}

// pop removes and returns the oldest request, whose reply of the given size has arrived.
func (b *backend) pop(size int) *request {
	w, q := &b.window, b.fifo.pop()
	w.admitted = max(w.admitted-1, 0)
	if q.expected > 0 {
		w.bytes, w.values = w.bytes-int(q.expected), w.values-int(q.values)
		w.mean += (size - w.mean) >> 3
		w.largest = max(size, w.largest-w.largest>>10)
		if size >= directWrite && q.values > 0 {
			w.largestValue = max(w.largestValue, size/int(q.values))
		}
		if q.expected = 0; w.admitted < b.fifo.len() {
			w.extra = min(w.extra+int(q.values), 2*w.peak)
			b.markDirty()
		}
	}
	return q
}

// tick lowers extra to the number of values that the connection has needed since the last tick, and decays largestValue.
func (w *window) tick() {
	w.extra, w.peak = min(w.extra, w.peak), w.values
	w.largestValue = w.largestValue * 1023 / 1024
}

// writeAdmitted writes the admitted requests, and leaves the others in b.out.
func (b *backend) writeAdmitted() {
	w, scan := &b.window, queueScanner()
	if w.unwritten == 0 {
		return
	}
	start := w.offset
	for ; w.unwritten > 0; w.unwritten-- {
		n, err := scan.Next(b.out[w.offset:])
		if err != nil || n == 0 {
			panic("router: a connection's output buffer does not match its request queue")
		}
		w.offset += n
	}
	b.srv.stats.BytesOut += uint64(w.offset - start)
	b.conn.WriteBoth(b.out[start:w.offset], nil)
	b.unsent = b.conn.Unsent()
	if all := b.out; w.offset > len(all)/2 {
		b.out, w.offset = b.l.pool.Append(nil, all[w.offset:]), 0
		b.l.pool.Put(all)
	}
}
