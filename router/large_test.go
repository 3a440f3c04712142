package router

import (
	"bytes"
	"fmt"
	"io"
	"sync"
	"testing"

	"codis/raftstore/topology"
	"codis/router/poll"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestLargeValues checks that concurrent clients get large and small replies intact and in order, and hold no buffers afterwards.
func TestLargeValues(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 1, Config{Loops: 1})
	var wg sync.WaitGroup
	for client := range 6 {
		w := dialWire(t, r)
		wg.Go(func() {
			key := fmt.Sprint("key", client)
			for round := range 8 {
				value := bytes.Repeat(fmt.Appendf(nil, "%d.%d ", client, round), (1+round%4)*poll.ReadSize)
				var requests []byte
				if round%2 == 0 {
					requests = resp.AppendCommandStrings(requests, "ECHO", "before")
				}
				requests = resp.AppendCommand(requests, []byte("SET"), []byte(key), value)
				if round%3 == 0 {
					requests = resp.AppendCommandStrings(requests, "STRLEN", key)
				}
				if _, err := w.conn.Write(requests); err != nil {
					t.Error(err)
					return
				}
				want := resp.AppendSimple(nil, "OK")
				if round%2 == 0 {
					want = append(resp.AppendBulkString(nil, "before"), want...)
				}
				if round%3 == 0 {
					want = resp.AppendInt(want, int64(len(value)))
				}
				want = resp.AppendBulk(want, value)
				if _, err := w.conn.Write(resp.AppendCommandStrings(nil, "GET", key)); err != nil {
					t.Error(err)
					return
				}
				got := make([]byte, len(want))
				if _, err := io.ReadFull(w.r, got); err != nil || !bytes.Equal(got, want) {
					t.Errorf("client %d, round %d: the replies differ: %v", client, round, err)
					return
				}
			}
		})
	}
	wg.Wait()
	resptest.WaitFor(t, "all buffers are released", func() bool {
		var lent int64
		_ = r.eachLoop(t.Context(), func(l *loop) { lent += l.pool.Lent() })
		return lent == 0
	})
}

// TestPartOfARequestKeepsNoLargeBuffer sends a large request followed by only the start of another.
func TestPartOfARequestKeepsNoLargeBuffer(t *testing.T) {
	l, s := newSinkLoop(t)
	large := resp.AppendCommand(nil, []byte("SET"), []byte("k"), make([]byte, 1<<20))
	round(l, s, large, make([][]byte, 2))
	if s.expected == 0 {
		t.Fatal("no large request is expected: the test is ineffective")
	}
	feed(s, large[:20])
	if held := cap(s.in); held == 0 || held > 512 {
		t.Errorf("20 bytes hold a buffer of %d", held)
	}
}

// TestLargeRepliesAreReadAlone checks that each large reply is read into its own buffer without a copy, and that further replies
// are read in the same round.
func TestLargeRepliesAreReadAlone(t *testing.T) {
	l, s := newSinkLoop(t)
	get := resp.AppendCommandStrings(nil, "GET", "k")
	b := l.servers[l.table.Slots[topology.SlotOf([]byte("k"))].Master].conns[0]
	large := resp.AppendBulk(nil, make([]byte, 64<<10))
	query := func(n int) {
		feed(s, bytes.Repeat(get, n))
		l.flush()
	}
	if room, _ := b.Room(); room != nil {
		t.Fatalf("before any reply there is room for %d bytes", len(room))
	}
	query(1)
	feed(b, large)
	query(2)
	room, more := b.Room()
	if len(room) != len(large) || !more {
		t.Errorf("with two replies to come there is room for %d bytes, more %t; want %d, true", len(room), more, len(large))
	}
	const part = 40_000
	b.Readable(room[:copy(room, large[:part])])
	if rest, _ := b.Room(); len(rest) != len(large)-part || &rest[0] != &room[part] {
		t.Errorf("after %d of %d bytes there is room for %d", part, len(large), len(rest))
	}
	feed(b, large[part:])
	if _, more := b.Room(); more {
		t.Error("more is expected after the last reply")
	}
	feed(b, large)
	query(1)
	feed(b, resp.AppendBulk(nil, []byte("small")))
	if room, _ := b.Room(); room != nil || b.in != nil {
		t.Errorf("after a small reply there is room for %d bytes", len(room))
	}
}

// TestRequestsAreBatched checks that even requests of 64 KB share one write, so that the server wakes up once.
func TestRequestsAreBatched(t *testing.T) {
	l, s := newSinkLoop(t)
	to := l.servers[l.table.Slots[topology.SlotOf([]byte("k"))].Master].conns[0].conn.(*sink)
	set := resp.AppendCommand(nil, []byte("SET"), []byte("k"), make([]byte, 64<<10))
	for range 3 {
		feed(s, set)
	}
	l.flush()
	if to.writes != 1 || to.bytes != 3*len(set) {
		t.Errorf("%d writes of %d bytes, want 1 of %d", to.writes, to.bytes, 3*len(set))
	}
}

// TestWaitingRequestTakesItsOwnSize checks that a request queued on an opening connection reserves no extra space.
func TestWaitingRequestTakesItsOwnSize(t *testing.T) {
	l, s := newSinkLoop(t)
	b := l.servers[l.table.Slots[topology.SlotOf([]byte("k"))].Master].conns[0]
	b.state = backendOpening
	set := resp.AppendCommand(nil, []byte("SET"), []byte("k"), make([]byte, 1<<20))
	feed(s, set)
	if len(b.out) != len(set) || cap(b.out) > 2*len(set) {
		t.Errorf("a request of %d bytes waits as %d, in a buffer of %d", len(set), len(b.out), cap(b.out))
	}
}
