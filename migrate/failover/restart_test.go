package failover

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"codis/migrate/probe"
	"codis/migrate/probe/probetest"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/raftstore/topology/topologytest"
)

// write creates keys on the group's first master and waits for its replicas.
func (c *cluster) write(keys int) {
	c.tb.Helper()
	for i := range keys {
		c.first.Do(c.tb, "SET", fmt.Sprint("key", i), "v")
	}
	if len(c.others()) > 0 {
		c.caughtUp()
	}
	probetest.Wait(c.tb, c.prober, c.first.Addr, "the keys", func(h probe.Health) bool { return h.Keys >= int64(keys) })
}

// delayedSync restores Redis's default delay before a full synchronization. Test servers have none, so a replica without the restart
// guard can be overwritten within milliseconds, before any controller could intervene.
var delayedSync = []string{"--repl-diskless-sync", "yes", "--repl-diskless-sync-delay", "5"}

// TestEmptyMasterIsReplaced checks that the replica is promoted before it can synchronize with a master that restarts empty (SAFETY
// F4).
func TestEmptyMasterIsReplaced(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1})
	replica := c.others()[0]
	c.write(20)
	c.first.RestartWith(t, delayedSync...)
	g := c.wait("the replica to be promoted", func(g topology.Group) bool { return g.Master == replica.Addr && g.Promotion == nil })
	c.waitFollows(c.first.Addr)
	if got := c.first.Do(t, "GET", "key7"); got != "v" || g.Rollback != nil || !strings.Contains(c.history(), "with 0 keys where it had 20") {
		t.Errorf("the old master has %q, group %+v, history:\n%s", got, g, c.history())
	}
}

func TestMasterRestartedWithItsDataStays(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, args: []string{"--appendonly", "yes", "--appendfsync", "always"}, settings: noFailover})
	c.write(20)
	c.waitHeartbeat(nil)
	run := c.group().Servers[0].RunID
	c.first.Restart(t)
	g := c.wait("its new process to be recorded", func(g topology.Group) bool { return g.Servers[0].RunID != run })
	if g.Master != c.first.Addr || g.Promoted != 0 {
		t.Errorf("group %+v, history:\n%s", g, c.history())
	}
	replica := c.others()[0]
	c.waitFollows(replica.Addr)
	replica.Want(t, "v", "GET", "key7")
	replica.Restart(t)
	for _, event := range []string{"its master " + c.first.Addr + " has restarted, and no other server is known to have newer data", "its replica " + replica.Addr + " has restarted"} {
		c.wait(event, func(topology.Group) bool { return strings.Contains(c.history(), event) })
		if n := strings.Count(c.history(), event); n != 1 {
			t.Errorf("recorded %d times:\n%s", n, c.history())
		}
	}
}

// TestRestartEmptyAlone checks that a group without replicas continues with its empty master and reports the loss.
func TestRestartEmptyAlone(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{})
	c.write(20)
	c.first.Restart(t)
	g := c.wait("its new process to be taken", func(g topology.Group) bool { return g.Promoted != 0 && g.Promotion == nil })
	if want := mustInspect(t, redis.Target{Addr: c.first.Addr}).RunID; g.Servers[0].RunID != want || g.Master != c.first.Addr {
		t.Errorf("group %+v, run ID %s", g, want)
	}
	c.wantHistory("with 0 keys where it had 20, and no other server")
}

// TestEmptyMasterWaitsForDownReplica checks that an empty master is used only on an operator's command while a replica may have the
// data.
func TestEmptyMasterWaitsForDownReplica(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1})
	c.write(20)
	run := c.group().Servers[0].RunID
	c.others()[0].Kill()
	probetest.Wait(t, c.prober, c.others()[0].Addr, "the loss of the replica", func(h probe.Health) bool { return h.State == probe.StateDown })
	c.first.Restart(t)
	if a := c.waitAlarm("master-empty"); !strings.Contains(a.String(), "REPLACE 1 "+c.first.Addr+" FORCE") {
		t.Errorf("alarm %q", a.Text)
	}
	if g := c.group(); g.Servers[0].RunID != run || g.Promotion != nil {
		t.Errorf("group %+v", g)
	}
	if _, err := c.control.Replace(t.Context(), Replace{Group: 1, Addr: c.first.Addr, Who: "someone"}); err != nil {
		t.Fatal(err)
	}
	if g := c.group(); g.Servers[0].RunID == run {
		t.Errorf("group %+v", g)
	}
}

// TestRestartEmptyFailoverOff checks that with failover off, the alarm offers the promotion instead.
func TestRestartEmptyFailoverOff(t *testing.T) {
	t.Parallel()
	needsACL(t)
	c := newCluster(t, clusterSpec{replicas: 1, settings: []string{"failover", "no"}})
	replica := c.others()[0]
	c.write(20)
	c.waitGuarded()
	c.first.Restart(t)
	if a := c.waitAlarm("master-empty"); !strings.Contains(a.String(), "PROMOTE 1 "+replica.Addr+" FORCE") {
		t.Errorf("alarm %q", a.Text)
	}
	c.mustPromote(Promote{Group: 1, Addr: replica.Addr, Force: true})
	replica.Want(t, "v", "GET", "key7")
}

// TestOriginAge checks that a replica of the previous master stays eligible for promotion only until the link-down limit has
// passed.
func TestOriginAge(t *testing.T) {
	t.Parallel()
	now := time.Now()
	m := &memory{Memory: topologytest.New(t)}
	m.Must(topology.GroupAdd{ID: 1, Servers: []topology.Server{{Addr: "127.0.0.1:1", RunID: "a", ReplID: "h1"}, {Addr: "127.0.0.1:2", RunID: "b", ReplID: "h1"}}})
	s, g := m.State(), m.group()
	old := replica("", 100, func(m *member) { m.ReplID = "h0" }).Replication
	for ago, want := range map[time.Duration]bool{0: true, 12 * time.Second: true, 14 * time.Second: false, time.Hour: false, -time.Hour: false} {
		seen := map[string]probe.Health{
			"127.0.0.1:1": {Addr: "127.0.0.1:1", State: probe.StateDown, Failures: 9, RunID: "a", AliveAt: now.Add(-3 * time.Second)},
			"127.0.0.1:2": {Addr: "127.0.0.1:2", State: probe.StateUp, RunID: "b", Replication: old},
		}
		g.Origin = &topology.Origin{ReplID: "h0", Offset: 100, At: now.Add(-ago).UnixMilli(), Quiet: true}
		if p := readiness(s, g, view{seen: seen, now: now}); p.Possible != want {
			t.Errorf("a promotion %s ago, the master down for 3s: %+v", ago, p)
		}
	}
}

// TestRecordDoesNotWait checks that recording a restored master is not delayed by CareEvery.
func TestRecordDoesNotWait(t *testing.T) {
	t.Parallel()
	put, record := action{step: stepMaster, addr: "a"}, action{step: stepRecord, addr: "a"}
	if put.key() == record.key() {
		t.Error("it waits for CareEvery")
	}
}
