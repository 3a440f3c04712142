package router

import (
	"strings"
	"testing"

	"codis/router/resp/resptest"
)

// TestOptionsMatchServer sends repeated and oddly spelled options to a node and to a plain server.
func TestOptionsMatchServer(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 1, Config{})
	node, plain := dialWire(t, r), dialAddr(t, resptest.StartRedis(t).Addr)
	for _, line := range []string{
		"XGROUP CREATE s BLOCK $ MKSTREAM",
		"XREAD BLOCK 0 BLOCK 10 STREAMS s 0",
		"XREAD block\x00x 0 COUNT 1 BLOCK 0 bLoCk 10 STREAMS s $",
		"XREADGROUP BLOCK 0 GROUP BLOCK BLOCK BLOCK 10 STREAMS s >",
		"XREAD BLOCK -1 BLOCK 10 STREAMS s 0",
		"XREAD BLOCK +10 STREAMS s 0",
		"XREAD BLOC\u212a 10 STREAMS s 0",
		"RPUSH l 2 1",
		"SORT l BY x\x00*",
		"CLIENT REPLY on\x00x",
		"CLIENT REPLY S\u212aIP",
		"CLIENT KILL TYPE\x00 PubSub\x00",
	} {
		args := strings.Split(line, " ")
		node.wantReply(plain.do(args...), args...)
	}
}
