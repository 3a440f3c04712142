package safety_test

import (
	"fmt"
	"strings"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestDivergedReplicaIsNotUsed checks safety rule F8: a replica that has rejected a replicated command is not used. After a
// restart, which resets its error counter but keeps its offset, it must be fully resynchronized.
func TestDivergedReplicaIsNotUsed(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 6, 2)
	master := resptest.StartRedis(t)
	replica := master.StartReplica(t, "--rename-command", "HSET", "")
	c := nodetest.NewCluster(t, 1, []string{master.Addr, replica.Addr})
	node := c.Addr(0)
	nodetest.Do(t, node, "CODIS.CONFIG", "SET", "read-from", "replica")
	nodetest.Do(t, node, "HMSET", "h", "f", "old")
	nodetest.Do(t, node, "HSET", "h", "f", "v")
	if _, err := nodetest.Try(t, node, "CODIS.GROUP", "PROMOTE", "1", replica.Addr); err == nil {
		t.Fatal("the replica was promoted before a probe had noticed")
	}
	nodetest.WaitGroup(t, c, 0, "the record", func(g topology.Group) bool { return g.HasDiverged(replica.Addr) })
	nodetest.WaitResult(t, node, "it has diverged", "CODIS.GROUPS")
	nodetest.WaitResult(t, node, "replica-diverged", "CODIS.INFO")
	nodetest.Do(t, node, "CODIS.CONFIG", "SET", "durability-timeout", "100ms")
	nodetest.Do(t, node, "CODIS.CONFIG", "SET", "durability-replicas", "1")
	if got := nodetest.Do(t, node, "HGET", "h", "f").Text(); got != "v" {
		t.Errorf("read %q", got)
	}
	nodetest.WantError(t, node, "NOREPLICAS", "SET", "k", "v")
	nodetest.Do(t, node, "CODIS.GROUP", "DETACH", "1", replica.Addr, "FORCE")
	replica.Do(t, "SAVE")
	replica.RestartWith(t, "--replicaof", "127.0.0.1", fmt.Sprint(master.Port))
	nodetest.WaitResult(t, replica.Addr, "master_link_status:up", "INFO")
	nodetest.Do(t, node, "CODIS.GROUP", "ATTACH", "1", replica.Addr)
	nodetest.WaitGroup(t, c, 0, "the repair", func(g topology.Group) bool { return !g.HasDiverged(replica.Addr) })
	replica.Want(t, "v", "HGET", "h", "f")
	nodetest.WaitResult(t, node, "OK", "SET", "k", "v")
}

// TestMigrationChecksEveryReplica checks that a partly upgraded target receives only commands that its older replica understands.
func TestMigrationChecksEveryReplica(t *testing.T) {
	t.Parallel()
	source, upgraded, old := resptest.StartNewer(t), resptest.StartNewer(t), resptest.StartRedis(t)
	upgraded.Do(t, "REPLICAOF", "127.0.0.1", fmt.Sprint(old.Port))
	nodetest.WaitResult(t, upgraded.Addr, "master_link_status:up", "INFO")
	old.Do(t, "CONFIG", "SET", "repl-ping-replica-period", "3600")
	old.Do(t, "FAILOVER")
	nodetest.WaitResult(t, old.Addr, "master_link_status:up", "INFO")
	node := nodetest.NewCluster(t, 1, []string{source.Addr}, []string{upgraded.Addr, old.Addr}).Addr(0)
	want := "replica " + old.Addr
	key := resptest.Tag(3)
	nodetest.Do(t, node, "HSET", key, "f", "copied")
	nodetest.WantExit(t, 0, "warning: format: "+want, "migrate", "0", "9", "2", "--addr", node)
	nodetest.WaitResult(t, old.Addr, "copied", "HGET", key, "f")
	nodetest.WaitResult(t, old.Addr, "unexpected_error_replies:0", "INFO")
}

// TestMigrationStopsWhenAReplicaDiverges checks that a divergence that no preflight check can predict is detected before the
// cutover.
func TestMigrationStopsWhenAReplicaDiverges(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 6, 2)
	source, target := resptest.StartRedis(t), resptest.StartRedis(t)
	replica := target.StartReplica(t, "--rename-command", "MSET", "")
	c := nodetest.NewCluster(t, 1, []string{source.Addr}, []string{target.Addr, replica.Addr})
	for i := range 20 {
		nodetest.Do(t, c.Addr(0), "SET", fmt.Sprint("k", i), "v")
	}
	job := nodetest.Do(t, c.Addr(0), "CODIS.MIGRATE", "0", "511", "2").Text()
	nodetest.WaitResult(t, c.Addr(0), "has diverged", "CODIS.JOBS")
	nodetest.Do(t, c.Addr(0), "CODIS.JOB", job, "CANCEL")
	if nodetest.ClientKeys(t, source) == 0 {
		t.Error("the keys have left the source")
	}
}

// TestRollbackAlert restarts servers without config files in their old roles, so that Redis overwrites the newer copy.
func TestRollbackAlert(t *testing.T) {
	t.Parallel()
	a := resptest.StartRedis(t, "--appendonly", "yes")
	b := resptest.StartRedis(t, "--appendonly", "yes", "--replicaof", "127.0.0.1", fmt.Sprint(a.Port))
	nodetest.WaitResult(t, b.Addr, "master_link_status:up", "INFO")
	c := nodetest.NewCluster(t, 1, []string{a.Addr, b.Addr})
	nodetest.WaitResult(t, c.Addr(0), "role-not-persisted", "CODIS.INFO")
	a.Kill()
	nodetest.WaitGroup(t, c, 0, "the failover", func(g topology.Group) bool { return g.Master == b.Addr })
	nodetest.WaitResult(t, c.Addr(0), "OK", "SET", "k", "v")
	c.Stop(0)
	a.Restart(t)
	b.Restart(t)
	nodetest.WaitResult(t, b.Addr, "master_link_status:up", "INFO")
	c.Start(0)
	nodetest.WaitResult(t, c.Addr(0), "OK", "SET", "k", "v")
	nodetest.WaitResult(t, c.Addr(0), "data-rollback", "CODIS.INFO")
	nodetest.WaitResult(t, c.Addr(0), "codis_health:critical", "CODIS.INFO")
	nodetest.Do(t, c.Addr(0), "CODIS.GROUP", "ACK", "1")
	nodetest.WaitResult(t, c.Addr(0), "codis_health:ok", "CODIS.INFO")
}

// TestHeartbeatIsInvisible checks that neither clients nor operators see the reserved keys.
func TestHeartbeatIsInvisible(t *testing.T) {
	t.Parallel()
	servers := nodetest.Replicated(t, 1)
	node := nodetest.NewCluster(t, 1, nodetest.AddrsOf(servers)).Addr(0)
	nodetest.Promote(t, node, servers[1].Addr)
	nodetest.WaitResult(t, servers[1].Addr, "2", "DBSIZE")
	nodetest.Do(t, node, "SET", "k", "v")
	if size, keys := nodetest.Do(t, node, "DBSIZE").Int, nodetest.Do(t, node, "KEYS", "*").Array; size != 1 || len(keys) != 1 {
		t.Errorf("DBSIZE is %d, KEYS has %d", size, len(keys))
	}
	nodetest.WaitResult(t, node, "db0:keys=1,", "INFO", "keyspace")
	nodetest.WaitResult(t, node, `"keys":1,`, "CODIS.JSON", "CODIS.GROUPS")
	if found := nodetest.Flat(nodetest.Do(t, node, "CODIS.FSCK")); strings.Contains(found, "heartbeat") {
		t.Errorf("fsck: %s", found)
	}
}

// TestRollbackBeforeAMigration restarts a migration's target from snapshots that predate the finished job.
func TestRollbackBeforeAMigration(t *testing.T) {
	t.Parallel()
	source, target := resptest.StartRedis(t), nodetest.Replicated(t, 1)
	c := nodetest.NewCluster(t, 1, []string{source.Addr}, nodetest.AddrsOf(target))
	nodetest.Do(t, c.Addr(0), "SET", "{"+resptest.Tag(0)+"}", "v")
	nodetest.WaitResult(t, target[0].Addr, "OK", "SAVE")
	nodetest.RunJob(t, c, topology.SlotMove{Start: 0, End: 9, From: 1, To: 2})
	c.Stop(0)
	for _, s := range target {
		s.Restart(t)
	}
	c.Start(0)
	nodetest.WaitResult(t, c.Addr(0), "predates the last migration", "CODIS.INFO")
}
