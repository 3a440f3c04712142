package node_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"codis/admin"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// replicated starts a master and replicas of it; a full copy starts at once.
func replicated(tb testing.TB, replicas int) []*resptest.Server {
	tb.Helper()
	fast := []string{"--repl-diskless-sync-delay", "0"}
	all := []*resptest.Server{resptest.StartRedis(tb, fast...)}
	for range replicas {
		r := resptest.StartRedis(tb, append(fast, "--replicaof", "127.0.0.1", fmt.Sprint(all[0].Port))...)
		waitFor(tb, "a replica", func() error {
			if info := do(tb, r.Addr, "INFO", "replication").Text(); !strings.Contains(info, "master_link_status:up") {
				return errors.New("no link yet")
			}
			return nil
		})
		all = append(all, r)
	}
	return all
}

func addrsOf(servers []*resptest.Server) []string {
	var addrs []string
	for _, s := range servers {
		addrs = append(addrs, s.Addr)
	}
	return addrs
}

// counters are clients that count, each its own keys, and dial again where a node
// fails them.
type counters struct {
	stop   atomic.Bool
	wg     sync.WaitGroup
	counts []atomic.Int64
	// gap is the longest time between two acknowledged writes of a client.
	gap    []time.Duration
	errors []error
}

// count starts clients at the given nodes.
func count(tb testing.TB, c *cluster, workers int, nodes ...int) *counters {
	tb.Helper()
	n := &counters{counts: make([]atomic.Int64, workers), gap: make([]time.Duration, workers), errors: make([]error, workers)}
	for w := range workers {
		addr := c.addr(nodes[w%len(nodes)])
		n.wg.Go(func() {
			var client *resp.Client
			last := time.Now()
			for !n.stop.Load() {
				var err error
				if client == nil {
					if client, err = resp.Dial(context.Background(), resp.ClientOptions{Addr: addr, Timeout: patience}); err != nil {
						time.Sleep(5 * time.Millisecond) // the node may be gone
						client = nil
						continue
					}
				}
				_, err = client.Do(context.Background(), "INCR", fmt.Sprint("count", w))
				if err != nil {
					n.errors[w] = err
					client.Close()
					client = nil
					continue
				}
				n.counts[w].Add(1)
				n.gap[w] = max(n.gap[w], time.Since(last))
				last = time.Now()
			}
			if client != nil {
				client.Close()
			}
		})
	}
	tb.Cleanup(func() { n.stop.Store(true); n.wg.Wait() })
	return n
}

// goesOn waits until every client has counted on for a while.
func (n *counters) goesOn(tb testing.TB) {
	tb.Helper()
	const some = 100
	for w := range n.counts {
		begin := n.counts[w].Load()
		waitFor(tb, "progress of the load", func() error {
			if got := n.counts[w].Load() - begin; got < some {
				return fmt.Errorf("client %d: %d writes", w, got)
			}
			return nil
		})
	}
}

func (n *counters) end() time.Duration {
	n.stop.Store(true)
	n.wg.Wait()
	return slices.Max(n.gap)
}

// waitGroup waits until a group is as wanted at a node.
func waitGroup(tb testing.TB, c *cluster, node int, what string, want func(topology.Group) bool) topology.Group {
	tb.Helper()
	var g topology.Group
	waitFor(tb, what, func() error {
		if g = c.nodes[node].Store().State().Groups[1]; !want(g) {
			return fmt.Errorf("group %+v, promotion %+v, alarms %v", g, g.Promotion, c.nodes[node].Promoter().Alarms())
		}
		return nil
	})
	return g
}

// TestMasterChanges runs side by side what waits most of the time, for servers and leases, and
// apart from tests that keep the processors busy: all of it has times to keep.
func TestMasterChanges(t *testing.T) {
	for name, change := range map[string]func(*testing.T){
		"switchovers under load":  switchoversUnderLoad,
		"master killed":           func(t *testing.T) { failoverUnderLoad(t, false) },
		"master hung":             func(t *testing.T) { failoverUnderLoad(t, true) },
		"master killed, a leader": func(t *testing.T) { failoverWithANode(t, true) },
		"master killed, a node":   func(t *testing.T) { failoverWithANode(t, false) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			change(t)
		})
	}
}

// switchoversUnderLoad: planned switchovers lose nothing, no client sees an error, and
// none waits for longer than hold-deadline.
func switchoversUnderLoad(t *testing.T) {
	servers := replicated(t, 2)
	c := newCluster(t, 3, addrsOf(servers))
	promise := topology.Settings{}.Duration("hold-deadline") // see calm
	load := count(t, c, 6, 0, 1, 2)
	stalled := watchStall(t).during()
	var pauses []string
	for round := range 6 {
		load.goesOn(t)
		to := servers[(round+1)%len(servers)].Addr
		reply := promote(t, c.addr(round%3), to)
		pauses = append(pauses, reply.Array[1].Text())
		if info := do(t, c.addr(round%3), "CODIS.INFO").Text(); strings.Contains(info, "master-role") {
			t.Errorf("what the new master was before is held against it:\n%s", info)
		}
		waitGroup(t, c, 0, "the switchover", func(g topology.Group) bool { return g.Master == to && g.Promotion == nil && len(g.Forks) == 0 })
	}
	gap := load.end()
	still := stalled()
	t.Logf("%s; the longest wait of a client was %s; the machine stalled for %s", strings.Join(pauses, ", "), gap, still)
	if gap > promise+still+elections(still)*electing {
		t.Errorf("a client waited %s, the promise is %s, and the machine stalled for %s", gap, promise, still)
	}
	for w := range load.counts {
		want := load.counts[w].Load()
		if err := load.errors[w]; err != nil {
			t.Errorf("client %d: %v", w, err)
		}
		if got := do(t, c.addr(w%3), "GET", fmt.Sprint("count", w)).Text(); got != fmt.Sprint(want) {
			t.Errorf("client %d: got %s, %d increments were acknowledged", w, got, want)
		}
	}
}

// promoteTries is how often a switchover is asked for.
const promoteTries = 5

// mayPromoteAgain says whether a refused switchover has changed nothing, and is asked for
// again: the replica did not catch up within a second, on a machine with too much to do, or
// there was another leader meanwhile.
func mayPromoteAgain(refusal string) bool {
	return strings.Contains(refusal, "was aborted") || strings.Contains(refusal, string(admin.CodeNoLeader))
}

// promote makes a server the master of group 1 by a switchover.
func promote(tb testing.TB, node, to string) resp.Reply {
	tb.Helper()
	client := dialNode(tb, node)
	for attempt := 1; ; attempt++ {
		reply, err := client.Do(within(tb, patience), "CODIS.GROUP", "PROMOTE", "1", to)
		if err == nil {
			return reply
		}
		if attempt == promoteTries || !mayPromoteAgain(err.Error()) {
			tb.Fatal(err)
		}
		tb.Logf("attempt %d: %v", attempt, err)
	}
}

func dialNode(tb testing.TB, addr string) *resp.Client {
	tb.Helper()
	client, err := resp.Dial(tb.Context(), resp.ClientOptions{Addr: addr, Timeout: patience})
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { client.Close() })
	return client
}

// failoverUnderLoad: the master dies or hangs; writes flow again in time, and the old master comes back as a replica.
func failoverUnderLoad(t *testing.T, hangs bool) {
	servers := replicated(t, 1)
	c := newCluster(t, 3, addrsOf(servers))
	do(t, c.addr(0), "CODIS.CONFIG", "SET", "busy-after", c.nodes[1].DownAfter().String())
	load := count(t, c, 4, 1, 2)
	machine := watchStall(t)
	load.goesOn(t)
	begin, stalled := time.Now(), machine.during()
	if hangs {
		servers[0].Pause(t)
	} else {
		servers[0].Kill()
	}
	g := waitGroup(t, c, 1, "the failover", func(g topology.Group) bool { return g.Master == servers[1].Addr && g.Promotion == nil })
	took := time.Since(begin)
	load.goesOn(t)
	gap := load.end()
	promise := c.nodes[1].DownAfter() + 2*time.Second
	still := stalled()
	t.Logf("took %s, the longest wait of a client was %s; the machine stalled for %s", took, gap, still)
	if gap > promise+still+elections(still)*electing {
		t.Errorf("a client waited %s, the promise is %s, and the machine stalled for %s", gap, promise, still)
	}
	if len(g.Forks) != 1 {
		t.Errorf("group %+v", g)
	}
	if hangs {
		servers[0].Continue(t)
	} else {
		servers[0].Restart(t)
	}
	waitGroup(t, c, 1, "the fork to be measured", func(g topology.Group) bool { return len(g.Forks) == 0 })
	waitFor(t, "the old master to follow", func() error {
		if info := do(t, servers[0].Addr, "INFO", "replication").Text(); !strings.Contains(info, "role:slave") || !strings.Contains(info, "master_link_status:up") {
			return errors.New(info)
		}
		return nil
	})
}

// failoverWithANode: the master and a node die together. If it leads, everything that was known of a promotion
// dies with it; else the votes of the other two are a majority, and its lease is waited for.
func failoverWithANode(t *testing.T, leads bool) {
	t.Helper()
	nodes := startProcesses(t)
	// Group 1's master is not named by startProcesses; its replica is attached here.
	g := groupRow(t, nodes[0].addr)
	replica := resptest.StartRedis(t, "--repl-diskless-sync-delay", "0")
	do(t, nodes[0].addr, "CODIS.GROUP", "ATTACH", "1", replica.Addr)
	dies, other := (&killing{T: t, nodes: nodes}).leader()
	if !leads {
		dies, other = other, dies
	}
	key := ""
	for i := 0; key == "" || do(t, nodes[0].addr, "CODIS.SLOT", key).Array[0].Array[1].Int != 1; i++ {
		key = fmt.Sprint("key", i)
	}
	if got := do(t, other.addr, "SET", key, "v").Text(); got != "OK" {
		t.Fatal(got)
	}
	machine := watchStall(t)
	begin, stalled := time.Now(), machine.during()
	do(t, g, "CONFIG", "SET", "save", "") // nothing is written while it ends
	_, _ = try(t, g, "SHUTDOWN", "NOSAVE", "NOW")
	dies.Kill()
	waitFor(t, "a write", func() error {
		_, err := try(t, other.addr, "SET", key, "w")
		return err
	})
	took, still := time.Since(begin), stalled()
	t.Logf("writes again after %s; the machine stalled for %s", took, still)
	if got := do(t, replica.Addr, "GET", key).Text(); got != "w" {
		t.Errorf("the new master has %q", got)
	}
	settings := topology.Settings{}
	lease := settings.Duration("lease")
	promise := lease + settings.Duration("down-after") + 2*time.Second
	limit := promise + still + elections(still)*(electing+lease) // each new leader waits for the dead node's lease
	if leads {
		limit += electing
	}
	if took > limit {
		t.Errorf("it took %s, the promise is %s, and the machine stalled for %s", took, promise, still)
	}
}

// groupRow returns the master of group 1.
func groupRow(tb testing.TB, addr string) string {
	tb.Helper()
	row := do(tb, addr, "CODIS.GROUPS").Array[0].Array
	for i := 0; i+1 < len(row); i += 2 {
		if row[i].Text() == "master" {
			return row[i+1].Text()
		}
	}
	tb.Fatal("CODIS.GROUPS names no master")
	return ""
}

// TestRestartEmptyIsNotServed: a master is started again at once, with nothing in it.
// No client ever reads from it; the replica, which must not copy that, takes over.
func TestRestartEmptyIsNotServed(t *testing.T) {
	t.Parallel()
	master := resptest.StartRedis(t)
	replica := resptest.StartRedis(t, "--replicaof", "127.0.0.1", fmt.Sprint(master.Port))
	do(t, master.Addr, "CONFIG", "SET", "repl-diskless-sync-delay", "0")
	waitFor(t, "the replica", func() error {
		if info := do(t, replica.Addr, "INFO", "replication").Text(); !strings.Contains(info, "master_link_status:up") {
			return errors.New("no link yet")
		}
		return nil
	})
	c := newCluster(t, 3, []string{master.Addr, replica.Addr})
	for i := range 50 {
		do(t, c.addr(i%3), "SET", fmt.Sprint("key", i), "v")
	}
	waitFor(t, "the keys at the replica", func() error {
		if n := clientKeys(t, replica); n != 50 {
			return fmt.Errorf("%d keys", n)
		}
		return nil
	})
	waitFor(t, "a look at them, and the guard", func() error {
		user := do(t, replica.Addr, "CONFIG", "GET", "masteruser").Strings()
		if c.nodes[0].Prober().Snapshot()[master.Addr].Keys != 50 || len(user) != 2 || user[1] == "" {
			return fmt.Errorf("not yet: %q", user)
		}
		return nil
	})
	master.Restart(t)
	answers := 0
	waitFor(t, "answers again", func() error {
		reply, err := try(t, c.addr(answers%3), "GET", "key7")
		if err != nil {
			return err
		}
		if reply.Text() != "v" {
			t.Fatalf("a client has read %q", reply.Text())
		}
		if answers++; answers < 20 {
			return errors.New("some more")
		}
		return nil
	})
	waitGroup(t, c, 0, "the replica as the master", func(g topology.Group) bool { return g.Master == replica.Addr && g.Promotion == nil })
}
