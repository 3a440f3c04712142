package raftstore

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"codis/raftstore/lease"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
	"codis/router/secure"
	"codis/router/secure/securetest"
)

func openRecovery(n *node) (*Recovery, error) {
	return OpenRecovery(RecoveryConfig{
		Dir: n.cfg.Dir, Who: "test", Logger: n.cfg.Logger, LockTimeout: n.cfg.LockTimeout, PeerTimeout: testTimeout,
	})
}

// storeIdentity overwrites the identity of a stopped node.
func (n *node) storeIdentity(id identity) {
	n.tb.Helper()
	d, err := openDisk(n.cfg.Dir, time.Second)
	if err == nil {
		err = errors.Join(d.setIdentity(id), d.close())
	}
	if err != nil {
		n.tb.Fatal(err)
	}
}

// mustRecover runs a recovery of a stopped node.
func mustRecover(t *testing.T, n *node) *Recovery {
	t.Helper()
	r, err := openRecovery(n)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(r.Commit(), r.Close()); err != nil {
		t.Fatal(err)
	}
	return r
}

// TestRecover checks that one follower's directory recovers the whole state, and that a returning former member stops permanently.
func TestRecover(t *testing.T) {
	t.Parallel()
	for name, threshold := range map[string]uint64{"from the log": 1 << 20, "from a snapshot": 4} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			nodes := newClusterWith(t, 3, func(cfg *Config) {
				cfg.SnapshotThreshold, cfg.TrailingLogs, cfg.SnapshotInterval = threshold, 1, 20*time.Millisecond
			})
			for i := range 10 {
				mustPropose(t, nodes[0], group(i+1))
			}
			before := sameTables(t, nodes...)
			leader := leaderOf(t, nodes)
			rest := others(nodes, leader)
			survivor, returning := rest[0], rest[1]
			epoch := survivor.State().Epoch
			killAll(nodes)
			if err := os.RemoveAll(leader.cfg.Dir); err != nil {
				t.Fatal(err)
			}

			r := mustRecover(t, survivor)
			if got, err := r.Before.Encode(); err != nil || string(got) != before {
				t.Errorf("before: %s, want %s", got, before)
			}
			survivor.open()
			resptest.WaitFor(t, "the survivor to lead", func() bool { return survivor.IsLeader() && settled(survivor) })
			state := survivor.State()
			if len(state.Groups) != 10 || state.ClusterID != r.Before.ClusterID+"-r1" || state.Epoch <= epoch+topology.RecoveryGap/2 {
				t.Errorf("%d groups, cluster %s, epoch %d", len(state.Groups), state.ClusterID, state.Epoch)
			}
			if last := state.History[len(state.History)-1]; !strings.Contains(last.What, "recovered") || !strings.Contains(last.What, returning.cfg.ID) || last.Who != "test" {
				t.Errorf("history: %+v", last)
			}
			mustPropose(t, survivor, setting(5))

			returning.cfg.Join = nil
			returning.open()
			resptest.WaitFor(t, "the old member to be notified", func() bool { return errors.Is(returning.Err(), ErrLeftBehind) })
			returning.local.checkMembership() // may run concurrently with the removal
			returning.kill()
			if err := returning.tryOpen(); !errors.Is(err, ErrRemoved) {
				t.Errorf("the old member starts again: %v", err)
			}
			if err := os.RemoveAll(returning.cfg.Dir); err != nil {
				t.Fatal(err)
			}
			returning.cfg.Join = []string{survivor.client.Addr().String()}
			returning.open()
			resptest.WaitFor(t, "the old member to rejoin", func() bool { return settled(survivor, returning) })
			sameTables(t, survivor, returning)

			// The state survives a restart and a second recovery.
			survivor.kill()
			returning.kill()
			if again := mustRecover(t, returning); again.After.ClusterID != r.Before.ClusterID+"-r2" {
				t.Errorf("recovered again as %s", again.After.ClusterID)
			}
			returning.cfg.Join = nil
			returning.open()
			resptest.WaitFor(t, "the other one to lead", func() bool { return settled(returning) })
			if got := returning.State().Settings.Int("maxclients"); got != 5 {
				t.Errorf("maxclients %d", got)
			}
		})
	}
}

// TestTwoOldMembersReturn checks that former members stop when they reach the recovered node, even if they form a majority of the
// old cluster.
func TestTwoOldMembersReturn(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3)
	killAll(nodes)
	mustRecover(t, nodes[0])
	nodes[0].open()
	// n2 still has the join address of n1 on its command line.
	if err := nodes[1].tryOpen(); !errors.Is(err, ErrOtherCluster) || !strings.Contains(err.Error(), "recovered") {
		t.Errorf("n2, with a join address: %v", err)
	}
	for _, n := range nodes[1:] {
		n.cfg.Join = nil
		n.open()
	}
	for _, n := range nodes[1:] {
		resptest.WaitFor(t, n.cfg.ID+" to be notified", func() bool { return errors.Is(n.Err(), ErrLeftBehind) })
	}
	if got := len(nodes[0].State().Nodes); got != 1 {
		t.Errorf("%d nodes", got)
	}
}

// TestRecoveryDryRunAndResume checks that OpenRecovery changes nothing, and that an interrupted recovery must be completed.
func TestRecoveryDryRunAndResume(t *testing.T) {
	t.Parallel()
	nodes := newClusterWith(t, 2, fastElections)
	n := nodes[0]
	n.kill()
	dryRun, err := openRecovery(n)
	if err != nil {
		t.Fatal(err)
	}
	if running := dryRun.Running(t.Context()); len(running) != 1 || running[0].ID != "n2" {
		t.Errorf("running: %v", running)
	}
	dryRun.Before.Nodes["n2"] = topology.Node{ID: "n2", Addr: listenTLS(t)}
	if running := dryRun.Running(t.Context()); len(running) != 1 {
		t.Errorf("a node that takes nothing but TLS is not seen")
	}
	if len(dryRun.Before.Nodes) != 2 || len(dryRun.After.Nodes) != 1 || dryRun.LastIndex == 0 || dryRun.LastTerm == 0 || time.Since(dryRun.Written) > time.Hour {
		t.Errorf("%+v", dryRun)
	}
	id := dryRun.identity
	if err := dryRun.Close(); err != nil {
		t.Fatal(err)
	}
	again, err := openRecovery(n)
	if err != nil {
		t.Fatal(err)
	}
	if !again.Written.Equal(dryRun.Written) {
		t.Errorf("the last entry is of %v, and of %v at the second look", dryRun.Written, again.Written)
	}
	if err := again.Close(); err != nil {
		t.Fatal(err)
	}
	n.open()
	resptest.WaitFor(t, "the node to be back", func() bool { return settled(nodes...) })
	n.kill()

	id.Recovering = "chosen-r1"
	n.storeIdentity(id)
	if err := n.tryOpen(); !errors.Is(err, ErrDirectory) || !strings.Contains(err.Error(), "interrupted") {
		t.Errorf("open: %v", err)
	}
	nodes[1].kill()
	// The second round simulates an interruption just before the last step.
	for range 2 {
		if r := mustRecover(t, n); r.After.ClusterID != "chosen-r1" || !r.CutShort {
			t.Errorf("recovered as %s, cut short before: %v", r.After.ClusterID, r.CutShort)
		}
		n.storeIdentity(id)
	}
	mustRecover(t, n)
	n.open()
	resptest.WaitFor(t, "the node to lead", func() bool { return settled(n) })
}

// TestRecoverRefuses checks that an empty or locked directory cannot be recovered.
func TestRecoverRefuses(t *testing.T) {
	t.Parallel()
	n := newNode(t, "n1")
	if _, err := openRecovery(n); !errors.Is(err, ErrDirectory) {
		t.Errorf("an empty directory: %v", err)
	}
	n.open()
	resptest.WaitFor(t, "a cluster of one", func() bool { return settled(n) })
	if _, err := openRecovery(n); !errors.Is(err, ErrLocked) {
		t.Errorf("a running node: %v", err)
	}
}

// TestRecoveredNodeWaitsForOldLeases checks rule L4 after a recovery: barriers wait for leases that former members may still hold.
func TestRecoveredNodeWaitsForOldLeases(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	const length = 2 * time.Second
	c := newLeased(t, 3, length, nil)
	n := c.nodes[0]
	for _, other := range c.nodes {
		other.kill()
	}
	mustRecover(t, n)
	begin := time.Now()
	c.route(n.open())
	resptest.WaitFor(t, "the survivor to lead", n.IsLeader)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	resptest.WaitFor(t, "a barrier", func() bool {
		_, err := n.Barrier(ctx, n.State().Epoch)
		return err == nil
	})
	if took := time.Since(begin); took < length+lease.Margin(length)-50*time.Millisecond {
		t.Errorf("a barrier completed after %v", took)
	}
}

// listenTLS opens a TLS-only port and returns its address.
func listenTLS(t *testing.T) string {
	t.Helper()
	certificate, err := secure.Open(securetest.NewAuthority(t).Issue(t, nil), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	ln := resptest.Listen(t, "tcp", "127.0.0.1:0")
	go func() { // exits when ln is closed
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			if conn, err := secure.Accept(context.Background(), conn, certificate.Config(secure.ClientsUnasked)); err == nil {
				conn.Close()
			}
		}
	}()
	return ln.Addr().String()
}

// After a recovery, every log starts right after a snapshot. A reply that gets lost makes the leader repeat the first entries.
func TestRepeatedEntriesAfterASnapshotAreAccepted(t *testing.T) {
	t.Parallel()
	leader := newCluster(t, 1)[0]
	leader.close()
	mustRecover(t, leader)
	leader.open()
	follower := newNode(t, "n2", leader).open()
	resptest.WaitFor(t, "the follower to join", func() bool { return settled(leader, follower) })
	snapshots, err := follower.logs.snapshots.List()
	if err != nil || len(snapshots) == 0 {
		t.Fatal(snapshots, err)
	}
	request := raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("n1"), Addr: []byte("n1")},
		Term: leader.raft.CurrentTerm(), PrevLogEntry: snapshots[0].Index, PrevLogTerm: snapshots[0].Term, Entries: []*raft.Log{{}}}
	var reply raft.AppendEntriesResponse
	if err := errors.Join(leader.logs.GetLog(request.PrevLogEntry+1, request.Entries[0]), leader.transport.AppendEntries("n2", "n2", &request, &reply)); err != nil || !reply.Success {
		t.Errorf("got %+v and %v, want success", reply, err)
	}
}
