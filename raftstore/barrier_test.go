package raftstore

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"codis/raftstore/lease"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

func TestBarrierWaitsForDrainingNode(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	c := newLeased(t, 3, 2*time.Second, nil)
	leader := leaderOf(t, c.nodes)
	for range 5 {
		begin := time.Now()
		if unreachable := barrier(t, leader, c.hold(c.nodes[1])); unreachable != "" {
			t.Errorf("unacknowledged: %s", unreachable)
		}
		t.Logf("hold and barrier took %s", time.Since(begin))
	}
	// The barrier waits for a reachable node whose router is still draining.
	slow := others(c.nodes, leader)[0]
	epoch := c.hold(leader)
	c.routers[slow.cfg.ID].limit.Store(epoch)
	barrier(t, leader, epoch)
	epoch = c.hold(leader)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second) // longer than a lease plus its 10% margin
	defer cancel()
	if _, err := leader.Barrier(ctx, epoch); !errors.Is(err, ErrBarrier) || !errors.Is(err, context.DeadlineExceeded) ||
		!strings.Contains(err.Error(), slow.cfg.ID+" has acknowledged only") || strings.Contains(err.Error(), "context") {
		t.Errorf("a barrier that one node holds up: %v", err)
	}
	if slow.LeaseUntil() < c.now() {
		t.Error("a node that drains has lost its lease")
	}
	c.routers[slow.cfg.ID].limit.Store(epoch)
	if unreachable := barrier(t, leader, epoch); unreachable != "" {
		t.Errorf("unacknowledged: %s", unreachable)
	}
	// A barrier for a future epoch times out.
	ctx, cancel = context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := leader.Barrier(ctx, epoch+1000); !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "the leader has only reached epoch") {
		t.Errorf("a barrier of the future: %v", err)
	}
}

// TestBarrierOutlastsPartitionedMember checks rule L4: a barrier completes without a partitioned node once its lease has expired,
// and the node gets no new lease until it adopts the table.
func TestBarrierOutlastsPartitionedMember(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	// Use a lease that is long compared with scheduling delays on a busy machine.
	c := newLeased(t, 3, 3*time.Second, nil)
	leader := leaderOf(t, c.nodes)
	victim := others(c.nodes, leader)[0]
	barrier(t, leader, c.hold(leader))
	router := c.routers[victim.cfg.ID]
	router.limit.Store(leader.State().Epoch)
	c.links.set(victim.cfg.ID, true)
	epoch := c.hold(leader)
	renewed := victim.RenewedAt()
	unreachable := barrier(t, leader, epoch)
	now := c.now()
	if victim.LeaseUntil() > now || now < renewed+int64(3300*time.Millisecond) {
		t.Errorf("after the barrier the lease of %s has %s, it was renewed %s ago",
			victim.cfg.ID, time.Duration(victim.LeaseUntil()-now), time.Duration(now-renewed))
	}
	if unreachable != victim.cfg.ID {
		t.Errorf("unacknowledged: %q, want %s", unreachable, victim.cfg.ID)
	}
	// Heal the partition while the router still has the old table.
	c.links.set(victim.cfg.ID, false)
	reported := func() bool { return leader.Status().Nodes[victim.cfg.ID].Age < time.Second }
	resptest.WaitFor(t, "the node to report", reported)
	if err := victim.WaitEpoch(t.Context(), epoch); err != nil {
		t.Fatal(err)
	}
	if _, err := leader.leadership.leases.Load().renew(t.Context(), victim.renewer.renewal()); !errors.Is(err, lease.ErrBehind) {
		t.Errorf("renewal before the table is adopted: %v", err)
	}
	if victim.LeaseUntil() > c.now() {
		t.Error("the node was renewed before it has adopted the table")
	}
	router.limit.Store(^uint64(0))
	c.waitLease(victim)
	if unreachable := barrier(t, leader, c.hold(leader)); unreachable != "" {
		t.Errorf("unacknowledged: %s", unreachable)
	}
}

// leaderChange holds a partitioned node and the leader elected after the partition.
type leaderChange struct{ lost, next *node }

// wantLeaseOver checks that a barrier on the next leader outlasts the lost node's lease.
func (c *leased) wantLeaseOver(t *testing.T, l leaderChange) {
	t.Helper()
	resptest.WaitFor(t, "leases from the next leader", func() bool { return l.next.leadership.leases.Load() != nil })
	unreachable := barrier(t, l.next, c.hold(l.next))
	if l.lost.LeaseUntil() > c.now() {
		t.Errorf("after the barrier the lease of %s has %s", l.lost.cfg.ID, time.Duration(l.lost.LeaseUntil()-c.now()))
	}
	if unreachable != l.lost.cfg.ID {
		t.Errorf("unacknowledged: %q, want %s", unreachable, l.lost.cfg.ID)
	}
}

// TestBarrierOutlastsRemovedMember checks rule L4: a barrier waits for the lease of a partitioned node that an earlier leader
// removed.
func TestBarrierOutlastsRemovedMember(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	c := newLeased(t, 3, 4*time.Second, nil)
	leader := leaderOf(t, c.nodes)
	victim, next := others(c.nodes, leader)[0], others(c.nodes, leader)[1]
	c.links.set(victim.cfg.ID, true)
	leader.mustRemove(Removal{ID: victim.cfg.ID, Force: true})
	leader.mustTransfer(next.cfg.ID)
	c.wantLeaseOver(t, leaderChange{lost: victim, next: next})
}

// TestNewLeaderAssumesLiveLeases checks rule L4: a barrier waits for leases that an earlier leader granted.
func TestNewLeaderAssumesLiveLeases(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	c := newLeased(t, 3, 4*time.Second, nil)
	leader := leaderOf(t, c.nodes)
	victim, next := others(c.nodes, leader)[0], others(c.nodes, leader)[1]
	c.links.set(victim.cfg.ID, true)
	leader.mustTransfer(next.cfg.ID)
	c.wantLeaseOver(t, leaderChange{lost: victim, next: next})
}

// TestBarrierAfterServeModeEnded checks that a dead node does not block a new leader's barrier if all nodes had already seen
// "on-quorum-loss serve" being turned off.
func TestBarrierAfterServeModeEnded(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	c := newLeased(t, 3, time.Second, nil)
	mustPropose(t, c.nodes[0], lossIs("serve"))
	stop := mustPropose(t, c.nodes[0], lossIs("stop")).Epoch
	for _, n := range c.nodes {
		resptest.WaitFor(t, n.cfg.ID+" to know that all have adopted the table", func() bool {
			return n.State().Epoch >= stop && n.fsm.past.ServesBelow(n.State()) == 0
		})
	}
	dead := leaderOf(t, c.nodes)
	dead.kill()
	rest := others(c.nodes, dead)
	leader := leaderOf(t, rest)
	resptest.WaitFor(t, "the leader to grant leases", func() bool { return leader.leadership.leases.Load() != nil })
	if unreachable := barrier(t, leader, c.hold(leader)); unreachable != dead.cfg.ID {
		t.Errorf("unacknowledged: %q", unreachable)
	}
}

// TestBarrierSkipsClosedNode checks that a barrier does not wait for the lease of a follower or leader that shut down cleanly.
func TestBarrierSkipsClosedNode(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	for name, choose := range map[string]func(nodes []*node, leader *node) *node{
		"a follower": func(nodes []*node, leader *node) *node { return others(nodes, leader)[0] },
		"the leader": func(_ []*node, leader *node) *node { return leader },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newLeased(t, 3, time.Minute, nil)
			gone := choose(c.nodes, leaderOf(t, c.nodes))
			gone.close()
			rest := others(c.nodes, gone)
			leader := leaderOf(t, rest)
			resptest.WaitFor(t, "leases from the leader", func() bool { return leader.leadership.leases.Load() != nil })
			begin := time.Now()
			if unreachable := barrier(t, leader, c.hold(leader)); unreachable != gone.cfg.ID {
				t.Errorf("unacknowledged: %q, want %s", unreachable, gone.cfg.ID)
			}
			if took := time.Since(begin); took > testTimeout/2 {
				t.Errorf("the barrier took %s", took)
			}
		})
	}
}

// TestSnapshotAcknowledgesBarrier checks rule L3 for a node that skips the barrier's entry by restoring a snapshot.
func TestSnapshotAcknowledgesBarrier(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	c := newLeased(t, 3, 2*time.Second, func(cfg *Config) {
		cfg.SnapshotThreshold, cfg.TrailingLogs, cfg.SnapshotInterval = 16, 4, 50*time.Millisecond
	})
	leader := leaderOf(t, c.nodes)
	away := others(c.nodes, leader)[0]
	missed := away.raft.LastIndex()
	away.kill()
	epoch := c.hold(leader)
	compactPast(t, leader, missed+1)
	away.open()
	c.route(away)
	// A lease does not imply the snapshot, which Raft's backoff can delay for longer than a barrier waits.
	resptest.WaitFor(t, "the snapshot", func() bool { return away.State().Epoch > epoch })
	c.waitLease(away)
	if unreachable := barrier(t, leader, epoch); unreachable != "" {
		t.Errorf("unacknowledged: %s", unreachable)
	}
	if away.fsm.past.Opening(0, away.State()).Blind == 0 {
		t.Error("the node was not given a snapshot")
	}
}

// TestBarrierOutlastsLongerLease checks rule L4 for a lease granted before the lease setting was lowered.
func TestBarrierOutlastsLongerLease(t *testing.T) {
	resptest.Race(t)
	resptest.Long(t)
	t.Parallel()
	c := newLeased(t, 3, 4*time.Second, nil)
	leader := leaderOf(t, c.nodes)
	victim := others(c.nodes, leader)[0]
	c.links.set(victim.cfg.ID, true)
	for _, body := range []topology.Body{
		topology.SettingSet{Name: "lease-renew", Value: "50ms"}, topology.SettingSet{Name: "lease", Value: "500ms"},
	} {
		mustPropose(t, leader, body)
	}
	if unreachable := barrier(t, leader, leader.State().Epoch); unreachable != victim.cfg.ID {
		t.Errorf("unacknowledged: %q, want %s", unreachable, victim.cfg.ID)
	}
	if left := victim.LeaseUntil() - c.now(); left > 0 {
		t.Errorf("after the barrier the lease of the node that is cut off has %s", time.Duration(left))
	}
}
