package router

import (
	"math"

	"codis/router/resp"
)

// refuseQueued is called when a connection has opened whose user may not call MULTI, for the
// transactions that have queued for it. None of them has been sent.
func (b *backend) refuseQueued() {
	refused := make(map[*request]bool)
	for q := range b.fifo.all() {
		if q.transaction {
			refused[q] = true
		}
	}
	if len(refused) == 0 {
		return
	}
	frames, queued := b.out, b.fifo
	b.out, b.fifo = nil, fifo{}
	scan := resp.Scanner{Limits: resp.Limits{MaxBulk: math.MaxInt, MaxInline: 1 << 20, MaxArgs: math.MaxInt}}
	rest := frames
	var order []*request
	for q := queued.pop(); q != nil; q = queued.pop() {
		n, err := scan.Next(rest)
		if err != nil || n == 0 {
			panic("router: a connection's output buffer does not match its request queue")
		}
		if !refused[q] {
			b.fifo.push(q)
			b.out = b.l.pool.Append(b.out, rest[:n])
		} else {
			order = append(order, q)
		}
		rest = rest[n:]
	}
	b.l.pool.Put(frames)
	for _, q := range order {
		b.l.complete(q, b.srv.appendError(nil, errNoTransactions))
	}
}
