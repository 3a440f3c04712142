package raftstore

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"codis/router/resp/resptest"
)

// TestLeaderWork checks that the work runs in every term, only on the leader, and never concurrently with itself.
func TestLeaderWork(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	nodes := newCluster(t, 3)
	var running [3]atomic.Int32
	var starts, ends atomic.Int32
	for i, n := range nodes {
		store := n.Store
		n.SetLeaderWork(func(ctx context.Context) {
			if running[i].Add(1) != 1 {
				t.Errorf("the work of n%d runs twice", i+1)
			}
			if store.table.applied.Load() == 0 || store.State().ClusterID == "" {
				t.Errorf("n%d has no table yet", i+1)
			}
			starts.Add(1)
			<-ctx.Done()
			time.Sleep(20 * time.Millisecond) // simulate a slow shutdown
			ends.Add(1)
			running[i].Add(-1)
		})
	}
	for range 6 {
		leader := leaderOf(t, nodes)
		resptest.WaitFor(t, "the work to run on the leader, and only there", func() bool {
			for i, n := range nodes {
				if (running[i].Load() == 1) != (n == leader) {
					return false
				}
			}
			return true
		})
		leader.mustTransfer("")
	}
	killAll(nodes)
	if starts.Load() < 6 || starts.Load() != ends.Load() {
		t.Errorf("started %d times, ended %d times when all have stopped", starts.Load(), ends.Load())
	}
}

// TestLeaderWorkSeesTheTable checks that a new leader's work sees all earlier commits.
func TestLeaderWorkSeesTheTable(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	nodes := newCluster(t, 3)
	seen := make(chan uint64, 16)
	for _, n := range nodes {
		store := n.Store
		n.SetLeaderWork(func(context.Context) { seen <- store.State().Epoch })
	}
	next := func() uint64 {
		t.Helper()
		select {
		case epoch := <-seen:
			return epoch
		case <-time.After(testTimeout):
			t.Fatal("no work")
			return 0
		}
	}
	next()
	for i := range 4 {
		leader := leaderOf(t, nodes)
		outcome := mustPropose(t, leader, setting(i+1))
		leader.mustTransfer("")
		if got := next(); got < outcome.Epoch {
			t.Errorf("the work began with epoch %d, %d was committed before", got, outcome.Epoch)
		}
	}
}

// TestLeaderWorkSetLate checks that work set on a current leader starts without a new term.
func TestLeaderWorkSetLate(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	n := newCluster(t, 1)[0]
	began := make(chan struct{})
	n.SetLeaderWork(func(ctx context.Context) { close(began); <-ctx.Done() })
	select {
	case <-began:
	case <-time.After(testTimeout):
		t.Fatal("no work")
	}
}

// TestConfirm checks that Confirm succeeds only on a leader with a quorum.
func TestConfirm(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3)
	leader := leaderOf(t, nodes)
	if err := leader.Confirm(t.Context()); err != nil {
		t.Error(err)
	}
	for _, n := range nodes {
		if n != leader {
			if err := n.Confirm(t.Context()); !errors.Is(err, ErrNotLeader) {
				t.Errorf("%s, a follower: %v", n.cfg.ID, err)
			}
			n.kill()
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if err := leader.Confirm(ctx); err == nil {
		t.Error("a leader without a majority has confirmed that it leads")
	}
}

// TestFollowersLearnCommitsPromptly checks that followers learn of a commit before CommitTimeout and without an extra entry. No
// leases are granted, so no other entry carries the commit index. One fast round suffices on a busy machine.
func TestFollowersLearnCommitsPromptly(t *testing.T) {
	t.Parallel()
	const commitTimeout = 2 * time.Second
	nodes := newClusterWith(t, 3, func(cfg *Config) {
		cfg.CommitTimeout = commitTimeout
	})
	leader, quickest := leaderOf(t, nodes), testTimeout
	mustPropose(t, leader, setting(100))
	log := leader.raft.LastIndex()
	for i := 0; i < 10 && quickest >= commitTimeout/2; i++ {
		epoch, began := mustPropose(t, leader, setting(i+1)).Epoch, time.Now()
		for _, n := range nodes {
			if err := n.WaitEpoch(t.Context(), epoch); err != nil {
				t.Fatal(err)
			}
		}
		quickest = min(quickest, time.Since(began))
		if log++; leader.raft.LastIndex() != log {
			t.Errorf("entry %d is the last one, not %d", leader.raft.LastIndex(), log)
		}
	}
	if quickest >= commitTimeout/2 {
		t.Errorf("followers learn of a change after %s at best", quickest)
	}
}
