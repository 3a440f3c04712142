package router

import (
	"fmt"
	"strings"
	"testing"

	"codis/router/resp/resptest"
)

func TestBroadcastOptionsMatchRedis(t *testing.T) {
	resptest.Needs(t, 7, 0)
	t.Parallel()
	p, _ := newPair(t, 2)
	p.plain.do("HELLO", "3")
	p.routed.do("HELLO", "3")
	for _, options := range []string{"on prefix a", "on bcast optin", "on bcast prefix", "on bcast prefix a prefix ab", "on bcast prefix b prefix a",
		"on bcast prefix ax", "on bcast prefix c", "on", "off", "on bcast", "off", "on", "on bcast"} {
		p.same(strings.Fields("CLIENT TRACKING " + options)...)
		p.same("CLIENT", "TRACKINGINFO")
	}
}

func TestBroadcastInvalidations(t *testing.T) {
	resptest.Needs(t, 6, 0)
	t.Parallel()
	r, servers := newCluster(t, 2, Config{Loops: 1})
	writer, users := dialWire(t, r), dialTracking(t, r, "BCAST", "PREFIX", "user:")
	carts := dialTracking(t, r, "BCAST", "PREFIX", "cart:")
	for i := range 8 { // on both groups
		for prefix, client := range map[string]*wire{"user:": users, "cart:": carts} {
			writer.do("SET", fmt.Sprint("other:", i), "1")
			writer.do("SET", fmt.Sprint(prefix, i), "1")
			client.wantNext(invalidate(fmt.Sprint(prefix, i)))
		}
	}
	// Changes can be missed from the loss of a connection until it tracks again.
	servers[0].Do(t, "CLIENT", "KILL", "TYPE", "normal")
	users.wantNext(invalidate())
	users.wantNext(invalidate())
	servers[0].Do(t, "SET", "user:x", "1")
	users.wantNext(invalidate("user:x"))

	all := dialTracking(t, r) // a wider prefix makes the proxy reopen its tracking connections
	all.do("CLIENT", "TRACKING", "OFF")
	for reply := all.do("CLIENT", "TRACKING", "ON", "BCAST"); reply != "+OK\r\n"; {
		reply = all.read()
	}
	servers[1].Do(t, "MSET", "\x00codis:hidden", "1", "other", "1")
	all.wantNext(invalidate("other"))
	for _, client := range []*wire{users, carts, all} {
		client.conn.Close()
	}
	resptest.WaitFor(t, "tracking to end", func() bool { return strings.Contains(servers[1].Do(t, "INFO"), "tracking_total_prefixes:0") })
}

// TestBroadcastFollowsReplies checks that an invalidation does not overtake a reply that may hold the old value (COMMANDS I2).
func TestBroadcastFollowsReplies(t *testing.T) {
	resptest.Needs(t, 6, 0)
	t.Parallel()
	r, servers := newCluster(t, 2, Config{Loops: 1}, "backend-timeout", "1m")
	reader, witness := dialTracking(t, r, "BCAST"), dialTracking(t, r, "BCAST")
	servers[0].Pause(t)
	reader.send("MGET a b c d e f\r\n")
	resptest.WaitFor(t, "the read", func() bool { return strings.Contains(servers[1].Do(t, "INFO", "commandstats"), "cmdstat_mget") })
	servers[1].Do(t, "SET", "a", "new")
	witness.wantNext(invalidate("a"))
	servers[0].Continue(t)
	reader.wantNext("*6\r\n" + strings.Repeat("_\r\n", 6))
	reader.wantNext(invalidate("a"))
}
