package router

import (
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

func TestSortReportsAKeyInAnotherGroup(t *testing.T) {
	t.Parallel()
	first, second := resptest.StartRedis(t), resptest.StartRedis(t)
	state := newState(t, first.Addr, second.Addr)
	for _, g := range state.Groups {
		g.Servers[0].Version = resp.ParseInfo(first.Do(t, "INFO", "server"))["redis_version"]
	}
	r := newRouter(t, Config{}, state)
	setRules(r, jobsRule, topology.Rule{Name: "near", Prefixes: []string{"near"}, Slot: 1001}, topology.Rule{Name: "far", Prefixes: []string{"far"}, Slot: 1})
	w := dialWire(t, r)
	w.wantPart("OK", "MSET q:wa 3 q:w{near} 2 q:w{far} 1")
	w.wantPart(":2", "RPUSH q:l a {near}")
	w.wantPart("*2\r\n$1\r\n2\r\n$1\r\n3", "SORT q:l BY q:w* GET q:w*")
	w.wantPart(":3", "RPUSH q:l {far}")
	w.wantPart("*2\r\n$1\r\n3\r\n$1\r\n2", "SORT q:l BY nosort GET q:w* LIMIT 0 2")
	for _, options := range []string{"BY q:w* LIMIT 0 1", "ALPHA GET # GET q:w*->f", "BY nosort DESC GET q:w* LIMIT 0 1"} {
		w.wantPart("-CROSSSLOT an element has a hash tag", "SORT q:l "+options)
	}
	w.wantPart("was stored", "SORT q:l BY q:w* STORE q:d")
	w.wantPart("syntax error", "SORT q:l BY q:w* LIMIT 0")
	w.wantPart("WRONGTYPE", "SORT q:wa BY q:w*")
	w.wantPart("OK", "SET {q:l}w{far} 7")
	w.wantPart("$1\r\n7", "SORT q:l ALPHA GET {q:l}w*")
}
