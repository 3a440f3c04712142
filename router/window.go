package router

import (
	"math"

	"codis/router/resp"
)

// window bounds how many requests are under way on a connection to a server that closes connections on which too many
// replies wait (client-output-buffer-limit normal). A client of its own would never get there, but here the requests of many
// clients come at once. The others wait in backend.out.
type window struct {
	// inFlight is how many requests were sent and not answered.
	inFlight int
	// largest is the size of the largest reply, and shrinks slowly.
	largest int
}

// usualReply is what each reply is taken for at least: the next ones may be larger than the last ones.
const usualReply = 64 << 10

func (w *window) answered(reply int) {
	w.inFlight--
	w.largest = max(reply, w.largest-w.largest/1024)
}

// room returns how many requests may be sent. One always may.
func (w *window) room(limit int64) int {
	return max(1, int(limit/2)/max(w.largest, usualReply)) - w.inFlight
}

// writeSome writes as many of the pending requests as there is room for. The next replies make room for more.
func (b *backend) writeSome() {
	scan := resp.Scanner{Limits: resp.Limits{MaxBulk: math.MaxInt, MaxInline: 1 << 20, MaxArgs: math.MaxInt}}
	end := 0
	for room := b.window.room(b.srv.health.OutputLimit); room > 0 && end < len(b.out); room-- {
		n, err := scan.Next(b.out[end:])
		if err != nil || n == 0 {
			panic("router: a connection's output buffer does not match its request queue")
		}
		end += n
		b.window.inFlight++
	}
	if end == 0 {
		return
	}
	rest := b.l.pool.Append(nil, b.out[end:])
	b.out = b.out[:end]
	b.writeNow(nil)
	if len(rest) > 0 {
		b.out = rest
	}
}
