package raftstore

import (
	"context"
	"slices"
	"testing"
	"time"

	"codis/router/resp/resptest"
)

func TestQueriesDoNotWaitForANodeWithoutALease(t *testing.T) {
	t.Parallel()
	nodes := newLeased(t, 3, 500*time.Millisecond, func(cfg *Config) { cfg.seams.wrap = nil }).nodes
	leader := leaderOf(t, nodes)
	follower, frozen := others(nodes, leader)[0], others(nodes, leader)[1]
	for _, n := range nodes {
		n.SetNodeHandler(func([][]byte) []byte { return []byte("reply") })
	}
	// The list may still date from before the first leases.
	resptest.WaitFor(t, "an empty list", func() bool {
		l := &follower.peers.lapsed
		l.mu.Lock()
		defer l.mu.Unlock()
		return len(l.ids) == 0
	})
	frozen.kill()
	hung := resptest.Listen(t, "tcp", frozen.cfg.PeerAddr) // accepts connections, and never replies
	resptest.WaitFor(t, "the list of lapsed nodes", func() bool { return slices.Equal(follower.Lapsed(), []string{frozen.cfg.ID}) })
	ctx, cancel := context.WithTimeout(t.Context(), follower.cfg.PeerTimeout/2)
	defer cancel()
	if replies := append(slices.Collect(follower.AskLeaseholders(ctx, "query")), slices.Collect(follower.PollNodes(ctx, "query"))...); len(replies) != 2 || ctx.Err() != nil {
		t.Errorf("got %q and %v, want the leader's replies without a timeout", replies, ctx.Err())
	}
	hung.Close()
	if err := leader.TransferLeadership(t.Context(), follower.cfg.ID); err != nil {
		t.Fatal(err)
	}
	resptest.WaitFor(t, "the next leader's ledger", func() bool { return follower.leadership.leases.Load() != nil })
	if got := follower.leadership.leases.Load().lapsed(); !slices.Contains(got, frozen.cfg.ID) {
		t.Errorf("the next leader lists %q", got)
	}
}

func TestCallOverridesTheListOfLapsedNodes(t *testing.T) {
	t.Parallel()
	var l lapsedNodes
	l.noteCall("started", 10)
	l.noteCall("frozen", 9)
	l.set([]string{"frozen", "started"}, 10)
	if got := l.list(); !slices.Equal(got, []string{"frozen"}) {
		t.Errorf("got %q", got)
	}
}
