// The load suite injects failures under write load. Its tests have deadlines, so the package must run alone.
package load_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
	"codis/testdata/lab"
	"codis/testdata/lab/ledger"
)

// TestMasterChanges has deadlines, so it does not run in parallel with other tests. Its subtests mostly wait, and run concurrently.
func TestMasterChanges(t *testing.T) {
	resptest.Deadlines(t)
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

// switchoversUnderLoad checks that switchovers lose no writes, cause no errors, and delay no client for longer than hold-deadline.
func switchoversUnderLoad(t *testing.T) {
	servers := nodetest.Replicated(t, 2)
	c := nodetest.NewCluster(t, 3, nodetest.AddrsOf(servers))
	bound := topology.Settings{}.Duration("hold-deadline") // the default; RelaxTimeouts has raised the actual setting
	load := nodetest.StartLoad(t, ledger.Load{Clients: 6, Command: nodetest.Increment(1)}, c.Addrs()...)
	stalled := watchStall(t).during()
	var pauses []string
	for round := range 6 {
		load.AwaitWrites(100)
		to := servers[(round+1)%len(servers)].Addr
		reply := nodetest.Promote(t, c.Addr(round%3), to)
		pauses = append(pauses, reply.Array[1].Text())
		if info := nodetest.Do(t, c.Addr(round%3), "CODIS.INFO").Text(); strings.Contains(info, "master-role") {
			t.Errorf("the new master's former role raised a warning:\n%s", info)
		}
		nodetest.WaitGroup(t, c, 0, "the switchover", func(g topology.Group) bool { return g.Master == to && g.Promotion == nil && len(g.Forks) == 0 })
	}
	load.Stop()
	gap := load.LongestGap()
	still := stalled()
	t.Logf("%s; the longest wait of a client was %s; the machine stalled for %s", strings.Join(pauses, ", "), gap, still)
	if gap > bound+still+elections(still)*electionTime {
		t.Errorf("a client waited %s, the bound is %s, and the machine stalled for %s", gap, bound, still)
	}
	load.WantNoFailures()
	for _, addr := range c.Addrs() {
		load.Verify(addr)
	}
}

// failoverUnderLoad checks that writes resume in time after the master dies or hangs, and that the old master returns as a replica.
func failoverUnderLoad(t *testing.T, hangs bool) {
	servers := nodetest.Replicated(t, 1)
	c := nodetest.NewCluster(t, 3, nodetest.AddrsOf(servers))
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "busy-after", topology.Settings{}.Duration("down-after").String())
	load := nodetest.StartLoad(t, ledger.Load{Clients: 4, Command: nodetest.Increment(1)}, c.Addr(1), c.Addr(2))
	machine := watchStall(t)
	load.AwaitWrites(100)
	begin, stalled := time.Now(), machine.during()
	if hangs {
		servers[0].Pause(t)
	} else {
		servers[0].Kill()
	}
	g := nodetest.WaitGroup(t, c, 1, "the failover", func(g topology.Group) bool { return g.Master == servers[1].Addr && g.Promotion == nil })
	took := time.Since(begin)
	load.AwaitWrites(100)
	load.Stop()
	gap := load.LongestGap()
	bound := topology.Settings{}.Duration("down-after") + 2*time.Second
	still := stalled()
	t.Logf("took %s, the longest wait of a client was %s; the machine stalled for %s", took, gap, still)
	if gap > bound+still+elections(still)*electionTime {
		t.Errorf("a client waited %s, the bound is %s, and the machine stalled for %s", gap, bound, still)
	}
	if len(g.Forks) != 1 {
		t.Errorf("group %+v", g)
	}
	if hangs {
		servers[0].Continue(t)
	} else {
		servers[0].Restart(t)
	}
	nodetest.WaitGroup(t, c, 1, "the fork to be measured", func(g topology.Group) bool { return len(g.Forks) == 0 })
	nodetest.WaitText(t, servers[0].Addr, "INFO replication", "role:slave", "master_link_status:up")
}

// failoverWithANode kills a master and a node together. If the node is the leader, its knowledge of the promotion is lost.
// Otherwise the other two nodes form a majority and wait for its lease to expire.
func failoverWithANode(t *testing.T, leads bool) {
	t.Helper()
	nodes := nodetest.StartProcesses(t)
	// StartProcesses creates groups without replicas.
	g := lab.Field(nodetest.Do(t, nodes[0].Addr, "CODIS.GROUPS").Array[0], "master").Text()
	replica := resptest.StartRedis(t, "--repl-diskless-sync-delay", "0")
	nodetest.Do(t, nodes[0].Addr, "CODIS.GROUP", "ATTACH", "1", replica.Addr)
	dies, other := (&leaderKiller{T: t, nodes: nodes}).leader()
	if !leads {
		dies, other = other, dies
	}
	key := ""
	for i := 0; key == "" || nodetest.Do(t, nodes[0].Addr, "CODIS.SLOT", key).Array[0].Array[1].Int != 1; i++ {
		key = fmt.Sprint("key", i)
	}
	if got := nodetest.Do(t, other.Addr, "SET", key, "v").Text(); got != "OK" {
		t.Fatal(got)
	}
	machine := watchStall(t)
	begin, stalled := time.Now(), machine.during()
	nodetest.Do(t, g, "CONFIG", "SET", "save", "") // no snapshot on shutdown
	_, _ = nodetest.Try(t, g, "SHUTDOWN", "NOSAVE", "NOW")
	dies.Kill()
	nodetest.Retry(t, other.Addr, "SET", key, "w")
	took, still := time.Since(begin), stalled()
	t.Logf("writes again after %s; the machine stalled for %s", took, still)
	nodetest.WantGet(t, replica.Addr, key, "w")
	settings := topology.Settings{}
	lease := settings.Duration("lease")
	bound := lease + settings.Duration("down-after") + 2*time.Second
	limit := bound + still + elections(still)*(electionTime+lease) // each new leader waits for the dead node's lease
	if leads {
		limit += electionTime
	}
	if took > limit {
		t.Errorf("it took %s, the bound is %s, and the machine stalled for %s", took, bound, still)
	}
}
