package router

import (
	"fmt"
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestModuleCommands loads a module into running servers, and compares replies with a single server's.
func TestModuleCommands(t *testing.T) {
	resptest.EveryServer(t)
	resptest.Long(t)
	resptest.Needs(t, 7, 0)
	t.Parallel()
	var servers [3]*resptest.Server
	for i := range servers {
		servers[i] = resptest.StartRedis(t, "--enable-module-command", "yes")
	}
	state := newState(t, servers[0].Addr, servers[1].Addr)
	state.Rules = []topology.Rule{{Name: "search", DB: new(1), Slot: 1000}}
	state.Users = map[string]string{"reader": "on nopass ~s* +@all -@write", "named": "on nopass ~* -@all +ft.sugadd"}
	r := newRouter(t, Config{}, state)
	p := &pair{t, dialWire(t, r), dialAddr(t, servers[2].Addr)}
	p.same("FT.SUGLEN", "s")
	for _, s := range servers {
		s.Do(t, "MODULE", "LOAD", resptest.SearchModule(t))
	}
	resptest.WaitFor(t, "the new commands", func() bool { return p.routed.do("FT.SUGLEN", "s") == ":0\r\n" })
	for i := range 8 {
		p.same("ft.SugAdd", fmt.Sprint("s", i), "hello", "1")
		p.same("TYPE", fmt.Sprint("s", i))
	}
	for _, request := range []string{"MULTI", "FT.SUGGET s1 he", "EXEC", "COMMAND GETKEYS FT.SUGLEN s", "SELECT 1",
		"FT.CREATE i SCHEMA t TEXT", "FT.ADD i d 1 FIELDS t hello", "FT.SEARCH i hello", "HGET d t", "FT.MGET i d", "SELECT 0"} {
		p.same(strings.Fields(request)...)
	}
	for _, step := range [][2]string{
		{"MODULE LIST", "$2\r\nft\r\n"}, {"COMMAND", "ft.sugadd"}, {"INFO commandstats", "cmdstat_ft.sugadd"},
		{"FT.SUGLEN", "-ERR wrong number"}, {"FT.DEBUG x", "not supported"}, {"FT.SEARCH i hello", "-CROSSSLOT"},
		{"AUTH reader x", "+OK"}, {"FT.SUGLEN s1", ":1"}, {"FT.SUGLEN other", "-NOPERM"}, {"FT.SUGDEL s1 x", "-NOPERM"}, {"FT.SEARCH s x", "-NOPERM"},
		{"AUTH named x", "+OK"}, {"FT.SUGADD s1 help 1", ":2"}, {"FT.SUGLEN s1", "-NOPERM"},
	} {
		if got := p.routed.do(strings.Fields(step[0])...); !strings.Contains(got, step[1]) {
			t.Errorf("%s: got %.200q, want %q", step[0], got, step[1])
		}
	}
}

// TestEveryKeyedCommandIsKnown checks that the router accepts every keyed command that the server lists.
func TestEveryKeyedCommandIsKnown(t *testing.T) {
	resptest.EveryServer(t)
	t.Parallel()
	r, servers := newCluster(t, 2, Config{})
	all := resptest.Do(t, servers[0].Client(t), "COMMAND")
	w := dialWire(t, r)
	for _, c := range all.Array {
		if c.Array[3].Int > 0 {
			resptest.WaitFor(t, c.Array[0].Text(), func() bool { return !strings.Contains(w.do(c.Array[0].Text()), "unknown command") })
		}
	}
}
