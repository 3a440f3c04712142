//go:build linux

package poll

import (
	"bytes"
	"fmt"
	"net"
	"slices"
	"strconv"
	"testing"

	"codis/router/resp/resptest"
)

const sizeDigits = 8

// record returns a value prefixed with its length, in sizeDigits digits.
func record(value []byte) []byte { return append(fmt.Appendf(nil, "%08d", len(value)), value...) }

// passer diverts each record to pass, and collects undiverted input in read.
type passer struct {
	peer
	read []byte
}

func newPasser(pass func(*Pipe) bool) *passer {
	p := &passer{peer: peer{room: make([]byte, sizeDigits)}}
	p.readable = func(_ *peer, data []byte) {
		if size, err := strconv.Atoi(string(data)); err == nil && len(p.read) == 0 && p.conn.Divert(data, size, pass) {
			return
		}
		p.read = append(p.read, data...)
	}
	return p
}

func TestDivertKeepsOrder(t *testing.T) {
	t.Parallel()
	l := startLoop(t, hooks{})
	to := &peer{}
	reader := dial(t, l, to)
	passed := make(chan bool, maxPipes)
	from := newPasser(func(p *Pipe) bool {
		to.conn.Write([]byte("<"))
		to.conn.Pass(p)
		to.conn.Write([]byte(">"))
		passed <- true
		return true
	})
	writer := dial(t, l, &from.peer)
	var sent, want []byte
	for i := range cap(passed) {
		r := record(bytes.Repeat([]byte{byte('a' + i%26)}, 40_000*(i%20)))
		sent = append(sent, r...)
		want = slices.Concat(want, []byte("<"), r, []byte(">"))
	}
	go func() { _, _ = writer.Write(sent) }()
	for range cap(passed) / 2 { // queue some records before the client reads
		<-passed
	}
	wantBytes(t, reader, want)
	wantNoPipes(t, l)
}

// wantNoPipes waits until all pipes are closed or free.
func wantNoPipes(t *testing.T, l *Loop) {
	t.Helper()
	resptest.WaitFor(t, "all pipes are released", func() bool {
		used := make(chan int)
		l.Post(func() { used <- l.opened - len(l.pipes) })
		return <-used == 0
	})
}

// TestDivertGivesBack checks that a failed diversion delivers the whole message to the handler.
func TestDivertGivesBack(t *testing.T) {
	t.Parallel()
	sent := record(bytes.Repeat([]byte("0123456789"), 50_000))
	for name, c := range map[string]struct {
		small bool // the pipe holds only one fragment
		write func(net.Conn)
		want  []byte
	}{
		"pass declines":   {write: func(c net.Conn) { _, _ = c.Write(sent) }, want: sent},
		"a pipe is full":  {small: true, write: func(c net.Conn) { _, _ = c.Write(sent) }, want: sent},
		"the peer closes": {write: func(c net.Conn) { _, _ = c.Write(sent[:300_000]); _ = c.Close() }, want: sent[:300_000]},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := startLoop(t, hooks{})
			if c.small {
				added := make(chan error)
				l.Post(func() {
					from, to, err := openPipe(1)
					l.pipes, l.opened = append(l.pipes, &Pipe{from: from, to: to}), 1
					added <- err
				})
				if err := <-added; err != nil {
					t.Fatal(err)
				}
			}
			from := newPasser(func(*Pipe) bool {
				if name != "pass declines" {
					t.Error("asked to pass on what is not whole")
				}
				return false
			})
			c.write(dial(t, l, &from.peer))
			got := make(chan []byte)
			resptest.WaitFor(t, "all bytes", func() bool {
				l.Post(func() { got <- bytes.Clone(from.read) })
				return bytes.Equal(<-got, c.want)
			})
			wantNoPipes(t, l)
		})
	}
}
