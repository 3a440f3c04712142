package raftstore

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

func TestLeadershipMovesOnlyToAReachableVoter(t *testing.T) {
	nodes := map[string]topology.Node{}
	for _, id := range []string{"e1", "e2", "e3", "w1", "w2"} {
		nodes[id] = topology.Node{ID: id, Site: id[:1], Voter: true}
	}
	for _, tt := range []struct {
		reachable []string
		want      change
	}{{[]string{"w1", "w2"}, change{transfer, "w1"}}, {[]string{"w2"}, change{transfer, "w2"}}, {nil, change{}}} {
		if got, _ := vacate("e1", "w", nodes, func([]string) []string { return tt.reachable }); got != tt.want {
			t.Errorf("%v reachable: got %v, want %v", tt.reachable, got, tt.want)
		}
	}
}

func TestUnreachableVoterIsDemotedFirst(t *testing.T) {
	nodes := map[string]topology.Node{}
	for _, id := range []string{"e1", "e2", "e3", "w1"} {
		nodes[id] = topology.Node{ID: id, Site: id[:1], Voter: true}
	}
	if got, _ := vacate("w1", "w", nodes, func([]string) []string { return []string{"e1", "e2"} }); got != (change{demote, "e3"}) {
		t.Errorf("got %v, want e3 to be demoted", got)
	}
}

// twoSites returns a leader, and a learner at another site.
func twoSites(t *testing.T, change func(leader *Config)) (leader, learner *node) {
	leader = newNode(t, "e1")
	change(&leader.cfg)
	learner = newNode(t, "w1", leader.open())
	learner.cfg.Site = "west"
	learner.open()
	resptest.WaitFor(t, "the join", func() bool { return len(learner.State().Nodes) == 2 })
	return leader, learner
}

// Raft backs off after each failure that it logs.
func TestStandbyCatchesUpWithoutBackoff(t *testing.T) {
	t.Parallel()
	var cut atomic.Bool
	var backoffs atomic.Int64
	leader, learner := twoSites(t, func(cfg *Config) {
		fastElections(cfg)
		cfg.seams.wrap = func(_ string, conn net.Conn) net.Conn { return cuttableConn{conn, func() bool { return !cut.Load() }} }
		cfg.Logger = slog.New(slog.NewTextHandler(logHook(func(line []byte) {
			if cut.Load() && bytes.Contains(line, []byte("failed to appendEntries")) {
				backoffs.Add(1)
			}
		}), &slog.HandlerOptions{Level: slog.LevelDebug}))
	})
	sameTables(t, leader, learner)
	cut.Store(true)
	mustPropose(t, leader, group(1))
	resptest.WaitFor(t, "a failed heartbeat", func() bool { return len(leader.peers.contacts.laggards([]string{"w1"})) == 1 })
	mustPropose(t, leader, group(2))
	cut.Store(false)
	if sameTables(t, leader, learner); backoffs.Load() > 0 {
		t.Errorf("Raft has backed off %d times", backoffs.Load())
	}
}

func TestQueriesDoNotWaitForASiteThatIsCutOff(t *testing.T) {
	t.Parallel()
	leader, learner := twoSites(t, func(*Config) {})
	learner.kill()
	hung := resptest.Listen(t, "tcp", learner.cfg.PeerAddr) // accepts connections, and never replies
	ask := func(timeout time.Duration) (replies [][]byte, err error) {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		return slices.Collect(leader.AskNodes(ctx, "query")), ctx.Err()
	}
	_, _ = ask(100 * time.Millisecond)
	if _, err := ask(leader.cfg.PeerTimeout / 2); err != nil {
		t.Errorf("the second query has waited too: %v", err)
	}
	hung.Close()
	learner.open().SetNodeHandler(func([][]byte) []byte { return []byte("reply") })
	resptest.WaitFor(t, "the node to be redialed", func() bool { _, cut := leader.peers.timedOut.Load("w1"); return !cut })
	if replies, err := ask(testTimeout); len(replies) != 1 {
		t.Errorf("got %q and %v, want the reply", replies, err)
	}
}

func TestTransferIsRepeatedOnlyAfterItsTargetHasCaughtUp(t *testing.T) {
	t.Parallel()
	_, leader, dead := withDeadFollower(t, 3)
	mustPropose(t, leader, group(1))
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if err := leader.leadership.handOver(ctx, dead.cfg.ID); err == nil {
		t.Fatal("a dead node became the leader")
	}
	if err := leader.leadership.handOver(t.Context(), dead.cfg.ID); !errors.Is(err, errNotCaughtUp) {
		t.Fatalf("got %v, want a refusal", err)
	}
	dead.open()
	resptest.WaitFor(t, "the transfer", func() bool { _ = leader.leadership.handOver(t.Context(), dead.cfg.ID); return dead.isLeader() })
}

func TestResignationSkipsAFailedTargetAndIsNotRepeated(t *testing.T) {
	t.Parallel()
	_, leader, dead := withDeadFollower(t, 3)
	mustPropose(t, leader, group(1))
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	leader.leadership.resign(ctx, dead.cfg.ID, errDiskSlow)
	if leader.leadership.resign(t.Context(), "", errDiskSlow); !leader.isLeader() {
		t.Fatal("the resignation was repeated immediately")
	}
	if next := leader.leadership.nextLeader(); next == "" || next == dead.cfg.ID {
		t.Errorf("got the next leader %q, want the running follower", next)
	}
}
