package load_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
	"codis/testdata/lab/ledger"
)

// startSharedCounters starts clients on all nodes that step through the same keys with a stride.
func startSharedCounters(t *testing.T, c *nodetest.Cluster, clients, keys, stride int) *nodetest.Load {
	command := func(client, i int) []string { return []string{"INCR", fmt.Sprint("n", (client+i*stride)%keys)} }
	return nodetest.StartLoad(t, ledger.Load{Clients: clients, Command: command}, c.Addrs()...)
}

// TestSlotsMigrateUnderLoad migrates slots in both directions while clients increment counters through every node. No client may
// see an error, every acknowledged increment must survive, and the emptied group must have no keys.
func TestSlotsMigrateUnderLoad(t *testing.T) {
	resptest.Deadlines(t)
	one, two := resptest.StartRedis(t), resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 3, []string{one.Addr}, []string{two.Addr})
	for i := range 200 { // the load creates the other keys
		nodetest.Do(t, c.Addr(0), "SET", fmt.Sprint("n", i), "0")
	}
	load := startSharedCounters(t, c, 6, 3000, 7)
	for round, m := range []topology.SlotMove{{Start: 0, End: 511, From: 1, To: 2}, {Start: 0, End: 1023, From: 2, To: 1}} {
		nodetest.RunJob(t, c, m)
		t.Logf("round %d done", round)
	}
	load.Stop()
	load.WantNoFailures()
	for _, addr := range c.Addrs() {
		load.Verify(addr)
	}
	if n := nodetest.ClientKeys(t, two); n != 0 {
		t.Errorf("%d keys are left at group 2: %v", n, nodetest.Do(t, two.Addr, "KEYS", "*").Strings())
	}
}

// TestRescueUnderLoad adopts two servers whose keys ignore slot ownership, and rescues the orphans while clients increment them. An
// orphan either moves before a client creates a key with its name, or stays behind. No acknowledged increment may be lost in either
// case.
func TestRescueUnderLoad(t *testing.T) {
	resptest.Deadlines(t)
	const keys, orphan = 30_000, 1_000_000
	one, two := resptest.StartRedis(t), resptest.StartRedis(t)
	for i, server := range []*resptest.Server{one, two} {
		nodetest.Do(t, server.Addr, "EVAL", "for i=ARGV[1],ARGV[2]-1,2 do redis.call('SET','n'..i,ARGV[3]) end", "0", fmt.Sprint(i), fmt.Sprint(keys), fmt.Sprint(orphan))
	}
	c := nodetest.NewCluster(t, 3, []string{one.Addr}, []string{two.Addr})
	if text := nodetest.Flat(nodetest.Do(t, c.Addr(1), "CODIS.FSCK")); strings.Count(text, "orphans") != 2 {
		t.Fatalf("before: %s", text)
	}
	load := startSharedCounters(t, c, 3, keys, 7001)
	rescued, stayed := int64(0), int64(0)
	nodetest.WaitFor(t, "the end of the rescue", func() (err error) { // after a leader change, the next attempt continues the rescue
		for _, row := range nodetest.Do(t, c.Addr(1), "CODIS.FSCK", "REPAIR", "RESCUE").Array {
			rescued, stayed = rescued+row.Array[3].Int, stayed+row.Array[2].Int-row.Array[3].Int
			if text := row.Array[4].Text(); strings.Contains(text, "stopped") {
				err = errors.New(text)
			}
		}
		return err
	})
	load.Stop()
	load.WantNoFailures()
	if rescued == 0 || stayed == 0 {
		t.Errorf("%d orphans were rescued and %d stayed: the test needs both", rescued, stayed)
	}
	names := make([]string, keys)
	for i := range names {
		names[i] = fmt.Sprint("n", i)
	}
	mget := append([]string{"MGET"}, names...)
	got, ones, twos := nodetest.Do(t, c.Addr(0), mget...).Array, nodetest.Do(t, one.Addr, mget...).Array, nodetest.Do(t, two.Addr, mget...).Array
	counters := load.Counters()
	for i, name := range names {
		want := counters[name].Done
		if ones[i].IsNil() || twos[i].IsNil() { // otherwise the orphan stayed behind
			want += orphan
		}
		if got[i].Text() != fmt.Sprint(want) {
			t.Fatalf("%s: got %s, want %d", name, got[i].Text(), want)
		}
	}
}
