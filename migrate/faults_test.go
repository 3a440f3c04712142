package migrate

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/migrate/mover"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestFaultyTargetDoesNotAffectClients uses a target that hangs, is full, or rejects a value. The job must report the reason, and
// finish once the fault is fixed.
func TestFaultyTargetDoesNotAffectClients(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	config := func(name, value string) func(*testing.T, *cluster) {
		return func(t *testing.T, c *cluster) { resptest.Do(t, c.master(2).Client(t), "CONFIG", "SET", name, value) }
	}
	for _, test := range []struct {
		name           string
		inject, repair func(t *testing.T, c *cluster)
		reason, write  string
	}{
		{"frozen", func(t *testing.T, c *cluster) { c.master(2).Pause(t) }, func(t *testing.T, c *cluster) { c.master(2).Continue(t) }, "timeout", ""},
		{"full", config("maxmemory", "1"), config("maxmemory", "0"), "memory", ""},
		{"rejects long values", config("proto-max-bulk-len", "1048576"), config("proto-max-bulk-len", "536870912"), `"long"`,
			`redis.call('SET','long',string.rep('x',2000000))`},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, layout{groups: 2})
			c.store.Must(topology.SettingSet{Name: "hold-deadline", Value: "20s"}) // a long deadline makes a cutover that waits for the target visible as latency
			c.assign(1)
			want := c.fill(1, 3000)
			users, stop := c.load(3, 2, 100)
			defer stop()
			leader := c.lead(func(cfg *Config) { cfg.CallTimeout, cfg.DialTimeout = 300*time.Millisecond, 300*time.Millisecond })
			job := c.migrate(topology.JobOptions{KeysPerSecond: 1000}, c.all(1, 2))
			resptest.WaitFor(t, "progress", func() bool { p, _ := leader.Live(job); return p.Keys > 100 })
			test.inject(t, c)
			if test.write != "" {
				c.master(1).Do(t, "CONFIG", "SET", "rdbcompression", "no") // a compressed DUMP payload would stay below the size limit
				resptest.Do(t, c.master(1).Client(t), "EVAL", test.write, "0")
			}
			c.waitReason(job, test.reason)
			if c.serving(0) != 1 {
				t.Error("the slots were switched")
			}
			stop()
			for _, u := range users {
				if u.held > 5*time.Second { // allows for stalls on a busy machine
					t.Errorf("a client has waited for %v", u.held)
				}
			}
			test.repair(t, c)
			c.unthrottle(job)
			c.waitDone(job)
			got := contents(t, c.master(2))
			for key, value := range want {
				if got[key] != value {
					t.Fatalf("%s is %q, want %q", key, got[key], value)
				}
			}
		})
	}
}

// TestOnlyInSyncReplicasAreAwaited checks that a migration waits neither for a replica that is down, which can be detached
// meanwhile, nor for an external one that never acknowledges. The healthy replica must receive all keys.
func TestOnlyInSyncReplicasAreAwaited(t *testing.T) {
	t.Parallel()
	c := newCluster(t, layout{groups: 2, replicas: 2})
	c.assign(1)
	want := c.fill(1, 3000)
	c.servers[2][1].Kill()
	port := resptest.FreePort(t)
	external := resptest.Connect(t, resp.ClientOptions{Addr: c.master(2).Addr})
	resptest.Do(t, external, "REPLCONF", "listening-port", fmt.Sprint(port), "capa", "psync2")
	leader := c.lead()
	job := c.migrate(topology.JobOptions{KeysPerSecond: 2000}, c.all(1, 2))
	resptest.WaitFor(t, "progress", func() bool { p, _ := leader.Live(job); return p.Keys > 100 })
	c.store.Must(topology.ServerDetach{Group: 2, Addr: c.servers[2][1].Addr})
	c.unthrottle(job)
	c.waitDone(job)
	checkSame(t, "the replica", contents(t, c.servers[2][2]), want)
}

func TestFullSourceIsDrained(t *testing.T) {
	t.Parallel()
	c := newCluster(t, layout{groups: 2, replicas: 1})
	c.assign(1)
	want := c.fill(1, 500)
	full := c.master(1).Client(t)
	resptest.Do(t, full, "CONFIG", "SET", "maxmemory-policy", "noeviction")
	resptest.Do(t, full, "CONFIG", "SET", "maxmemory", "1")
	c.lead()
	c.waitDone(c.migrate(topology.JobOptions{}, c.all(1, 2)))
	checkSame(t, "target", contents(t, c.master(2)), want)
	checkSame(t, "source", contents(t, c.master(1)), nil)
}

// TestMigrationIntoAnEvictingTarget also checks that keys keep their idle time.
func TestMigrationIntoAnEvictingTarget(t *testing.T) {
	t.Parallel()
	c := newCluster(t, layout{groups: 2, args: []string{"--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"}})
	c.assign(1)
	c.fill(1, 100)
	resptest.Do(t, c.master(1).Client(t), "EVAL", "for i=1,100 do redis.call('RESTORE','old:'..i,0,redis.call('DUMP','key:1'),'IDLETIME',5000) end", "0")
	c.lead()
	c.waitDone(c.migrate(topology.JobOptions{}, c.all(1, 2)))
	if idle := resptest.Do(t, c.master(2).Client(t), "OBJECT", "IDLETIME", "old:7").Int; idle < 5000 || idle > 5100 {
		t.Errorf("a key that was idle for 5000 s is now for %d", idle)
	}
	client := c.master(1).Client(t)
	resptest.Do(t, client, "CONFIG", "SET", "maxmemory", "16mb") // less than the slots need
	resptest.Do(t, c.master(2).Client(t), "EVAL", "for i=1,25000 do redis.call('SET','more:'..i,string.rep('x',1000)) end", "0")
	c.waitDone(c.migrate(topology.JobOptions{}, c.all(2, 1)))
	if n := resptest.Do(t, client, "DBSIZE").Int; n < 100 {
		t.Errorf("only %d keys were taken in", n)
	}
}

func TestMigrationWorksWithoutPSYNC(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 6, 0)
	c := newCluster(t, layout{groups: 2})
	c.assign(1)
	users, stop := c.load(5, 3, 300)
	defer stop()
	resptest.Do(t, c.master(1).Client(t), "ACL", "SETUSER", "default", "-psync")
	c.lead()
	job := c.migrate(topology.JobOptions{}, c.all(1, 2))
	c.waitDone(job)
	stop()
	c.audit(users)
}

func TestBlockedJobDoesNotDelayOthers(t *testing.T) {
	t.Parallel()
	c := newCluster(t, layout{groups: 3})
	c.assign(1)
	c.fill(1, 100)
	resptest.Do(t, c.master(2).Client(t), "CONFIG", "SET", "maxmemory", "1")
	c.lead()
	blocked := c.migrate(topology.JobOptions{}, topology.SlotMove{Start: 0, End: 9, From: 1, To: 2})
	c.waitReason(blocked, "maxmemory")
	c.waitDone(c.migrate(topology.JobOptions{}, topology.SlotMove{Start: 10, End: 19, From: 1, To: 3}))
	if j := c.job(blocked); j.State != topology.JobRunning {
		t.Errorf("the first one is %s", j.State)
	}
}

func TestReasonClearsWhenProgressResumes(t *testing.T) {
	t.Parallel()
	c := newCluster(t, layout{groups: 2})
	c.assign(1)
	c.fill(1, 6000)
	target := c.master(2).Client(t)
	resptest.Do(t, target, "CONFIG", "SET", "maxmemory", "1")
	c.lead()
	job := c.migrate(topology.JobOptions{KeysPerSecond: 500}, c.all(1, 2)) // would take 12 s; the test does not wait for it
	c.waitReason(job, "maxmemory")
	resptest.Do(t, target, "CONFIG", "SET", "maxmemory", "0")
	var j topology.Job
	resptest.WaitFor(t, "the reason to clear", func() bool { j = c.job(job); return j.Reason == "" })
	if j.State.Finished() || j.Progress.SlotsDone > 0 {
		t.Errorf("it was there until the job was %s, with %d slots done", j.State, j.Progress.SlotsDone)
	}
}

// TestFlushNeitherLosesNorResurrectsKeys flushes either server during the copy (SAFETY M3).
func TestFlushNeitherLosesNorResurrectsKeys(t *testing.T) {
	t.Parallel()
	for group := 1; group <= 2; group++ {
		t.Run(fmt.Sprint("group ", group), func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, layout{groups: 2})
			c.assign(1)
			c.fill(1, 3000)
			leader := c.lead()
			job := c.migrate(topology.JobOptions{KeysPerSecond: 2000}, c.all(1, 2))
			resptest.WaitFor(t, "progress", func() bool { p, _ := leader.Live(job); return p.Keys > 500 })
			resptest.Do(t, c.master(group).Client(t), "FLUSHALL")
			resptest.Do(t, c.master(1).Client(t), "SET", "new", "1")
			want := contents(t, c.master(1))
			if group == 1 { // only FLUSHALL on the source restarts the batch
				c.waitReason(job, mover.ErrAgain.Error())
			}
			c.unthrottle(job)
			c.waitDone(job)
			checkSame(t, "target", contents(t, c.master(2)), want)
			checkSame(t, "source", contents(t, c.master(1)), nil)
		})
	}
}

// TestDeposedLeaderWritesNothing checks that requests that a former leader sent to a stalled server do not execute once a new
// leader has started (SAFETY M2).
func TestDeposedLeaderWritesNothing(t *testing.T) {
	t.Parallel()
	c := newCluster(t, layout{groups: 2})
	c.assign(1)
	c.fill(1, 20000)
	old := c.lead()
	job := c.migrate(topology.JobOptions{KeysPerSecond: 20000}, c.all(1, 2))
	resptest.WaitFor(t, "progress", func() bool { p, _ := old.Live(job); return p.Keys > 3000 })
	c.master(2).Pause(t)              // requests queue up in its socket
	time.Sleep(50 * time.Millisecond) // let the old leader send some
	c.lead()
	c.master(2).Continue(t)
	c.store.Must(topology.JobSetState{ID: job, State: topology.JobCancelling})
	c.waitAllDone()
	resptest.Do(t, c.master(1).Client(t), "FLUSHALL")
	if left := contents(t, c.master(2)); len(left) > 0 {
		t.Errorf("%d keys have come to the target: %.100q", len(left), strings.Join(slices.Sorted(maps.Keys(left)), " "))
	}
}
