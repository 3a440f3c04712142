package node_test

import (
	"fmt"
	"strings"
	"testing"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// waitResult waits until the reply to a command, or its error, contains a text.
func waitResult(tb testing.TB, addr, want string, args ...string) {
	tb.Helper()
	waitFor(tb, fmt.Sprintf("%q in the reply to %q", want, args), func() error {
		r, err := try(tb, addr, args...)
		if got := fmt.Sprint(flat(r), " ", err); !strings.Contains(got, want) {
			return fmt.Errorf("got %s", got)
		}
		return nil
	})
}

// clientKeys counts the keys in a server's database 0, excluding reserved keys.
func clientKeys(tb testing.TB, s *resptest.Server) int64 {
	tb.Helper()
	return do(tb, s.Addr, "EVAL", "return redis.call('DBSIZE')-redis.call('EXISTS',KEYS[1],KEYS[2])", "2", fence.GroupKey, fence.HeartbeatKey).Int
}

// TestDivergedReplicaIsNotUsed checks safety rule F8: a replica that has rejected a replicated command is not used. After a
// restart, which resets its error counter but keeps its offset, it must be fully resynchronized.
func TestDivergedReplicaIsNotUsed(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 6, 2)
	master := resptest.StartRedis(t)
	replica := master.StartReplica(t, "--rename-command", "HSET", "")
	c := newCluster(t, 1, []string{master.Addr, replica.Addr})
	node := c.addr(0)
	do(t, node, "CODIS.CONFIG", "SET", "read-from", "replica")
	do(t, node, "HMSET", "h", "f", "old")
	do(t, node, "HSET", "h", "f", "v")
	if _, err := try(t, node, "CODIS.GROUP", "PROMOTE", "1", replica.Addr); err == nil {
		t.Fatal("the replica was promoted before a probe had noticed")
	}
	waitGroup(t, c, 0, "the record", func(g topology.Group) bool { return g.HasDiverged(replica.Addr) })
	waitResult(t, node, "it has diverged", "CODIS.GROUPS")
	waitResult(t, node, "replica-diverged", "CODIS.INFO")
	do(t, node, "CODIS.CONFIG", "SET", "durability-timeout", "100ms")
	do(t, node, "CODIS.CONFIG", "SET", "durability-replicas", "1")
	if got := do(t, node, "HGET", "h", "f").Text(); got != "v" {
		t.Errorf("read %q", got)
	}
	if _, err := try(t, node, "SET", "k", "v"); err == nil || !strings.Contains(err.Error(), "NOREPLICAS") {
		t.Errorf("a durable write: %v", err)
	}
	do(t, node, "CODIS.GROUP", "DETACH", "1", replica.Addr, "FORCE")
	replica.Do(t, "SAVE")
	replica.RestartWith(t, "--replicaof", "127.0.0.1", fmt.Sprint(master.Port))
	waitResult(t, replica.Addr, "master_link_status:up", "INFO")
	do(t, node, "CODIS.GROUP", "ATTACH", "1", replica.Addr)
	waitGroup(t, c, 0, "the repair", func(g topology.Group) bool { return !g.HasDiverged(replica.Addr) })
	if got := replica.Do(t, "HGET", "h", "f"); got != "v" {
		t.Errorf("the repaired replica has %q", got)
	}
	waitResult(t, node, "OK", "SET", "k", "v")
}

// TestMigrationChecksEveryReplica checks that a partly upgraded target receives only commands that its older replica understands.
func TestMigrationChecksEveryReplica(t *testing.T) {
	t.Parallel()
	source, upgraded, old := resptest.StartNewer(t), resptest.StartNewer(t), resptest.StartRedis(t)
	upgraded.Do(t, "REPLICAOF", "127.0.0.1", fmt.Sprint(old.Port))
	waitResult(t, upgraded.Addr, "master_link_status:up", "INFO")
	old.Do(t, "CONFIG", "SET", "repl-ping-replica-period", "3600")
	old.Do(t, "FAILOVER")
	waitResult(t, old.Addr, "master_link_status:up", "INFO")
	node := newCluster(t, 1, []string{source.Addr}, []string{upgraded.Addr, old.Addr}).addr(0)
	want := "replica " + old.Addr
	key := resptest.Tag(3)
	do(t, node, "HSET", key, "f", "copied")
	if code, out := runBinary(t, "migrate", "0", "9", "2", "--addr", node); code != 0 || !strings.Contains(out, "warning: format: "+want) {
		t.Errorf("exit code %d: %s", code, out)
	}
	waitResult(t, old.Addr, "copied", "HGET", key, "f")
	waitResult(t, old.Addr, "unexpected_error_replies:0", "INFO")
}

// TestMigrationStopsWhenAReplicaDiverges checks that a divergence that no preflight check can predict is detected before the
// cutover.
func TestMigrationStopsWhenAReplicaDiverges(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 6, 2)
	source, target := resptest.StartRedis(t), resptest.StartRedis(t)
	replica := target.StartReplica(t, "--rename-command", "MSET", "")
	c := newCluster(t, 1, []string{source.Addr}, []string{target.Addr, replica.Addr})
	for i := range 20 {
		do(t, c.addr(0), "SET", fmt.Sprint("k", i), "v")
	}
	job := do(t, c.addr(0), "CODIS.MIGRATE", "0", "511", "2").Text()
	waitResult(t, c.addr(0), "has diverged", "CODIS.JOBS")
	do(t, c.addr(0), "CODIS.JOB", job, "CANCEL")
	if clientKeys(t, source) == 0 {
		t.Error("the keys have left the source")
	}
}

// TestRollbackAlert restarts servers without config files in their old roles, so that Redis overwrites the newer copy.
func TestRollbackAlert(t *testing.T) {
	t.Parallel()
	a := resptest.StartRedis(t, "--appendonly", "yes")
	b := resptest.StartRedis(t, "--appendonly", "yes", "--replicaof", "127.0.0.1", fmt.Sprint(a.Port))
	waitResult(t, b.Addr, "master_link_status:up", "INFO")
	c := newCluster(t, 1, []string{a.Addr, b.Addr})
	waitResult(t, c.addr(0), "role-not-persisted", "CODIS.INFO")
	a.Kill()
	waitGroup(t, c, 0, "the failover", func(g topology.Group) bool { return g.Master == b.Addr })
	waitResult(t, c.addr(0), "OK", "SET", "k", "v")
	c.stop(0)
	a.Restart(t)
	b.Restart(t)
	waitResult(t, b.Addr, "master_link_status:up", "INFO")
	c.start(0)
	waitResult(t, c.addr(0), "OK", "SET", "k", "v")
	waitResult(t, c.addr(0), "data-rollback", "CODIS.INFO")
	waitResult(t, c.addr(0), "codis_health:critical", "CODIS.INFO")
	do(t, c.addr(0), "CODIS.GROUP", "ACK", "1")
	waitResult(t, c.addr(0), "codis_health:ok", "CODIS.INFO")
}

// TestHeartbeatIsInvisible checks that neither clients nor operators see the reserved keys.
func TestHeartbeatIsInvisible(t *testing.T) {
	t.Parallel()
	servers := replicated(t, 1)
	node := newCluster(t, 1, addrsOf(servers)).addr(0)
	promote(t, node, servers[1].Addr)
	waitResult(t, servers[1].Addr, "2", "DBSIZE")
	do(t, node, "SET", "k", "v")
	if size, keys := do(t, node, "DBSIZE").Int, do(t, node, "KEYS", "*").Array; size != 1 || len(keys) != 1 {
		t.Errorf("DBSIZE is %d, KEYS has %d", size, len(keys))
	}
	waitResult(t, node, "db0:keys=1,", "INFO", "keyspace")
	waitResult(t, node, `"keys":1,`, "CODIS.JSON", "CODIS.GROUPS")
	if found := flat(do(t, node, "CODIS.FSCK")); strings.Contains(found, "heartbeat") {
		t.Errorf("fsck: %s", found)
	}
}

// TestRollbackBeforeAMigration restarts a migration's target from snapshots that predate the finished job.
func TestRollbackBeforeAMigration(t *testing.T) {
	t.Parallel()
	source, target := resptest.StartRedis(t), replicated(t, 1)
	c := newCluster(t, 1, []string{source.Addr}, addrsOf(target))
	do(t, c.addr(0), "SET", "{"+resptest.Tag(0)+"}", "v")
	waitResult(t, target[0].Addr, "OK", "SAVE")
	runJob(t, c, topology.SlotMove{Start: 0, End: 9, From: 1, To: 2})
	c.stop(0)
	for _, s := range target {
		s.Restart(t)
	}
	c.start(0)
	waitResult(t, c.addr(0), "predates the last migration", "CODIS.INFO")
}
