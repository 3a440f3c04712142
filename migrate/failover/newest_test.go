package failover

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/migrate/fence"
	"codis/migrate/position"
	"codis/migrate/probe"
	"codis/migrate/probe/probetest"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// waitHeartbeat waits for a heartbeat that follows all writes so far, describes every AOF, and satisfies want.
func (c *cluster) waitHeartbeat(want func(h *position.Heartbeat) bool) {
	c.tb.Helper()
	master := c.servers[c.group().Master]
	offset := mustInspect(c.tb, targetOf(master)).Offset
	master.Do(c.tb, "PUBLISH", "tick", "")
	c.wait("a heartbeat", func(g topology.Group) bool {
		h := position.ParseHeartbeat(master.Do(c.tb, "GET", fence.HeartbeatKey))
		if h == nil || h.Offset < offset || h.Epoch != g.Epoch {
			return false
		}
		for addr, seen := range c.prober.Snapshot() {
			if _, ok := h.AOFs[addr]; !ok && len(h.Down) == 0 && seen.LinkUp && queryMember(c.tb.Context(), c.target(addr)).err == nil && c.servers[addr].Setting(c.tb, "appendonly") == "yes" {
				return false
			}
		}
		return want == nil || want(h)
	})
}

// disk saves a server's files as a power loss would leave them now. The returned function kills the server and restores them.
func disk(tb testing.TB, s *resptest.Server) (powerLoss func()) {
	tb.Helper()
	if s.Setting(tb, "appendonly") == "no" {
		save(tb, s)
	}
	kept := tb.TempDir()
	if err := os.CopyFS(kept, os.DirFS(s.Dir)); err != nil {
		tb.Fatal(err)
	}
	return func() {
		s.Kill()
		if err := os.RemoveAll(s.Dir); err != nil {
			tb.Fatal(err)
		}
		if err := os.CopyFS(s.Dir, os.DirFS(kept)); err != nil {
			tb.Fatal(err)
		}
	}
}

// waitRecovered waits until the recorded master is a running process, and returns it.
func (c *cluster) waitRecovered() *resptest.Server {
	c.tb.Helper()
	return c.servers[c.wait("the group to recover", func(g topology.Group) bool {
		return g.Promotion == nil && queryMember(c.tb.Context(), c.target(g.Master)).runID == masterProcess(g).runID
	}).Master]
}

// TestNewestCopyWins restarts all servers, for each mix of persistence, and expects the newest copy to win without an operator
// (SAFETY F4). The last writes only overwrite a value, so neither key counts nor heartbeats need to differ.
func TestNewestCopyWins(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	needsSavedOffset(t)
	modes := map[string][]string{"rdb": nil, "aof": durableArgs}
	for _, masterMode := range []string{"rdb", "aof"} {
		for _, replicaMode := range []string{"rdb", "aof"} {
			for _, scenario := range []string{"master newer", "replica newer", "replica newer by a heartbeat", "replica newer and alive", "replica newer after FLUSHALL", "replica newer, restarted twice"} {
				t.Run(masterMode+" "+replicaMode+" "+scenario, func(t *testing.T) {
					t.Parallel()
					newestWins(t, newCluster(t, clusterSpec{replicas: 1, each: map[int][]string{0: modes[masterMode], 1: modes[replicaMode]}}), scenario)
				})
			}
		}
	}
}

func newestWins(t *testing.T, c *cluster, scenario string) {
	replica := c.others()[0]
	older, newer := c.first, replica
	if scenario == "master newer" {
		older, newer = newer, older
	}
	c.write(20)
	c.waitGuarded()
	c.waitHeartbeat(nil)
	c.stop()
	c.caughtUp()
	loseOlder := disk(t, older)
	if strings.HasSuffix(scenario, "FLUSHALL") {
		c.first.Do(t, "FLUSHALL")
		c.first.Do(t, "SET", fence.HeartbeatKey, position.Label(c.State().Label(1), 0)) // write the label, as a node would
		c.write(20)
	}
	for i := range 5 {
		c.first.Do(t, "SET", "key7", fmt.Sprint("newer", i))
	}
	if strings.HasSuffix(scenario, "heartbeat") {
		c.wake()
		c.waitHeartbeat(nil)
		c.stop()
	}
	c.caughtUp()
	loseNewer := disk(t, newer)
	loseOlder()
	if !strings.HasSuffix(scenario, "alive") {
		loseNewer()
		c.forget(t)
		newer.Restart(t)
	}
	older.Restart(t)
	if strings.HasSuffix(scenario, "twice") {
		for _, s := range c.servers {
			save(t, s)
			s.Restart(t)
		}
	}
	c.wake()
	if got := c.waitRecovered(); got != newer {
		t.Fatalf("%s is the master, want %s; history:\n%s", got.Addr, newer.Addr, c.history())
	}
	c.waitFollows(older.Addr)
	if got, r := older.Do(t, "GET", "key7"), c.group().Rollback; got != "newer4" || r != nil {
		t.Errorf("the key is %q, rollback %v; history:\n%s", got, r, c.history())
	}
}

// TestRestartedMasterBeatsLaggingReplica checks that a replica that stayed up but missed writes does not overwrite them.
func TestRestartedMasterBeatsLaggingReplica(t *testing.T) {
	t.Parallel()
	needsACL(t)
	c := newCluster(t, clusterSpec{replicas: 1, args: durableArgs})
	replica := c.others()[0]
	c.write(20)
	c.waitGuarded()
	c.waitHeartbeat(nil)
	c.stop()
	c.first.Do(t, "ACL", "SETUSER", guardUser, "off")
	c.first.Do(t, "CLIENT", "KILL", "TYPE", "replica")
	c.first.Do(t, "DEL", "key7", strings.Repeat("x", 200))
	c.first.Restart(t)
	c.wake()
	if c.waitRecovered() != c.first {
		t.Fatalf("history:\n%s", c.history())
	}
	c.waitFollows(replica.Addr)
	if got := replica.Do(t, "EXISTS", "key7"); got != "0" {
		t.Error("the deleted key is back")
	}
}

// TestUnknownOrderOverwritesNothing checks that copies without a position are left to the operator, and that an unguarded replica
// is suspended in the meantime.
func TestUnknownOrderOverwritesNothing(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, args: durableArgs, asleep: true})
	replica := c.others()[0]
	c.write(20)
	waitAOF(t, replica)
	lose := disk(t, c.first)
	c.overwrite(20)
	lose()
	replica.RestartWith(t, "--replicaof", "127.0.0.1", fmt.Sprint(c.first.Port))
	c.wake()
	probetest.Wait(t, c.prober, replica.Addr, "replication to be suspended", func(h probe.Health) bool { return h.MasterAddr == nowhere })
	c.first.Restart(t)
	c.wait("the operator's choices", func(topology.Group) bool {
		text := c.waitAlarm("master-restarted").String()
		return strings.Contains(text, "PROMOTE 1 "+replica.Addr+" FORCE") && strings.Contains(text, "REPLACE 1 "+c.first.Addr+" FORCE")
	})
	if a, b := c.first.Do(t, "GET", "key7"), replica.Do(t, "GET", "key7"); a != "v" || b != "newer" {
		t.Fatalf("the servers have %q and %q", a, b)
	}
	c.mustPromote(Promote{Group: 1, Addr: replica.Addr, Force: true})
	c.waitFollows(c.first.Addr)
}

// TestRestartWithAReplicaLongDown checks that recovery does not wait for a replica that was down at the master's last heartbeat.
func TestRestartWithAReplicaLongDown(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, args: durableArgs})
	c.write(20)
	c.others()[0].Kill()
	c.waitHeartbeat(func(h *position.Heartbeat) bool { return len(h.Down) == 1 })
	c.first.Restart(t)
	if c.waitRecovered() != c.first || c.group().Rollback != nil {
		t.Errorf("history:\n%s", c.history())
	}
}

// TestRollbackOfAllCopies checks that a group recovers with an alert if every copy lacks writes that the leader has observed.
func TestRollbackOfAllCopies(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, args: []string{"--save", "3600 1"}, settings: noFailover})
	replica := c.others()[0]
	c.write(20)
	c.waitHeartbeat(nil)
	loseReplica, loseMaster := disk(t, replica), disk(t, c.first)
	c.overwrite(20)
	c.waitHeartbeat(nil)
	loseReplica()
	loseMaster()
	c.first.Restart(t)
	replica.Restart(t)
	c.waitRecovered()
	if r := c.group().Rollback; r == nil || !strings.Contains(r.Evidence, "which the master had reached") {
		t.Errorf("rollback %v, history:\n%s", r, c.history())
	}
}

// TestRoleNotPersisted checks that the warning lasts while CONFIG REWRITE fails, also under a new leader, and clears afterwards.
func TestRoleNotPersisted(t *testing.T) {
	t.Parallel()
	needsACL(t)
	c := newCluster(t, clusterSpec{replicas: 1, args: []string{resptest.WithFile}, asleep: true})
	replica := c.others()[0]
	file := filepath.Join(replica.Dir, "redis.conf")
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(file, file); err != nil { // a symlink loop, because file permissions do not stop root
		t.Fatal(err)
	}
	c.wake()
	c.mustPromote(Promote{Group: 1, Addr: replica.Addr})
	c.stop()
	c.wake()
	if a := c.waitAlarm("role-not-persisted"); a.Notice || !strings.Contains(a.Text, replica.Addr) {
		t.Errorf("alarm %+v", a)
	}
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	c.wait("the warning to end", func(topology.Group) bool {
		return !slices.ContainsFunc(c.control.Alarms(), func(a Alarm) bool { return a.Code == "role-not-persisted" })
	})
	if text, err := os.ReadFile(file); err != nil || strings.Contains(string(text), hashOf(c.waitGuarded().password)) {
		t.Errorf("the master's file must exist without the guard's password: %v\n%s", err, text)
	}
}

// TestWinnerDoesNotCopyALoser restarts the master as a replica of a server with older data. That server starts accepting the
// connection during the promotion, and must not overwrite the newer data.
func TestWinnerDoesNotCopyALoser(t *testing.T) {
	t.Parallel()
	needsSavedOffset(t)
	c := newCluster(t, clusterSpec{replicas: 1, args: durableArgs})
	master, older := c.first, c.others()[0]
	c.waitHeartbeat(nil)
	powerLoss := disk(t, older)
	master.Do(t, "SET", "last", "v")
	c.waitHeartbeat(nil)
	c.stop()
	powerLoss()
	older.RestartWith(t, "--replicaof", "no", "one")
	older.Do(t, "ACL", "SETUSER", "default", "-psync", "-sync")
	master.RestartWith(t, "--replicaof", "127.0.0.1", fmt.Sprint(older.Port))
	c.barrier = func(uint64) ([]topology.Node, error) {
		older.Do(t, "ACL", "SETUSER", "default", "+@all")
		resptest.WaitFor(t, "the master to be synchronized or suspended", func() bool { return !exposed(mustInspect(t, targetOf(master)).Replication) })
		return nil, nil
	}
	c.wake()
	c.waitRecovered().Want(t, "v", "GET", "last")
}

// TestChainedReplicaIsRepointed checks that a replica of a replica, which WAIT does not count, is pointed at the master.
func TestChainedReplicaIsRepointed(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 2, asleep: true})
	chained, middle := c.others()[0], c.others()[1]
	chained.Do(t, "REPLICAOF", "127.0.0.1", fmt.Sprint(middle.Port))
	probetest.Wait(t, c.prober, chained.Addr, "the chain", func(h probe.Health) bool { return h.LinkUp && h.MasterAddr == middle.Addr })
	c.wake()
	probetest.Wait(t, c.prober, chained.Addr, "a direct link", func(h probe.Health) bool { return h.LinkUp && h.MasterAddr == c.first.Addr })
}

// TestMissingKeysAreADivergence checks that a replica that lacks keys is repaired even if its error counter is zero.
func TestMissingKeysAreADivergence(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, each: map[int][]string{1: {"--replica-read-only", "no"}}})
	c.write(20)
	c.others()[0].Do(t, "DEL", "key7")
	c.wait("the repair", func(topology.Group) bool { return strings.Contains(c.history(), "fully resynchronized") })
	c.others()[0].Want(t, "v", "GET", "key7")
}

// TestDeletionsAreNoRollback checks that an AOF that recorded deletions is not mistaken for lost data.
func TestDeletionsAreNoRollback(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{args: durableArgs})
	c.write(20)
	c.first.Do(t, "FLUSHALL")
	c.first.Restart(t)
	if c.waitRecovered(); c.group().Rollback != nil {
		t.Errorf("history:\n%s", c.history())
	}
}

// TestIdenticalCopiesNeedNoOrder checks that servers with identical AOFs but no heartbeats, as written by earlier versions, recover
// without an operator.
func TestIdenticalCopiesNeedNoOrder(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, args: durableArgs, asleep: true})
	replica := c.others()[0]
	c.first.Do(t, "EVAL", `for i=1,600 do redis.call('HSET','h','f'..i,i) redis.call('SADD','s','m'..i) redis.call('ZADD','z',i,i)
		redis.call('RPUSH','l',i) redis.call('SET','k'..i,i,'EX',9000) end redis.call('SELECT',3) redis.call('XADD','x','1-1','f','v')`, "0")
	c.write(20)
	waitAOF(t, replica)
	replica.Restart(t)
	c.first.Restart(t)
	c.wake()
	if c.waitRecovered() != c.first {
		t.Errorf("history:\n%s", c.history())
	}
}

func TestResynchronizationsBackOff(t *testing.T) {
	var last repair
	var starts []int
	for second := range 300 {
		if next, due := last.next("run", time.Unix(int64(second), 0)); due {
			last, starts = next, append(starts, second)
		}
	}
	if want := []int{0, 30, 90, 210}; !slices.Equal(starts, want) {
		t.Errorf("got resynchronizations at %v s, want %v", starts, want)
	}
	if _, due := last.next("restarted", last.at); !due {
		t.Error("a restarted replica has to wait")
	}
}
