//go:build linux

package router

import (
	"bytes"
	"context"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestLargeRepliesTakeNoBuffers checks that large replies are spliced, and stay in order with others.
func TestLargeRepliesTakeNoBuffers(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 1, Config{Loops: 1})
	sizes := []int{10, minSpliced, 200_000, 1 << 20, maxSpliced - 100, 5}
	var requests, want []byte
	for round := range 4 {
		for i, size := range sizes {
			key, value := string(rune('a'+i)), bytes.Repeat([]byte{byte('a' + i)}, size)
			if round == 0 {
				servers[0].Do(t, "SET", key, string(value))
			}
			requests = resp.AppendCommandStrings(requests, "GET", key)
			want = resp.AppendBulk(want, value)
		}
	}
	get := func(key string) { // makes the connection expect a large reply
		w := dialWire(t, r)
		w.send("GET " + key + "\r\n")
		w.read()
	}
	get("c")
	resptest.WaitFor(t, "free buffers are dropped", func() bool {
		kept := 0
		_ = r.eachLoop(t.Context(), func(l *loop) { l.pool.Trim(); kept = l.pool.Kept() })
		return kept < minSpliced
	})
	w := dialWire(t, r)
	for _, key := range []string{"d", "c", "d"} {
		w.send("GET " + key + "\r\n")
		w.read()
	}
	_ = r.eachLoop(t.Context(), func(l *loop) {
		if l.pool.Kept() >= minSpliced {
			t.Errorf("replies have taken %d bytes of buffers", l.pool.Kept())
		}
	})
	w.send(string(requests))
	got := make([]byte, len(want))
	if _, err := io.ReadFull(w.r, got); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the replies differ: %v", err)
	}
}

// TestLargeReplyIsWholeOrAnError checks that a client never receives the start of a truncated value.
func TestLargeReplyIsWholeOrAnError(t *testing.T) {
	t.Parallel()
	reply := string(resp.AppendBulk(nil, make([]byte, 10*minSpliced)))
	requested := 0 // the fake has only one connection
	r, fake := newHalfFake(t, fakeScript{command: func(conn net.Conn, _ []string) bool {
		if requested++; requested < 3 {
			return say(conn, reply)
		}
		return say(conn, reply[:len(reply)/2]) && false
	}})
	w := dialWire(t, r)
	request := "GET " + keysOf(r, 1, 1, "a")[0] + "\r\n"
	for range 2 {
		w.send(request)
		if got := w.read(); got != reply {
			t.Fatalf("got %d bytes", len(got))
		}
	}
	w.send(request)
	w.wantNextPrefix("-ERR group 1 server " + fake.Addr + ": connection lost before the reply")
}

// TestLargeRepliesSurviveTopologyChanges checks that every reply is intact during migrations, switchovers and connection failures.
func TestLargeRepliesSurviveTopologyChanges(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	n := newPromoter(t, Config{Loops: 1})
	var stop atomic.Bool
	var read atomic.Int64
	var wg sync.WaitGroup
	for _, key := range append(keysOf(n.r, 1, 2, "a"), keysOf(n.r, 2, 1, "b")...) {
		writer := dialClient(t, n.r)
		value := func(i int) string { return strings.Repeat(string(rune('a'+i%26)), minSpliced+i%26*10_000) }
		wg.Go(func() {
			for i := 0; !stop.Load(); i++ {
				_, _ = writer.Do(context.Background(), "SET", key, value(i))
				time.Sleep(5 * time.Millisecond) // leave most of the CPU to the readers
			}
		})
		for range 2 {
			reader := dialClient(t, n.r)
			wg.Go(func() {
				for !stop.Load() {
					reply, err := reader.Do(context.Background(), "GET", key)
					if got := reply.Text(); err == nil && got != "" {
						if got != value(int(got[0]-'a')) {
							t.Errorf("%s: got %d bytes that were never written", key, len(got))
							return
						}
						read.Add(1)
					}
				}
			})
		}
	}
	n.disturb(3, func() {
		before := read.Load()
		resptest.WaitFor(t, "large replies", func() bool { return read.Load() > before+50 })
	})
	stop.Store(true)
	wg.Wait()
}
