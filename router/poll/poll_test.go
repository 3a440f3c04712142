package poll

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"codis/router/resp/resptest"
)

// peer is a handler whose behaviour a test sets.
type peer struct {
	conn     *Conn
	room     []byte
	more     bool
	readable func(*peer, []byte)
	drained  func(*peer)
	closed   chan error
}

func (p *peer) Readable(data []byte) {
	if p.readable != nil {
		p.readable(p, data)
	}
}

func (p *peer) Room() ([]byte, bool) { return p.room, p.more }

func (p *peer) Drained() {
	if p.drained != nil {
		p.drained(p)
	}
}

func (p *peer) Ended() { p.conn.fail(io.EOF) }

func (p *peer) Closed(err error) { p.closed <- err }

// echo writes back what it reads.
func echo(p *peer, data []byte) { p.conn.Write(data) }

// hooks implements Rounds with optional functions.
type hooks struct {
	begin, end func()
	free       func([]byte)
}

func (h hooks) BeginRound() {
	if h.begin != nil {
		h.begin()
	}
}

func (h hooks) Free(b []byte) {
	if h.free != nil {
		h.free(b)
	}
}

func (h hooks) EndRound() {
	if h.end != nil {
		h.end()
	}
}

// startLoop runs a loop until the end of the test.
func startLoop(tb testing.TB, h hooks) *Loop {
	tb.Helper()
	l, err := New(h)
	if err != nil {
		tb.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- l.Run() }()
	tb.Cleanup(func() {
		l.Stop()
		select {
		case err := <-done:
			if err != nil {
				tb.Errorf("run: %v", err)
			}
		case <-time.After(resptest.Patience):
			tb.Error("the loop has not ended")
		}
	})
	return l
}

// dial connects a client to p on the loop and returns the client's end.
func dial(tb testing.TB, l *Loop, p *peer) net.Conn {
	tb.Helper()
	ln := resptest.Listen(tb, "tcp", "127.0.0.1:0")
	defer ln.Close()
	client := resptest.Dial(tb, "tcp", ln.Addr().String())
	_ = client.SetDeadline(time.Now().Add(resptest.Patience))
	served, err := ln.Accept()
	if err != nil {
		tb.Fatal(err)
	}
	p.closed = make(chan error, 1)
	opened := make(chan struct{})
	err = l.Take(served, func(c *Conn) Handler {
		p.conn = c
		close(opened)
		return p
	})
	if err != nil {
		tb.Fatal(err)
	}
	<-opened
	return client
}

func wantClosed(tb testing.TB, p *peer, want error) {
	tb.Helper()
	select {
	case err := <-p.closed:
		if !errors.Is(err, want) {
			tb.Errorf("closed with %v, want %v", err, want)
		}
	case <-time.After(resptest.Patience):
		tb.Fatal("not closed")
	}
}

func TestEcho(t *testing.T) {
	t.Parallel()
	p := &peer{readable: echo}
	client := dial(t, startLoop(t, hooks{}), p)
	sent := bytes.Repeat([]byte("0123456789abcdef"), 1<<18) // 4 MB: more than sockets hold
	go func() { _, _ = client.Write(sent) }()
	wantBytes(t, client, sent)
	_ = client.Close()
	wantClosed(t, p, io.EOF)
}

// TestReadsPerRound checks that a full buffer causes more reads in the same round, up to maxReads.
func TestReadsPerRound(t *testing.T) {
	t.Parallel()
	for more, want := range map[bool]int{false: 1, true: maxReads} {
		var reads []int // in each round
		inRound, total := 0, make(chan int, 4*maxReads)
		p := &peer{room: make([]byte, 10), more: more, readable: func(*peer, []byte) {
			inRound++
			total <- inRound
		}}
		l := startLoop(t, hooks{begin: func() { inRound = 0 }, end: func() { reads = append(reads, inRound) }})
		client := dial(t, l, p)
		l.Post(func() {
			if _, err := client.Write(make([]byte, 2*maxReads*len(p.room))); err != nil {
				t.Error(err)
			}
		})
		for range 2 * maxReads {
			<-total
		}
		done := make(chan int)
		l.Post(func() { done <- slices.Max(reads) })
		if most := <-done; most != want {
			t.Errorf("more %t: %d reads in a round, want %d", more, most, want)
		}
	}
}

func TestWriteBothKeepsOrderWhenThePeerDoesNotRead(t *testing.T) {
	t.Parallel()
	l := startLoop(t, hooks{})
	drained := make(chan int, 1)
	p := &peer{drained: func(p *peer) { drained <- p.conn.Unsent() }}
	client := dial(t, l, p)
	var want bytes.Buffer
	head, body := bytes.Repeat([]byte("h"), 1000), bytes.Repeat([]byte("b"), 1<<20)
	for i := range 16 {
		body[0] = byte(i)
		want.Write(head)
		want.Write(body)
	}
	unsent := make(chan int, 1)
	l.Post(func() {
		for i := range 16 {
			body[0] = byte(i)
			p.conn.WriteBoth(head, body)
		}
		unsent <- p.conn.Unsent()
	})
	if n := <-unsent; n == 0 {
		t.Fatal("the kernel took everything: the test is ineffective")
	}
	wantBytes(t, client, want.Bytes())
	if n := <-drained; n != 0 {
		t.Errorf("drained with %d bytes unsent", n)
	}
}

// TestGive checks that a retained buffer is sent in order and freed once, even if the peer disconnects.
func TestGive(t *testing.T) {
	t.Parallel()
	for name, reads := range map[string]bool{"the peer reads": true, "the peer disconnects": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var freed atomic.Int64
			l := startLoop(t, hooks{free: func(b []byte) { freed.Add(int64(b[0])) }})
			p := &peer{}
			client := dial(t, l, p)
			var want bytes.Buffer
			kept := make(chan int64, 1)
			l.Post(func() {
				var sum int64
				for i := range 16 {
					given, written := bytes.Repeat([]byte{byte(i + 1)}, 1<<20), bytes.Repeat([]byte{byte(i)}, 1000*i)
					want.Write(given)
					want.Write(written)
					if p.conn.Give(given) {
						sum += int64(i + 1)
					}
					p.conn.Write(written)
				}
				kept <- sum
			})
			sum := <-kept
			if sum == 0 {
				t.Fatal("the kernel took everything: the test is ineffective")
			}
			if reads {
				wantBytes(t, client, want.Bytes())
			} else {
				_ = client.Close()
			}
			resptest.WaitFor(t, "all buffers are released", func() bool { return freed.Load() >= sum })
			if got := freed.Load(); got != sum {
				t.Errorf("buffers with the sum %d were freed, want %d", got, sum)
			}
		})
	}
}

func TestPauseReadingMakesThePeerWait(t *testing.T) {
	t.Parallel()
	l := startLoop(t, hooks{})
	var read atomic.Int64
	p := &peer{readable: func(p *peer, data []byte) {
		if read.Add(int64(len(data))) == int64(len(data)) {
			p.conn.PauseReading()
		}
	}}
	client := dial(t, l, p)
	const size = 64 << 20
	written := make(chan error, 1)
	go func() {
		_, err := client.Write(make([]byte, size))
		written <- err
	}()
	resptest.WaitFor(t, "the first bytes, and the pause behind them", func() bool { return read.Load() > 0 })
	select {
	case <-written:
		t.Fatalf("all of %d bytes went out although reading is paused", size)
	case <-time.After(200 * time.Millisecond): // long enough to fill the sockets
	}
	if n := read.Load(); n > ReadSize {
		t.Errorf("%d bytes read while paused", n)
	}
	l.Post(func() { p.conn.ResumeReading() })
	if err := <-written; err != nil {
		t.Fatal(err)
	}
	_ = client.Close()
	wantClosed(t, p, io.EOF)
	if n := read.Load(); n != size {
		t.Errorf("read %d bytes, want %d", n, size)
	}
}

func TestResetWhilePausedIsNoticed(t *testing.T) {
	t.Parallel()
	l := startLoop(t, hooks{})
	p := &peer{}
	client := dial(t, l, p)
	l.Post(func() { p.conn.PauseReading() })
	_ = client.(*net.TCPConn).SetLinger(0) // close with a reset
	_ = client.Close()
	select {
	case err := <-p.closed:
		if err == nil {
			t.Error("closed without an error")
		}
	case <-time.After(resptest.Patience):
		t.Fatal("not closed")
	}
}

func TestClosedIsDeferredAndCalledOnce(t *testing.T) {
	t.Parallel()
	inside := false
	p := &peer{readable: func(p *peer, _ []byte) {
		inside = true
		p.conn.Close()
		p.conn.Close()
		p.conn.Write([]byte("into the void"))
		inside = false
	}}
	notified := make(chan bool, 2)
	h := &closeSpy{peer: p, notified: func() { notified <- inside }}
	l := startLoop(t, hooks{})
	client := dial(t, l, p)
	done := make(chan struct{})
	l.Post(func() { p.conn.handler = h; close(done) })
	<-done
	_, _ = client.Write([]byte("x"))
	if <-notified {
		t.Error("Closed was called from inside Readable")
	}
	if _, err := io.ReadAll(client); err != nil {
		t.Error(err)
	}
	select {
	case <-notified:
		t.Error("Closed was called twice")
	case <-time.After(20 * time.Millisecond): // allow time for a second call
	}
}

type closeSpy struct {
	*peer
	notified func()
}

func (s *closeSpy) Closed(error) { s.notified() }

// file is a regular file posing as a connection, which the poller rejects.
type file struct {
	net.Conn
	of *os.File
}

func (f file) SyscallConn() (syscall.RawConn, error) { return f.of.SyscallConn() }

func (f file) Close() error { return f.of.Close() }

// TestRejectedConnectionClosesOnce covers a handler that also closes the connection. A second close could hit a reused descriptor.
func TestRejectedConnectionClosesOnce(t *testing.T) {
	t.Parallel()
	of, err := os.Create(filepath.Join(t.TempDir(), "file"))
	if err != nil {
		t.Fatal(err)
	}
	l, p := startLoop(t, hooks{}), &peer{closed: make(chan error, 2)}
	if err := l.Take(file{of: of}, func(c *Conn) Handler { c.Close(); return p }); err != nil {
		t.Fatal(err)
	}
	<-p.closed
	after := make(chan struct{})
	l.Post(func() { close(after) })
	<-after
	if len(p.closed) > 0 {
		t.Error("closed twice")
	}
}

// TestEndRoundRunsAgainAfterCloses checks that work queued by Closed is flushed without another event.
func TestEndRoundRunsAgainAfterCloses(t *testing.T) {
	t.Parallel()
	pending, flushed := false, make(chan struct{}, 1)
	l := startLoop(t, hooks{end: func() {
		if pending {
			pending = false
			flushed <- struct{}{}
		}
	}})
	p := &peer{}
	client := dial(t, l, p)
	done := make(chan struct{})
	l.Post(func() {
		p.conn.handler = &closeSpy{peer: p, notified: func() { pending = true }}
		close(done)
	})
	<-done
	_ = client.Close()
	select {
	case <-flushed:
	case <-time.After(resptest.Patience):
		t.Fatal("the hook did not run after Closed")
	}
}

// TestRoundsBeginBeforeEvents checks that BeginRound precedes the handlers, so that they see a fresh clock.
func TestRoundsBeginBeforeEvents(t *testing.T) {
	t.Parallel()
	var order []string // only touched by the loop
	l := startLoop(t, hooks{
		begin: func() { order = append(order, "begin") },
		end:   func() { order = append(order, "end") },
	})
	got := make(chan []string, 1)
	p := &peer{readable: func(*peer, []byte) { order = append(order, "event") }}
	client := dial(t, l, p)
	reset := make(chan struct{})
	l.Post(func() { order = order[:0]; close(reset) })
	<-reset
	if _, err := client.Write([]byte("x")); err != nil {
		t.Fatal(err)
	}
	resptest.WaitFor(t, "the loop", func() bool {
		l.Post(func() { got <- slices.Clone(order) })
		return slices.Contains(<-got, "event")
	})
	l.Post(func() { got <- slices.Clone(order) })
	seen := <-got
	at := slices.Index(seen, "event")
	if at < 1 || seen[at-1] != "begin" || !slices.Contains(seen[at:], "end") {
		t.Errorf("rounds went %v", seen)
	}
}

func TestPostFromManyGoroutines(t *testing.T) {
	t.Parallel()
	l := startLoop(t, hooks{})
	const workers, each = 8, 5000
	count := 0 // only touched by the loop
	var wg sync.WaitGroup
	for range workers {
		wg.Go(func() {
			for range each {
				if !l.Post(func() { count++ }) {
					t.Error("refused")
				}
			}
		})
	}
	wg.Wait()
	got := make(chan int)
	l.Post(func() { got <- count })
	if n := <-got; n != workers*each {
		t.Errorf("%d of %d functions ran", n, workers*each)
	}
}

// TestOwnProcessorDoesNotBlockTheRuntime collects garbage while a busy loop waits without having told the scheduler.
func TestOwnProcessorDoesNotBlockTheRuntime(t *testing.T) {
	l := startLoop(t, hooks{})
	l.OwnProcessor()
	ran := make(chan struct{}, 1)
	for start, i := time.Now(), 0; time.Since(start) < 200*time.Millisecond; i++ {
		l.Post(func() { ran <- struct{}{} })
		select {
		case <-ran:
		case <-time.After(resptest.Patience):
			t.Fatal("the loop does not run")
		}
		if i%100 == 0 {
			runtime.GC()
		}
	}
}

func TestStopClosesConnectionsAndRefusesWork(t *testing.T) {
	t.Parallel()
	l, err := New(hooks{})
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- l.Run() }()
	p := &peer{}
	client := dial(t, l, p)
	l.Stop()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	wantClosed(t, p, nil)
	if _, err := io.ReadAll(client); err != nil {
		t.Errorf("client: %v", err)
	}
	if l.Post(func() {}) {
		t.Error("a stopped loop accepts work")
	}
	a, b := net.Pipe()
	defer b.Close()
	if err := l.Take(a, nil); err == nil {
		t.Error("a stopped loop accepts a connection")
	}
}

func TestSlotsAreReused(t *testing.T) {
	t.Parallel()
	l := startLoop(t, hooks{})
	for range 50 {
		var peers []*peer
		for range 10 {
			p := &peer{readable: echo}
			client := dial(t, l, p)
			peers = append(peers, p)
			if _, err := client.Write([]byte("x")); err != nil {
				t.Fatal(err)
			}
			if _, err := io.ReadFull(client, make([]byte, 1)); err != nil {
				t.Fatal(err)
			}
			_ = client.Close()
		}
		for _, p := range peers {
			wantClosed(t, p, io.EOF)
		}
	}
	slots := make(chan int)
	l.Post(func() { slots <- len(l.conns) })
	if n := <-slots; n > 20 {
		t.Errorf("%d slots for at most 10 connections at a time", n)
	}
}

// BenchmarkRoundTrip echoes one byte, with two system calls on each side.
func BenchmarkRoundTrip(b *testing.B) {
	p := &peer{readable: echo}
	client := dial(b, startLoop(b, hooks{}), p)
	_ = client.SetDeadline(time.Time{})
	buf := make([]byte, 1)
	b.ReportAllocs()
	for b.Loop() {
		if _, err := client.Write(buf); err != nil {
			b.Fatal(err)
		}
		if _, err := io.ReadFull(client, buf); err != nil {
			b.Fatal(err)
		}
	}
}

// wantBytes fails unless want is read next.
func wantBytes(t *testing.T, r io.Reader, want []byte) {
	t.Helper()
	got := make([]byte, len(want))
	if _, err := io.ReadFull(r, got); err != nil || !bytes.Equal(got, want) {
		t.Fatalf("bytes are lost or out of order: %v", err)
	}
}
