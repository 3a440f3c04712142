package node_test

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp"
)

// jobStatus is a parsed reply to CODIS.JOB.
type jobStatus struct {
	State  string
	Phases []string // one per batch
	Keys   int64
	Reason string
}

func readJob(tb testing.TB, addr string, id int64) (jobStatus, error) {
	reply, err := try(tb, addr, "CODIS.JOB", fmt.Sprint(id))
	return jobOf(reply), err
}

func jobOf(reply resp.Reply) (j jobStatus) {
	for i := 0; i+1 < len(reply.Array); i += 2 {
		switch value := reply.Array[i+1]; reply.Array[i].Text() {
		case "state":
			j.State = value.Text()
		case "keys":
			j.Keys = value.Int
		case "reason":
			j.Reason = value.Text()
		case "batches":
			for _, b := range value.Array {
				j.Phases = append(j.Phases, b.Array[1].Text())
			}
		}
	}
	return j
}

// in reports whether the job is in the given state and has a batch in the given phase.
func (j jobStatus) in(state topology.JobState, phase topology.BatchPhase) bool {
	return j.State == string(state) && slices.Contains(j.Phases, string(phase))
}

// increments are clients that count, each its own key of the slots that move. An
// increment without an answer may have been made or not.
type increments struct {
	stop  atomic.Bool
	ended sync.WaitGroup
	// acked and unknown are by client; they are read when all have ended.
	acked, unknown []int64
}

func incrementKey(client int) string { return fmt.Sprintf("increments:%d", client) }

func startIncrements(tb testing.TB, clients int, addrs []string) *increments {
	n := &increments{acked: make([]int64, clients), unknown: make([]int64, clients)}
	for i := range clients {
		n.ended.Go(func() {
			for promotion := i; !n.stop.Load(); promotion++ {
				n.talk(tb, i, addrs[promotion%len(addrs)])
			}
		})
	}
	tb.Cleanup(n.end)
	return n
}

// talk counts at a node until that fails.
func (n *increments) talk(tb testing.TB, client int, addr string) {
	c, err := resp.Dial(tb.Context(), resp.ClientOptions{Addr: addr, Timeout: waitTimeout})
	if err != nil {
		time.Sleep(5 * time.Millisecond) // the node may be gone; the next one is tried
		return
	}
	defer c.Close()
	for !n.stop.Load() {
		if _, err := c.Do(tb.Context(), "INCR", incrementKey(client)); err != nil {
			n.unknown[client]++
			return
		}
		n.acked[client]++
		time.Sleep(time.Millisecond) // the processors are for the move
	}
}

func (n *increments) end() {
	n.stop.Store(true)
	n.ended.Wait()
}

// leaderKiller is a cluster of processes whose leader is killed during migration jobs.
type leaderKiller struct {
	*testing.T
	nodes []*process
}

// leader returns the leader and one follower.
func (k *leaderKiller) leader() (leader, other *process) {
	k.Helper()
	waitFor(k, "a leader", func() error {
		leader, other = nil, nil
		for _, p := range k.nodes {
			info, err := try(k, p.addr, "CODIS.INFO")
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
			return errors.New("nobody leads")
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
	c := dialNode(k, addr)
	for db := range killDatabases {
		if _, err := c.Do(k.Context(), "SELECT", strconv.Itoa(db)); err != nil {
			k.Fatal(err)
		}
		for i := range killKeys {
			if err := do(c, db, i); err != nil {
				k.Fatal(err)
			}
		}
	}
}

// begin creates a job that moves all slots to the other group.
func (k *leaderKiller) begin(addr string, limit int) (job int64) {
	k.Helper()
	waitFor(k, "a job", func() error { // a new leader may not have the data for the preflight checks yet
		to := "2" // recomputed on each attempt: a request without a reply may still have created a job
		if do(k, addr, "CODIS.SLOTS").Array[0].Array[3].Int == 2 {
			to = "1"
		}
		args := []string{"CODIS.MIGRATE", "0", "1023", to}
		if limit > 0 {
			args = append(args, "KEYS", strconv.Itoa(limit))
		}
		reply, err := try(k, addr, args...)
		job = reply.Int
		return err
	})
	return job
}

// watch busy-polls the leader until a job meets a condition. It returns false if the job finishes first.
func (k *leaderKiller) watch(leader *resp.Client, id int64, want func(jobStatus) bool) bool {
	k.Helper()
	for end := time.Now().Add(waitTimeout); time.Now().Before(end); {
		reply, err := leader.Do(k.Context(), "CODIS.JOB", fmt.Sprint(id))
		switch j := jobOf(reply); {
		case err != nil:
			k.Fatal(err)
		case want(j):
			return true
		case j.State == string(topology.JobDone) || j.State == string(topology.JobCancelled):
			return false
		}
	}
	k.Fatalf("job %d has not come so far", id)
	return false
}

// finish waits until a job is done or canceled.
func (k *leaderKiller) finish(addr string, id int64) {
	k.Helper()
	waitFor(k, "the end of the job", func() error {
		j, err := readJob(k, addr, id)
		if err == nil && j.State != string(topology.JobDone) && j.State != string(topology.JobCancelled) {
			err = fmt.Errorf("%+v", j)
		}
		return err
	})
}

// killStep is a stage of a job at which the leader is killed.
type killStep struct {
	name string
	// limit is the job's rate limit in keys per second, or 0 for none.
	limit int
	// subcommand, if set, is the CODIS.JOB subcommand that leads to this stage. It is sent once keys are moving.
	subcommand string
	at         func(jobStatus) bool
	// past reports whether a job has progressed beyond this stage.
	past func(jobStatus) bool
	// keys requires that some keys have been copied.
	keys bool
	// all kills every node instead of only the leader.
	all bool
}

var killSteps = []killStep{
	{name: "keys on their way", limit: 300, at: running(topology.BatchMigrating), past: running(topology.BatchCleaning), keys: true},
	{name: "slots on hold", at: running(topology.BatchHolding), past: running(topology.BatchCleaning)},
	{name: "cleaning up", at: running(topology.BatchCleaning), past: is(topology.JobDone)},
	{name: "paused", limit: 300, subcommand: "PAUSE", at: is(topology.JobPaused), past: is(topology.JobDone)}, // resume checks that the pause survived
	{name: "given up, copies are deleted", limit: 300, subcommand: "CANCEL", at: cancelling(topology.BatchCleaning), past: is(topology.JobCancelled)},
	{name: "all nodes, keys on their way", limit: 300, at: running(topology.BatchMigrating), past: is(topology.JobDone), keys: true, all: true},
}

func is(state topology.JobState) func(jobStatus) bool {
	return func(j jobStatus) bool { return j.State == string(state) }
}

func cancelling(phase topology.BatchPhase) func(jobStatus) bool {
	return func(j jobStatus) bool { return j.in(topology.JobCancelling, phase) }
}

func running(phase topology.BatchPhase) func(jobStatus) bool {
	return func(j jobStatus) bool { return j.in(topology.JobRunning, phase) }
}

// copying reports whether a job is partway through copying its keys.
func copying(j jobStatus) bool {
	return j.in(topology.JobRunning, topology.BatchMigrating) && j.Keys > 50
}

// TestLeaderKilledAtEachMigrationStep checks safety rule M6. It kills the leader at each stage of a migration under write load. The
// next leader must finish the job unaided, every acknowledged write must be applied exactly once, and no reserved or orphaned key
// may remain.
//
// It does not run in parallel, because a one-second lease would expire on a busy machine.
func TestLeaderKilledAtEachMigrationStep(t *testing.T) {
	if testing.Short() {
		t.Skip("takes half a minute")
	}
	k := &leaderKiller{T: t, nodes: startProcesses(t)}
	addrs := addrsOfProcesses(k.nodes)
	k.eachKey(addrs[0], func(c *resp.Client, db, i int) error {
		write, _, _ := keyCommands(db, i)
		_, err := c.Do(t.Context(), write...)
		return err
	})
	for _, setting := range [][2]string{{"lease-renew", "200ms"}, {"lease", "1s"}, {"migrate-batch-slots", "1024"}} {
		do(t, addrs[0], "CODIS.CONFIG", "SET", setting[0], setting[1])
	}
	k.finish(addrs[0], k.begin(addrs[0], 0)) // move all slots to one group first
	load := startIncrements(t, 4, addrs)
	for _, step := range killSteps {
		k.killAt(step)
	}
	load.end()
	relaxTimeouts(t, addrs[0])
	for i := range load.acked {
		got, err := strconv.ParseInt(do(t, addrs[i%3], "GET", incrementKey(i)).Text(), 10, 64)
		if err != nil || got < load.acked[i] || got > load.acked[i]+load.unknown[i] {
			t.Errorf("client %d: got %d (%v), %d increments were acknowledged, of %d the outcome is unknown", i, got, err, load.acked[i], load.unknown[i])
		}
		t.Logf("client %d: %d increments", i, got)
	}
	k.eachKey(addrs[2], func(c *resp.Client, db, i int) error {
		_, read, want := keyCommands(db, i)
		reply, err := doWithLease(t, c, read...)
		if got := strings.TrimSpace(flat(reply)); err == nil && got != want {
			t.Errorf("database %d: %s is %q, want %q", db, read[1], got, want)
		}
		return err
	})
	waitFor(t, "nothing to be left behind", func() error {
		findings, err := try(t, addrs[0], "CODIS.FSCK")
		if err == nil && len(findings.Array) > 0 {
			err = errors.New(flat(findings))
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
		job := k.begin(other.addr, step.limit)
		killed := []*process{leader}
		if step.all {
			killed = k.nodes
		}
		reached := k.reach(leader.addr, job, step)
		for _, p := range killed {
			p.Kill()
		}
		hit := reached
		var left jobStatus
		if reached && !step.all { // with no leader, the follower's view shows the stage that the kill interrupted
			var err error
			left, err = readJob(k, other.addr, job)
			hit = err == nil && !step.past(left) && !is(topology.JobDone)(left)
		}
		for _, p := range killed {
			p.start(k.T)
		}
		k.resume(other.addr, job, step)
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
	leader := dialNode(k, addr)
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
		waitFor(k, "a leader that knows of the pause", func() error {
			j, err := readJob(k, addr, job)
			if err == nil && !step.at(j) && !is(topology.JobDone)(j) {
				err = fmt.Errorf("%+v", j)
			}
			return err
		})
	}
	args := [][]string{{"RESUME"}, {"LIMIT", "KEYS", "0"}}
	if step.subcommand != "PAUSE" {
		args = args[1:]
	}
	for _, w := range args {
		waitFor(k, "a leader to change the job", func() error {
			_, err := try(k, addr, append([]string{"CODIS.JOB", fmt.Sprint(job)}, w...)...)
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
	for deadline := time.Now().Add(waitTimeout); ; {
		reply, err := c.Do(tb.Context(), args...)
		if err == nil || !strings.Contains(err.Error(), noLease) || time.Now().After(deadline) {
			return reply, err
		}
		time.Sleep(50 * time.Millisecond) // clients are not notified of a new lease
	}
}
