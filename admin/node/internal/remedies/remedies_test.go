// The remedies suite checks that the commands suggested by each warning fix the problem.
package remedies_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"codis/admin/internal/warning"
	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// remedyCase is a problem and one of its remedies.
type remedyCase struct {
	code string
	// condition selects the alternative remedy to follow, by a substring of its condition. If it is empty, the unconditional
	// commands are run.
	condition string
	// provoke starts a cluster, writes keys and causes the problem.
	provoke func(*testing.T) *operator
}

var remedyCases = []remedyCase{
	{"node-unreachable", "permanently lost", managedMachineLost},
	{"node-silent", "permanently lost", servingNodeLost},
	{"node-awaited", "permanently lost", quorumRecovered},
	{"server-down", "the writes that", masterLostWithoutFailover},
	{"server-down", "it is permanently lost", replicaLost},
	{"server-down", "does not recover", managedReplicaStopped},
	{"server-busy", "never finishes", masterRunsEndlessScript},
	{"server-twice", "", replicaAddressLeadsToMaster},
	{"master-role", "current data is wrong", masterReplicatesFromOutsider},
	{"master-restarted", "permanently lost", masterRestartsWithoutReplica},
	{"master-empty", "continue with the 200 keys", masterRestartsEmpty},
	{"foreign-data", "should be overwritten", foreignReplica},
	{"foreign-data", "serve this data", masterRebuiltManually},
	{"resync-blocked", "accept losing", noRoomForTheLosingCopy},
	{"replica-incompatible", "is installed", oneMachineUpgraded},
	{"refused", "", masterCannotPersist},
	{"disk-failing", "", masterCannotPersist},
	{"sync-failing", "to spare", writesOverflowEachSync},
	{"replica-diverged", "same version", managedReplicaDiverged},
	{"memory-high", "other groups have room", masterNearlyFull},
	{"memory-full", "of memory for each server", managedMasterFull},
	{"memory-full", "room for more servers", runawayList},
	{"memory-resident", "needs the memory", fragmented},
	{"memory-overcommitted", "data fits", memoryOvercommitted},
	{"no-replica", "has room", func(t *testing.T) *operator { return managed(nodetest.NewSite(t, 1, 1), 1, 0) }},
	{"group-empty", "should hold data", withEmptyGroup},
	{"group-empty", "no longer needed", withEmptyGroup},
	{"shared-host", "has room", groupOnOneHost},
	{"shared-zone", "has room", groupInOneZone},
	{"data-rollback", "acceptable", groupRolledBack},
	{"group-lost", "every key", managedGroupLost},
	{"automation-paused", "finished", automationPaused},
	{"rotation-waiting", "stay down", rotationWaiting},
	{"credentials-rolled-back", "", deletedUserRecovered},
	{"site-superseded", "permanently lost", successorLost},
	{"slots-unassigned", "", keysWithoutSlots},
	{"slots-unassigned", "no server has keys", halfAssigned},
	{"backup-shrunk", "no longer needed", dataShrunk},
	{"job-paused", "", jobPaused},
	{"job-paused", "no longer wanted", jobPaused},
	{"cross-slot", "needs this", crossSlotTraffic},
	{"cross-slot", "must be atomic", transactionTooLargeForARule},
	{"cross-slot", "needs atomicity", transactionTooLargeForARule},
	{"script-keys", "must be atomic", scriptWithUndeclaredKeys},
	{"script-keys", "needs atomicity", scriptWithUndeclaredKeys},
	{"colocation-full", "", ruleOutgrowsItsServer},
	{"colocation-full", "need no atomicity", ruleOutgrowsItsServer},
	{"colocation-full", "no application uses", ruleOutgrowsItsServer},
	{"colocation-skew", "need no atomicity", ruleHasMostKeys},
}

// TestRemedies provokes each problem, runs the commands that codis info prints, and checks that the problem clears and
// that no key is lost.
func TestRemedies(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	for _, section := range warning.Catalog() {
		for _, e := range section.Entries {
			if tested := slices.ContainsFunc(remedyCases, func(c remedyCase) bool { return c.code == e.Code }); tested != e.Commands {
				t.Errorf("%s: the catalog has Commands %v, but having a case is %v", e.Code, e.Commands, tested)
			}
		}
	}
	for _, c := range remedyCases {
		t.Run(strings.TrimSpace(c.code+" "+c.condition), func(t *testing.T) {
			t.Parallel()
			o := c.provoke(t)
			o.follow(c.code, c.condition)
			o.verify(c.code)
		})
	}
}

// external starts one node with a filled group of external servers, and waits until any replica has the keys.
func external(t *testing.T, servers ...*resptest.Server) (*operator, *nodetest.Cluster) {
	c := nodetest.NewCluster(t, 1, nodetest.AddrsOf(servers))
	o := (&operator{t: t, addr: c.Addr(0)}).fill()
	for _, replica := range servers[1:] {
		nodetest.WaitResult(t, o.addr, "yes: to", "CODIS.GROUPS")
		resptest.WaitFor(t, "the replica to have the keys", func() bool {
			return c.Nodes[0].Prober().Snapshot()[replica.Addr].Keys == int64(len(o.keys))
		})
	}
	return o, c
}

func dataShrunk(t *testing.T) *operator {
	o, _ := external(t, resptest.StartRedis(t))
	backup := []string{"backup", t.TempDir(), "--keep", "1", "--addr", o.addr}
	nodetest.WantExit(t, 0, "OK", backup...)
	o.admin("DEL %s", strings.Join(o.keys[50:], " "))
	o.keys = o.keys[:50]
	nodetest.WantExit(t, 0, "less than half", backup...)
	return o
}

func servingNodeLost(t *testing.T) *operator {
	c := nodetest.NewCluster(t, 3, []string{resptest.StartRedis(t).Addr})
	o := (&operator{t: t, addr: c.Addr(0)}).fill()
	o.admin("CODIS.CONFIG SET on-quorum-loss serve lease 3s")
	c.Stop(2)
	return o
}

func masterLostWithoutFailover(t *testing.T) *operator {
	servers := nodetest.Replicated(t, 1)
	o, _ := external(t, servers...)
	o.admin("CODIS.CONFIG SET failover no")
	servers[0].Kill()
	o.formerMaster = servers[0].Addr
	return o
}

func replicaLost(t *testing.T) *operator {
	servers := nodetest.Replicated(t, 1)
	o, _ := external(t, servers...)
	servers[1].Kill()
	return o
}

func masterRunsEndlessScript(t *testing.T) *operator {
	master := resptest.StartRedis(t, "--busy-reply-threshold", "10", "--repl-diskless-sync-delay", "0")
	o, _ := external(t, master, master.StartReplica(t))
	conn, err := master.Client(t).Detach()
	nodetest.Must(t, err)
	t.Cleanup(func() { conn.Close() })
	fmt.Fprint(conn, "EVAL \"redis.call('SET','k','v') while true do end\" 0\r\n")
	o.formerMaster = master.Addr
	return o
}

// replicaAddressLeadsToMaster replaces the replica with a port forward.
func replicaAddressLeadsToMaster(t *testing.T) *operator {
	servers := nodetest.Replicated(t, 1)
	o, _ := external(t, servers...)
	servers[1].Kill()
	nodetest.NewProxyAt(t, servers[1].Addr, servers[0].Addr)
	return o
}

// masterReplicatesFromOutsider makes a master replicate from a server outside the cluster. It breaks the replica's credentials, so
// that the replica keeps the group's data.
func masterReplicatesFromOutsider(t *testing.T) *operator {
	servers := nodetest.Replicated(t, 1)
	o, c := external(t, servers...)
	o.admin("CODIS.CONFIG SET failover no")
	c.Stop(0)
	servers[1].Do(t, "CONFIG", "SET", "masterauth", "wrong")
	servers[0].Do(t, "REPLICAOF", "127.0.0.1", fmt.Sprint(nodetest.Replicated(t, 0)[0].Port))
	nodetest.WaitResult(t, servers[0].Addr, "master_link_status:up", "INFO")
	c.Start(0)
	return o
}

func masterRestartsWithoutReplica(t *testing.T) *operator {
	master := resptest.StartRedis(t, nodetest.WithAOF...)
	replica := master.StartReplica(t, nodetest.WithAOF...)
	o, _ := external(t, master, replica)
	replica.Kill()
	master.Restart(t)
	return o
}

func masterRestartsEmpty(t *testing.T) *operator {
	servers := nodetest.Replicated(t, 1)
	o, _ := external(t, servers...)
	o.admin("CODIS.CONFIG SET failover no")
	nodetest.WaitResult(t, servers[1].Addr, "codis-replica", "CONFIG", "GET", "masteruser")
	servers[0].Restart(t)
	return o
}

func masterCannotPersist(t *testing.T) *operator {
	master := resptest.StartRedis(t, "--save", "3600 1", "--repl-diskless-sync", "yes", "--repl-diskless-sync-delay", "0")
	o, _ := external(t, master, master.StartReplica(t))
	nodetest.Must(t, os.Mkdir(filepath.Join(master.Dir, "dump.rdb"), 0o700))
	nodetest.WaitResult(t, master.Addr, "saving started", "BGSAVE")
	return o
}

func withEmptyGroup(t *testing.T) *operator {
	o, _ := external(t, resptest.StartRedis(t))
	o.admin("CODIS.GROUP ADD 2 %s", resptest.StartRedis(t).Addr)
	return o
}

func masterNearlyFull(t *testing.T) *operator {
	master := resptest.StartRedis(t)
	o, c := external(t, master)
	o.admin("CODIS.GROUP ADD 2 %s", resptest.StartRedis(t).Addr)
	o.inflate()
	var used int64
	resptest.WaitFor(t, "the probe", func() bool {
		h := c.Nodes[0].Prober().Snapshot()[master.Addr]
		used = h.Counted
		return h.Keys == 400
	})
	master.Do(t, "CONFIG", "SET", "maxmemory", fmt.Sprint(used*100/93))
	return o
}

// groupRolledBack causes a rollback: servers without config files restart in the roles that they had before a failover.
func groupRolledBack(t *testing.T) *operator {
	a := resptest.StartRedis(t, "--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", "0")
	b := resptest.StartRedis(t, "--appendonly", "yes", "--replicaof", "127.0.0.1", fmt.Sprint(a.Port))
	nodetest.WaitResult(t, b.Addr, "master_link_status:up", "INFO")
	o, c := external(t, a, b)
	a.Kill()
	nodetest.WaitGroup(t, c, 0, "the failover", func(g topology.Group) bool { return g.Master == b.Addr })
	nodetest.WaitResult(t, o.addr, "OK", "SET", "rolled-back", "v")
	c.Stop(0)
	a.Restart(t)
	b.Restart(t)
	nodetest.WaitResult(t, b.Addr, "master_link_status:up", "INFO")
	c.Start(0)
	return o
}

func keysWithoutSlots(t *testing.T) *operator {
	master := resptest.StartRedis(t)
	o := (&operator{t: t, addr: master.Addr}).fill()
	o.addr = nodetest.NewCluster(t, 1).Addr(0)
	o.admin("CODIS.GROUP ADD 1 %s", master.Addr)
	return o
}

func halfAssigned(t *testing.T) *operator {
	o := &operator{t: t, addr: nodetest.NewCluster(t, 1).Addr(0)}
	o.admin("CODIS.GROUP ADD 1 %s", resptest.StartRedis(t).Addr)
	o.admin("CODIS.GROUP ADD 2 %s", resptest.StartRedis(t).Addr)
	o.admin("CODIS.ASSIGN 0 511 2")
	o.write(resptest.Keys(50, "key", func(slot int) bool { return slot < 512 })...)
	return o
}

func jobPaused(t *testing.T) *operator {
	o := withEmptyGroup(t)
	job := o.admin("CODIS.MIGRATE 0 511 2 KEYS 1").Int
	o.admin("CODIS.JOB %d PAUSE", job)
	o.admin("CODIS.JOB %d LIMIT KEYS 0", job)
	return o
}

// inflate adds 20 MB of values, spread over the slots.
func (o *operator) inflate() {
	for i := range 200 {
		o.admin("SETRANGE big:%d 100000 x", i)
	}
}
