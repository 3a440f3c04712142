package admin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/admin/admintest"
	"codis/admin/internal/warning"
	"codis/migrate"
	"codis/migrate/keyspace"
	"codis/migrate/probe"
	"codis/raftstore/topology"
)

// newAssignedCluster returns a cluster whose slots are divided between two groups.
func newAssignedCluster(t *testing.T) *cluster {
	t.Helper()
	c := newCluster(t, admintest.NewServers())
	for _, command := range []string{"CODIS.GROUP ADD 1 127.0.0.1:7000", "CODIS.GROUP ADD 2 127.0.0.1:7001", "CODIS.ASSIGN AUTO"} {
		if r := send(t, c.nodes["n1"], command); r.Err() != nil {
			t.Fatal(r.Err())
		}
	}
	return c
}

func TestJobWaitReturnsWhenJobFinishes(t *testing.T) {
	c := newAssignedCluster(t)
	job := send(t, c.nodes["n2"], "CODIS.MIGRATE 0 9 2").Int
	done := make(chan Job, 1)
	go func() {
		j, err := c.nodes["n3"].ops.jobWait(t.Context(), Caller{}, jobWait{ID: JobID(job), AtMost: 60})
		if err != nil {
			t.Error(err)
		}
		done <- j
	}()
	select {
	case <-done:
		t.Fatal("jobWait returned early")
	case <-time.After(20 * time.Millisecond): // jobWait must still be blocked
	}
	if r := send(t, c.nodes["n1"], fmt.Sprintf("CODIS.JOB %d CANCEL", job)); r.Err() != nil {
		t.Fatal(r.Err())
	}
	select {
	case j := <-done:
		if j.State != string(topology.JobCancelled) {
			t.Errorf("the job is %s", j.State)
		}
	case <-time.After(10 * time.Second):
		t.Fatal("jobWait is still blocked")
	}
	if n := len(c.Watchers); n != 0 {
		t.Errorf("%d subscriptions are left", n)
	}
}

// TestJobNamesAHungMaster checks that a job reports a hung master while the mover is still waiting for its reply.
func TestJobNamesAHungMaster(t *testing.T) {
	servers := map[string]probe.Health{"a:1": {State: probe.StateUp}, "b:1": {State: probe.StateHung}, "c:1": {State: probe.StateUp}}
	s := topology.NewState()
	for id, master := range map[int]string{1: "a:1", 2: "b:1", 3: "c:1"} {
		s.Groups[id] = topology.Group{ID: id, Master: master}
	}
	batch := func(from, to int) topology.Batch {
		return topology.Batch{Ranges: []topology.SlotMove{{From: from, To: to}}}
	}
	for _, tt := range []struct {
		name    string
		batches []topology.Batch
		want    string
	}{
		{"no batch in progress", nil, ""},
		{"its target", []topology.Batch{batch(1, 2)}, "the master of group 2, b:1, is busy"},
		{"its source", []topology.Batch{batch(2, 3)}, "the master of group 2, b:1, is busy"},
		{"another batch makes progress", []topology.Batch{batch(1, 2), batch(1, 3)}, ""},
	} {
		if got := stallReason(s, topology.Job{Batches: tt.batches}, servers); got != tt.want {
			t.Errorf("%s: %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestJobWaitTimesOut(t *testing.T) {
	c := newAssignedCluster(t)
	job := JobID(send(t, c.nodes["n1"], "CODIS.MIGRATE 0 9 2").Int)
	j, err := c.nodes["n1"].ops.jobWait(t.Context(), Caller{}, jobWait{ID: job, AtMost: 0.001})
	if err != nil || j.State != string(topology.JobRunning) {
		t.Errorf("got %s, %v", j.State, err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := c.nodes["n1"].ops.jobWait(ctx, Caller{}, jobWait{ID: job, AtMost: 60}); err == nil {
		t.Error("no error after the caller has gone")
	}
}

// TestAcksWaitForDeletions checks safety rule L3 for repairs. Acknowledging a new topology while keys are deleted under an older
// one would let a migration start concurrently.
func TestAcksWaitForDeletions(t *testing.T) {
	c := newAssignedCluster(t)
	n1 := c.nodes["n1"]
	keys := c.servers.List["127.0.0.1:7000"]
	keys.Slots[600] = 3
	keys.Entered = func() {
		n1.ops.Acked(40)
		n1.ops.Acked(41)
		n1.ops.Acked(39)
		if len(n1.Acks) != 1 {
			t.Errorf("acknowledged while keys are deleted: %v", n1.Acks)
		}
	}
	n1.ops.Acked(7)
	if r := send(t, n1, "CODIS.FSCK REPAIR ORPHANS"); len(r.Array) != 1 || r.Array[0].Array[3].Int != 3 {
		t.Fatalf("got %+v", r)
	}
	if want := []uint64{7, 41}; !slices.Equal(n1.Acks, want) {
		t.Errorf("acknowledged %v, want %v", n1.Acks, want)
	}
}

// TestRepairDeletesAnotherClustersKeys checks that another cluster's reserved keys are deleted like orphans, with acknowledgements
// withheld.
func TestRepairDeletesAnotherClustersKeys(t *testing.T) {
	c := newAssignedCluster(t)
	n1 := c.nodes["n1"]
	keys := c.servers.List["127.0.0.1:7000"]
	keys.Reserved = []keyspace.Reserved{{Name: "fence", Epoch: 4000}, {Name: "group", Epoch: 4001}}
	keys.Entered = func() {
		if n1.ops.Acked(40); len(n1.Acks) != 0 {
			t.Errorf("acknowledged while keys are taken away: %v", n1.Acks)
		}
	}
	if r := send(t, n1, "CODIS.FSCK"); len(r.Array) != 1 || r.Array[0].Array[0].Text() != "other-cluster" || r.Array[0].Array[2].Int != 2 ||
		!strings.Contains(r.Array[0].Array[4].Text(), "CODIS.FSCK REPAIR") {
		t.Errorf("got %+v", r)
	}
	if r := send(t, n1, "CODIS.FSCK REPAIR"); len(r.Array) != 1 || r.Array[0].Array[3].Int != 2 {
		t.Errorf("got %+v", r)
	}
	if r := send(t, n1, "CODIS.FSCK"); len(r.Array) != 0 {
		t.Errorf("got %+v", r)
	}
}

func TestDeletionStopsWhenAJobBegins(t *testing.T) {
	c := newAssignedCluster(t)
	n1 := c.nodes["n1"]
	keys := c.servers.List["127.0.0.1:7000"]
	keys.Slots[600], keys.Slots[601] = 3, 4
	keys.Entered = func() {
		if len(c.Table.Jobs) == 0 {
			send(t, n1, "CODIS.MIGRATE 601 601 1")
		}
	}
	r := send(t, n1, "CODIS.FSCK REPAIR ORPHANS")
	if len(r.Array) != 1 || r.Array[0].Array[3].Int != 3 || !strings.Contains(r.Array[0].Array[4].Text(), "before an error: BUSY job") {
		t.Errorf("got %+v", r)
	}
	if keys.Slots[601] != 4 {
		t.Error("keys of a slot that is to come were deleted")
	}
	if n1.ops.acks.closed {
		t.Error("acknowledgements are still held back")
	}
}

func TestDeletionStopsWhenMasterChanges(t *testing.T) {
	c := newAssignedCluster(t)
	n1 := c.nodes["n1"]
	keys := c.servers.List["127.0.0.1:7000"]
	keys.Slots[600], keys.Slots[601] = 3, 4
	keys.Entered = func() {
		group := c.Table.Groups[1]
		group.Master = "127.0.0.1:7005"
		c.Table.Groups[1] = group
	}
	if r := send(t, n1, "CODIS.FSCK REPAIR ORPHANS"); len(r.Array) != 1 || !strings.Contains(r.Array[0].Array[4].Text(), "STALE 127.0.0.1:7000 is no longer") {
		t.Errorf("got %+v", r)
	}
	if keys.Slots[601] != 4 {
		t.Error("keys were deleted")
	}
}

// TestRescueStopsOnTopologyChange checks that a rescue, which writes keys like a client, stops on any change that would pause or
// reroute clients, and that it withholds acknowledgements.
func TestRescueStopsOnTopologyChange(t *testing.T) {
	for _, tt := range []struct {
		name, want string
		change     func(c *cluster)
	}{
		{"a job", "BUSY job", func(c *cluster) { send(t, c.nodes["n1"], "CODIS.MIGRATE 601 601 1") }},
		{"slots that have moved", "STALE slots", func(c *cluster) { c.Table.Slots[700].Group = 1 }},
		{"another master", "STALE 127.0.0.1:7001", func(c *cluster) {
			group := c.Table.Groups[2]
			group.Master = "127.0.0.1:7005"
			c.Table.Groups[2] = group
		}},
		{"a promotion", "BUSY group 2", func(c *cluster) {
			group := c.Table.Groups[2]
			group.Promotion = &topology.Promotion{}
			c.Table.Groups[2] = group
		}},
		{"another leader", "NOLEADER", func(c *cluster) { c.Leader = "n2" }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := newAssignedCluster(t)
			n1 := c.nodes["n1"]
			keys := c.servers.List["127.0.0.1:7000"]
			keys.Slots[600], keys.Slots[601] = 3, 4
			keys.Entered = func() {
				if n1.ops.Acked(40); len(n1.Acks) != 0 {
					t.Errorf("acknowledged while keys are written: %v", n1.Acks)
				}
				state := *c.Table // copy the state, so that the rescue's snapshot stays unchanged
				state.Groups = maps.Clone(state.Groups)
				c.Table = &state
				tt.change(c)
			}
			r := send(t, n1, "CODIS.FSCK REPAIR RESCUE")
			if len(r.Array) != 1 || r.Array[0].Array[3].Int != 3 || !strings.Contains(r.Array[0].Array[4].Text(), "resume with CODIS.FSCK REPAIR RESCUE: "+tt.want) {
				t.Errorf("got %+v", r)
			}
			if keys.Slots[601] != 4 || n1.ops.acks.closed {
				t.Errorf("%d keys are left, acknowledgements are held back: %v", keys.Slots[601], n1.ops.acks.closed)
			}
		})
	}
}

func TestOneRepairAtATime(t *testing.T) {
	c := newAssignedCluster(t)
	n1 := c.nodes["n1"]
	n1.ops.repair.Lock()
	if r := send(t, n1, "CODIS.FSCK REPAIR"); !strings.HasPrefix(r.Text(), "BUSY a repair is already in progress") {
		t.Errorf("two at a time: %q", r.Text())
	}
	n1.ops.repair.Unlock()
}

// TestPauseTrackerTimesPauses checks that a pause is timed from its first observation, since the topology has no timestamp for it.
func TestPauseTrackerTimesPauses(t *testing.T) {
	s := topology.NewState()
	batch := func(epoch uint64, phase topology.BatchPhase) topology.Batch {
		return topology.Batch{Epoch: epoch, Phase: phase, Ranges: []topology.SlotMove{{Start: 1, End: 1, From: 1, To: 2}}}
	}
	set := func(batches ...topology.Batch) { s.Jobs = map[uint64]topology.Job{1: {ID: 1, Batches: batches}} }
	w := warning.PauseTracker{}
	start := time.Unix(1000, 0)
	set(batch(5, topology.BatchHolding), batch(6, topology.BatchMigrating))
	if got := w.Observe(s, start); len(got) != 1 || got[5] != 0 {
		t.Errorf("first observation: %v", got)
	}
	if got := w.Observe(s, start.Add(3*time.Second)); got[5] != 3*time.Second {
		t.Errorf("second observation: %v", got)
	}
	set(batch(9, topology.BatchHolding))
	if got := w.Observe(s, start.Add(4*time.Second)); len(got) != 1 || got[9] != 0 {
		t.Errorf("another hold: %v", got)
	}
	set(batch(5, topology.BatchHolding))
	if got := w.Observe(s, start.Add(5*time.Second)); got[5] != 0 {
		t.Errorf("a finished pause was remembered: %v", got)
	}
}

func TestBatchFinished(t *testing.T) {
	s := topology.NewState()
	s.Epoch = 10
	s.Jobs = map[uint64]topology.Job{4: {ID: 4, Batches: []topology.Batch{{Epoch: 6}}}}
	for epoch, want := range map[uint64]bool{5: true, 6: false, 10: true, 11: false} {
		if got := batchFinished(s, epoch); got != want {
			t.Errorf("epoch %d: %t, want %t", epoch, got, want)
		}
	}
}

// TestNoJobWhileACheckFails checks that a failed preflight check rejects the job with a hint, that FORCE overrides it, and that
// CONSENT satisfies the check for existing keys.
func TestNoJobWhileACheckFails(t *testing.T) {
	failed := migrate.Check{From: 1, To: 2, Name: "memory", Result: migrate.ResultFail, Text: "1 MB left: raise maxmemory"}
	keys := migrate.Check{From: 1, To: 2, Name: migrate.CheckKeys, Result: migrate.ResultFail, Text: "the target has 3 keys: start the job with consent"}
	for _, tt := range []struct {
		name, command string
		checks        []migrate.Check
		err           error
		refusal       []string // expected substrings of the error; nil if a job is created
	}{
		{"all checks pass", "CODIS.MIGRATE 0 9 2", []migrate.Check{{Name: "servers", Result: migrate.ResultOK}}, nil, nil},
		{"a warning", "CODIS.MIGRATE 0 9 2", []migrate.Check{{Name: "persistence", Result: migrate.ResultWarn}}, nil, nil},
		{"one fails", "CODIS.MIGRATE 0 9 2", []migrate.Check{failed}, nil, []string{"SERVER", "group 1 to 2: memory: 1 MB left: raise maxmemory", "FORCE"}},
		{"by count", "CODIS.MIGRATE COUNT 3 1 2", []migrate.Check{failed}, nil, []string{"raise maxmemory"}},
		{"rebalance", "CODIS.REBALANCE WEIGHT 1 0", []migrate.Check{failed}, nil, []string{"raise maxmemory"}},
		{"forced", "CODIS.MIGRATE 0 9 2 force", []migrate.Check{failed}, nil, nil},
		{"rebalance forced", "CODIS.REBALANCE FORCE WEIGHT 1 0 KEYS 5", []migrate.Check{failed}, nil, nil},
		{"target has keys", "CODIS.MIGRATE 0 9 2", []migrate.Check{keys}, nil, []string{"consent"}},
		{"target has keys, with consent", "CODIS.MIGRATE 0 9 2 CONSENT", []migrate.Check{keys}, nil, nil},
		{"preflight error", "CODIS.MIGRATE 0 9 2", []migrate.Check{}, errors.New("group 2: no answer"), []string{"preflight: group 2: no answer"}},
		{"many fail", "CODIS.MIGRATE 0 9 2", []migrate.Check{failed, keys, {Name: "a", Result: migrate.ResultFail}, {Name: "b", Result: migrate.ResultFail}}, nil,
			[]string{"raise maxmemory", "and 1 more"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := newAssignedCluster(t)
			for _, n := range c.nodes {
				n.mover.checks, n.mover.err = tt.checks, tt.err
			}
			r := send(t, c.nodes["n2"], tt.command)
			if jobs := len(c.Table.Jobs); (jobs == 1) != (tt.refusal == nil) || (r.Err() == nil) != (tt.refusal == nil) {
				t.Fatalf("%d jobs, answer %q", jobs, r.Text())
			}
			for _, part := range tt.refusal {
				if !strings.Contains(r.Text(), part) {
					t.Errorf("%q is not in %q", part, r.Text())
				}
			}
		})
	}
}

// boundedMover records whether Preflight was called with a deadline.
type boundedMover struct {
	fakeMover
	bounded bool
}

func (m *boundedMover) Preflight(ctx context.Context, _ []topology.SlotMove) (migrate.Report, error) {
	_, m.bounded = ctx.Deadline()
	return nil, nil
}

func TestPreflightHasDeadline(t *testing.T) {
	c := newAssignedCluster(t)
	ops, mover := c.nodes["n1"].ops, &boundedMover{}
	ops.cfg.Mover = mover
	if _, err := ops.migrate(t.Context(), Caller{}, Migrate{Start: 0, End: 9, Group: 2}); err != nil || !mover.bounded {
		t.Errorf("bounded %t, %v", mover.bounded, err)
	}
}

// TestRescuedText checks that the report explains skipped keys and failures, and suggests a next step.
func TestRescuedText(t *testing.T) {
	t.Parallel()
	some := keyspace.Count{Keys: 2, Example: `"k"`, DB: 3}
	for _, c := range []struct {
		name string
		done keyspace.Rescued
		err  error
		want []string // expected substrings after the common prefix
	}{
		{"all", keyspace.Rescued{Home: 7}, nil, nil},
		{"taken", keyspace.Rescued{Home: 7, Taken: some}, nil, []string{`2 were skipped, such as "k" in database 3: the key already exists`, "CODIS.FSCK REPAIR ORPHANS"}},
		{"big", keyspace.Rescued{Home: 7, Big: some}, nil, []string{"2 were skipped", "larger than migrate-big-bytes"}},
		{"refused", keyspace.Rescued{Home: 7, Refused: some, Why: "OOM command not allowed"}, nil, []string{"2 were skipped", "OOM command not allowed"}},
		{"time", keyspace.Rescued{Home: 7}, fmt.Errorf("a:1: EVAL: %w", context.DeadlineExceeded), []string{"timed out: resume with CODIS.FSCK REPAIR RESCUE"}},
		{"error", keyspace.Rescued{Home: 7}, errors.New("a:1: dial: refused"), []string{"resume with CODIS.FSCK REPAIR RESCUE: a:1: dial: refused"}},
	} {
		got, ok := strings.CutPrefix(rescuedText(c.done, "a:1", c.err), "a:1: 7 keys were moved to the groups that own their slots")
		if !ok || c.want == nil && got != "" {
			t.Errorf("%s: got %q", c.name, got)
		}
		for _, part := range c.want {
			if !strings.Contains(got, part) {
				t.Errorf("%s: %q is not in %q", c.name, part, got)
			}
		}
	}
}

// TestUnservedAdvice checks that unassigned slots are reported as runnable commands.
func TestUnservedAdvice(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name  string
		slots []int
		want  string
	}{
		{"one", []int{7}, "CODIS.ASSIGN 7 7 2 would serve them here"},
		{"ends and neighbours", []int{0, 1, 2, 1022, 1023}, "CODIS.ASSIGN 0 2 2, CODIS.ASSIGN 1022 1023 2 would serve them here"},
		{"many", []int{1, 3, 5, 7, 9}, "CODIS.ASSIGN 1 1 2, CODIS.ASSIGN 3 3 2, CODIS.ASSIGN 5 5 2, and 2 more ranges would serve them here"},
	} {
		var s slotSet
		for _, slot := range c.slots {
			s[slot] = true
		}
		if got := s.advice(2); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}
