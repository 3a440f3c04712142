package failover

import (
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/migrate/fence"
	"codis/migrate/probe"
	"codis/migrate/probe/probetest"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

func TestManualRoleChangesAreReverted(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 2})
	external := resptest.StartRedis(t)
	one, two := c.others()[0], c.others()[1]
	c.first.Do(t, "SET", "k", "v")
	c.caughtUp()

	one.Do(t, "REPLICAOF", "NO", "ONE")
	c.waitFollows(one.Addr)
	two.Do(t, "REPLICAOF", "127.0.0.1", fmt.Sprint(external.Port))
	c.waitFollows(two.Addr)
	c.wait("both in the history", func(topology.Group) bool {
		return strings.Contains(c.history(), one.Addr+" reconfigured as a replica of "+c.first.Addr) && strings.Contains(c.history(), "it replicates from "+external.Addr)
	})

	// Swap the roles manually. The configured master is restored, with the writes made in the meantime. A heartbeat during the swap would
	// force a full synchronization, and so a failover.
	c.stop()
	c.caughtUp()
	one.Do(t, "REPLICAOF", "NO", "ONE")
	one.Do(t, "SET", "k", "manually")
	c.first.Do(t, "REPLICAOF", "127.0.0.1", fmt.Sprint(one.Port))
	c.wake()
	c.wait("the master to be put back", func(g topology.Group) bool {
		return mustInspect(t, redis.Target{Addr: c.first.Addr}).Role == redis.RoleMaster && strings.Contains(c.history(), "is the master again")
	})
	for _, s := range c.others() {
		c.waitFollows(s.Addr)
	}
	if g := c.group(); g.Master != c.first.Addr || g.Promoted != 0 {
		t.Errorf("group %+v", g)
	}

	// A restarted replica is recorded.
	run := c.group().Servers[1].RunID
	one.Restart(t)
	c.waitFollows(one.Addr)
	c.wait("the new process to be recorded", func(g topology.Group) bool { return g.Servers[1].RunID != run })
}

// TestDetachedIsLeftAlone checks that a pending role change is dropped when its server is detached, because the server may join
// another group.
func TestDetachedIsLeftAlone(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1})
	replica := c.others()[0]
	c.memory.mu.Lock()
	c.memory.confirm = sync.OnceValue(func() error {
		c.Must(topology.ServerDetach{Group: 1, Addr: replica.Addr})
		return nil
	})
	c.memory.mu.Unlock()
	replica.Do(t, "REPLICAOF", "NO", "ONE")
	resptest.WaitFor(t, "the server to be detached", func() bool { return len(c.group().Servers) == 1 })
	resptest.WaitFor(t, "the role change to finish", func() bool { return !c.control.reconcilerOf(1).tasks.Active()[key{stepFollow, replica.Addr}] })
	if f := mustInspect(t, targetOf(replica)); f.Role != redis.RoleMaster {
		t.Errorf("it was made a replica of %s", f.MasterAddr)
	}
}

func TestGroupKeyIsRestoredAfterFlush(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1})
	to := c.others()[0]
	c.mustPromote(Promote{Group: 1, Addr: to.Addr})
	to.Do(t, "FLUSHALL")
	want := fmt.Sprint(c.group().Promoted)
	resptest.WaitFor(t, "the key", func() bool { return to.Do(t, "GET", fence.GroupKey) == want })
}

// TestNextLeaderResumesPromotion checks that a new controller completes a recorded promotion, whether or not the candidate has
// already applied it.
func TestNextLeaderResumesPromotion(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	for _, promoted := range []bool{false, true} {
		t.Run(fmt.Sprintf("promoted %v", promoted), func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, clusterSpec{replicas: 2, asleep: true})
			c.first.Do(t, "SET", "k", "v")
			c.caughtUp()
			to := c.others()[1]
			c.first.Kill()
			c.Must(topology.PromotionBegin{Group: 1, Kind: topology.PromotionFailover, From: c.first.Addr, FromRunID: c.group().Servers[0].RunID, To: to.Addr, Reason: "test"})
			epoch := c.group().Promotion.Epoch
			if promoted {
				if err := changeRole(t, to, roleChange{epoch: epoch}); err != nil {
					t.Fatal(err)
				}
			}
			c.wake()
			g := c.wait("the promotion's end", func(g topology.Group) bool { return g.Promotion == nil })
			if g.Promoted != epoch || g.Master != to.Addr {
				t.Fatalf("group %+v, history:\n%s", g, c.history())
			}
			for _, s := range c.others() {
				if s != c.first {
					c.waitFollows(s.Addr)
				}
			}
		})
	}
}

// TestAbandonedPromotion checks that a candidate that applied an aborted promotion becomes a replica again, although its epoch is
// higher than its master's.
func TestAbandonedPromotion(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, asleep: true})
	to := c.others()[0]
	c.Must(topology.PromotionBegin{Group: 1, Kind: topology.PromotionSwitchover, From: c.first.Addr, FromRunID: c.group().Servers[0].RunID, To: to.Addr, Reason: "test"})
	epoch := c.group().Promotion.Epoch
	if err := changeRole(t, to, roleChange{epoch: epoch}); err != nil {
		t.Fatal(err)
	}
	c.Must(topology.PromotionAbandon{Group: 1, Epoch: epoch, Reason: "test"})
	c.wake()
	c.waitFollows(to.Addr)
	if g := c.group(); g.Master != c.first.Addr {
		t.Errorf("group %+v", g)
	}
}

// migrating starts a format 4 migration to a new group, and returns the batch's epoch.
func (c *cluster) migrating() uint64 {
	c.tb.Helper()
	other := resptest.StartRedis(c.tb)
	f := mustInspect(c.tb, redis.Target{Addr: other.Addr})
	c.Must(topology.GroupAdd{ID: 2, Servers: []topology.Server{{Addr: other.Addr, RunID: f.RunID, ReplID: f.ReplID, Version: f.Version}}})
	moves := []topology.SlotMove{{Start: 3, End: 5, From: 1, To: 2}}
	job := c.Must(topology.JobCreate{Kind: topology.JobMigrate, Moves: moves})
	epoch := c.Must(topology.SlotsHold{Job: job, Moves: moves})
	client := c.first.Client(c.tb)
	for db := range 16 {
		for _, args := range [][]string{{"SELECT", fmt.Sprint(db)}, {"SET", string(fence.AppendFenceKey(nil, epoch)), fmt.Sprint(epoch)}} {
			resptest.Do(c.tb, client, args...)
		}
	}
	c.Must(topology.SlotsMigrate{Job: job, Epoch: epoch})
	for _, replica := range c.others() {
		resptest.WaitFor(c.tb, "the fences", func() bool { return mustInspect(c.tb, redis.Target{Addr: replica.Addr}).Keys[15] == 1 })
	}
	return epoch
}

// TestReplicaWithoutFenceIsNotPromoted covers SAFETY F6.
func TestReplicaWithoutFenceIsNotPromoted(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, settings: quickly, asleep: true})
	replica, epoch := c.others()[0], c.migrating()
	at := replica.Client(t)
	for _, args := range [][]string{{"CONFIG", "SET", "replica-read-only", "no"}, {"SELECT", "7"}, {"DEL", string(fence.AppendFenceKey(nil, epoch))}} {
		resptest.Do(t, at, args...)
	}
	c.first.Kill()
	c.wake()
	if a := c.waitAlarm("failover-failed"); !strings.Contains(a.Text, "the fence in database 7 is missing") {
		t.Errorf("alarm %q", a.Text)
	}
	if g := c.group(); g.Master != c.first.Addr || g.Promotion != nil || strings.Contains(c.history(), "begins") {
		t.Errorf("group %+v, history:\n%s", g, c.history())
	}
	resptest.Do(t, at, "SET", string(fence.AppendFenceKey(nil, epoch)), fmt.Sprint(epoch))
	c.wait("a failover", func(g topology.Group) bool { return g.Master == replica.Addr && g.Promotion == nil })
}

// TestReplicaInSyncIsNoted checks that a new replica is reported as syncing, and that the history records when it is in sync.
func TestReplicaInSyncIsNoted(t *testing.T) {
	resptest.Needs(t, 7, 0)
	t.Parallel()
	seen := resptest.NewLog(slog.LevelDebug)
	c := newCluster(t, clusterSpec{config: func(c *Config) { c.Logger = slog.New(seen) }})
	fill(t, c.first.Addr, 300)
	c.first.Do(t, "CONFIG", "SET", "rdbcompression", "no", "rdb-key-save-delay", "10000") // streams for 3 s, starting immediately
	blank := resptest.StartRedis(t)
	if _, err := BeginFollow(t.Context(), FollowRequest{Replica: targetOf(blank), Master: targetOf(c.first)}); err != nil {
		t.Fatal(err)
	}
	f := mustInspect(t, targetOf(blank))
	c.servers[blank.Addr] = blank
	c.Must(topology.ServerAttach{Group: 1, Server: topology.Server{Addr: blank.Addr, Version: f.Version}})
	probetest.Wait(t, c.prober, blank.Addr, "the copy to be seen", func(h probe.Health) bool { return h.State == probe.StateSyncing && h.SyncRead > 0 })
	if p := Prospects(c.State(), c.prober.Snapshot(), time.Now())[1]; p.Possible {
		t.Errorf("got %+v: what it has is not whole", p)
	}
	probetest.Wait(t, c.prober, blank.Addr, "the end of the copy", func(h probe.Health) bool { return h.LinkUp && !h.Copying && !h.Synced.IsZero() })
	want := "server " + blank.Addr + " finished synchronizing with its master " + c.first.Addr + " and is in sync"
	c.wait("a line of the history", func(topology.Group) bool { return strings.Contains(c.history(), want) })
	c.wait("its replication ID to be recorded", func(g topology.Group) bool { return g.Servers[1].ReplID == g.Servers[0].ReplID })
	if n := strings.Count(c.history(), want); n != 1 {
		t.Errorf("recorded %d times:\n%s", n, c.history())
	}
	if got := seen.Level(want); got != "INFO" {
		t.Errorf("good news has level %q", got)
	}
}
