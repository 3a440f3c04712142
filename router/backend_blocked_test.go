package router

import (
	"strings"
	"testing"

	"codis/router/resp"
	"codis/router/resp/resptest"
)

// serverRead is the number of bytes that a server first reads from a connection.
const serverRead = 16 << 10

// TestPipelineContinuesAfterWritePause blocks a command while the server has read only part of the next one. See resp.EmptyLine.
func TestPipelineContinuesAfterWritePause(t *testing.T) {
	resptest.EveryServer(t)
	resptest.Needs(t, 6, 2)
	t.Parallel()
	n := newPromoter(t, Config{Loops: 1})
	w, key := dialWire(t, n.r), keysOf(n.r, 1, 1, "k")[0]
	w.wantReply("+OK\r\n", "SET", key, "connects")
	value := strings.Repeat("x", serverRead*3/4)
	n.master.Do(t, "CLIENT", "PAUSE", "300", "WRITE")
	w.send(strings.Repeat(string(resp.AppendCommandStrings(nil, "SET", key, value)), 2))
	w.wantNext("+OK\r\n")
	w.wantNext("+OK\r\n")
}

// TestDurableWritesAtReadBoundary makes the server's read end within each of the commands that follow a write. See resp.EmptyLine.
func TestDurableWritesAtReadBoundary(t *testing.T) {
	resptest.EveryServer(t)
	t.Parallel()
	n := newPromoter(t, Config{Loops: 1}, "durability-replicas", "1", "durability-timeout", "30s")
	w, key := dialWire(t, n.r), keysOf(n.r, 1, 1, "k")[0]
	for _, read := range []int{serverRead, serverRead * 5 / 4} { // jemalloc rounds the buffer up
		for size := read - 160; size < read; size += 4 {
			w.wantReply("+OK\r\n", "SET", key, strings.Repeat("x", size))
		}
	}
}
