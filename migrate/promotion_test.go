package migrate

import (
	"errors"
	"fmt"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// promotion switches a group over to its first replica as package failover does, with all nodes paused and the offsets equal.
func (c *cluster) promotion(group int) {
	c.tb.Helper()
	resptest.Needs(c.tb, 6, 2) // for CLIENT PAUSE WRITE
	old, next := c.servers[group][0], c.servers[group][1]
	epoch := c.store.Must(topology.PromotionBegin{Group: group, Kind: topology.PromotionSwitchover, From: old.Addr, FromRunID: c.recordedRun(group), To: next.Addr})
	if _, err := c.store.Barrier(c.tb.Context(), epoch); err != nil {
		c.tb.Fatal(err)
	}
	from, to := old.Client(c.tb), next.Client(c.tb)
	resptest.Do(c.tb, from, "CLIENT", "PAUSE", "20000", "WRITE")
	offset := func(r *resp.Client, name string) string { return replication(c.tb, r)[name] }
	resptest.WaitFor(c.tb, "equal offsets", func() bool { return offset(from, "master_repl_offset") == offset(to, "slave_repl_offset") })
	resptest.Do(c.tb, to, "REPLICAOF", "NO", "ONE")
	resptest.Do(c.tb, from, "REPLICAOF", "127.0.0.1", fmt.Sprint(next.Port))
	resptest.Do(c.tb, from, "CLIENT", "UNPAUSE")
	c.servers[group][0], c.servers[group][1] = next, old
	c.store.Must(topology.PromotionDone{Group: group, Epoch: epoch, Server: topology.Server{Addr: next.Addr, Version: "7", RunID: c.runID(group), ReplID: replication(c.tb, to)["master_replid"]}})
	resptest.WaitFor(c.tb, "the old master to replicate", func() bool { return offset(from, "master_link_status") == "up" })
}

// recordedRun returns the run ID that the state has for a group's master.
func (c *cluster) recordedRun(group int) string {
	s := c.store.State()
	return runIDOf(s, group, s.Groups[group].Master)
}

func replication(tb testing.TB, c *resp.Client) map[string]string {
	tb.Helper()
	return resp.ParseInfo(resptest.Do(tb, c, "INFO", "replication").Text())
}

// TestCleanupOnAReplacedMasterDoesNotCount checks that a cleanup is rejected if the master has been or is being replaced (SAFETY
// M6).
func TestCleanupOnAReplacedMasterDoesNotCount(t *testing.T) {
	t.Parallel()
	c := newCluster(t, layout{groups: 2, replicas: 1})
	ctl := c.idle()
	r := &run{c: ctl}
	replaced := func(group int) bool {
		return errors.Is(r.cleaned(t.Context(), task{}, 1, group, 0), errReplaced)
	}
	if replaced(1) || replaced(2) {
		t.Error("nothing has changed")
	}
	c.promotion(1)
	if !replaced(1) {
		t.Error("the old master counts after a change")
	}
	c.promotion(1)
	if !replaced(1) {
		t.Error("the old master counts when it is the master again")
	}
	c.store.Must(topology.PromotionBegin{Group: 2, Kind: topology.PromotionSwitchover, From: c.master(2).Addr, FromRunID: c.recordedRun(2), To: c.servers[2][1].Addr})
	if !replaced(2) {
		t.Error("the old master counts during a change")
	}
}

// TestRepromotedTargetIsRescanned simulates a cleanup that was lost in a failover, which leaves the original target master with a
// copy of a key that clients have since deleted (SAFETY M6).
func TestRepromotedTargetIsRescanned(t *testing.T) {
	t.Parallel()
	c := newCluster(t, layout{groups: 2, replicas: 1})
	c.assign(1)
	want := c.fill(1, 1000)
	c.record()
	leader := c.lead()
	job := c.migrate(topology.JobOptions{KeysPerSecond: 500}, c.all(1, 2))
	resptest.WaitFor(t, "copies", func() bool { p, _ := leader.Live(job); return p.Keys > 100 })
	c.store.Must(topology.JobSetState{ID: job, State: topology.JobPaused})
	c.promotion(2)
	c.promotion(2)
	resptest.WaitFor(t, "the copies to be deleted", func() bool { return c.job(job).Batches == nil && len(contents(t, c.master(2))) == 0 })
	resptest.Do(t, c.master(2).Client(t), "SET", "gone", "copy")
	c.unthrottle(job)
	c.store.Must(topology.JobSetState{ID: job, State: topology.JobRunning})
	c.waitDone(job)
	checkSame(t, "target", contents(t, c.master(2)), want)
}

// TestFailoversDuringMigration replaces both masters during the copy, while clients write and one replica of each group is down.
// The copy must restart and complete.
func TestFailoversDuringMigration(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := newCluster(t, layout{groups: 2, replicas: 2})
	c.assign(1)
	c.servers[1][2].Kill()
	c.servers[2][2].Kill()
	users, stop := c.load(7, 3, 300)
	defer stop()
	resptest.WaitFor(t, "keys", func() bool { return len(contents(t, c.master(1))) > 400 })
	leader := c.lead()
	job := c.migrate(topology.JobOptions{KeysPerSecond: 200}, c.all(1, 2))
	for _, group := range []int{1, 2, 1, 2} {
		resptest.WaitFor(t, fmt.Sprint("copies before group ", group, " gets another master"), func() bool {
			p, _ := leader.Live(job)
			return p.Keys > 100 && len(c.job(job).Batches) > 0
		})
		c.promotion(group)
	}
	c.unthrottle(job)
	c.waitDone(job)
	stop()
	c.audit(users)
}

// TestRestartsDuringMigration restarts the source with its data, or the target without it, during the copy.
func TestRestartsDuringMigration(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		group int
		args  []string
	}{{1, []string{"--appendonly", "yes", "--appendfsync", "always"}}, {2, nil}} {
		t.Run(fmt.Sprint("group ", test.group), func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, layout{groups: 2, args: test.args})
			c.assign(1)
			want := c.fill(1, 3000)
			leader := c.lead()
			job := c.migrate(topology.JobOptions{KeysPerSecond: 500}, c.all(1, 2))
			resptest.WaitFor(t, "progress", func() bool { p, _ := leader.Live(job); return p.Keys > 100 })
			c.master(test.group).Kill()
			resptest.WaitFor(t, "a reason", func() bool { return c.job(job).Reason != "" })
			c.master(test.group).Restart(t)
			c.unthrottle(job)
			c.waitDone(job)
			checkSame(t, "target", contents(t, c.master(2)), want)
			checkSame(t, "source", contents(t, c.master(1)), nil)
		})
	}
}

// TestRestartedMasterIsNotUsed restarts the source empty. The migration must not complete from it before its new run ID is
// recorded, because its data may still be recovered (SAFETY F4).
func TestRestartedMasterIsNotUsed(t *testing.T) {
	t.Parallel()
	c := newCluster(t, layout{groups: 2})
	c.assign(1)
	c.fill(1, 2000)
	c.record()
	leader := c.lead()
	job := c.migrate(topology.JobOptions{KeysPerSecond: 100}, topology.SlotMove{Start: 0, End: 200, From: 1, To: 2})
	resptest.WaitFor(t, "progress", func() bool { p, _ := leader.Live(job); return p.Keys > 50 })
	c.master(1).Restart(t)
	c.waitReason(job, "has restarted and is not used")
	if c.serving(0) != 1 {
		t.Fatal("the slots were switched")
	}
}
