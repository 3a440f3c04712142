package router

import (
	"strconv"
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/internal/scripts"
	"codis/router/resp/resptest"
)

// freshInfo returns an INFO reply with no stale masters.
func freshInfo(tb testing.TB, w *wire) (info map[string]map[string]string) {
	tb.Helper()
	resptest.WaitFor(tb, "all masters answer INFO", func() bool {
		info = parseSections(tb, textOf(tb, w.do("INFO")))
		return info["Memory"]["stale_masters"] == "0"
	})
	return info
}

func TestInfoAggregatesMasters(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 2, Config{})
	w := dialWire(t, r)
	servers[0].Do(t, "CONFIG", "SET", "maxmemory", "1gb")
	if got := freshInfo(t, w)["Memory"]; got["maxmemory"] != "0" || got["maxmemory_policy"] != "noeviction" {
		t.Errorf("one master without a limit: %v", got)
	}
	servers[1].Do(t, "CONFIG", "SET", "maxmemory", "2gb")
	servers[1].Do(t, "CONFIG", "SET", "maxmemory-policy", "volatile-lru")
	for _, server := range servers {
		server.Do(t, "SETRANGE", "big", "20000000", "x")
		server.Do(t, "EXISTS", "big", "big", "missing")
	}
	info := freshInfo(t, w)
	memory, stats := info["Memory"], info["Stats"]
	if used, _ := strconv.Atoi(memory["used_memory"]); used < 40e6 || memory["maxmemory_human"] != "3.00G" ||
		memory["maxmemory_policy"] != "volatile-lru" || memory["proxy_used_memory"] == "" {
		t.Errorf("memory: %v", memory)
	}
	if stats["keyspace_hits"] != "4" || stats["keyspace_misses"] != "2" || stats["evicted_keys"] != "0" || stats["expired_keys"] != "0" {
		t.Errorf("stats: %v", stats)
	}
	if got := w.do("CONFIG", "GET", "maxmemory*"); !resptest.ContainsAll(got, "3221225472", "volatile-lru") {
		t.Errorf("CONFIG GET: %q", got)
	}
}

func TestInfoAndScriptsSurviveOneGroup(t *testing.T) {
	t.Parallel()
	for _, fault := range []string{"hung", "dead"} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			r, servers := newCluster(t, 2, Config{})
			w := dialWire(t, r)
			servers[0].Do(t, "SET", "k", "v")
			freshInfo(t, w)
			repair := servers[0].Continue
			if fault == "hung" {
				servers[0].Pause(t)
			} else {
				servers[0].Kill()
				repair = servers[0].Restart
			}
			for range 2 {
				info := parseSections(t, textOf(t, w.do("INFO")))
				if info["Memory"]["stale_masters"] == "0" || !strings.HasPrefix(info["Keyspace"]["db0"], "keys=1,") {
					t.Errorf("want the last known values, marked as stale: %v", info)
				}
			}
			sha := scripts.SHA([]byte("return 7"))
			w.wantReply(resptest.Bulk(sha), "SCRIPT", "LOAD", "return 7")
			w.wantReply("*2\r\n:1\r\n:0\r\n", "SCRIPT", "EXISTS", sha, scripts.SHA(nil))
			if got := w.do("SCRIPT", "LOAD", "return ("); !strings.Contains(got, "compiling") {
				t.Errorf("an invalid script: %q", got)
			}
			repair(t)
			freshInfo(t, w)
			for _, slot := range []int{0, topology.SlotCount - 1} {
				resptest.WaitFor(t, "the script runs", func() bool { return w.do("EVALSHA", sha, "1", resptest.Tag(slot)) == ":7\r\n" })
			}
		})
	}
}
