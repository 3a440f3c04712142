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

// write makes keys at a group's master and waits for its replicas.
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

// TestSafetyF4RestartEmpty: a master comes back empty, and its replica is promoted before it copies that.
func TestSafetyF4RestartEmpty(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1})
	replica := c.others()[0]
	c.write(20)
	c.first.Restart(t)
	g := c.wait("the replica to be promoted", func(g topology.Group) bool { return g.Master == replica.Addr && g.Promotion == nil })
	c.waitFollows(c.first.Addr)
	if got := c.first.Do(t, "GET", "key7"); got != "v" || g.Rollback != nil || !strings.Contains(c.history(), "with 0 keys where it had 20") {
		t.Errorf("the old master has %q, group %+v, history:\n%s", got, g, c.history())
	}
}

// TestRestartWithAll: a master that has kept its data goes on being it.
func TestRestartWithAll(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, args: []string{"--appendonly", "yes", "--appendfsync", "always"}, settings: patiently})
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
	if got := replica.Do(t, "GET", "key7"); got != "v" {
		t.Errorf("the replica has %q", got)
	}
	replica.Restart(t)
	for _, news := range []string{"its master " + c.first.Addr + " has restarted, and no other server has newer data", "its replica " + replica.Addr + " has restarted"} {
		c.wait(news, func(topology.Group) bool { return strings.Contains(c.history(), news) })
		if n := strings.Count(c.history(), news); n != 1 {
			t.Errorf("it is told %d times:\n%s", n, c.history())
		}
	}
}

// TestRestartEmptyAlone: where nobody has more, the group goes on with what there is,
// and says so.
func TestRestartEmptyAlone(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{})
	c.write(20)
	c.first.Restart(t)
	g := c.wait("its new process to be taken", func(g topology.Group) bool { return g.Promoted != 0 && g.Promotion == nil })
	if want := MustInspect(t, redis.Target{Addr: c.first.Addr}).RunID; g.Servers[0].RunID != want || g.Master != c.first.Addr {
		t.Errorf("group %+v, run ID %s", g, want)
	}
	if !strings.Contains(c.history(), "with 0 keys where it had 20, and no other server") {
		t.Errorf("history:\n%s", c.history())
	}
}

// TestRestartEmptyReplicaAway: the replica that is away may have it all: nothing is
// used until a person says so.
func TestRestartEmptyReplicaAway(t *testing.T) {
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

// TestRestartEmptyFailoverOff: what may not be done by itself is asked for.
func TestRestartEmptyFailoverOff(t *testing.T) {
	t.Parallel()
	followsProcesses(t)
	c := newCluster(t, clusterSpec{replicas: 1, settings: []string{"failover", "no"}})
	replica := c.others()[0]
	c.write(20)
	c.waitGuarded()
	c.first.Restart(t)
	if a := c.waitAlarm("master-empty"); !strings.Contains(a.String(), "PROMOTE 1 "+replica.Addr+" FORCE") {
		t.Errorf("alarm %q", a.Text)
	}
	if _, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: replica.Addr, Force: true}); err != nil {
		t.Fatal(err)
	}
	if got := replica.Do(t, "GET", "key7"); got != "v" {
		t.Errorf("the key is %q", got)
	}
}

// TestOriginAge: the history of before a promotion counts for as long as a link may be down.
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
		if p := prospect(s, g, view{seen: seen, now: now}); p.Possible != want {
			t.Errorf("a promotion %s ago, the master silent for 3s: %+v", ago, p)
		}
	}
}

// TestRecordDoesNotWait: a process is recorded at once that care has just made a master.
func TestRecordDoesNotWait(t *testing.T) {
	t.Parallel()
	put, record := action{step: stepMaster, addr: "a"}, action{step: stepRecord, addr: "a"}
	if put.key() == record.key() {
		t.Error("it waits for CareEvery")
	}
}
