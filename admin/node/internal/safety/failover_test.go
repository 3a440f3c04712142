package safety_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/migrate/failover"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestCutOffMasterNeverServesAgain checks that a partitioned master is replaced while it still accepts direct writes, and that it
// rejoins as a replica without serving any client.
func TestCutOffMasterNeverServesAgain(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	servers := nodetest.Replicated(t, 1)
	proxy := nodetest.NewProxy(t, servers[0].Addr)
	c := nodetest.NewCluster(t, 3, []string{proxy.Addr, servers[1].Addr})
	nodetest.Do(t, c.Addr(0), "SET", "k", "before")
	nodetest.WaitText(t, servers[1].Addr, "GET k", "before")
	proxy.Cut()
	g := nodetest.WaitGroup(t, c, 0, "the failover", func(g topology.Group) bool { return g.Master == servers[1].Addr && g.Promotion == nil })
	if len(g.Forks) != 1 {
		t.Errorf("group %+v", g)
	}
	nodetest.Do(t, servers[0].Addr, "SET", "k", "alone") // the server still considers itself the master
	nodetest.Retry(t, c.Addr(1), "SET", "k", "after")
	proxy.Heal()
	nodetest.WaitFor(t, "the old master to become a replica", func() error {
		for i := range 3 {
			nodetest.WantGet(t, c.Addr(i), "k", "after")
		}
		info := nodetest.Do(t, servers[0].Addr, "INFO", "replication").Text()
		if !strings.Contains(info, "role:slave") || !strings.Contains(info, "master_link_status:up") {
			return errors.New(info)
		}
		return nil
	})
	nodetest.WantGet(t, servers[0].Addr, "k", "after")
	nodetest.WaitGroup(t, c, 0, "the loss to be measured", func(g topology.Group) bool { return len(g.Forks) == 0 })
}

// replicatedGroups starts groups that each have a master and one replica.
func replicatedGroups(tb testing.TB, groups int) [][]*resptest.Server {
	tb.Helper()
	list := make([][]*resptest.Server, groups)
	for i := range list {
		list[i] = nodetest.Replicated(tb, 1)
	}
	return list
}

func addrsOfAll(groups [][]*resptest.Server) [][]string {
	var addrs [][]string
	for _, servers := range groups {
		addrs = append(addrs, nodetest.AddrsOf(servers))
	}
	return addrs
}

// TestMassMasterOutageOnlyRaisesAlarm checks that no failover starts when most masters become unreachable together. The nodes
// themselves may be partitioned, so they wait ten times down-after.
func TestMassMasterOutageOnlyRaisesAlarm(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	groups := replicatedGroups(t, 2)
	c := nodetest.NewCluster(t, 3, addrsOfAll(groups)...)
	// Failures within half of down-after count as simultaneous. Allow for a machine stall between the two.
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "down-after", "8s")
	nodetest.WaitFor(t, "the setting", func() error { return nodetest.SameTopology(t, c.Addrs()) })
	for _, servers := range groups {
		servers[0].CutOff(t)
	}
	nodetest.WaitFor(t, "the alarm", func() error {
		alarms := c.Nodes[0].Promoter().Alarms()
		for _, n := range c.Nodes {
			alarms = append(alarms, n.Promoter().Alarms()...)
		}
		if !slices.ContainsFunc(alarms, func(a failover.Alarm) bool { return a.Code == "observer-suspect" }) {
			return fmt.Errorf("alarms %v", alarms)
		}
		if info := nodetest.Do(t, c.Addr(0), "CODIS.INFO").Text(); !strings.Contains(info, "observer-suspect") {
			return fmt.Errorf("CODIS.INFO lacks the alarm:\n%s", info)
		}
		return nil
	})
	for id, g := range c.Nodes[0].Store().State().Groups {
		if g.Promotion != nil || g.Promoted != 0 {
			t.Errorf("group %d has a promotion already: %+v", id, g)
		}
	}
}

// TestRestartEmptyIsNotServed checks that clients never read from a master that has restarted empty, and that its replica takes
// over instead of syncing from it.
func TestRestartEmptyIsNotServed(t *testing.T) {
	t.Parallel()
	master := resptest.StartRedis(t)
	replica := resptest.StartRedis(t, "--replicaof", "127.0.0.1", fmt.Sprint(master.Port))
	nodetest.Do(t, master.Addr, "CONFIG", "SET", "repl-diskless-sync-delay", "0")
	nodetest.WaitText(t, replica.Addr, "INFO replication", "master_link_status:up")
	c := nodetest.NewCluster(t, 3, []string{master.Addr, replica.Addr})
	for i := range 50 {
		nodetest.Do(t, c.Addr(i%3), "SET", fmt.Sprint("key", i), "v")
	}
	nodetest.WaitFor(t, "the keys at the replica", func() error {
		if n := nodetest.ClientKeys(t, replica); n != 50 {
			return fmt.Errorf("%d keys", n)
		}
		return nil
	})
	nodetest.WaitFor(t, "a probe of the keys, and the restart guard", func() error {
		user := nodetest.Do(t, replica.Addr, "CONFIG", "GET", "masteruser").Strings()
		if c.Nodes[0].Prober().Snapshot()[master.Addr].Keys != 50 || len(user) != 2 || user[1] == "" {
			return fmt.Errorf("not yet: %q", user)
		}
		return nil
	})
	master.Restart(t)
	for i := range 20 {
		nodetest.AwaitGet(t, c.Addr(i%3), "key7", "v")
	}
	nodetest.WaitGroup(t, c, 0, "the replica as the master", func(g topology.Group) bool { return g.Master == replica.Addr && g.Promotion == nil })
}
