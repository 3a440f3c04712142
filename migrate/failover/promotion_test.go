package failover

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/migrate/fence"
	"codis/migrate/probe"
	"codis/migrate/probe/probetest"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/raftstore/topology/topologytest"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestPromotionAbortsIfCandidateLosesItsData lets the candidate synchronize with an empty, restarted master between its check and
// its promotion. The data is lost, but the promotion must not report success (SAFETY F2).
func TestPromotionAbortsIfCandidateLosesItsData(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, settings: quickly, asleep: true, hold: "KEPT"})
	replica := c.others()[0]
	c.write(20)
	c.first.Kill()
	c.wake()
	c.held.waitHeld(t)
	c.first.Restart(t)
	resptest.WaitFor(t, "the copy", func() bool {
		f, err := redis.Inspect(t.Context(), redis.Target{Addr: replica.Addr})
		return err == nil && f.LinkUp && f.TotalKeys() == 0
	})
	c.held.free()
	c.wait("the end of the promotion", func(g topology.Group) bool {
		return g.Promoted != 0 || strings.Contains(c.history(), "is given up")
	})
	c.wantHistory("given up: server " + c.held.addr + ": it lost data during the promotion")
}

// TestClockSkewDoesNotBlockFailover uses a last failover that was recorded by a leader whose clock was a day ahead (SAFETY F7).
func TestClockSkewDoesNotBlockFailover(t *testing.T) {
	t.Parallel()
	now := time.Now()
	m := &memory{Memory: topologytest.New(t)}
	m.Must(topology.GroupAdd{ID: 1, Servers: []topology.Server{{Addr: "127.0.0.1:1", RunID: "a", ReplID: "h1"}, {Addr: "127.0.0.1:2", RunID: "b", ReplID: "h1"}}})
	s, g := m.State(), m.group()
	seen := map[string]probe.Health{"127.0.0.1:1": {Contact: probe.ContactAccepted},
		"127.0.0.1:2": {Addr: "127.0.0.1:2", State: probe.StateUp, RunID: "b", Replication: replica("", 5).Replication}}
	for ago, want := range map[time.Duration]bool{-24 * time.Hour: true, -time.Second: false, time.Second: false, 61 * time.Second: true} {
		g.FailoverAt = now.Add(-ago).UnixMilli()
		if p := readiness(s, g, view{seen: seen, now: now}); p.Possible != want {
			t.Errorf("a failover %s ago: %+v", ago, p)
		}
	}
}

// TestRecoveredClusterRestoresItsRoles recovers a cluster from a state that predates a promotion. The servers must return to the
// recorded roles without losing writes (SAFETY F3).
func TestRecoveredClusterRestoresItsRoles(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, asleep: true})
	promoted := c.others()[0]
	c.first.Do(t, "SET", "k", "v")
	c.caughtUp()
	if err := changeRole(t, promoted, roleChange{epoch: c.State().Epoch + 100}); err != nil {
		t.Fatal(err)
	}
	c.first.Do(t, "REPLICAOF", "127.0.0.1", fmt.Sprint(promoted.Port))
	resptest.WaitFor(t, "the promotion that is not known", func() bool { return mustInspect(t, redis.Target{Addr: c.first.Addr}).LinkUp })
	promoted.Do(t, "SET", "k", "newer")
	resptest.WaitFor(t, "the write", func() bool { return c.first.Do(t, "GET", "k") == "newer" })
	after, err := topology.Recover(c.State(), topology.Recovery{NodeID: "n1", ClusterID: "c2", Epoch: c.State().Epoch + 1_000_000})
	if err != nil {
		t.Fatal(err)
	}
	c.Replace(after)
	c.wake()
	c.waitFollows(promoted.Addr)
	if got := c.first.Do(t, "GET", "k"); c.group().Master != c.first.Addr || got != "newer" {
		t.Errorf("master %s, %s has %q", c.group().Master, c.first.Addr, got)
	}
}

// TestDelayedWriteIsDropped delays a node's write until its server has been demoted and promoted again. The write must not run,
// unless the safeguard is disabled (SAFETY F3).
func TestDelayedWriteIsDropped(t *testing.T) {
	t.Parallel()
	for _, mutant := range []bool{false, true} {
		t.Run(fmt.Sprintf("mutant %v", mutant), func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, clusterSpec{replicas: 1})
			network := newHoldProxy(t, c.first.Addr, "late-write")
			name := fence.Owner{Node: "n2", Token: "t"}.Name()
			if mutant {
				name = "n2" // not recognized as a node connection
			}
			node := resptest.Connect(t, resp.ClientOptions{Addr: network.addr, Name: name})
			defer node.Close()
			var write sync.WaitGroup
			var writeErr error
			write.Go(func() { _, writeErr = node.Do(context.Background(), "SET", "k", "late-write") })
			network.waitHeld(t)
			for _, addr := range []string{c.others()[0].Addr, c.first.Addr} {
				c.mustPromote(Promote{Group: 1, Addr: addr})
				c.waitFollows(c.others()[0].Addr)
			}
			c.first.Do(t, "SET", "k", "newer")
			network.free()
			write.Wait()
			if got := c.first.Do(t, "GET", "k"); (got == "newer") == mutant {
				t.Errorf("the key is %q, the late write got %v", got, writeErr)
			}
		})
	}
}

// TestSwitchoverDialsWhileNodesDrain checks that dialing overlaps the barrier, and is repeated if a long barrier lets the
// connections time out.
func TestSwitchoverDialsWhileNodesDrain(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	for _, long := range []bool{false, true} {
		t.Run(fmt.Sprintf("a long barrier %v", long), func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, clusterSpec{replicas: 1, asleep: true, args: []string{"--timeout", "1"}})
			to := c.others()[0]
			// This runs on the controller's goroutine, so it must not call t.Fatal.
			becomes := func(there func() bool) bool {
				deadline := time.Now().Add(10 * time.Second)
				for !there() && time.Now().Before(deadline) {
					time.Sleep(5 * time.Millisecond) // poll, because Redis sends no notification
				}
				return there()
			}
			dialled := func(s *resptest.Server) bool {
				list, err := s.Client(t).Do(t.Context(), "CLIENT", "LIST")
				return err == nil && strings.Contains(list.Text(), " name="+redis.ClientName+" ")
			}
			c.barrier = func(epoch uint64) ([]topology.Node, error) {
				if promotion := c.group().Promotion; promotion == nil || promotion.Epoch != epoch {
					return nil, nil
				}
				if !becomes(func() bool { return dialled(c.first) && dialled(to) }) {
					return nil, errors.New("the servers were not dialed")
				}
				if long && !becomes(func() bool { return !dialled(c.first) && !dialled(to) }) {
					return nil, errors.New("the servers keep the connections")
				}
				return nil, nil
			}
			c.wake()
			if r, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: to.Addr}); err != nil || r.Err != nil {
				t.Error(r, err)
			}
			if c.group().Master != to.Addr {
				t.Errorf("the master is %s", c.group().Master)
			}
		})
	}
}

// TestHungReplicaDoesNotDelayPromotion checks that closing an unreachable node's connections does not wait for a hung replica.
func TestHungReplicaDoesNotDelayPromotion(t *testing.T) {
	t.Parallel()
	for _, crash := range []bool{false, true} {
		t.Run(fmt.Sprintf("the master is gone %v", crash), func(t *testing.T) {
			t.Parallel()
			const step = 4 * time.Second // the pause would be at least this long if the promotion waited for the hung replica
			c := newCluster(t, clusterSpec{replicas: 2, settings: quickly, asleep: true, config: func(cfg *Config) { cfg.StepTimeout = step }})
			c.barrier = func(uint64) ([]topology.Node, error) { return []topology.Node{{ID: "n2"}}, nil }
			to, hung := c.others()[0], c.others()[1]
			c.caughtUp()
			hung.Pause(t)
			defer hung.Continue(t)
			probetest.Wait(t, c.prober, hung.Addr, "it to be down", func(h probe.Health) bool { return h.State == probe.StateDown })
			if crash {
				c.first.Kill()
				c.wake()
			} else {
				c.wake()
				if r, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: to.Addr}); err != nil {
					t.Error(r, err)
				}
			}
			c.wait("the other replica as the master", func(g topology.Group) bool { return g.Master == to.Addr && g.Promotion == nil })
			held := regexp.MustCompile(`slots were on hold for (\d+) ms`).FindStringSubmatch(c.history())
			if held == nil {
				t.Fatal(c.history())
			}
			if ms, err := strconv.Atoi(held[1]); err != nil || time.Duration(ms)*time.Millisecond >= step {
				t.Errorf("slots were on hold for %s ms: the promotion waited for the hung replica", held[1])
			}
		})
	}
}
