package migrate

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"codis/migrate/tasks"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

func (c *cluster) fill(group, keys int) map[string]string {
	c.tb.Helper()
	commands := make([][]string, keys)
	for i := range commands {
		commands[i] = []string{"SET", fmt.Sprintf("key:%d", i), fmt.Sprint(i)}
	}
	mustPipeline(c.tb, c.master(group).Client(c.tb), commands)
	return contents(c.tb, c.master(group))
}

func (c *cluster) all(from, to int) topology.SlotMove {
	return topology.SlotMove{Start: 0, End: topology.SlotCount - 1, From: from, To: to}
}

// waitAllDone waits until all jobs have finished.
func (c *cluster) waitAllDone() {
	c.tb.Helper()
	resptest.WaitFor(c.tb, "all jobs to finish", func() bool {
		for _, j := range c.store.State().Jobs {
			if !j.State.Finished() {
				return false
			}
		}
		return true
	})
}

// TestPauseResumeCancel pauses, resumes and cancels a migration, and checks that both servers end up unchanged.
func TestPauseResumeCancel(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	c := newCluster(t, layout{groups: 2})
	c.assign(1)
	want := c.fill(1, 6000) // a single batch, which is in progress when the job is cancelled
	leader := c.lead()
	job := c.migrate(topology.JobOptions{KeysPerSecond: 1500}, c.all(1, 2))
	began := time.Now()
	resptest.WaitFor(t, "progress", func() bool { p, _ := leader.Live(job); return p.Keys > 600 })
	if took := time.Since(began); took < 250*time.Millisecond {
		t.Errorf("600 keys in %v, at 1500 per second", took)
	}
	progress := leader.progressOf(job)
	resptest.WaitFor(t, "an estimate of what is left", func() bool {
		progress.mu.Lock()
		defer progress.mu.Unlock()
		sum := float64(progress.keys) + progress.left
		return sum > 5500 && sum < 6500
	})
	c.store.Must(topology.JobSetState{ID: job, State: topology.JobPaused})
	keys := func() int64 { return resptest.Do(t, c.master(2).Client(t), "DBSIZE").Int }
	still := func() bool { a := keys(); time.Sleep(300 * time.Millisecond); return keys() == a } // long enough to copy some keys
	resptest.WaitFor(t, "pause", still)
	if j := c.job(job); j.State != topology.JobPaused || j.Batches[0].Phase != topology.BatchCopying {
		t.Fatalf("job %+v", j)
	}
	c.store.Must(topology.JobSetState{ID: job, State: topology.JobRunning})
	a := keys()
	resptest.WaitFor(t, "more progress", func() bool { return keys() > a })
	c.store.Must(topology.JobSetState{ID: job, State: topology.JobCancelling})
	c.waitAllDone()
	if s := c.store.State(); c.serving(0) != 1 || len(s.Jobs) != 1 || c.job(job).State != topology.JobCancelled {
		t.Errorf("slot 0 is at group %d, %d jobs", c.serving(0), len(s.Jobs))
	}
	checkSame(t, "source", contents(t, c.master(1)), want)
	checkSame(t, "target", contents(t, c.master(2)), nil)
}

// TestUnreachableNodesAreDisconnected checks that their connections are killed before the switch (SAFETY L4).
func TestUnreachableNodesAreDisconnected(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	c := newCluster(t, layout{groups: 2})
	c.assign(1)
	unreachable := resptest.Connect(t, resp.ClientOptions{Addr: c.master(1).Addr, Name: "codis:dead"})
	other := c.master(1).Client(t)
	resptest.Do(t, other, "CLIENT", "SETNAME", "codis:dead2")
	c.store.barrier = func(uint64) []topology.Node { return []topology.Node{{ID: "dead"}} }
	c.lead()
	job := c.migrate(topology.JobOptions{}, topology.SlotMove{Start: 1, End: 2, From: 1, To: 2})
	c.waitDone(job)
	if _, err := unreachable.Do(t.Context(), "PING"); err == nil {
		t.Error("the unreachable node is still connected")
	}
	resptest.Do(t, other, "PING")
}

// TestUnacknowledgedCutoverResumesRequests checks that other nodes' clients are paused only briefly if one node does not
// acknowledge a cutover. They keep using the source in the meantime (SAFETY L5).
func TestUnacknowledgedCutoverResumesRequests(t *testing.T) {
	t.Parallel()
	c := newCluster(t, layout{groups: 2})
	c.store.Must(topology.SettingSet{Name: "hold-deadline", Value: "200ms"})
	c.assign(1)
	want := c.fill(1, 50)
	c.lead()
	changed, stop := c.store.Subscribe()
	defer stop()
	began := c.store.State().Epoch
	c.store.ack("n2", began)
	go func() { // n2 acknowledges every table except those of a cutover
		for last := began; ; {
			if s := c.store.State(); s.Epoch > last && s.Slots[0].Phase != topology.PhaseHolding {
				last = s.Epoch
				c.store.ack("n2", last)
			}
			select {
			case <-changed:
			case <-t.Context().Done():
				return
			}
		}
	}()
	job := c.migrate(topology.JobOptions{}, c.all(1, 2))
	resptest.WaitFor(t, "a cutover", func() bool { return c.store.State().Slots[0].Phase == topology.PhaseHolding })
	resptest.WaitFor(t, "requests to resume", func() bool { return c.store.State().Slots[0].Phase == topology.PhaseServing })
	c.waitReason(job, "n2")
	c.store.ack("n2", 1<<60)
	c.waitDone(job)
	checkSame(t, "target", contents(t, c.master(2)), want)
	checkSame(t, "source", contents(t, c.master(1)), nil)
}

// TestStrayKeysOnTargetNeedConsent checks that stray keys block a migration until the operator agrees to delete them (SAFETY M1).
func TestStrayKeysOnTargetNeedConsent(t *testing.T) {
	t.Parallel()
	c := newCluster(t, layout{groups: 2})
	c.assign(1)
	want := c.fill(1, 100)
	other := c.master(2).Client(t)
	for _, db := range []string{"0", "5"} {
		resptest.Do(t, other, "SELECT", db)
		resptest.Do(t, other, "SET", "key:1", "stale")
		resptest.Do(t, other, "SET", "gone", "stale")
	}
	leader := c.lead()
	report, err := leader.Preflight(t.Context(), []topology.SlotMove{c.all(1, 2)})
	if err != nil || report.Err() == nil || !strings.Contains(report.Err().Error(), "4, such as") {
		t.Errorf("report %+v, %v", report, err)
	}
	job := c.migrate(topology.JobOptions{}, c.all(1, 2))
	c.waitReason(job, "CONSENT")
	if c.job(job).Batches != nil {
		t.Error("the job started without consent")
	}
	c.store.Must(topology.JobSetState{ID: job, State: topology.JobCancelling})
	c.waitAllDone()
	job = c.migrate(topology.JobOptions{Consent: true}, c.all(1, 2))
	c.waitDone(job)
	checkSame(t, "target", contents(t, c.master(2)), want)
	checkSame(t, "source", contents(t, c.master(1)), nil)
}

// TestPreflightDetectsFaults covers SAFETY M1.
func TestPreflightDetectsFaults(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name, check string
		result      Result
		inject      func(t *testing.T, c *cluster)
	}{
		{"all is well", "", "", func(*testing.T, *cluster) {}},
		{"target down", "servers", ResultFail, func(_ *testing.T, c *cluster) { c.master(2).Kill() }},
		{"replica down", "servers", ResultWarn, func(_ *testing.T, c *cluster) { c.servers[2][1].Kill() }},
		{"master is a replica", "servers", ResultFail, func(t *testing.T, c *cluster) {
			resptest.Do(t, c.master(2).Client(t), "REPLICAOF", "127.0.0.1", fmt.Sprint(c.master(1).Port))
		}},
		{"no memory", "memory", ResultFail, func(t *testing.T, c *cluster) {
			resptest.Do(t, c.master(2).Client(t), "CONFIG", "SET", "maxmemory", "1mb")
		}},
		{"evicts", "memory", ResultWarn, func(t *testing.T, c *cluster) {
			resptest.Do(t, c.master(2).Client(t), "CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
			resptest.Do(t, c.master(2).Client(t), "CONFIG", "SET", "maxmemory", "1mb")
		}},
		{"CLIENT KILL is not allowed", "clients", ResultFail, func(t *testing.T, c *cluster) {
			resptest.Needs(t, 7, 0) // for ACL rules on subcommands
			resptest.Do(t, c.master(2).Client(t), "ACL", "SETUSER", "default", "-client|kill")
		}},
		{"PSYNC is not allowed", "stream", ResultWarn, func(t *testing.T, c *cluster) {
			resptest.Do(t, c.master(1).Client(t), "ACL", "SETUSER", "default", "-psync")
		}},
		{"database too high", "databases", ResultFail, func(t *testing.T, c *cluster) {
			client := c.master(1).Client(t)
			resptest.Do(t, client, "SELECT", "20")
			resptest.Do(t, client, "SET", "k", "v")
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, layout{groups: 1, replicas: 1, args: []string{"--databases", "32"}})
			target := resptest.StartRedis(t, "--repl-diskless-sync-delay", "0")
			replica := resptest.StartRedis(t, "--replicaof", "127.0.0.1", fmt.Sprint(target.Port))
			c.servers[2] = []*resptest.Server{target, replica}
			c.store.Must(topology.GroupAdd{ID: 2, Servers: []topology.Server{{Addr: target.Addr}, {Addr: replica.Addr}}})
			resptest.WaitFor(t, "replica", func() bool {
				r, err := target.Client(t).Do(t.Context(), "WAIT", "1", "100")
				return err == nil && r.Int == 1
			})
			c.assign(1)
			tc.inject(t, c)
			report, err := c.idle().Preflight(t.Context(), []topology.SlotMove{c.all(1, 2)})
			if err != nil {
				t.Fatal(err)
			}
			found := tc.check == ""
			for _, check := range report {
				if check.Name == tc.check && check.Result == tc.result {
					found = true
				} else if check.Result == ResultFail {
					t.Errorf("%+v", check)
				}
			}
			if !found || errors.Is(report.Err(), ErrPreflight) != (tc.result == ResultFail) {
				t.Errorf("report %+v", report)
			}
		})
	}
}

func TestPlan(t *testing.T) {
	t.Parallel()
	s := newMemStore(t)
	for id := 1; id <= 3; id++ {
		s.Must(topology.GroupAdd{ID: id, Servers: []topology.Server{{Addr: fmt.Sprintf("127.0.0.1:%d", 100+id)}}})
	}
	s.Must(topology.SlotsAssign{Ranges: []topology.SlotRange{{Start: 0, End: 1023, Group: 1}}})
	a, b := topology.SlotMove{Start: 0, End: 99, From: 1, To: 2}, topology.SlotMove{Start: 200, End: 210, From: 1, To: 3}
	job := s.Must(topology.JobCreate{Kind: topology.JobMigrate, Moves: []topology.SlotMove{a, b}})
	check := func(what string, o observation, want ...task) {
		t.Helper()
		if got := plan(s.State(), o); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %+v, want %+v", what, got, want)
		}
	}
	begin := taskKey{step: stepMove, job: job, from: 1, to: 2}
	first := topology.SlotMove{Start: 0, End: 15, From: 1, To: 2}
	check("one pair of a group at a time", observation{}, task{begin, []topology.SlotMove{first}})
	check("few keys", observation{perSlot: map[int]float64{1: 10}}, task{begin, []topology.SlotMove{a}})
	check("batch size limit", observation{maxSlots: map[[2]int]int{{1, 2}: 4}}, task{begin, []topology.SlotMove{{Start: 0, End: 3, From: 1, To: 2}}})
	check("it runs", observation{active: map[taskKey]bool{begin: true}})
	check("it has failed: the other one first", observation{failed: map[taskKey]int{begin: 1}},
		task{taskKey{step: stepMove, job: job, from: 1, to: 3}, []topology.SlotMove{b}})
	epoch := s.Must(topology.SlotsCopy{Job: job, Moves: []topology.SlotMove{first}})
	check("own batch", observation{active: map[taskKey]bool{begin: true}})
	key := taskKey{step: stepRelease, job: job, epoch: epoch, from: 1, to: 2}
	check("another leader's batch", observation{}, task{key, []topology.SlotMove{first}})
	s.Must(topology.SlotsCut{Job: job, Epoch: epoch})
	check("another leader's cutover", observation{}, task{key, []topology.SlotMove{first}})
	s.Must(topology.JobSetState{ID: job, State: topology.JobPaused})
	s.Must(topology.SlotsRelease{Job: job, Epoch: epoch})
	key.step = stepClean
	check("cleaning, also while it is paused", observation{}, task{key, []topology.SlotMove{first}})
	s.Must(topology.SlotsCleaned{Job: job, Epoch: epoch})
	check("paused", observation{})
	s.Must(topology.JobSetState{ID: job, State: topology.JobRunning})
	epoch = s.Must(topology.SlotsHold{Job: job, Moves: []topology.SlotMove{first}})
	s.Must(topology.SlotsMigrate{Job: job, Epoch: epoch})
	s.Must(topology.JobSetState{ID: job, State: topology.JobPaused})
	check("of format 4, also while it is paused", observation{}, task{taskKey{stepFinish, job, epoch, 1, 2}, []topology.SlotMove{first}})
	old := *s.State()
	old.Format = minFormat - 1
	if got := plan(&old, observation{}); len(got) > 0 {
		t.Errorf("with older nodes: %+v", got)
	}
}

// TestTaskOfCancelledJobIsStale cancels a job between planning and its first step.
func TestTaskOfCancelledJobIsStale(t *testing.T) {
	t.Parallel()
	c := newCluster(t, layout{groups: 2})
	c.assign(1)
	job := c.migrate(topology.JobOptions{}, c.all(1, 2))
	c.store.Must(topology.JobSetState{ID: job, State: topology.JobCancelling})
	r := newRun(c.idle())
	if err := r.move(t.Context(), task{taskKey{step: stepMove, job: job, from: 1, to: 2}, []topology.SlotMove{c.all(1, 2)}}); !errors.Is(err, tasks.ErrStale) {
		t.Errorf("got %v, want %v", err, tasks.ErrStale)
	}
}
