package proxy_test

import (
	"strings"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestFunctionsReachEveryMaster checks that loaded functions are available on every master, including new, promoted and replacement
// masters.
func TestFunctionsReachEveryMaster(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	first, second := nodetest.Replicated(t, 1), resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 3, nodetest.AddrsOf(first), []string{second.Addr})
	calls := func(where string, keys ...string) {
		t.Helper()
		for _, key := range keys {
			nodetest.WaitFor(t, "a reply "+where, func() error {
				reply, err := nodetest.Try(t, c.Addr(1), "FCALL", "where", "1", key)
				if err != nil && strings.Contains(err.Error(), "Function not found") {
					t.Fatalf("%s, key %s: %v", where, key, err)
				}
				if err == nil && reply.Text() != key {
					t.Fatalf("%s: got %q", where, reply.Text())
				}
				return err
			})
		}
	}
	nodetest.Do(t, c.Addr(0), "FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('where', function(keys) return keys[1] end)")
	one, two := nodetest.KeyOf(t, c, 1), nodetest.KeyOf(t, c, 2)
	calls("immediately", one, two)
	// Scripts are shared among nodes too.
	nodetest.Do(t, c.Addr(0), "EVAL", "return KEYS[1]", "1", one)
	if got := nodetest.Do(t, c.Addr(1), "EVALSHA", "4a2267357833227dd98abdedb8cf24b15a986445", "1", two).Text(); got != two {
		t.Errorf("another node returned %q", got)
	}

	third := resptest.StartRedis(t)
	nodetest.Do(t, c.Addr(2), "CODIS.GROUP", "ADD", "3", third.Addr)
	if got := nodetest.Do(t, third.Addr, "FCALL", "where", "1", "x").Text(); got != "x" {
		t.Errorf("a new group's master returned %q", got)
	}

	// Wait for replication, because a crash may lose unreplicated writes.
	master := first[0].Client(t)
	for _, args := range [][]string{{"SET", one, "1"}, {"WAIT", "1", "20000"}} {
		if reply, err := master.Do(t.Context(), args...); err != nil || args[0] == "WAIT" && reply.Int != 1 {
			t.Fatalf("%v: %v, %v", args, reply, err)
		}
	}
	first[0].Kill()
	nodetest.WaitGroup(t, c, 0, "the failover", func(g topology.Group) bool { return g.Master == first[1].Addr && g.Promotion == nil })
	calls("after a failover", one, two)

	second.Kill()
	restored := resptest.StartRedis(t)
	nodetest.Do(t, c.Addr(1), "CODIS.GROUP", "REPLACE", "2", restored.Addr, "FORCE")
	// Check the history, because the reply omits this note if the leader has changed.
	nodetest.WantText(t, nodetest.Flat(nodetest.Do(t, c.Addr(1), "CODIS.HISTORY")), "lib loaded from group 1")
	calls("after a replacement", one, two)
}
