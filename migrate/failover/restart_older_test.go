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

// needsSavedOffset skips the test on servers that lose their replication offset when they restart as a master.
func needsSavedOffset(tb testing.TB) {
	tb.Helper()
	f := mustInspect(tb, redis.Target{Addr: resptest.StartRedis(tb).Addr})
	if v, _ := redis.ParseVersion(f.Version); v.Less(redis.Version{Major: 7}) {
		tb.Skipf("Redis %s does not keep its replication ID over a restart as a master", f.Version)
	}
}

// overwrite changes the values of the keys created by write, and waits for the replicas.
func (c *cluster) overwrite(keys int) {
	c.tb.Helper()
	for i := range keys {
		c.first.Do(c.tb, "SET", fmt.Sprint("key", i), "newer")
	}
	c.caughtUp()
	offset := mustInspect(c.tb, redis.Target{Addr: c.first.Addr}).Offset
	probetest.Wait(c.tb, c.prober, c.first.Addr, "the offset", func(h probe.Health) bool { return h.Offset >= offset })
}

// TestMasterFromOldSnapshotIsReplaced restarts a master with the same keys but older values than its replica (SAFETY F4).
func TestMasterFromOldSnapshotIsReplaced(t *testing.T) {
	t.Parallel()
	needsSavedOffset(t)
	for _, how := range []string{"as it was", "while the replica copies it", "as a replica"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			restartOlder(t, how)
		})
	}
}

func restartOlder(t *testing.T, how string) {
	// Without the guard, the replica can synchronize with the restarted master.
	c := newCluster(t, clusterSpec{replicas: 1, settings: []string{"restart-guard", "no"}})
	replica := c.others()[0]
	c.write(20)
	save(t, c.first)
	c.overwrite(20)
	switch how {
	case "as it was":
		c.first.RestartWith(t, delayedSync...)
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
		return g.Promotion == nil && (g.Promoted != 0 || g.Servers[0].RunID == mustInspect(t, redis.Target{Addr: c.first.Addr}).RunID)
	})
	if g := c.group(); g.Master != replica.Addr || !strings.Contains(c.history(), "older") {
		t.Errorf("master %s, history:\n%s", g.Master, c.history())
	}
	c.waitFollows(c.others()[0].Addr)
	for _, s := range c.servers {
		s.Want(t, "newer", "GET", "key7")
	}
}

// TestRecoveryWaitsForNewerReplica restarts a master from an old snapshot while the replica with the newer values is down (SAFETY
// F4).
func TestRecoveryWaitsForNewerReplica(t *testing.T) {
	t.Parallel()
	needsSavedOffset(t)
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
	replica.Want(t, "newer", "GET", "key7")
}

// TestSnapshotBeforePromotionLoses restarts a promoted master from a snapshot that predates its promotion (SAFETY F4).
func TestSnapshotBeforePromotionLoses(t *testing.T) {
	t.Parallel()
	needsSavedOffset(t)
	c := newCluster(t, clusterSpec{replicas: 2})
	second, other := c.others()[0], c.others()[1]
	c.write(20)
	save(t, second)
	c.mustPromote(Promote{Group: 1, Addr: second.Addr})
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
	other.Want(t, "newer", "GET", "key7")
}

// save runs SAVE, waiting for any background save to finish first.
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

// restartSlowly restarts a server in the background, and returns a function that waits until it has loaded its data.
func restartSlowly(tb testing.TB, s *resptest.Server) (loaded func()) {
	var restart sync.WaitGroup
	restart.Go(func() { s.Restart(tb) })
	tb.Cleanup(restart.Wait)
	return restart.Wait
}

// TestRecoveryWaitsForLoadingReplica restarts a master empty while the only server with the data is loading it (SAFETY F4).
func TestRecoveryWaitsForLoadingReplica(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 6, 2) // for loading-process-events-interval-bytes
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
	replica.Want(t, "v", "GET", "key7")
}

// TestNewLeaderDistrustsEmptyMaster checks that a leader that never saw the old process still waits for the replica (SAFETY F4).
func TestNewLeaderDistrustsEmptyMaster(t *testing.T) {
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
	replica.Want(t, "v", "GET", "key7")
}

// forget resets the prober, as if its node had just started.
func (c *cluster) forget(tb testing.TB) {
	tb.Helper()
	c.prober.SetServers(nil)
	c.prober.SetServers(redis.Targets(c.State()))
	resptest.WaitFor(tb, "nothing to be known", func() bool { return c.prober.Snapshot()[c.first.Addr].RunID == "" })
}

// TestRestartedReplicaIsNotPromoted checks that a replica restored from an old snapshot is not promoted automatically, whichever
// role it reports (SAFETY F2).
func TestRestartedReplicaIsNotPromoted(t *testing.T) {
	t.Parallel()
	needsSavedOffset(t)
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
			c.mustPromote(Promote{Group: 1, Addr: replica.Addr, Force: true})
		})
	}
}

// TestRestartBeforePromotion restarts a promoted server from an AOF with the same keys but old values. The missing group key shows
// that it is outdated, so the other server is promoted.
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
	c.mustPromote(Promote{Group: 1, Addr: replica.Addr, Who: "someone"})
	c.waitFollows(c.first.Addr)
	probetest.Wait(t, c.prober, replica.Addr, "the keys", func(h probe.Health) bool { return h.Role == redis.RoleMaster && h.Keys >= 20 })
	replica.Restart(t)
	c.wait("the other to be promoted", func(g topology.Group) bool { return g.Master == c.first.Addr && g.Promotion == nil })
	c.waitFollows(replica.Addr)
	for _, server := range []*resptest.Server{c.first, replica} {
		server.Want(t, "new", "GET", "key7")
	}
	// A master that is probed while it is loading is replaced before its data can be compared.
	if h := c.history(); !strings.Contains(h, "its data is older") && !strings.Contains(h, "is loading its data") {
		t.Errorf("history:\n%s", h)
	}
}

// TestOverwrittenReplicaRaisesAlert lets an unguarded replica synchronize with its restarted master at each stage of the recovery.
// The newer values are lost, so the group must not return to service without a rollback alert.
func TestOverwrittenReplicaRaisesAlert(t *testing.T) {
	t.Parallel()
	needsSavedOffset(t)
	for _, data := range []string{"empty", "snapshot"} {
		for _, stage := range []string{"comparison", "barrier", "role change"} {
			t.Run(data+"/"+stage, func(t *testing.T) {
				t.Parallel()
				overwriteReplica(t, data == "snapshot", stage)
			})
		}
	}
}

func overwriteReplica(t *testing.T, snapshot bool, stage string) {
	c := newCluster(t, clusterSpec{replicas: 1, settings: []string{"restart-guard", "no"}, asleep: true, hold: "KEPT"})
	replica := c.others()[0]
	if c.write(20); snapshot {
		save(t, c.first)
	}
	c.overwrite(20)
	replica.Do(t, "CONFIG", "SET", "masterauth", "wrong", "masteruser", "nobody") // postpones the synchronization
	c.first.Restart(t)
	probetest.Wait(t, c.prober, c.first.Addr, "the new process", func(h probe.Health) bool { return hasRestarted(h, c.group().Servers[0]) })
	synced := make(chan struct{})
	switch stage {
	case "barrier":
		c.barrier = func(uint64) ([]topology.Node, error) {
			select {
			case <-synced:
			case <-t.Context().Done():
			}
			return nil, nil
		}
		c.wake()
		c.wait("the promotion", func(g topology.Group) bool { return g.Promotion != nil })
	case "role change":
		c.wake()
		c.held.waitHeld(t)
	}
	replica.Do(t, "CONFIG", "SET", "masterauth", "", "masteruser", "")
	c.waitFollows(c.held.addr)
	close(synced)
	if c.held.free(); stage == "comparison" {
		c.wake()
	}
	g := c.wait("the recovery", func(g topology.Group) bool {
		return g.Promotion == nil && g.Servers[indexOf(g, g.Master)].RunID == mustInspect(t, c.target(g.Master)).RunID
	})
	if got := c.servers[g.Master].Do(t, "GET", "key7"); got == "newer" || g.Rollback == nil {
		t.Errorf("the master has %q, and the alert is %+v; history:\n%s", got, g.Rollback, c.history())
	}
}
