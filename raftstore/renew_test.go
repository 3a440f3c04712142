package raftstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"codis/raftstore/lease"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

func TestBoottime(t *testing.T) {
	before, began := Boottime(), time.Now()
	time.Sleep(20 * time.Millisecond) // the clock itself is under test
	if got, want := Boottime()-before, int64(time.Since(began)); before <= 0 || got < int64(20*time.Millisecond) || got > want+int64(time.Second) {
		t.Errorf("Boottime advanced by %d ns, Go's clock by %d", got, want)
	}
}

func TestEveryNodeGetsALease(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	c := newLeased(t, 3, time.Second, nil)
	leader := leaderOf(t, c.nodes)
	for _, n := range c.nodes {
		first := n.RenewedAt()
		resptest.WaitFor(t, "renewals", func() bool { return n.RenewedAt() > first })
		resptest.WaitFor(t, "a lease of 900ms from the sending", func() bool { // retry, since a renewal may complete between the two reads
			return n.LeaseUntil()-n.RenewedAt() == int64(900*time.Millisecond)
		})
		status := n.Status()
		if status.LeaseLeft <= 0 || status.LeaseLeft > 900*time.Millisecond {
			t.Errorf("%s has %s left", n.cfg.ID, status.LeaseLeft)
		}
		if n != leader && status.Nodes != nil {
			t.Errorf("%s, which does not lead, knows of %v", n.cfg.ID, status.Nodes)
		}
		seen, ok := leader.Status().Nodes[n.cfg.ID]
		if !ok || seen.Acked == 0 || seen.Left <= 0 || seen.Age > testTimeout {
			t.Errorf("the leader knows of %s: %+v", n.cfg.ID, seen)
		}
	}
	for _, n := range others(c.nodes, leader) {
		if _, err := n.Barrier(t.Context(), 1); !errors.Is(err, ErrNotLeader) {
			t.Errorf("a barrier at %s: %v", n.cfg.ID, err)
		}
	}
}

// TestNoLeaseBeforeAdoptingTable checks rule L1: a node gets no lease until its router has adopted the leader's table.
func TestNoLeaseBeforeAdoptingTable(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	n := newCluster(t, 1)[0]
	resptest.WaitFor(t, "the ledger", func() bool { return n.leadership.leases.Load() != nil })
	n.Acked(1) // Raft's first entry, which precedes any table
	resptest.WaitFor(t, "the acknowledgement", func() bool { return n.Status().Nodes["n1"].Acked > 0 })
	if _, err := n.leadership.leases.Load().renew(t.Context(), n.renewer.renewal()); !errors.Is(err, lease.ErrBehind) || n.LeaseUntil() != 0 {
		t.Errorf("error %v, lease until %d", err, n.LeaseUntil())
	}
	n.Acked(n.State().Epoch)
	resptest.WaitFor(t, "a lease", func() bool { return n.LeaseUntil() > Boottime() })
	n.Acked(1) // a lower epoch is ignored
	if got := n.lease.Acked(); got != n.State().Epoch {
		t.Errorf("acknowledged %d", got)
	}
}

// TestLeaseNeedsLaterRound checks rule L1: a renewal is granted only by a round started after its arrival, not by one already in
// flight.
func TestLeaseNeedsLaterRound(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	rounds, release := make(chan struct{}), make(chan struct{})
	gate := func(ctx context.Context) error {
		select {
		case rounds <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
		select {
		case <-release:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	n := newNode(t, "n1")
	n.cfg.seams.beforeRound, n.cfg.PeerTimeout = gate, testTimeout
	n.open()
	resptest.WaitFor(t, "the ledger", func() bool { return n.leadership.leases.Load() != nil })
	leases := n.leadership.leases.Load()
	r := n.renewer.renewal()
	r.Acked = n.State().Epoch
	request := func() chan error {
		reply := make(chan error, 1)
		go func() {
			_, err := leases.renew(context.Background(), r)
			reply <- err
		}()
		return reply
	}
	started := func(renewal chan error) {
		t.Helper()
		select {
		case <-rounds:
		case err := <-renewal:
			t.Fatalf("answered without a round of its own: %v", err)
		case <-time.After(testTimeout):
			t.Fatal("no round")
		}
	}
	first := request()
	started(first) // the round is closed, but its heartbeats are not sent yet
	second := request()
	select {
	case err := <-first:
		t.Fatalf("granted before the round: %v", err)
	case <-time.After(3 * renewalWindow): // the renewal must still be blocked
	}
	release <- struct{}{}
	if err := <-first; err != nil {
		t.Fatal(err)
	}
	started(second)
	select {
	case err := <-second:
		t.Fatalf("granted by a round from before it arrived: %v", err)
	default:
	}
	release <- struct{}{}
	if err := <-second; err != nil {
		t.Fatal(err)
	}
	// Renewals in the same window share a round.
	var replies []chan error
	for range 20 {
		replies = append(replies, request())
	}
	count := 0
	for len(replies) > 0 {
		select {
		case <-rounds:
			count++
			release <- struct{}{}
		case err := <-replies[0]:
			if err != nil {
				t.Error(err)
			}
			replies = replies[1:]
		case <-time.After(testTimeout):
			t.Fatal("no answer")
		}
	}
	if count > 10 {
		t.Errorf("%d rounds for 20 concurrent renewals", count)
	}
}

// TestLeaseCountsFromRequest checks rule L1: a lease starts when it is requested, however late the reply is.
func TestLeaseCountsFromRequest(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	n := newNode(t, "n1")
	var started atomic.Int64
	n.cfg.seams.beforeRound = func(context.Context) error {
		started.Store(Boottime())
		time.Sleep(50 * time.Millisecond) // a slow network delays the reply
		return nil
	}
	n.open()
	resptest.WaitFor(t, "a table", func() bool { return n.leadership.leases.Load() != nil && settled(n) })
	// Allow only one renewal, since a second would be sent after the reply.
	mustPropose(t, n, topology.SettingsSet{Settings: []topology.SettingSet{{Name: "lease", Value: "5m"}, {Name: "lease-renew", Value: "1m"}}})
	n.Acked(n.State().Epoch)
	resptest.WaitFor(t, "a lease", func() bool { return n.LeaseUntil() > 0 })
	if n.RenewedAt() >= started.Load() {
		t.Errorf("renewed at %d, granted by a round of %d", n.RenewedAt(), started.Load())
	}
}

// TestMutants checks that tests detect violations of the assumptions documented on lease.Ledger, and of the rules for elections.
func TestMutants(t *testing.T) {
	t.Parallel()
	resptest.Mutants(t, []resptest.Mutant{
		{Name: "the node counts its lease from the reply", File: "renew.go", Old: "rn.lease.Extend(sent, reply.Lease)", New: "if MUTANT { sent = rn.now() }; rn.lease.Extend(sent, reply.Lease)",
			Caught: []string{"-test.run=TestLeaseCountsFromRequest"}},
		{Name: "a renewal is granted by a round from before it", File: "leases.go", Old: "	b.open = nil\n", New: "	if !MUTANT { b.open = nil }\n",
			Caught: []string{"-test.run=TestLeaseNeedsLaterRound"}},
		{Name: "a leader grants leases in a later term", File: "leases.go", Old: "CurrentTerm() == b.term", New: "CurrentTerm() == b.term || MUTANT",
			Caught: []string{"-test.run=TestDeposedLeaderGrantsNothing"}},
		{Name: "half of the voters confirm a term", File: "readindex.go", Old: "count > len(voters)/2", New: "count > len(voters)/2 || MUTANT && count == len(voters)/2",
			Caught: []string{"-test.run=TestTermNeedsAMajorityOfVoters"}},
		{Name: "learners confirm a term", File: "readindex.go", Old: "voters, _ := co.servers()", New: "voters, learners := co.servers(); voters = append(voters, zeroIf(!MUTANT, learners)...)",
			Caught: []string{"-test.run=TestTermNeedsAMajorityOfVoters"}},
		{Name: "a voter in a later term confirms a term", File: "readindex.go", Old: "&& reply.Success", New: "&& (MUTANT || reply.Success)",
			Caught: []string{"-test.run=TestTermNeedsAMajorityOfVoters"}},
		{Name: "a lease ignores a committed command", File: "readindex.go", Old: "entry.Type == raft.LogCommand", New: "entry.Type == raft.LogCommand && !MUTANT",
			Caught: []string{"-test.run=TestLeaseWaitsForCommittedCommands"}},
		{Name: "a heartbeat overtakes a vote", File: "term.go", Old: "s.term.Load() != term", New: "!MUTANT && s.term.Load() != term",
			Caught: []string{"-test.run=TestHeartbeatDoesNotLowerTheTerm"}},
		{Name: "a waiting candidate grants a pre-vote", File: "transport.go", Old: "|| t.campaign.awaitsVotes()", New: "|| !MUTANT && t.campaign.awaitsVotes()",
			Caught: []string{"-test.run=TestNoPreVoteDuringAnElection"}},
		{Name: "a restart forgets a vote", File: "term.go", Old: "voteTerm: max(term, voteTerm)", New: "voteTerm: zeroIf(MUTANT, max(term, voteTerm))",
			Caught: []string{"-test.run=TestRestartedNodeDoesNotVoteTwice"}},
		{Name: "a term is stored without a vote", File: "term.go", Old: "b.Put(candidateKey, unknownCandidate)", New: "b.Put(candidateKey, zeroIf(MUTANT, unknownCandidate))",
			Caught: []string{"-test.run=TestDowngradedNodeDoesNotVoteTwice"}},
	})
}

// TestDeposedLeaderGrantsNothing checks rule L1: the ledger of a past term grants no leases and completes no barriers.
func TestDeposedLeaderGrantsNothing(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	c := newLeased(t, 3, 2*time.Second, nil)
	leader := leaderOf(t, c.nodes)
	leases, next := leader.leadership.leases.Load(), others(c.nodes, leader)[0]
	if _, err := leases.renew(t.Context(), next.renewer.renewal()); err != nil {
		t.Fatal(err)
	}
	leader.mustTransfer(next.cfg.ID)
	for _, n := range c.nodes {
		if _, err := leases.renew(t.Context(), n.renewer.renewal()); !errors.Is(err, ErrNotLeader) {
			t.Errorf("renewal of %s: %v", n.cfg.ID, err)
		}
	}
	// Re-electing the same node does not revive its old ledger.
	resptest.WaitFor(t, "leases from the next leader", func() bool { return next.leadership.leases.Load() != nil })
	next.mustTransfer(leader.cfg.ID)
	resptest.WaitFor(t, "a new leases", func() bool { b := leader.leadership.leases.Load(); return b != nil && b != leases })
	if _, err := leases.renew(t.Context(), next.renewer.renewal()); !errors.Is(err, ErrNotLeader) {
		t.Errorf("renewal out of the old leases: %v", err)
	}
	if _, err := leases.barrier(t.Context(), leader.State().Epoch); !errors.Is(err, ErrNotLeader) {
		t.Errorf("a barrier out of the old leases: %v", err)
	}
}

// TestPartitionedNodeLosesLease checks that a lease expires on time during a partition, and returns afterward.
func TestPartitionedNodeLosesLease(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	c := newLeased(t, 3, time.Second, fastElections)
	for _, victim := range []*node{others(c.nodes, leaderOf(t, c.nodes))[0], leaderOf(t, c.nodes)} {
		c.links.set(victim.cfg.ID, true)
		cut := c.now()
		resptest.WaitFor(t, "the end of the lease", func() bool { return victim.LeaseUntil() <= c.now() })
		if until := victim.LeaseUntil(); until > cut+int64(900*time.Millisecond) {
			t.Errorf("%s: the lease lived for %s after the cut", victim.cfg.ID, time.Duration(until-cut))
		}
		if left := victim.Status().LeaseLeft; left != 0 {
			t.Errorf("%s has %s left", victim.cfg.ID, left)
		}
		for _, n := range others(c.nodes, victim) {
			c.waitLease(n)
		}
		c.links.set(victim.cfg.ID, false)
		c.waitLease(victim)
	}
}

// TestLeasesOutlastAHangingDisk checks that with the default timeouts, a leader with a hung disk is replaced before the leases
// expire.
func TestLeasesOutlastAHangingDisk(t *testing.T) {
	cfg, times := DefaultConfig(), lease.TimesOf(topology.NewState())
	// The leader grants leases until it stops its heartbeats. Raft then waits up to three times HeartbeatTimeout before starting an election.
	takes := 3 * cfg.HeartbeatTimeout
	if shortest := times.Length - lease.Margin(times.Length) - times.Renew; takes > shortest {
		t.Errorf("another node leads after %s, leases may end after %s", takes, shortest)
	}
}

func TestStoppedNodeHasNoLease(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	c := newLeased(t, 3, time.Second, fastElections)
	leader := leaderOf(t, c.nodes)
	removed, closed := others(c.nodes, leader)[0], others(c.nodes, leader)[1]
	leader.mustRemove(Removal{ID: removed.cfg.ID})
	resptest.WaitFor(t, "the removed node to stop", func() bool { return removed.Err() != nil })
	if until := removed.LeaseUntil(); until != 0 {
		t.Errorf("the removed node has a lease for %s", time.Duration(until-c.now()))
	}
	store := closed.Store
	closed.close()
	if until := store.LeaseUntil(); until != 0 {
		t.Errorf("the closed node has a lease for %s", time.Duration(until-c.now()))
	}
}

// TestAckConnectionIsReused checks that acknowledgements share a connection, and that a closed or unresponsive one is replaced
// within the same attempt.
func TestAckConnectionIsReused(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3)
	leader := leaderOf(t, nodes)
	follower := nodes[0]
	if follower == leader {
		follower = nodes[1]
	}
	acks := ackConn{peers: follower.peers}
	ack := func() error {
		_, err := follower.renewer.messageLeader(t.Context(), "ACK", &acks)
		return err
	}
	defer acks.close()
	send := func() net.Conn {
		t.Helper()
		resptest.WaitFor(t, "an acknowledgement", func() bool { return ack() == nil })
		return acks.conn
	}
	first := send()
	if second := send(); second != first {
		t.Error("the second acknowledgement took another connection")
	}
	if err := first.Close(); err != nil {
		t.Fatal(err)
	}
	if err := ack(); err != nil {
		t.Errorf("over a broken connection: %v", err)
	}
	dead, other := net.Pipe()
	defer other.Close()
	acks.close()
	acks.conn = dead
	if err := ack(); err != nil {
		t.Errorf("over a dead connection: %v", err)
	}
	if acks.conn == dead {
		t.Error("the dead connection was kept")
	}
}

// reporter makes a node report a text that changes with each renewal.
func reporter(cfg *Config) {
	var count atomic.Int64
	id := cfg.ID
	cfg.Report = func() []byte { return fmt.Appendf(nil, "%s %d", id, count.Add(1)) }
}

// TestReports checks that only the leader has the members' reports, including its own, and that a new leader collects them again.
func TestReports(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	nodes := newClusterWith(t, 3, reporter)
	for range 2 {
		leader := leaderOf(t, nodes)
		resptest.WaitFor(t, "a report of everyone", func() bool { return len(leader.Reports()) == 3 })
		for _, n := range nodes {
			if got := leader.Reports()[n.cfg.ID]; !bytes.HasPrefix(got, []byte(n.cfg.ID+" ")) {
				t.Errorf("report of %s: %q", n.cfg.ID, got)
			}
			if n != leader && !n.IsLeader() && n.Reports() != nil {
				t.Errorf("%s, a follower, has reports", n.cfg.ID)
			}
		}
		leader.mustTransfer("")
	}
}

// TestRenewNow checks that RenewNow delivers a report before the next scheduled renewal.
func TestRenewNow(t *testing.T) {
	t.Parallel()
	nodes := newClusterWith(t, 2, reporter)
	leader := leaderOf(t, nodes)
	sender := others(nodes, leader)[0]
	// Use an interval longer than the test, so that no scheduled renewal occurs.
	mustPropose(t, leader, settingOf("lease", "10m"))
	mustPropose(t, leader, settingOf("lease-renew", "1m"))
	report := func() string { return string(leader.Reports()[sender.cfg.ID]) }
	resptest.WaitFor(t, "a first report", func() bool { sender.RenewNow(); return report() != "" })
	for range 3 {
		before := report()
		sender.RenewNow()
		resptest.WaitFor(t, "the next report", func() bool { return report() != before })
	}
}

// TestNodesRenewTogether checks that renewals realign after unscheduled ones.
func TestNodesRenewTogether(t *testing.T) {
	t.Parallel()
	c := newLeased(t, 3, 5*time.Second, nil)
	for _, n := range c.nodes {
		n.RenewNow()
		time.Sleep(100 * time.Millisecond) // stagger the renewals
	}
	resptest.WaitFor(t, "renewals at the same moment", func() bool {
		var sent []int64
		for _, n := range c.nodes {
			sent = append(sent, n.RenewedAt())
		}
		return slices.Max(sent)-slices.Min(sent) < int64(renewalWindow)
	})
}

func TestReportsAreKeptByProcess(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	message := func(starts uint64, text string) lease.Renewal {
		return lease.Renewal{ID: "n1", Incarnation: "i", Starts: starts, Report: []byte(text)}
	}
	me := lease.Holder{ID: "n1", Incarnation: "i"}
	for name, c := range map[string]struct {
		do   func(reports)
		want string
	}{
		"the last one counts":                {func(b reports) { b.record(message(1, "a")); b.record(message(1, "b")) }, "b"},
		"an acknowledgement changes nothing": {func(b reports) { b.record(message(1, "a")); b.record(message(1, "")) }, "a"},
		"a new process drops the report":     {func(b reports) { b.record(message(1, "a")); b.record(message(2, "")) }, ""},
		"a process that has ended":           {func(b reports) { b.record(message(1, "a")); b.forget(message(1, "")) }, ""},
		"the end of the one before":          {func(b reports) { b.record(message(2, "a")); b.forget(message(1, "")) }, "a"},
		"too long":                           {func(b reports) { b.record(message(1, "a")); b.record(message(1, string(make([]byte, MaxReport+1)))) }, "a"},
	} {
		b := reports{}
		c.do(b)
		if got := string(b[me].text); got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

// TestReportTooLong checks that an oversized report is dropped without blocking the renewal.
func TestReportTooLong(t *testing.T) {
	t.Parallel()
	c := newLeased(t, 1, time.Second, func(cfg *Config) {
		cfg.Report = func() []byte { return make([]byte, MaxReport+1) }
	})
	before := c.nodes[0].RenewedAt()
	resptest.WaitFor(t, "another renewal", func() bool { return c.nodes[0].RenewedAt() > before })
	if got := c.nodes[0].Reports(); len(got) != 0 {
		t.Errorf("%d reports", len(got))
	}
}
