package raftstore

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestRestartedNodeIsReached checks that a former leader's stale pooled connections do not lose a vote request.
func TestRestartedNodeIsReached(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3)
	first := leaderOf(t, nodes)
	second, restarted := others(nodes, first)[0], others(nodes, first)[1]
	first.mustTransfer(second.cfg.ID)
	restarted.kill()
	restarted.open()
	id := raft.ServerID(restarted.cfg.ID)
	from := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(first.cfg.ID), Addr: []byte(first.cfg.ID)}
	request := &raft.RequestPreVoteRequest{RPCHeader: from, Term: 1} // too old a term to win
	if err := first.transport.RequestPreVote(id, raft.ServerAddress(id), request, &raft.RequestPreVoteResponse{}); err != nil {
		t.Error(err)
	}
}

// TestLaggardWithFullDisk checks that when the follower in a two-voter cluster has a full disk, the leader keeps leading and names
// the cause in its status and errors. An election would fail, because the follower cannot store a term.
func TestLaggardWithFullDisk(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	nodes := newCluster(t, 2)
	leader := leaderOf(t, nodes)
	follower := others(nodes, leader)[0]
	allWell := func() bool {
		st := leaderOf(t, nodes).Status()
		return st.Unconfirmed < time.Second && len(st.Laggards) == 0
	}
	resptest.WaitFor(t, "all to be well", allWell)
	follower.fillDisk()
	refused := make(chan error, 1)
	go func() {
		_, err := leader.Propose(t.Context(), topology.Command{Body: setting(1)})
		refused <- err
	}()
	resptest.WaitFor(t, "the leader to know what is wrong", func() bool {
		st := leader.Status()
		return st.Role == RoleLeader && st.Unconfirmed > 3*time.Second && len(st.Laggards) == 1 &&
			st.Laggards[0] == Laggard{ID: follower.cfg.ID, Why: "no space left on device"}
	})
	err := <-refused
	if !errors.Is(err, ErrUnconfirmed) || errors.Is(err, ErrNoLeader) || !strings.Contains(err.Error(), "node "+follower.cfg.ID+" is not storing log entries (no space left on device)") {
		t.Errorf("a change: %v", err)
	}
	follower.repairDisk()
	resptest.WaitFor(t, "all to be well again", allWell)
}

// TestLogDoesNotGrowWithoutQuorum checks that renewals append no entries while earlier ones cannot commit.
func TestLogDoesNotGrowWithoutQuorum(t *testing.T) {
	t.Parallel()
	var attempts atomic.Int64
	c := newLeased(t, 2, time.Second, func(cfg *Config) {
		cfg.PeerTimeout = time.Second
		cfg.seams.beforeRound = func(context.Context) error { attempts.Add(1); return nil }
	})
	leader := leaderOf(t, c.nodes)
	others(c.nodes, leader)[0].fillDisk()
	resptest.WaitFor(t, "a long time without a majority", func() bool { return leader.Status().Unconfirmed > leader.cfg.PeerTimeout })
	end, before := int64(0), attempts.Load()
	resptest.WaitFor(t, "further requests", func() bool {
		if last, err := leader.logs.LastIndex(); err != nil {
			t.Fatal(err)
		} else if end == 0 || attempts.Load() < before+2 { // allow for entries already in flight
			end = int64(last)
		} else if int64(last) > end {
			t.Fatalf("%d entries more", int64(last)-end)
		}
		return attempts.Load() > before+6
	})
	others(c.nodes, leader)[0].repairDisk()
	for _, n := range c.nodes {
		c.waitLease(n)
	}
}

// TestUnreachableVoterIsNamed checks that a candidate reports the dead voter that it needs for a quorum.
func TestUnreachableVoterIsNamed(t *testing.T) {
	t.Parallel()
	_, leader, follower := withDeadFollower(t, 2)
	resptest.WaitFor(t, "the other one to name it", func() bool {
		st := leader.Status()
		return st.Role != RoleLeader && st.Unconfirmed == 0 && len(st.Laggards) == 1 && st.Laggards[0].ID == follower.cfg.ID && st.Laggards[0].Silent
	})
}
