package failover

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"codis/migrate/probe"
	"codis/migrate/probe/probetest"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// knowsItsPast skips where a restarted master does not tell up to which offset of its
// former history it has its data.
func knowsItsPast(tb testing.TB) {
	tb.Helper()
	f := MustInspect(tb, redis.Target{Addr: resptest.StartRedis(tb).Addr})
	if v, _ := redis.ParseVersion(f.Version); v.Less(redis.Version{Major: 7}) {
		tb.Skipf("Redis %s does not keep its history over a restart as a master", f.Version)
	}
}

// overwrite gives the keys of write another value, which the replicas have, too.
func (c *cluster) overwrite(keys int) {
	c.tb.Helper()
	for i := range keys {
		c.first.Do(c.tb, "SET", fmt.Sprint("key", i), "newer")
	}
	c.caughtUp()
	offset := MustInspect(c.tb, redis.Target{Addr: c.first.Addr}).Offset
	probetest.Wait(c.tb, c.prober, c.first.Addr, "the offset", func(h probe.Health) bool { return h.Offset >= offset })
}

// TestSafetyF4RestartOlder: a master comes back from an old snapshot with as many keys
// as it had, of which the replica has newer values. It may be copying the old ones
// already, or be what the master says that it follows.
func TestSafetyF4RestartOlder(t *testing.T) {
	t.Parallel()
	knowsItsPast(t)
	for _, how := range []string{"as it was", "while the replica copies it", "as a replica"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			restartOlder(t, how)
		})
	}
}

func restartOlder(t *testing.T, how string) {
	// Nothing keeps the replica from copying what has come back.
	c := newCluster(t, clusterSpec{replicas: 1, settings: []string{"restart-guard", "no"}})
	replica := c.others()[0]
	c.write(20)
	save(t, c.first)
	c.overwrite(20)
	switch how {
	case "as it was":
		c.first.Restart(t)
	case "as a replica":
		c.stop()
		c.first.RestartWith(t, "--replicaof", "127.0.0.1", fmt.Sprint(replica.Port))
		probetest.Wait(t, c.prober, c.first.Addr, "the new process", func(h probe.Health) bool { return h.Role == redis.RoleReplica })
		c.wake()
	case "while the replica copies it":
		c.stop()
		c.first.RestartWith(t, "--rdb-key-save-delay", "200000")
		probetest.Wait(t, c.prober, replica.Addr, "the copy", func(h probe.Health) bool { return h.Syncing })
		c.wake()
	}
	c.wait("a process to be recorded", func(g topology.Group) bool {
		return g.Promotion == nil && (g.Promoted != 0 || g.Servers[0].RunID == MustInspect(t, redis.Target{Addr: c.first.Addr}).RunID)
	})
	if g := c.group(); g.Master != replica.Addr || !strings.Contains(c.history(), "older") {
		t.Errorf("master %s, history:\n%s", g.Master, c.history())
	}
	c.waitFollows(c.others()[0].Addr)
	for addr, s := range c.servers {
		if got := s.Do(t, "GET", "key7"); got != "newer" {
			t.Errorf("%s has %q", addr, got)
		}
	}
}

// TestSafetyF4RestartOlderReplicaAway: the replica with the newer values is away when the
// master comes back from an old snapshot. It is waited for, and promoted.
func TestSafetyF4RestartOlderReplicaAway(t *testing.T) {
	t.Parallel()
	knowsItsPast(t)
	c := newCluster(t, clusterSpec{replicas: 1, settings: quickly})
	replica := c.others()[0]
	c.write(20)
	save(t, c.first)
	c.overwrite(20)
	save(t, replica)
	probetest.Wait(t, c.prober, replica.Addr, "the offset", func(h probe.Health) bool { return h.Offset >= c.prober.Snapshot()[c.first.Addr].Offset })
	replica.Kill()
	probetest.Wait(t, c.prober, replica.Addr, "the loss of the replica", func(h probe.Health) bool { return h.State == probe.StateDown })
	c.first.Restart(t)
	if a := c.waitAlarm("master-empty"); !strings.Contains(a.Text, "older data") || !strings.Contains(a.Text, replica.Addr) {
		t.Errorf("alarm %q", a.Text)
	}
	replica.Restart(t)
	c.wait("the replica to be promoted", func(g topology.Group) bool { return g.Master == replica.Addr && g.Promotion == nil })
	if got := replica.Do(t, "GET", "key7"); got != "newer" {
		t.Errorf("the key is %q", got)
	}
}

// TestSafetyF4RestartBeforeFork: a master that was promoted comes back from a snapshot of
// the time before that, with as many keys; the other replica has newer values.
func TestSafetyF4RestartBeforeFork(t *testing.T) {
	t.Parallel()
	knowsItsPast(t)
	c := newCluster(t, clusterSpec{replicas: 2})
	second, other := c.others()[0], c.others()[1]
	c.write(20)
	save(t, second)
	if _, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: second.Addr}); err != nil {
		t.Fatal(err)
	}
	c.waitFollows(other.Addr)
	c.first.Kill()
	for i := range 20 {
		second.Do(t, "SET", fmt.Sprint("key", i), "newer")
	}
	resptest.WaitFor(t, "the replica to have it", func() bool { return other.Do(t, "GET", "key19") == "newer" })
	c.wait("all to be recorded", func(g topology.Group) bool {
		h := c.prober.Snapshot()
		return g.Promotion == nil && h[other.Addr].Offset == h[second.Addr].Offset && h[other.Addr].ReplID == g.Servers[indexOf(g, second.Addr)].ReplID
	})
	second.Restart(t)
	c.wait("the other to be promoted", func(g topology.Group) bool { return g.Master == other.Addr && g.Promotion == nil })
	if got := other.Do(t, "GET", "key7"); got != "newer" {
		t.Errorf("the key is %q", got)
	}
}

// save makes a server write its RDB, when it has done with the one for a replica.
func save(tb testing.TB, s *resptest.Server) {
	tb.Helper()
	c := s.Client(tb)
	resptest.WaitFor(tb, "an RDB at "+s.Addr, func() bool {
		_, err := c.Do(tb.Context(), "SAVE")
		if err != nil && !strings.Contains(err.Error(), "in progress") {
			tb.Fatal(err)
		}
		return err == nil
	})
}

// restartSlowly restarts a server that takes its time to load; the returned function
// waits until it is done.
func restartSlowly(tb testing.TB, s *resptest.Server) (loaded func()) {
	var restart sync.WaitGroup
	restart.Go(func() { s.Restart(tb) })
	tb.Cleanup(restart.Wait)
	return restart.Wait
}

// TestSafetyF4RestartEmptyReplicaLoads: the only server that has the data is loading
// it when the master comes back with nothing.
func TestSafetyF4RestartEmptyReplicaLoads(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 6, 2) // loading-process-events-interval-bytes
	c := newCluster(t, clusterSpec{replicas: 1, settings: quickly,
		each: map[int][]string{1: {"--key-load-delay", "150000", "--loading-process-events-interval-bytes", "1024", "--rdbcompression", "no"}}})
	replica := c.others()[0]
	for i := range 20 {
		c.first.Do(t, "SET", fmt.Sprint("large", i), strings.Repeat("v", 2000))
	}
	c.write(20)
	save(t, replica)
	run := c.group().Servers[0].RunID
	c.stop()
	replica.Kill()
	loaded := restartSlowly(t, replica)
	probetest.Wait(t, c.prober, replica.Addr, "it to load", func(h probe.Health) bool { return h.State == probe.StateLoading })
	c.first.Restart(t)
	probetest.Wait(t, c.prober, c.first.Addr, "the empty process", func(h probe.Health) bool { return h.RunID != run && h.Keys == 0 })
	c.wake()
	if a := c.waitAlarm("master-empty"); !strings.Contains(a.Text, replica.Addr) {
		t.Errorf("alarm %q", a.Text)
	}
	if g := c.group(); g.Servers[0].RunID != run || g.Promotion != nil {
		t.Errorf("the empty process is used: %+v", g)
	}
	loaded()
	c.wait("the replica to be promoted", func(g topology.Group) bool { return g.Master == replica.Addr && g.Promotion == nil })
	if got := replica.Do(t, "GET", "key7"); got != "v" {
		t.Errorf("the key is %q", got)
	}
}

// TestSafetyF4RestartEmptyNewLeader: a leader that has never seen the former process
// does not take an empty one for it while a replica is away.
func TestSafetyF4RestartEmptyNewLeader(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, settings: quickly, asleep: true})
	c.write(20)
	run := c.group().Servers[0].RunID
	replica := c.others()[0]
	save(t, replica)
	replica.Kill()
	c.first.Kill()
	c.forget(t)
	c.first.Restart(t)
	probetest.Wait(t, c.prober, c.first.Addr, "the empty process", func(h probe.Health) bool { return h.RunID != "" && h.Keys == 0 })
	c.wake()
	c.waitAlarm("master-empty")
	if g := c.group(); g.Servers[0].RunID != run || g.Promotion != nil {
		t.Errorf("the empty process is used: %+v", g)
	}
	replica.Restart(t)
	c.wait("the replica to be promoted", func(g topology.Group) bool { return g.Master == replica.Addr && g.Promotion == nil })
	if got := replica.Do(t, "GET", "key7"); got != "v" {
		t.Errorf("the key is %q", got)
	}
}

// forget makes the prober that of a node that has just started.
func (c *cluster) forget(tb testing.TB) {
	tb.Helper()
	c.prober.SetServers(nil)
	c.prober.SetServers(redis.Targets(c.State()))
	resptest.WaitFor(tb, "nothing to be known", func() bool { return c.prober.Snapshot()[c.first.Addr].RunID == "" })
}

// TestSafetyF2RestartedReplica: a replica that has come back from an old snapshot, and
// has not been in step with its master since, is not promoted by itself, whether it
// says that it is a replica or not.
func TestSafetyF2RestartedReplica(t *testing.T) {
	t.Parallel()
	knowsItsPast(t)
	for _, follows := range []bool{false, true} {
		t.Run(fmt.Sprintf("follows %v", follows), func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, clusterSpec{replicas: 1, settings: quickly})
			replica := c.others()[0]
			c.write(20)
			save(t, replica)
			c.overwrite(20)
			replica.Kill()
			probetest.Wait(t, c.prober, replica.Addr, "the loss of the replica", func(h probe.Health) bool { return h.State == probe.StateDown })
			c.first.Kill()
			c.waitAlarm("failover-blocked")
			if follows {
				replica.RestartWith(t, "--replicaof", "127.0.0.1", fmt.Sprint(c.first.Port))
			} else {
				replica.Restart(t)
			}
			probetest.Wait(t, c.prober, replica.Addr, "the replica", func(h probe.Health) bool { return h.State == probe.StateUp && h.RunID != c.group().Servers[1].RunID })
			c.wait("a decision", func(g topology.Group) bool {
				return g.Promoted != 0 || slices.ContainsFunc(c.control.Alarms(), func(a Alarm) bool { return strings.Contains(a.Text, "it has restarted") })
			})
			if g := c.group(); g.Master != c.first.Addr {
				t.Fatalf("%s was promoted with %q, history:\n%s", g.Master, replica.Do(t, "GET", "key7"), c.history())
			}
			if _, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: replica.Addr, Force: true}); err != nil {
				t.Fatal(err)
			}
		})
	}
}

// TestRestartBeforePromotion: a server is promoted while its disk has not got what it has
// copied, and comes back with that: as many keys, and old values. The key that was set when
// it was promoted tells, and the other server, which has all, is promoted.
func TestRestartBeforePromotion(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, args: []string{"--appendonly", "yes", "--appendfsync", "always"}})
	replica := c.others()[0]
	c.write(20)
	resptest.WaitFor(t, "its disk to have them", func() bool {
		f := resp.ParseInfo(replica.Do(t, "INFO", "persistence"))
		return f["aof_rewrite_in_progress"] == "0" && f["aof_rewrite_scheduled"] == "0"
	})
	replica.Do(t, "CONFIG", "SET", "appendonly", "no")
	c.first.Do(t, "SET", "key7", "new")
	c.caughtUp()
	if _, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: replica.Addr, Who: "someone"}); err != nil {
		t.Fatal(err)
	}
	c.waitFollows(c.first.Addr)
	probetest.Wait(t, c.prober, replica.Addr, "the keys", func(h probe.Health) bool { return h.Role == redis.RoleMaster && h.Keys >= 20 })
	replica.Restart(t)
	c.wait("the other to be promoted", func(g topology.Group) bool { return g.Master == c.first.Addr && g.Promotion == nil })
	c.waitFollows(replica.Addr)
	for _, server := range []*resptest.Server{c.first, replica} {
		if got := server.Do(t, "GET", "key7"); got != "new" {
			t.Errorf("%s has %q", server.Addr, got)
		}
	}
	// One that is seen while it loads is replaced before it can tell what it has.
	if h := c.history(); !strings.Contains(h, "its data is older") && !strings.Contains(h, "is loading its data") {
		t.Errorf("history:\n%s", h)
	}
}
