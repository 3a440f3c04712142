package raftstore

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// patientLeader keeps a leader in office without a quorum or a working disk.
func patientLeader(cfg *Config) {
	cfg.LeaseTimeout, cfg.HeartbeatTimeout, cfg.ElectionTimeout, cfg.DiskTimeout = testTimeout, testTimeout, testTimeout, testTimeout
}

func TestLeasesNeedNoDisk(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	c := newLeased(t, 3, time.Second, patientLeader)
	for _, n := range c.nodes {
		defer n.hangDisk()()
	}
	later := c.now() + int64(300*time.Millisecond)
	for _, n := range c.nodes {
		resptest.WaitFor(t, "a renewal by "+n.cfg.ID, func() bool { return n.RenewedAt() > later })
	}
}

// TestTermNeedsAMajorityOfVoters checks rule L1 with two voters and a learner.
func TestTermNeedsAMajorityOfVoters(t *testing.T) {
	t.Parallel()
	leader, _ := twoSites(t, patientLeader)
	voter := newNode(t, "e2", leader)
	patientLeader(&voter.cfg)
	voter.open()
	resptest.WaitFor(t, "two voters", func() bool { return leader.State().Voters() == 2 })
	term := leader.raft.CurrentTerm()
	if err := leader.confirmTerm(term); err != nil {
		t.Errorf("the current term: %v", err)
	}
	if err := leader.confirmTerm(term - 1); !errors.Is(err, errNoMajority) {
		t.Errorf("an earlier term: got %v, want %v", err, errNoMajority)
	}
	voter.kill()
	if err := leader.leadership.leases.Load().confirm(t.Context()); !errors.Is(err, errNoMajority) {
		t.Errorf("without the other voter: got %v, want %v", err, errNoMajority)
	}
}

// TestLeaseWaitsForCommittedCommands checks rule L1: a leader whose state machine lags grants no lease under outdated settings.
func TestLeaseWaitsForCommittedCommands(t *testing.T) {
	t.Parallel()
	n := newLeased(t, 1, 5*time.Second, patientLeader).nodes[0]
	apply := func(body topology.Body) {
		data, err := topology.Command{Who: "test", Body: body}.Encode()
		if err != nil {
			t.Fatal(err)
		}
		n.raft.Apply(data, 0)
	}
	n.table.mu.Lock() // blocks the FSM after it has published the next table
	resume := sync.OnceFunc(n.table.mu.Unlock)
	defer resume()
	epoch := n.State().Epoch
	apply(setting(1))
	resptest.WaitFor(t, "the FSM to block", func() bool { return n.State().Epoch > epoch })
	apply(settingOf("lease", "2s"))
	leases := n.leadership.leases.Load()
	// At most one probe precedes the command. With this entry, there are at least two after the table, which include the command.
	n.raft.Barrier(0)
	resptest.WaitFor(t, "the commit", func() bool {
		last := n.raft.LastIndex()
		return last > n.State().Epoch+1 && n.raft.CommitIndex() >= last
	})
	ctx, cancel := context.WithTimeout(t.Context(), 10*renewalWindow)
	defer cancel()
	if got, err := leases.renew(ctx, n.renewer.renewal()); err == nil {
		t.Errorf("granted %v before the setting was applied", got.Lease)
	}
	resume()
	if got, err := leases.renew(t.Context(), n.renewer.renewal()); err != nil || got.Lease != 2*time.Second {
		t.Errorf("got %v, %v; want 2s", got.Lease, err)
	}
}
