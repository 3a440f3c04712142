package upgrade_test

import (
	"errors"
	"syscall"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// TestLeasesInMixedCluster checks that a leader grants leases while followers of another version confirm its term, and only then.
// Version 1.0 confirms a term with a log entry, and later ones with heartbeats.
func TestLeasesInMixedCluster(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	for _, r := range []*release{format9, format10} {
		for name, upgraded := range map[string][]int{"new leader": {0}, "old leader": {1, 2}} {
			t.Run(r.commit+"/"+name, func(t *testing.T) {
				t.Parallel()
				nodes := nodetest.StartProcessesOf(t, r.binary(t))
				for _, i := range upgraded {
					upgrade(t, nodes[i])
				}
				testLeases(t, nodes)
			})
		}
	}
}

func testLeases(t *testing.T, nodes []*nodetest.Process) {
	leader, followers := nodes[0], nodes[1:]
	awaitRenewals := func(nodes ...*nodetest.Process) {
		t.Helper()
		since := time.Now()
		for _, p := range nodes {
			nodetest.WaitFor(t, "a renewal by "+p.Name(), func() error { return p.RenewedSince(t, since) })
			p.WaitServes(t)
		}
	}
	signal := func(sig syscall.Signal) {
		for _, p := range followers {
			nodetest.Must(t, p.Signal(sig))
		}
	}
	nodetest.WaitFor(t, "renewals under n1", func() error {
		nodetest.MakeLeader(t, leader.Addr, "n1")
		awaitRenewals(nodes...)
		return nodetest.Lacks(nodetest.Do(t, leader.Addr, "CODIS.INFO").Text(), "codis_leader_id:n1\r")
	})

	signal(syscall.SIGSTOP)
	nodetest.WaitFor(t, "the leader's lease to expire", func() error {
		if leader.Ready(t) == nil {
			return errors.New("it is still ready")
		}
		return nil
	})
	signal(syscall.SIGCONT)
	awaitRenewals(nodes...)

	// The remaining quorum has a node of each version.
	nodetest.MakeLeader(t, leader.Addr, "n3")
	nodes[2].Kill()
	awaitRenewals(nodes[:2]...)
}
