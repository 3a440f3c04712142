package router

import "codis/router/resp"

// listenerBatch collects the subscription changes of a round. Every master must receive them, so they share their commands and one
// confirmation.
type listenerBatch struct {
	changed []subscription
	// subscribers counts the subscribe commands of clients.
	subscribers int
	// waiting holds the callbacks for each listener's confirmation. An error is ambiguous if another client may have caused it.
	waiting map[*backend][]func(reply []byte, ambiguous bool)
}

func (lb *listenerBatch) isDue() bool { return lb.changed != nil || lb.waiting != nil }

// await calls done when a listener has applied the batch.
func (lb *listenerBatch) await(b *backend, done func(reply []byte, ambiguous bool)) {
	if lb.waiting == nil {
		lb.waiting = map[*backend][]func([]byte, bool){}
	}
	lb.waiting[b] = append(lb.waiting[b], done)
}

// sendBatch writes the batch ahead of the round's other requests, which may publish to its channels.
func (ps *pubsub) sendBatch() {
	batch := ps.batch
	ps.batch = listenerBatch{}
	var added, removed []subscription
	for _, sub := range batch.changed {
		if ps.channels[sub] != nil {
			added = append(added, sub)
		} else {
			removed = append(removed, sub)
		}
	}
	frames := appendBatches(appendBatches(nil, "unsubscribe", removed), "subscribe", added)
	for _, srv := range ps.l.servers {
		if b := srv.currentListener(); b != nil && frames != nil {
			batch.await(b, func([]byte, bool) {})
		}
	}
	for b, waiting := range batch.waiting {
		confirm := func(reply []byte) {
			for _, done := range waiting {
				done(reply, batch.subscribers > 1)
			}
		}
		if b.state == backendClosed {
			confirm(b.srv.appendError(nil, errBackendClosed))
		} else {
			b.sendConfirmed(frames, confirm)
			b.flush()
		}
	}
}

// A server closes the shared listener if a request or its confirmations exceed its limits, which are at least 1 MB.
const (
	maxChannelName = 512 << 10
	batchBytes     = 16 << 10
)

// appendBatches encodes SUBSCRIBE or UNSUBSCRIBE for any number of subscriptions as commands of moderate size.
func appendBatches(dst []byte, verb string, subs []subscription) []byte {
	for len(subs) > 0 {
		n, kind := 0, subs[0].kind
		for size := 0; n < len(subs) && subs[n].kind == kind && size < batchBytes; n++ {
			size += len(subs[n].name) + bulkOverhead
		}
		dst = resp.AppendBulkString(resp.AppendArray(dst, 1+n), kind.prefix()+verb)
		for _, sub := range subs[:n] {
			dst = resp.AppendBulkString(dst, sub.name)
		}
		subs = subs[n:]
	}
	return dst
}
