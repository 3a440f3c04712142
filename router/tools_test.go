package router

import (
	"slices"
	"strings"
	"testing"

	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestToolCommandsMatchRedis compares the commands that consoles and exporters send on connect, in both protocols.
func TestToolCommandsMatchRedis(t *testing.T) {
	resptest.Needs(t, 7, 0)
	t.Parallel()
	p, _ := newPair(t, 1)
	for _, protocol := range []string{"2", "3"} {
		p.plain.do("HELLO", protocol)
		p.routed.do("HELLO", protocol)
		for _, line := range []string{
			"ACL WHOAMI", "LATENCY LATEST", "LATENCY HISTORY command", "LATENCY HISTOGRAM nosuch",
			"COMMAND GETKEYS MSET a 1 b 2", "COMMAND GETKEYSANDFLAGS SET a 1", "COMMAND LIST FILTERBY PATTERN zadd", "COMMAND DOCS nosuch",
			"SET k 12", "MEMORY USAGE k", "MEMORY USAGE k SAMPLES 0", "MEMORY USAGE none",
			"OBJECT ENCODING k", "OBJECT REFCOUNT none", "OBJECT IDLETIME none", "OBJECT FREQ k",
		} {
			p.same(strings.Fields(line)...)
		}
		// Newer servers have built-in modules. A node omits their paths and arguments, which may be secret.
		want := resptest.Parse(t, p.plain.do("MODULE", "LIST"))
		resptest.WaitFor(t, "the server's modules", func() bool {
			got := resptest.Parse(t, p.routed.do("MODULE", "LIST"))
			return got.Kind == want.Kind && slices.EqualFunc(got.Array, want.Array, func(a, b resp.Reply) bool {
				return a.Kind == b.Kind && slices.Equal(a.Strings(), b.Strings()[:4])
			})
		})
	}
}
