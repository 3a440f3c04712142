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

// TestRestartedNodeIsReached: who has led before still has connections to a process that is gone. The next election must not
// miss a vote for that.
func TestRestartedNodeIsReached(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3)
	first := leaderOf(t, nodes)
	second, restarted := others(nodes, first)[0], others(nodes, first)[1]
	if err := first.TransferLeadership(t.Context(), second.cfg.ID); err != nil {
		t.Fatal(err)
	}
	restarted.kill()
	restarted.open()
	id := raft.ServerID(restarted.cfg.ID)
	from := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(first.cfg.ID), Addr: []byte(first.cfg.ID)}
	ask := &raft.RequestPreVoteRequest{RPCHeader: from, Term: 1} // nobody is elected by it
	if err := first.transport.RequestPreVote(id, raft.ServerAddress(id), ask, &raft.RequestPreVoteResponse{}); err != nil {
		t.Error(err)
	}
}

// TestLaggardWithFullDisk: of two voters the follower's disk is full. The leader goes on
// leading, knows that nothing is confirmed and who holds it up and why, and says so to
// whoever wants a change. An election would leave the two without a leader: the follower
// can't keep its term.
func TestLaggardWithFullDisk(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 2)
	leader := leaderOf(t, nodes)
	follower := others(nodes, leader)[0]
	allWell := func() bool {
		st := leaderOf(t, nodes).Status()
		return st.Unconfirmed < time.Second && len(st.Laggards) == 0
	}
	resptest.WaitFor(t, "all to be well", allWell)
	full := func() error { return errors.New("no space left on device") }
	follower.logs.before.Store(&full)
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
	fine := func() error { return nil }
	follower.logs.before.Store(&fine)
	resptest.WaitFor(t, "all to be well again", allWell)
}

// TestWaitsWithFewEntries: while no majority stores its entries, the leader makes no further ones for the nodes that ask for
// leases: there would be many by the morning.
func TestWaitsWithFewEntries(t *testing.T) {
	t.Parallel()
	var asked atomic.Int64
	c := newLeased(t, 2, time.Second, func(cfg *Config) {
		cfg.PeerTimeout = time.Second
		cfg.seams.beforeEntry = func(context.Context) error { asked.Add(1); return nil }
	})
	leader := leaderOf(t, c.nodes)
	full := func() error { return errors.New("no space left on device") }
	others(c.nodes, leader)[0].logs.before.Store(&full)
	resptest.WaitFor(t, "a long time without a majority", func() bool { return leader.Status().Unconfirmed > leader.cfg.PeerTimeout })
	end, before := int64(0), asked.Load()
	resptest.WaitFor(t, "further requests", func() bool {
		if last, err := leader.logs.LastIndex(); err != nil {
			t.Fatal(err)
		} else if end == 0 || asked.Load() < before+2 { // what was on its way
			end = int64(last)
		} else if int64(last) > end {
			t.Fatalf("%d entries more", int64(last)-end)
		}
		return asked.Load() > before+6
	})
	fine := func() error { return nil }
	others(c.nodes, leader)[0].logs.before.Store(&fine)
	for _, n := range c.nodes {
		c.waitLease(n)
	}
}

// TestSilentLaggard: of two voters one is gone, and the other one, which stands for
// election, names it.
func TestSilentLaggard(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 2)
	leader := leaderOf(t, nodes)
	follower := others(nodes, leader)[0]
	follower.kill()
	resptest.WaitFor(t, "the other one to name it", func() bool {
		st := leader.Status()
		return st.Role != RoleLeader && st.Unconfirmed == 0 && len(st.Laggards) == 1 && st.Laggards[0].ID == follower.cfg.ID && st.Laggards[0].Silent
	})
}
