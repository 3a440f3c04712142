package failover

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"testing"

	"codis/migrate/fence"
	"codis/migrate/probe"
	"codis/migrate/probe/probetest"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// durableArgs make a server persist every write.
var durableArgs = []string{"--appendonly", "yes", "--appendfsync", "always"}

// waitAOF waits until a server's AOF contains the data from its last synchronization.
func waitAOF(tb testing.TB, s *resptest.Server) {
	tb.Helper()
	c := s.Client(tb)
	resptest.WaitFor(tb, "a log at "+s.Addr, func() bool {
		info := resptest.Do(tb, c, "INFO", "persistence")
		now := resp.ParseInfo(info.Text())
		return now["aof_enabled"] == "1" && now["aof_rewrite_in_progress"] == "0" && now["aof_rewrite_scheduled"] == "0"
	})
}

// onPromotionDone arranges for do to be called when a promotion is committed, before the controller continues.
func (c *cluster) onPromotionDone(do func()) {
	c.applied = func(b topology.Body) {
		if _, ok := b.(topology.PromotionDone); ok {
			do()
		}
	}
}

// TestPromotedRoleSurvivesCrash kills a new master as soon as nodes could use it. Restarted from its config file, it must still be
// a master and have its writes (SAFETY F3).
func TestPromotedRoleSurvivesCrash(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, args: append(durableArgs, resptest.WithFile), asleep: true})
	to := c.others()[0]
	c.write(20)
	waitAOF(t, to)
	to.Do(t, "CONFIG", "REWRITE") // saves the replica role
	c.onPromotionDone(func() {
		to.Do(t, "SET", "later", "x")
		to.Kill()
	})
	c.wake()
	c.mustPromote(Promote{Group: 1, Addr: to.Addr})
	c.stop()
	run := c.group().Servers[1].RunID
	to.Restart(t)
	if f := mustInspect(t, targetOf(to)); f.Role != redis.RoleMaster || to.Do(t, "GET", "later") != "x" {
		t.Errorf("it came back as %+v", f)
	}
	c.wake()
	c.wait("the new process to be recorded", func(g topology.Group) bool {
		return g.Master == to.Addr && g.Servers[1].RunID != run && g.Promotion == nil
	})
	c.waitFollows(c.first.Addr)
	if got := c.first.Do(t, "GET", "later"); got != "x" {
		t.Errorf("the old master has %q, history:\n%s", got, c.history())
	}
}

// promoteAndKill promotes the only replica, writes to it, and kills it before the switchover's follow-up steps. The old master is
// demoted only if demote is set.
func promoteAndKill(t *testing.T, c *cluster, demote bool) *resptest.Server {
	t.Helper()
	to := c.others()[0]
	c.write(20)
	waitAOF(t, to)
	if !demote {
		c.confirm = func() error { return errors.New("it does not lead") }
	}
	c.onPromotionDone(func() {
		to.Do(t, "SET", "later", "x")
		to.Kill()
	})
	c.wake()
	c.mustPromote(Promote{Group: 1, Addr: to.Addr})
	if demote {
		resptest.WaitFor(t, "the order to the old master", func() bool { return mustInspect(t, targetOf(c.first)).Role == redis.RoleReplica })
	}
	c.stop()
	c.memory.mu.Lock()
	c.applied, c.confirm = nil, nil
	c.memory.mu.Unlock()
	return to
}

// TestMasterRestartedAsReplicaIsRestored restarts a new master with an old command line that makes it a replica. It has all its
// data, so it becomes the master again (SAFETY F4).
func TestMasterRestartedAsReplicaIsRestored(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, args: durableArgs, asleep: true})
	to := promoteAndKill(t, c, true)
	run := c.group().Servers[1].RunID
	to.RestartWith(t, "--replicaof", "127.0.0.1", fmt.Sprint(c.first.Port))
	c.wake()
	c.wait("the new process to be recorded", func(g topology.Group) bool { return g.Servers[1].RunID != run })
	g := c.group()
	if g.Master != to.Addr || g.Promotion != nil || mustInspect(t, targetOf(to)).Role != redis.RoleMaster {
		t.Errorf("group %+v, history:\n%s", g, c.history())
	}
	c.waitFollows(c.first.Addr)
	if got := c.first.Do(t, "GET", "later"); got != "x" || !strings.Contains(c.history(), "no other server is known to have newer data") {
		t.Errorf("the old master has %q, history:\n%s", got, c.history())
	}
}

// TestMasterRestartedAsEmptyReplicaIsReplaced checks that the old master, which is in sync, takes over again (SAFETY F4).
func TestMasterRestartedAsEmptyReplicaIsReplaced(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1})
	to := c.others()[0]
	c.write(20)
	c.mustPromote(Promote{Group: 1, Addr: to.Addr})
	to.Do(t, "SET", "later", "x")
	c.waitFollows(c.first.Addr)
	resptest.WaitFor(t, "the write", func() bool { return c.first.Do(t, "GET", "later") == "x" })
	to.RestartWith(t, "--replicaof", "127.0.0.1", fmt.Sprint(c.first.Port))
	c.wait("the old master to be it again", func(g topology.Group) bool { return g.Master == c.first.Addr && g.Promotion == nil })
	c.waitFollows(to.Addr)
	if got := to.Do(t, "GET", "later"); got != "x" {
		t.Errorf("the key is %q, history:\n%s", got, c.history())
	}
}

// TestOverwrittenMasterIsReportedAsRollback lets a restarted new master synchronize with the old one before the controller runs.
// Its writes are lost, and an alert must say so (SAFETY F4).
func TestOverwrittenMasterIsReportedAsRollback(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, args: durableArgs, asleep: true})
	to := promoteAndKill(t, c, false)
	run := c.group().Servers[1].RunID
	to.RestartWith(t, "--replicaof", "127.0.0.1", fmt.Sprint(c.first.Port))
	probetest.Wait(t, c.prober, to.Addr, "the copy", func(h probe.Health) bool { return h.LinkUp && h.RunID != run })
	c.wake()
	c.waitRecovered().Want(t, "v", "GET", "key7")
	if r := c.group().Rollback; r == nil || !strings.Contains(r.Evidence, "predates the promotion of "+to.Addr) {
		t.Errorf("history:\n%s", c.history())
	}
}

// TestSwappedRolesAfterRestartLoseNothing restarts both servers with their roles reversed (SAFETY F4).
func TestSwappedRolesAfterRestartLoseNothing(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, args: durableArgs})
	replica := c.others()[0]
	c.write(20)
	waitAOF(t, replica)
	c.stop()
	c.first.Kill()
	replica.Restart(t)
	c.first.RestartWith(t, "--replicaof", "127.0.0.1", fmt.Sprint(replica.Port))
	probetest.Wait(t, c.prober, c.first.Addr, "the copy", func(h probe.Health) bool { return h.LinkUp })
	c.wake()
	g := c.wait("the end", func(g topology.Group) bool { return g.Promoted != 0 && g.Promotion == nil })
	c.waitFollows(replica.Addr)
	for _, s := range c.servers {
		s.Want(t, "v", "GET", "key7")
	}
	if !strings.Contains(c.history(), "no other server is known to have newer data") {
		t.Errorf("group %+v, history:\n%s", g, c.history())
	}
}

// TestExternalDataIsNotServed checks that a master that has synchronized with an external server is not used until the operator
// runs the command suggested by the alarm.
func TestExternalDataIsNotServed(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{asleep: true}) // so that its data has no label yet
	external := resptest.StartRedis(t)
	c.write(20)
	c.stop()
	run := c.group().Servers[0].RunID
	fill(t, external.Addr, 30)
	c.first.RestartWith(t, "--replicaof", "127.0.0.1", fmt.Sprint(external.Port))
	probetest.Wait(t, c.prober, c.first.Addr, "the copy", func(h probe.Health) bool { return h.LinkUp })
	c.wake()
	if a := c.waitAlarm("master-role"); !strings.Contains(a.String(), "CODIS.GROUP REPLACE 1 "+c.first.Addr+" FORCE") {
		t.Errorf("alarm %q", a.Text)
	}
	if g := c.group(); g.Servers[0].RunID != run || g.Promotion != nil {
		t.Errorf("group %+v", g)
	}
	if _, err := c.control.Replace(t.Context(), Replace{Group: 1, Addr: c.first.Addr, Who: "someone"}); err != nil {
		t.Fatal(err)
	}
	if f := mustInspect(t, targetOf(c.first)); f.Role != redis.RoleMaster || f.RunID != c.group().Servers[0].RunID {
		t.Errorf("it is %+v, group %+v", f, c.group())
	}
}

// TestOldMasterTakesOverFromShortLivedMaster kills a new master before any server replicates from it. The old master, demoted or
// not, has everything up to the promotion (SAFETY F2).
func TestOldMasterTakesOverFromShortLivedMaster(t *testing.T) {
	t.Parallel()
	for _, given := range []bool{false, true} {
		t.Run(fmt.Sprintf("demoted %v", given), func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, clusterSpec{replicas: 1, settings: quickly, args: durableArgs, asleep: true})
			to := promoteAndKill(t, c, given)
			c.wake()
			g := c.wait("the old master to be it again", func(g topology.Group) bool { return g.Master == c.first.Addr && g.Promotion == nil })
			if got := c.first.Do(t, "GET", "key7"); got != "v" || len(g.Forks) != 1 || g.Forks[0].Addr != to.Addr {
				t.Errorf("the key is %q, group %+v", got, g)
			}
			to.Restart(t)
			c.waitFollows(to.Addr)
			c.wait("the loss to be recorded", func(g topology.Group) bool { return len(g.Forks) == 0 })
		})
	}
}

// TestForgetPromotion checks that another cluster's epoch is replaced only if it is unchanged, and that the new epoch is
// replicated.
func TestForgetPromotion(t *testing.T) {
	t.Parallel()
	m, r := resptest.StartRedis(t), resptest.StartRedis(t)
	m.Do(t, "SET", fence.GroupKey, "4711")
	if err := follow(t, FollowRequest{Replica: targetOf(r), Master: targetOf(m)}); err != nil {
		t.Fatal(err)
	}
	if f := mustInspect(t, targetOf(m)); f.Promoted != 4711 {
		t.Errorf("the master's epoch is %d", f.Promoted)
	}
	if err := ForgetPromotion(t.Context(), Forget{Master: targetOf(m), Was: 4710, Epoch: 12}); err == nil || !strings.Contains(err.Error(), "another cluster") {
		t.Errorf("another epoch than the one that was seen: %v", err)
	}
	if got := m.Do(t, "GET", fence.GroupKey); got != "4711" {
		t.Errorf("another epoch than the one that was seen is gone, %q is there", got)
	}
	if err := ForgetPromotion(t.Context(), Forget{Master: targetOf(m), Was: 4711, Epoch: 12}); err != nil {
		t.Fatal(err)
	}
	resptest.WaitFor(t, "the replica's key", func() bool { return r.Do(t, "GET", fence.GroupKey) == "12" })
	// A delayed role change from the server's previous group must still be fenced.
	if err := changeRole(t, m, roleChange{epoch: 11, follow: &redis.Target{Addr: r.Addr}}); !errors.Is(err, errFenced) {
		t.Errorf("a late order: %v", err)
	}
	if err := changeRole(t, r, roleChange{epoch: 13}); err != nil {
		t.Errorf("the replica can't be promoted: %v", err)
	}
}

// TestForgetPromotionWhenFull checks that the epoch is also replaced on a master that is out of memory.
func TestForgetPromotionWhenFull(t *testing.T) {
	t.Parallel()
	m := resptest.StartRedis(t)
	m.Do(t, "SET", fence.GroupKey, "4711")
	m.Do(t, "CONFIG", "SET", "maxmemory", "1")
	if err := ForgetPromotion(t.Context(), Forget{Master: targetOf(m), Was: 4711, Epoch: 12}); err != nil {
		t.Fatal(err)
	}
	m.Want(t, "12", "GET", fence.GroupKey)
}

// TestOtherClustersEpoch checks that only FORCE overrides another cluster's epoch, and that the errors name the commands to run.
func TestOtherClustersEpoch(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, settings: noFailover})
	replica := c.others()[0]
	c.first.Do(t, "SET", fence.GroupKey, "4000000")
	resptest.WaitFor(t, "the replica's key", func() bool { return replica.Do(t, "GET", fence.GroupKey) == "4000000" })
	_, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: replica.Addr})
	if !errors.Is(err, errFenced) || !strings.Contains(err.Error(), "then run CODIS.FSCK REPAIR") ||
		!strings.Contains(err.Error(), "CODIS.GROUP PROMOTE 1 "+replica.Addr+" FORCE") {
		t.Errorf("without FORCE: %v", err)
	}
	if g := c.group(); g.Master != c.first.Addr {
		t.Fatalf("%s is the master", g.Master)
	}
	save(t, c.first)
	c.first.Kill()
	c.mustPromote(Promote{Group: 1, Addr: replica.Addr, Force: true})
	if g := c.group(); g.Master != replica.Addr || replica.Do(t, "GET", fence.GroupKey) != strconv.FormatUint(g.Promoted, 10) {
		t.Errorf("group %+v, key %s", g, replica.Do(t, "GET", fence.GroupKey))
	}
	// The old master still has the other cluster's epoch, and a replication ID that this cluster does not know.
	c.first.Restart(t)
	resptest.WaitFor(t, "advice", func() bool { return strings.Contains(c.history(), "CODIS.GROUP RESYNC 1 "+c.first.Addr) })
	resptest.WaitFor(t, "the advice to work", func() bool { return c.control.Resync(t.Context(), Resync{Group: 1, Addr: c.first.Addr}) == nil })
	c.waitFollows(c.first.Addr)
	if _, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: c.first.Addr}); err != nil {
		t.Errorf("back again: %v", err)
	}
}

// TestLaterPromotionIsNotOverruled checks that a deposed leader does not mistake its successor's epoch for another cluster's, even
// with FORCE.
func TestLaterPromotionIsNotOverruled(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1})
	replica := c.others()[0]
	c.first.Do(t, "SET", fence.GroupKey, "4000000")
	resptest.WaitFor(t, "the replica's key", func() bool { return replica.Do(t, "GET", fence.GroupKey) == "4000000" })
	c.mu.Lock()
	c.confirm = func() error { return ErrNotLeading }
	c.mu.Unlock()
	if _, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: replica.Addr, Force: true}); !errors.Is(err, errFenced) {
		t.Errorf("by a leader of the past: %v", err)
	}
	replica.Want(t, "4000000", "GET", fence.GroupKey)
}

// TestTemporarySettingsAreRestored checks that settings lifted for a role change are restored even if leadership is lost in the
// meantime.
func TestTemporarySettingsAreRestored(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t, "--maxmemory", "104857600", "--replica-serve-stale-data", "no")
	for _, test := range []struct {
		name string
		do   func(ctx context.Context, c *resp.Client, end func() error) error
	}{
		{"maxmemory", func(ctx context.Context, c *resp.Client, end func() error) error {
			o := roleChange{epoch: 1, follow: &redis.Target{Addr: s.Addr}, confirm: func(context.Context) error { return end() }}
			return newReconciler(&Controller{log: slog.New(slog.DiscardHandler)}, 1).sendWithoutLimit(ctx, c, o)
		}},
		{"replica-serve-stale-data", func(ctx context.Context, c *resp.Client, end func() error) error {
			tries := 0
			return withoutMaster(ctx, c, func() error {
				if tries++; tries == 1 {
					return &resp.ServerError{Code: "MASTERDOWN"}
				}
				return end()
			})
		}},
	} {
		c, was := s.Client(t), s.Setting(t, test.name)
		ctx, cancel := context.WithCancel(t.Context())
		err := test.do(ctx, c, func() error {
			if s.Setting(t, test.name) == was {
				t.Errorf("%s was not changed", test.name)
			}
			cancel()
			_, err := c.Do(ctx, "PING")
			return err
		})
		if now := s.Setting(t, test.name); now != was || !errors.Is(err, context.Canceled) {
			t.Errorf("%s is %s, was %s; %v", test.name, now, was, err)
		}
	}
}
