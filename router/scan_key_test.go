package router

import (
	"fmt"
	"strconv"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// scanWhole returns all elements of a key, and calls between after each page.
func scanWhole(tb testing.TB, c *resp.Client, command, key string, between func(calls int)) map[string]bool {
	tb.Helper()
	seen := make(map[string]bool)
	cursor := "0"
	for calls := 1; ; calls++ {
		reply := resptest.Do(tb, c, command, key, cursor, "COUNT", "100")
		for _, e := range reply.Array[1].Array {
			seen[e.Text()] = true
		}
		if cursor = reply.Array[0].Text(); cursor == "0" {
			return seen
		}
		if n, err := strconv.ParseUint(cursor, 10, 64); err != nil || n >= 1<<53 {
			tb.Fatalf("cursor %s: some libraries make a double of it", cursor)
		}
		between(calls)
	}
}

// TestElementScanSurvivesSwitchover checks that no element is missed despite replica reads and a new master with another element
// order (COMMANDS S8).
func TestElementScanSurvivesSwitchover(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{})
	n.r.SetHealth(map[string]Health{n.replica.Addr: {Usable: true}})
	n.set("read-from", "replica")
	c := dialClient(t, n.r)
	key := keysOf(n.r, 1, 1, "k")[0]
	const size = 5000
	for _, fill := range []struct{ add, scan, extra string }{{"SADD", "SSCAN", ""}, {"HSET", "HSCAN", "v"}, {"ZADD", "ZSCAN", "1"}} {
		var cmds [][]string
		for i := range size {
			cmd := []string{fill.add, key + fill.scan + "{" + key + "}", fmt.Sprint("e", i)}
			switch fill.add {
			case "HSET":
				cmd = append(cmd, fill.extra)
			case "ZADD":
				cmd = []string{cmd[0], cmd[1], fill.extra, cmd[2]}
			}
			cmds = append(cmds, cmd)
		}
		if _, err := c.Pipeline(t.Context(), cmds...); err != nil {
			t.Fatal(err)
		}
	}
	missing := func(seen map[string]bool) (n int) {
		for i := range size {
			if !seen[fmt.Sprint("e", i)] {
				n++
			}
		}
		return n
	}
	tagged := func(scan string) string { return key + scan + "{" + key + "}" }
	for _, scan := range []string{"HSCAN", "ZSCAN"} {
		if n := missing(scanWhole(t, c, scan, tagged(scan), func(int) {})); n > 0 {
			t.Errorf("%s missed %d of %d elements", scan, n, size)
		}
	}
	seen := scanWhole(t, c, "SSCAN", tagged("SSCAN"), func(calls int) {
		if calls != 20 {
			return
		}
		n.begin(topology.PromotionSwitchover)
		n.waitAcked()
		n.waitCaughtUp()
		n.done()
	})
	if n := missing(seen); n > 0 {
		t.Errorf("SSCAN missed %d of %d elements beside a switchover", n, size)
	}
	if got := dialWire(t, n.r).do("SSCAN", tagged("SSCAN"), "x"); got != "-ERR invalid cursor\r\n" {
		t.Errorf("a wrong cursor: %q", got)
	}
}

// TestUnconfirmedPopReturnsElement checks that a popped element is returned even if too few replicas acknowledge, since it would
// otherwise be lost (COMMANDS C3).
func TestUnconfirmedPopReturnsElement(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{}, "durability-replicas", "1", "durability-timeout", "50ms")
	key := keysOf(n.r, 1, 1, "k")[0]
	list, set, sorted, text := "l{"+key+"}", "s{"+key+"}", "z{"+key+"}", "t{"+key+"}"
	for _, fill := range [][]string{{"RPUSH", list, "a", "b"}, {"SADD", set, "a"}, {"ZADD", sorted, "1", "a"}, {"SET", text, "a"}} {
		n.master.Do(t, fill...)
	}
	n.replica.Pause(t)
	w := dialWire(t, n.r)
	w.wantReply("$1\r\na\r\n", "LPOP", list)
	w.wantReply("$1\r\na\r\n", "SPOP", set)
	w.wantReply("*2\r\n$1\r\na\r\n$1\r\n1\r\n", "ZPOPMIN", sorted)
	w.wantReply("$1\r\na\r\n", "GETDEL", text)
	w.wantReply("$1\r\nb\r\n", "EVAL", "return redis.call('RPOP', KEYS[1])", "1", list)
}
