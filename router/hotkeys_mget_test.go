package router

import (
	"strconv"
	"testing"

	"codis/router/resp/resptest"
)

// TestMGETUsesHotKeys checks that MGET fetches only the uncached keys and returns the same reply as Redis.
func TestMGETUsesHotKeys(t *testing.T) {
	resptest.Needs(t, 7, 0)
	t.Parallel()
	p, r := newPair(t, 2, hotSettings...)
	one, other := keysOf(r, 1, 2, "a"), keysOf(r, 2, 2, "b")
	for _, key := range []string{one[0], one[1], other[0]} {
		p.same("SET", key, "value of "+key)
	}
	p.same("RPUSH", "list", "x")
	hot := []string{"MGET", one[0], other[0], "none", "list", one[0], ""}
	for _, protocol := range []string{"2", "3"} {
		p.routed.do("HELLO", protocol)
		p.plain.do("HELLO", protocol)
		resptest.WaitFor(t, "all keys of an MGET are kept", func() bool {
			before := hotReads(t, r)
			p.same(hot...)
			return hotReads(t, r) == before+uint64(len(hot)-1)
		})
		p.same("GET", "list") // MGET has cached nil for this key, which GET must not use
		p.same("MGET", one[0])
		for i := range 50 { // put cold keys before, between and after the hot ones
			cold := "cold" + strconv.Itoa(i) + "in" + protocol
			p.same("SET", cold, "v")
			p.same("MGET", cold, one[0], cold+"none", other[0], one[1], cold)
		}
	}
	// The node provides read-your-writes consistency.
	writer := dialWire(t, r)
	for i := range 200 {
		value := strconv.Itoa(i)
		writer.do("MSET", one[0], value, other[0], value)
		p.routed.wantReply("*2\r\n"+bulk(value)+bulk(value), "MGET", one[0], other[0])
	}
}
