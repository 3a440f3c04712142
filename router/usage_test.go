package router

import (
	"fmt"
	"slices"
	"testing"

	"codis/router/resp/resptest"
)

// TestUsage checks that a node reports the commands, hot keys and slow requests of all nodes, including those in transactions.
func TestUsage(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	server := resptest.StartRedis(t)
	var second *Router
	state := withSettings(t, newState(t, server.Addr), append(hotSettings, "slowlog-log-slower-than", "1us")...)
	first := newRouter(t, Config{NodeID: "n1", AskNodes: peerQueries(&second)}, state)
	second = newRouter(t, Config{NodeID: "n2", AskNodes: peerQueries(&first)}, state)
	clients := []*wire{dialWire(t, first), dialWire(t, second)}
	var u Usage
	round := 0
	resptest.WaitFor(t, "what the clients of both nodes ask for", func() bool {
		for range 200 {
			round++
			for _, w := range clients { // alternate, since only the newest slow requests are listed
				w.do("GET", "hot")
				w.do("GET", fmt.Sprint("cold", round))
				w.do("MULTI")
				w.do("INCR", "warm")
				w.do("EXEC")
			}
		}
		u = first.Usage(t.Context())
		nodes := map[string]bool{}
		for _, s := range u.Slow {
			nodes[s.Node] = true
		}
		return len(nodes) == 2 && len(u.Keys) >= 2 && u.Cache.Keys >= 2 && u.Cache.ReadsPerSecond > 0 && slices.ContainsFunc(u.Commands, func(c CommandUse) bool { return c.Command == "get" })
	})
	for _, k := range u.Keys {
		if k.Key != "hot" && k.Key != "warm" || k.PerSecond <= 0 {
			t.Errorf("a hot key: %+v", k)
		}
	}
	for _, c := range u.Commands {
		if c.PerSecond <= 0 || c.MeanMicros < 0 || c.ErrorsPerSecond != 0 {
			t.Errorf("a command: %+v", c)
		}
	}
	if s := u.Slow[0]; s.Args[0] == "" || s.Server != server.Addr || s.Client == "" || s.TookMicros < s.ServerMicros || !slices.IsSortedFunc(u.Slow, func(a, b SlowRequest) int { return int(b.At - a.At) }) {
		t.Errorf("slow requests: %+v", u.Slow)
	}
}
