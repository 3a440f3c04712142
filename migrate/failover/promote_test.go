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

// kept is what servers need to come back with what they had.
var kept = []string{"--appendonly", "yes", "--appendfsync", "always"}

// waitKept waits until what a server has copied is in its log.
func waitKept(tb testing.TB, s *resptest.Server) {
	tb.Helper()
	c := s.Client(tb)
	resptest.WaitFor(tb, "a log at "+s.Addr, func() bool {
		info, err := c.Do(tb.Context(), "INFO", "persistence")
		if err != nil {
			tb.Fatal(err)
		}
		now := resp.ParseInfo(info.Text())
		return now["aof_enabled"] == "1" && now["aof_rewrite_in_progress"] == "0" && now["aof_rewrite_scheduled"] == "0"
	})
}

// asDone calls do as soon as the next promotion is committed, before anything else happens.
func (c *cluster) asDone(do func()) {
	c.applied = func(b topology.Body) {
		if _, ok := b.(topology.PromotionDone); ok {
			do()
		}
	}
}

// TestSafetyF3PromotedIsKept: a new master is killed at the moment from which on nodes
// use it, and started again as its file says. It is a master, with what it was written.
func TestSafetyF3PromotedIsKept(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, args: append(kept, resptest.WithFile), asleep: true})
	to := c.others()[0]
	c.write(20)
	waitKept(t, to)
	to.Do(t, "CONFIG", "REWRITE") // it is a replica in its file
	c.asDone(func() {
		to.Do(t, "SET", "later", "x")
		to.Kill()
	})
	c.wake()
	if _, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: to.Addr}); err != nil {
		t.Fatal(err)
	}
	c.stop()
	run := c.group().Servers[1].RunID
	to.Restart(t)
	if f := MustInspect(t, Target(to)); f.Role != redis.RoleMaster || to.Do(t, "GET", "later") != "x" {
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

// promoteAndKill makes the only replica the master, writes to it and kills it, before
// anything else is done that a switchover does. The old master is not made its replica
// unless told is set.
func promoteAndKill(t *testing.T, c *cluster, given bool) *resptest.Server {
	t.Helper()
	to := c.others()[0]
	c.write(20)
	waitKept(t, to)
	if !given {
		c.confirm = func() error { return errors.New("it does not lead") }
	}
	c.asDone(func() {
		to.Do(t, "SET", "later", "x")
		to.Kill()
	})
	c.wake()
	if _, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: to.Addr}); err != nil {
		t.Fatal(err)
	}
	if given {
		resptest.WaitFor(t, "the order to the old master", func() bool { return MustInspect(t, Target(c.first)).Role == redis.RoleReplica })
	}
	c.stop()
	c.memory.mu.Lock()
	c.applied, c.confirm = nil, nil
	c.memory.mu.Unlock()
	return to
}

// TestSafetyF4StartedAsReplica: a new master that has no file to keep its role in is
// killed, and started as a replica of the old one, as its command line says. It has all
// that it had, so it is the master again.
func TestSafetyF4StartedAsReplica(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, args: kept, asleep: true})
	to := promoteAndKill(t, c, true)
	run := c.group().Servers[1].RunID
	to.RestartWith(t, "--replicaof", "127.0.0.1", fmt.Sprint(c.first.Port))
	c.wake()
	c.wait("the new process to be recorded", func(g topology.Group) bool { return g.Servers[1].RunID != run })
	g := c.group()
	if g.Master != to.Addr || g.Promotion != nil || MustInspect(t, Target(to)).Role != redis.RoleMaster {
		t.Errorf("group %+v, history:\n%s", g, c.history())
	}
	c.waitFollows(c.first.Addr)
	if got := c.first.Do(t, "GET", "later"); got != "x" || !strings.Contains(c.history(), "no other server has newer data") {
		t.Errorf("the old master has %q, history:\n%s", got, c.history())
	}
}

// TestSafetyF4StartedAsReplicaEmpty: the same one comes back with nothing, and the old
// master, which has been in step with it, has everything.
func TestSafetyF4StartedAsReplicaEmpty(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1})
	to := c.others()[0]
	c.write(20)
	if _, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: to.Addr}); err != nil {
		t.Fatal(err)
	}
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

// TestSafetyF4StartedAsReplicaCopied: the new master comes back as a replica of the old
// one, which is a master still, and has copied it before anybody looks. What it was
// written is nowhere any more: the old master has all the rest, and the loss is told.
func TestSafetyF4StartedAsReplicaCopied(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, args: kept, asleep: true})
	to := promoteAndKill(t, c, false)
	run := c.group().Servers[1].RunID
	to.RestartWith(t, "--replicaof", "127.0.0.1", fmt.Sprint(c.first.Port))
	probetest.Wait(t, c.prober, to.Addr, "the copy", func(h probe.Health) bool { return h.LinkUp && h.RunID != run })
	c.wake()
	if got := c.waitRecovered().Do(t, "GET", "key7"); got != "v" {
		t.Errorf("the key is %q", got)
	}
	if r := c.group().Rollback; r == nil || !strings.Contains(r.Evidence, "predates the promotion of "+to.Addr) {
		t.Errorf("history:\n%s", c.history())
	}
}

// TestSafetyF4AllStarted: master and replica are started again by command lines in which
// it is the other way round. What they have is the same, and all there is.
func TestSafetyF4AllStarted(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, args: kept})
	replica := c.others()[0]
	c.write(20)
	waitKept(t, replica)
	c.stop()
	c.first.Kill()
	replica.Restart(t)
	c.first.RestartWith(t, "--replicaof", "127.0.0.1", fmt.Sprint(replica.Port))
	probetest.Wait(t, c.prober, c.first.Addr, "the copy", func(h probe.Health) bool { return h.LinkUp })
	c.wake()
	g := c.wait("the end", func(g topology.Group) bool { return g.Promoted != 0 && g.Promotion == nil })
	c.waitFollows(replica.Addr)
	for addr, s := range c.servers {
		if got := s.Do(t, "GET", "key7"); got != "v" {
			t.Errorf("%s has %q", addr, got)
		}
	}
	if !strings.Contains(c.history(), "no other server has newer data") {
		t.Errorf("group %+v, history:\n%s", g, c.history())
	}
}

// TestStartedAsReplicaOfAStranger: what is not of the group is not taken for its data,
// until a person types what the alarm says.
func TestStartedAsReplicaOfAStranger(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{asleep: true}) // so its data has no label yet
	stranger := resptest.StartRedis(t)
	c.write(20)
	c.stop()
	run := c.group().Servers[0].RunID
	fill(t, stranger.Addr, 30)
	c.first.RestartWith(t, "--replicaof", "127.0.0.1", fmt.Sprint(stranger.Port))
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
	if f := MustInspect(t, Target(c.first)); f.Role != redis.RoleMaster || f.RunID != c.group().Servers[0].RunID {
		t.Errorf("it is %+v, group %+v", f, c.group())
	}
}

// TestSafetyF2MasterOfAMoment: a new master dies for good before anybody follows it. The
// old one, told to follow it or not, has all that it had been promoted with.
func TestSafetyF2MasterOfAMoment(t *testing.T) {
	t.Parallel()
	for _, given := range []bool{false, true} {
		t.Run(fmt.Sprintf("told %v", given), func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, clusterSpec{replicas: 1, settings: quickly, args: kept, asleep: true})
			to := promoteAndKill(t, c, given)
			c.wake()
			g := c.wait("the old master to be it again", func(g topology.Group) bool { return g.Master == c.first.Addr && g.Promotion == nil })
			if got := c.first.Do(t, "GET", "key7"); got != "v" || len(g.Forks) != 1 || g.Forks[0].Addr != to.Addr {
				t.Errorf("the key is %q, group %+v", got, g)
			}
			to.Restart(t)
			c.waitFollows(to.Addr)
			c.wait("the loss to be told", func(g topology.Group) bool { return len(g.Forks) == 0 })
		})
	}
}

// TestForgetPromotion: what another cluster has left at a master is seen, and makes room for
// this cluster's epoch if it is still that, at the replica too.
func TestForgetPromotion(t *testing.T) {
	t.Parallel()
	m, r := resptest.StartRedis(t), resptest.StartRedis(t)
	m.Do(t, "SET", fence.GroupKey, "4711")
	if err := follow(t, FollowRequest{Replica: Target(r), Master: Target(m)}); err != nil {
		t.Fatal(err)
	}
	if f := MustInspect(t, Target(m)); f.Promoted != 4711 {
		t.Errorf("the master's epoch is %d", f.Promoted)
	}
	if err := ForgetPromotion(t.Context(), Forget{Master: Target(m), Was: 4710, Epoch: 12}); err == nil || !strings.Contains(err.Error(), "another cluster") {
		t.Errorf("another epoch than the one that was seen: %v", err)
	}
	if got := m.Do(t, "GET", fence.GroupKey); got != "4711" {
		t.Errorf("another epoch than the one that was seen is gone, %q is there", got)
	}
	if err := ForgetPromotion(t.Context(), Forget{Master: Target(m), Was: 4711, Epoch: 12}); err != nil {
		t.Fatal(err)
	}
	resptest.WaitFor(t, "the replica's key", func() bool { return r.Do(t, "GET", fence.GroupKey) == "12" })
	// An order of this cluster from before the server was in this group.
	if err := giveOrder(t, m, order{epoch: 11, follow: &redis.Target{Addr: r.Addr}}); !errors.Is(err, errFenced) {
		t.Errorf("a late order: %v", err)
	}
	if err := giveOrder(t, r, order{epoch: 13}); err != nil {
		t.Errorf("the replica can't be promoted: %v", err)
	}
}

// TestForgetPromotionWhenFull: a master that is out of memory is the one that is to be replaced.
func TestForgetPromotionWhenFull(t *testing.T) {
	t.Parallel()
	m := resptest.StartRedis(t)
	m.Do(t, "SET", fence.GroupKey, "4711")
	m.Do(t, "CONFIG", "SET", "maxmemory", "1")
	if err := ForgetPromotion(t.Context(), Forget{Master: Target(m), Was: 4711, Epoch: 12}); err != nil {
		t.Fatal(err)
	}
	if got := m.Do(t, "GET", fence.GroupKey); got != "12" {
		t.Errorf("the key has %q", got)
	}
}

// TestOtherClustersEpoch: a group whose servers know an epoch of another cluster gets
// another master only on a person's word, and the errors say which words those are.
func TestOtherClustersEpoch(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1})
	replica := c.others()[0]
	c.first.Do(t, "SET", fence.GroupKey, "4000000")
	resptest.WaitFor(t, "the replica's key", func() bool { return replica.Do(t, "GET", fence.GroupKey) == "4000000" })
	_, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: replica.Addr})
	if !errors.Is(err, errFenced) || !strings.Contains(err.Error(), "then run CODIS.FSCK REPAIR") ||
		!strings.Contains(err.Error(), "CODIS.GROUP PROMOTE 1 "+replica.Addr+" FORCE") {
		t.Errorf("without a word: %v", err)
	}
	if g := c.group(); g.Master != c.first.Addr {
		t.Fatalf("%s is the master", g.Master)
	}
	if _, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: replica.Addr, Force: true}); err != nil {
		t.Fatal(err)
	}
	if g := c.group(); g.Master != replica.Addr || replica.Do(t, "GET", fence.GroupKey) != strconv.FormatUint(g.Promoted, 10) {
		t.Errorf("group %+v, key %s", g, replica.Do(t, "GET", fence.GroupKey))
	}
	// The old master still has it.
	resptest.WaitFor(t, "advice", func() bool { return strings.Contains(c.history(), "CODIS.GROUP RESYNC 1 "+c.first.Addr) })
	resptest.WaitFor(t, "the advice to work", func() bool { return c.control.Resync(t.Context(), Resync{Group: 1, Addr: c.first.Addr}) == nil })
	c.waitFollows(c.first.Addr)
	if _, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: c.first.Addr}); err != nil {
		t.Errorf("back again: %v", err)
	}
}

// TestLaterPromotionIsNotOverruled: the epoch of a promotion of this cluster, which this leader has
// not heard of because it leads no more, is not another cluster's, whoever says FORCE.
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
	if got := replica.Do(t, "GET", fence.GroupKey); got != "4000000" {
		t.Errorf("the key has %q", got)
	}
}

// TestPutsSettingsBack: what an order changes for a moment is as it was, also when the term of the leader ends meanwhile.
func TestPutsSettingsBack(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t, "--maxmemory", "104857600", "--replica-serve-stale-data", "no")
	for _, test := range []struct {
		name string
		do   func(ctx context.Context, c *resp.Client, end func() error) error
	}{
		{"maxmemory", func(ctx context.Context, c *resp.Client, end func() error) error {
			o := order{epoch: 1, follow: &redis.Target{Addr: s.Addr}, confirm: func(context.Context) error { return end() }}
			return newRun(&Controller{log: slog.New(slog.DiscardHandler)}).orderFull(ctx, c, o)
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
