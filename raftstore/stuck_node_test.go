package raftstore

import (
	"context"
	"syscall"
	"testing"
	"time"

	"codis/router/resp/resptest"
)

// passBarrier retries until the leader among nodes completes a barrier for a new table.
func (c *leased) passBarrier(t *testing.T, nodes []*node) {
	t.Helper()
	resptest.WaitFor(t, "a barrier to finish", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
		defer cancel()
		leader := leaderOf(t, nodes)
		_, err := leader.Barrier(ctx, c.hold(leader))
		return err == nil
	})
}

func TestFailedDiskBlocksNoBarrier(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	for _, tt := range []struct {
		name          string
		leads, stalls bool
	}{{"full follower", false, false}, {"stalled follower", false, true}, {"full leader", true, false}, {"stalled leader", true, true}} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			c := newLeased(t, 3, time.Second, fastElections)
			sick := leaderOf(t, c.nodes)
			if !tt.leads {
				sick = others(c.nodes, sick)[0]
			}
			broken, repair := context.WithCancel(t.Context())
			defer repair()
			fault := func() error {
				if tt.stalls {
					<-broken.Done()
				}
				if broken.Err() == nil {
					return syscall.ENOSPC
				}
				return nil
			}
			sick.logs.before.Store(&fault)
			resptest.WaitFor(t, "a disk error and no lease", func() bool { return sick.DiskError() != nil && sick.LeaseUntil() < c.now() })
			c.passBarrier(t, others(c.nodes, sick))
			repair()
			c.waitLease(sick)
		})
	}
}

func TestStuckRouterBlocksNoBarrier(t *testing.T) {
	t.Parallel()
	c := newLeased(t, 3, time.Second, nil)
	leader := leaderOf(t, c.nodes)
	c.routers[leader.cfg.ID].limit.Store(mustPropose(t, leader, settingOf("backend-timeout", "100ms")).Epoch)
	c.passBarrier(t, c.nodes)
	if status := leader.Status(); status.LeaseLeft > 0 || !status.Nodes[leader.cfg.ID].Fenced {
		t.Errorf("the stuck node is not fenced: %+v", status)
	}
	c.routers[leader.cfg.ID].limit.Store(^uint64(0))
	c.waitLease(leader)
}

func TestSlowLeaderResigns(t *testing.T) {
	t.Parallel()
	c := newLeased(t, 3, time.Second, func(cfg *Config) {
		cfg.HeartbeatTimeout, cfg.ElectionTimeout, cfg.LeaseTimeout, cfg.DiskTimeout = time.Second, time.Second, time.Second, time.Minute
	})
	leader := leaderOf(t, c.nodes)
	slow := func() error {
		time.Sleep(600 * time.Millisecond) // simulate a disk slower than the renewal timeout
		return nil
	}
	leader.logs.before.Store(&slow)
	c.waitLease(leaderOf(t, others(c.nodes, leader)))
	leader.logs.before.Store(nil)
}
