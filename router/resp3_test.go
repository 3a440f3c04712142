package router

import (
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestProtocolChangeInPipeline checks that each reply uses its request's protocol and that reads see earlier writes (COMMANDS R2).
func TestProtocolChangeInPipeline(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 2, Config{})
	key := keysOf(r, 1, 1, "k")[0]
	w := dialWire(t, r)
	w.wantReply("+OK\r\n", "SET", key, "0")
	servers[0].Pause(t) // buffer the whole pipeline before the first reply
	w.send(strings.ReplaceAll("hset h{K} a 1\r\nget no{K}\r\nhello 3\r\nhgetall h{K}\r\nget no{K}\r\nincr K\r\nhello 2\r\nhgetall h{K}\r\nincr K\r\n", "K", key))
	servers[0].Continue(t)
	for i, want := range []string{":1\r\n", "$-1\r\n", "%7", "%1\r\n$1\r\na\r\n$1\r\n1\r\n", "_\r\n", ":1\r\n", "*14", "*2\r\n$1\r\na\r\n$1\r\n1\r\n", ":2\r\n"} {
		if got := w.read(); !strings.HasPrefix(got, want) {
			t.Errorf("reply %d: got %q, want %q", i, got, want)
		}
	}
}

// TestOldServerDisablesRESP3 checks that HELLO 3 fails if a server is older than 6.0 (COMMANDS R4).
func TestOldServerDisablesRESP3(t *testing.T) {
	t.Parallel()
	server := resptest.StartRedis(t)
	state := newState(t, server.Addr)
	state = apply(t, state, topology.ServerUpdate{Group: 1, Server: topology.Server{Addr: server.Addr, Version: "5.0.14"}})
	w := dialWire(t, newRouter(t, Config{}, state))
	w.wantReply("-NOPROTO unsupported protocol version\r\n", "HELLO", "3")
	w.wantReply("$-1\r\n", "GET", "k")
}
