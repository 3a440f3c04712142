package safety_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestLossIsCounted freezes a master that has acknowledged unreplicated writes. When it returns, the history must report their
// number and their keys.
func TestLossIsCounted(t *testing.T) {
	t.Parallel()
	servers := nodetest.Replicated(t, 1)
	c := nodetest.NewCluster(t, 3, nodetest.AddrsOf(servers))
	set := func(i int, key string) {
		t.Helper()
		if got := nodetest.Do(t, c.Addr(i%3), "SET", key, fmt.Sprint(i)).Text(); got != "OK" {
			t.Fatal(got)
		}
	}
	for i := range 10 {
		set(i, fmt.Sprint("kept", i))
	}
	nodetest.WaitFor(t, "the writes at the replica", func() error {
		if n := nodetest.ClientKeys(t, servers[1]); n != 10 {
			return fmt.Errorf("%d keys", n)
		}
		return nil
	})
	servers[1].Pause(t)
	nodetest.Do(t, servers[0].Addr, "CLIENT", "KILL", "TYPE", "replica") // otherwise the writes would wait in the replica's socket buffer
	const single = 23
	for i := range single {
		set(i, fmt.Sprint("lost", i))
	}
	nodetest.Do(t, c.Addr(0), "MSET", "{lost}a", "1", "{lost}b", "1")
	nodetest.Do(t, c.Addr(1), "EVAL", "redis.call('SET',KEYS[1],'x') return redis.call('INCR',KEYS[2])", "2", "{lost}c", "{lost}d")
	nodetest.Do(t, c.Addr(2), "GET", "kept1")
	const lost = single + 1 + 2
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "busy-after", "3s")
	servers[0].Pause(t)
	servers[1].Continue(t)
	nodetest.WaitGroup(t, c, 0, "the failover", func(g topology.Group) bool { return g.Master == servers[1].Addr && g.Promotion == nil })
	servers[0].Continue(t)
	g := nodetest.WaitGroup(t, c, 0, "the loss to be measured", func(g topology.Group) bool { return len(g.Losses) == 1 })
	if w := g.Losses[0].Writes; w == nil || w.Writes != lost || w.Deletions != 0 {
		t.Errorf("loss %s, want %d writes", g.Losses[0], lost)
	}
	want := fmt.Sprintf("bytes of writes: %d writes, keys \"lost0\" \"lost1\" \"lost2\"", lost)
	nodetest.WaitText(t, c.Addr(2), "CODIS.HISTORY DETAILS", want)
	row := nodetest.Do(t, c.Addr(2), "CODIS.GROUPS").Array[0].Array
	if at := slices.IndexFunc(row, func(r resp.Reply) bool { return r.Text() == "lost" }); at < 0 || !strings.Contains(row[at+1].Text(), fmt.Sprintf("%d writes, keys \"lost0\"", lost)) || !strings.Contains(row[at+1].Text(), "\"lost9\"") {
		t.Errorf("CODIS.GROUPS: %v", row)
	}
	for i := range single {
		if got := nodetest.Do(t, c.Addr(i%3), "EXISTS", fmt.Sprint("lost", i)).Int; got != 0 {
			t.Errorf("lost%d is there", i)
		}
	}
	nodetest.WantGet(t, c.Addr(0), "kept9", "9")
}

// TestLossIsBounded kills a master that has acknowledged unreplicated writes. They can no longer be counted, so the nodes must
// report an upper bound, even if the server restarts before its failure is noticed, as under systemd.
func TestLossIsBounded(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	t.Run("stays down", func(t *testing.T) { t.Parallel(); lossIsBounded(t, false) })
	t.Run("restarts immediately", func(t *testing.T) { t.Parallel(); lossIsBounded(t, true) })
}

func lossIsBounded(t *testing.T, restartImmediately bool) {
	servers := nodetest.Replicated(t, 1)
	c := nodetest.NewCluster(t, 3, nodetest.AddrsOf(servers))
	const kept, lost = 10, 23
	for i := range kept {
		nodetest.Do(t, c.Addr(i%3), "SET", fmt.Sprint("kept", i), "v")
	}
	nodetest.WaitFor(t, "the guard", func() error { // otherwise the replica would sync from the restarted master
		if user := nodetest.Do(t, servers[1].Addr, "CONFIG", "GET", "masteruser").Strings(); len(user) != 2 || user[1] == "" {
			return fmt.Errorf("masteruser is %q", user)
		}
		return nil
	})
	nodetest.WaitFor(t, "every node to know that these are replicated", func() error {
		at := offsetOf(t, servers[1].Addr)
		for _, n := range c.Nodes {
			marks := n.Prober().Snapshot()[servers[0].Addr].Marks
			if len(marks) == 0 || marks[len(marks)-1].Offset > at || marks[len(marks)-1].Acknowledged < n.Acknowledged(servers[0].Addr) || n.Acknowledged(servers[0].Addr) < kept/3 {
				return fmt.Errorf("the replica is at %d, marks %v", at, marks)
			}
		}
		return nil
	})
	servers[1].Pause(t)
	nodetest.Do(t, servers[0].Addr, "CLIENT", "KILL", "TYPE", "replica") // otherwise the writes would wait in the replica's socket buffer
	for i := range lost {
		nodetest.Do(t, c.Addr(i%3), "SET", fmt.Sprint("lost", i), "v")
		nodetest.Do(t, c.Addr(i%3), "GET", fmt.Sprint("lost", i))
		if _, err := nodetest.Try(t, c.Addr(i%3), "LPUSH", fmt.Sprint("lost", i), "v"); err == nil { // a failed write must not be counted
			t.Fatal("LPUSH to a string succeeded")
		}
	}
	nodetest.WaitFor(t, "a probe of the master after the writes", func() error {
		if h := c.Nodes[0].Prober().Snapshot()[servers[0].Addr]; h.Marks[len(h.Marks)-1].Acknowledged < c.Nodes[0].Acknowledged(servers[0].Addr) {
			return fmt.Errorf("marks %v", h.Marks)
		}
		return nil
	})
	servers[0].Kill()
	if restartImmediately {
		servers[0].Restart(t)
	}
	servers[1].Continue(t)
	nodetest.WaitGroup(t, c, 0, "the failover", func(g topology.Group) bool { return g.Master == servers[1].Addr && g.Promotion == nil })
	if !restartImmediately {
		nodetest.WaitGroup(t, c, 0, "the bound", func(g topology.Group) bool { return len(g.Forks) == 1 && g.Forks[0].AtMost != nil })
		servers[0].Restart(t)
	}
	g := nodetest.WaitGroup(t, c, 0, "the loss to be reported", func(g topology.Group) bool { return len(g.Losses) == 1 })
	if b := g.Losses[0].AtMost; b == nil || b.Writes != lost || b.Nodes != 3 || b.Silent != 0 {
		t.Errorf("%+v, want %d writes by 3 nodes", b, lost)
	}
	nodetest.WantText(t, g.Losses[0].String(), fmt.Sprintf("unknown; at most %d acknowledged writes were lost (an upper bound", lost))
}

// offsetOf returns a replica's replication offset.
func offsetOf(tb testing.TB, addr string) int64 {
	tb.Helper()
	var offset int64
	text := resp.ParseInfo(nodetest.Do(tb, addr, "INFO", "replication").Text())["slave_repl_offset"]
	if _, err := fmt.Sscan(text, &offset); err != nil {
		tb.Fatalf("%s is at offset %q", addr, text)
	}
	return offset
}

// TestDetachedReplicaDoesNotCountForDurability checks that a write is not acknowledged if only a detached replica, which keeps
// replicating, has received it.
func TestDetachedReplicaDoesNotCountForDurability(t *testing.T) {
	t.Parallel()
	servers := nodetest.Replicated(t, 2)
	c := nodetest.NewCluster(t, 1, nodetest.AddrsOf(servers))
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "durability-replicas", "1", "durability-timeout", "100ms")
	nodetest.Do(t, c.Addr(0), "CODIS.GROUP", "DETACH", "1", servers[1].Addr)
	set := func(want string) {
		t.Helper()
		nodetest.WaitFor(t, want, func() error {
			reply, err := nodetest.Try(t, c.Addr(0), "SET", "key", "v")
			return nodetest.Lacks(fmt.Sprint(reply.Text(), err), want)
		})
	}
	set("OK")
	servers[2].Pause(t)
	set("NOREPLICAS")
	if link := resp.ParseInfo(nodetest.Do(t, servers[1].Addr, "INFO", "replication").Text())["master_link_status"]; link != "up" {
		t.Errorf("the detached one has a link that is %s", link)
	}
	servers[2].Continue(t)
	set("OK")
}
