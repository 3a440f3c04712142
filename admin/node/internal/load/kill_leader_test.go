package load_test

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/testdata/lab/ledger"
)

// leaderKiller is a cluster of processes whose leader is killed during migration jobs.
type leaderKiller struct {
	*testing.T
	nodes []*nodetest.Process
}

// leader returns the leader and one follower.
func (k *leaderKiller) leader() (leader, other *nodetest.Process) {
	k.Helper()
	nodetest.WaitFor(k, "a leader", func() error {
		leader, other = nil, nil
		for _, p := range k.nodes {
			info, err := nodetest.Try(k, p.Addr, "CODIS.INFO")
			switch {
			case err != nil:
				return err
			case strings.Contains(info.Text(), "_role:leader\r"):
				leader = p
			default:
				other = p
			}
		}
		if leader == nil {
			return errors.New("there is no leader")
		}
		return nil
	})
	return leader, other
}

// Each of killDatabases databases gets killKeys keys. Using every database lengthens the cutover and the cleanup, which makes them
// easier to hit.
const (
	killDatabases = 16
	killKeys      = 60
)

// keyCommands returns the commands that write and read key i, and the expected reply. Every fifth key is a list.
func keyCommands(db, i int) (write, read []string, want string) {
	name, value := fmt.Sprint("key", i), fmt.Sprintf("%d-%d", db, i)
	if i%5 == 0 {
		return []string{"RPUSH", name, "a", "b", value}, []string{"LRANGE", name, "0", "-1"}, "[a b " + value + " ]"
	}
	return []string{"SET", name, value}, []string{"GET", name}, value
}

// eachKey calls do for every key, with the key's database selected.
func (k *leaderKiller) eachKey(addr string, do func(c *resp.Client, db, i int) error) {
	k.Helper()
	c := nodetest.DialNode(k, addr)
	for db := range killDatabases {
		resptest.Do(k, c, "SELECT", strconv.Itoa(db))
		for i := range killKeys {
			nodetest.Must(k, do(c, db, i))
		}
	}
}

// begin creates a job that moves all slots to the other group.
func (k *leaderKiller) begin(addr string, limit int) (job int64) {
	k.Helper()
	nodetest.WaitFor(k, "a job", func() error { // a new leader may not have the data for the preflight checks yet
		to := "2" // recomputed on each attempt: a request without a reply may still have created a job
		if nodetest.Do(k, addr, "CODIS.SLOTS").Array[0].Array[3].Int == 2 {
			to = "1"
		}
		args := []string{"CODIS.MIGRATE", "0", "1023", to}
		if limit > 0 {
			args = append(args, "KEYS", strconv.Itoa(limit))
		}
		reply, err := nodetest.Try(k, addr, args...)
		job = reply.Int
		return err
	})
	return job
}

// watch busy-polls the leader until a job meets a condition. It returns false if the job finishes first.
func (k *leaderKiller) watch(leader *resp.Client, id int64, want func(nodetest.JobStatus) bool) bool {
	k.Helper()
	for end := time.Now().Add(nodetest.Timeout); time.Now().Before(end); {
		reply, err := leader.Do(k.Context(), "CODIS.JOB", fmt.Sprint(id))
		switch j := nodetest.JobOf(reply); {
		case err != nil:
			k.Fatal(err)
		case want(j):
			return true
		case j.Finished():
			return false
		}
	}
	k.Fatalf("job %d did not reach the stage", id)
	return false
}

// finish waits until a job is done or canceled.
func (k *leaderKiller) finish(addr string, id int64) {
	k.Helper()
	nodetest.WaitJob(k, addr, id, "the end of the job", nodetest.JobStatus.Finished)
}

// killStep is a stage of a job at which the leader is killed.
type killStep struct {
	name string
	// limit is the job's rate limit in keys per second, or 0 for none.
	limit int
	// subcommand, if set, is the CODIS.JOB subcommand that leads to this stage. It is sent once keys are moving.
	subcommand string
	at         func(nodetest.JobStatus) bool
	// past reports whether a job has progressed beyond this stage.
	past func(nodetest.JobStatus) bool
	// keys requires that some keys have been copied.
	keys bool
	// all kills every node instead of only the leader.
	all bool
}

var killSteps = []killStep{
	{name: "copying keys", limit: 300, at: running(topology.BatchMigrating), past: running(topology.BatchCleaning), keys: true},
	{name: "cutover", at: running(topology.BatchHolding), past: running(topology.BatchCleaning)},
	{name: "cleaning up", at: running(topology.BatchCleaning), past: is(topology.JobDone)},
	{name: "paused", limit: 300, subcommand: "PAUSE", at: is(topology.JobPaused), past: is(topology.JobDone)}, // resume checks that the pause survived
	{name: "canceled, deleting copies", limit: 300, subcommand: "CANCEL", at: cancelling(topology.BatchCleaning), past: is(topology.JobCancelled)},
	{name: "all nodes, copying keys", limit: 300, at: running(topology.BatchMigrating), past: is(topology.JobDone), keys: true, all: true},
}

func is(state topology.JobState) func(nodetest.JobStatus) bool {
	return func(j nodetest.JobStatus) bool { return j.State == string(state) }
}

func cancelling(phase topology.BatchPhase) func(nodetest.JobStatus) bool {
	return func(j nodetest.JobStatus) bool { return j.In(topology.JobCancelling, phase) }
}

func running(phase topology.BatchPhase) func(nodetest.JobStatus) bool {
	return func(j nodetest.JobStatus) bool { return j.In(topology.JobRunning, phase) }
}

// copying reports whether a job is partway through copying its keys.
func copying(j nodetest.JobStatus) bool {
	return j.In(topology.JobRunning, topology.BatchMigrating) && j.Keys > 50
}

// TestLeaderKilledAtEachMigrationStep checks safety rule M6. It kills the leader at each stage of a migration under write load. The
// next leader must finish the job unaided, every acknowledged write must be applied exactly once, and no reserved or orphaned key
// may remain.
//
// It does not run in parallel, because a one-second lease would expire on a busy machine.
func TestLeaderKilledAtEachMigrationStep(t *testing.T) {
	resptest.Deadlines(t)
	k := &leaderKiller{T: t, nodes: nodetest.StartProcesses(t)}
	addrs := nodetest.AddrsOfProcesses(k.nodes)
	k.eachKey(addrs[0], func(c *resp.Client, db, i int) error {
		write, _, _ := keyCommands(db, i)
		_, err := c.Do(t.Context(), write...)
		return err
	})
	for _, setting := range [][2]string{{"lease-renew", "200ms"}, {"lease", "1s"}, {"migrate-batch-slots", "1024"}} {
		nodetest.Do(t, addrs[0], "CODIS.CONFIG", "SET", setting[0], setting[1])
	}
	k.finish(addrs[0], k.begin(addrs[0], 0)) // move all slots to one group first
	load := nodetest.StartLoad(t, ledger.Load{Clients: 4, Command: nodetest.Increment(1), Interval: time.Millisecond}, addrs...)
	for _, step := range killSteps {
		k.killAt(step)
	}
	load.Stop()
	nodetest.RelaxTimeouts(t, addrs[0])
	for _, addr := range addrs {
		load.Verify(addr)
	}
	k.eachKey(addrs[2], func(c *resp.Client, db, i int) error {
		_, read, want := keyCommands(db, i)
		reply, err := doWithLease(t, c, read...)
		if got := strings.TrimSpace(nodetest.Flat(reply)); err == nil && got != want {
			t.Errorf("database %d: %s is %q, want %q", db, read[1], got, want)
		}
		return err
	})
	nodetest.WaitFor(t, "nothing to be left behind", func() error {
		findings, err := nodetest.Try(t, addrs[0], "CODIS.FSCK")
		if err == nil && len(findings.Array) > 0 {
			err = errors.New(nodetest.Flat(findings))
		}
		return err
	})
}

// killTries is the number of attempts at hitting a stage, since some last only milliseconds.
const killTries = 6

// killAt runs jobs until it has killed the leader during the given stage.
func (k *leaderKiller) killAt(step killStep) {
	k.Helper()
	for range killTries {
		leader, other := k.leader()
		job := k.begin(other.Addr, step.limit)
		killed := []*nodetest.Process{leader}
		if step.all {
			killed = k.nodes
		}
		reached := k.reach(leader.Addr, job, step)
		for _, p := range killed {
			p.Kill()
		}
		hit := reached
		var left nodetest.JobStatus
		if reached && !step.all { // with no leader, the follower's view shows the stage that the kill interrupted
			var err error
			left, err = nodetest.ReadJob(k, other.Addr, job)
			hit = err == nil && !step.past(left) && !is(topology.JobDone)(left)
		}
		for _, p := range killed {
			p.Start(k.T)
		}
		k.resume(other.Addr, job, step)
		if hit {
			k.Logf("%s: killed, and the others knew %s %v", step.name, left.State, left.Phases)
			return
		}
		k.Logf("%s: missed, it is %s %v", step.name, left.State, left.Phases)
	}
	k.Errorf("%s: the leader was never killed in it", step.name)
}

// reach waits until a job is at a stage. It returns false if the job has already passed it.
func (k *leaderKiller) reach(addr string, job int64, step killStep) bool {
	k.Helper()
	leader := nodetest.DialNode(k, addr)
	if step.subcommand != "" || step.keys {
		if !k.watch(leader, job, copying) {
			return false
		}
	}
	if step.subcommand != "" {
		if _, err := leader.Do(k.Context(), "CODIS.JOB", fmt.Sprint(job), step.subcommand); hasEnded(err) {
			return false
		} else if err != nil {
			k.Fatal(err)
		}
	}
	return k.watch(leader, job, step.at)
}

// hasEnded reports whether a job command failed because the job has finished.
func hasEnded(err error) bool {
	var refused *resp.ServerError
	return errors.As(err, &refused) && refused.Code == string(topology.CodeStale)
}

// resume lets the next leader finish a job.
func (k *leaderKiller) resume(addr string, job int64, step killStep) {
	k.Helper()
	k.leader()
	if step.subcommand == "PAUSE" {
		nodetest.WaitJob(k, addr, job, "the new leader to report the pause", func(j nodetest.JobStatus) bool { return step.at(j) || is(topology.JobDone)(j) })
	}
	args := [][]string{{"RESUME"}, {"LIMIT", "KEYS", "0"}}
	if step.subcommand != "PAUSE" {
		args = args[1:]
	}
	for _, w := range args {
		nodetest.WaitFor(k, "a leader to change the job", func() error {
			_, err := nodetest.Try(k, addr, append([]string{"CODIS.JOB", fmt.Sprint(job)}, w...)...)
			if hasEnded(err) {
				err = nil
			}
			return err
		})
	}
	k.finish(addr, job)
}

// doWithLease retries a command while the node has no lease, which happens briefly after a machine stall.
func doWithLease(tb testing.TB, c *resp.Client, args ...string) (resp.Reply, error) {
	for deadline := time.Now().Add(nodetest.Timeout); ; {
		reply, err := c.Do(tb.Context(), args...)
		if err == nil || !strings.Contains(err.Error(), nodetest.NoLease) || time.Now().After(deadline) {
			return reply, err
		}
		time.Sleep(50 * time.Millisecond) // clients are not notified of a new lease
	}
}
