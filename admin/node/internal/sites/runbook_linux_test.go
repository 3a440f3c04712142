package sites_test

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
	"codis/testdata/lab/ledger"
)

const roundTrip = 80 * time.Millisecond

// TestRunbook follows the manual from adding a standby to the return of a lost site, under a checked write load.
func TestRunbook(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	w := newWorld(t)
	r := newRunbook(w, "start", "group", "backup", "demo") // the other tests of this suite, and those of backups and the demo, run these
	w.add("east", 3, false, nil)
	w.run("east", "scale --groups 2 --replicas 1")
	w.run("east", "config set durability-replicas 1") // so that the failover below loses nothing
	for _, id := range w.at["east"] {
		p := w.Nodes[id]
		p.Kill()
		p.SetFlag("--site", "East")
		p.Start(t)
		p.WaitReady(t)
	}
	east := w.addrs("east")
	nodetest.FillKeys(t, east[0], 3000)
	write := ledger.Load{Clients: 3, Interval: 10 * time.Millisecond, Command: nodetest.Increment(50)}
	load := nodetest.StartLoad(t, write, east...)

	w.add("west", 3, true, nil)
	w.link.Delay(roundTrip)
	west := w.addrs("west")
	r.do("east", "site standby west")
	nodetest.WantText(t, r.do("west", "sites"), "east  primary", "west  standby", "yes")
	w.run("east", "scale --groups 3")
	w.wantLayout("east", "west")
	load.WantNoFailures()

	// With the link cut, a master fails over within its site.
	heal := w.link.Stall()
	master := nodetest.Attached(w.Settled().Machines...)
	master = slices.DeleteFunc(master, func(v admin.ManagedServer) bool { return v.Role != "master" })
	nodetest.AwaitWarning(t, east[0], "site-unreachable", "site west")
	load.AwaitWrites(20)
	load.WantNoFailures()
	nodetest.Must(t, syscall.Kill(int(*master[0].PID), syscall.SIGKILL))
	nodetest.WaitText(t, east[0], "CODIS.HISTORY", "failover from "+master[0].Addr, "is done")
	nodetest.WaitText(t, east[0], "CODIS.HISTORY", "site west is unreachable")
	heal()
	nodetest.WaitText(t, east[0], "CODIS.HISTORY", "site west is reachable again")
	w.wantLayout("east", "west")
	load.AwaitWrites(20)
	load.TakeFailures() // requests to the dead master have failed

	r.do("east", "site promote west")
	r.do("west", "server wait")
	w.wantLayout("west", "east")
	w.run("west", "site promote east")
	w.wantLayout("east", "west")
	load.AwaitWrites(20)
	load.Stop()
	load.WantNoFailures()
	load.Verify(west[0])

	// The primary site is cut off during a migration, and keeps accepting writes.
	w.run("east", "config set durability-replicas 0")
	write.Command = func(client, i int) []string { return []string{"INCR", fmt.Sprintf("late:%d:%d", client, i)} }
	late := nodetest.StartLoad(t, write, east...)
	late.AwaitWrites(100)
	nodetest.WantText(t, codis(t, 1, west[0], "site promote west --force"), "is reachable")
	job := nodetest.Do(t, east[0], "CODIS.MIGRATE", "0", "340", "2", "KEYS", "400").Int
	nodetest.WaitJob(t, west[0], job, "to copy", func(j nodetest.JobStatus) bool { return j.In(topology.JobRunning, topology.BatchMigrating) })
	heal = w.link.Stall()
	nodetest.WaitText(t, east[0], fmt.Sprint("CODIS.JOB ", job), "site west does not have", "SKIP-STANDBY")
	r.do("east", "jobs")
	nodetest.AwaitWarning(t, west[0], "site-unreachable", "primary site east")
	r.do("west", "info")
	view := awaitSite(t, west[1], "west", "to know its lag", func(s admin.Site) bool { return s.LagSeconds != nil && *s.LagSeconds > 2 })
	bound := time.Now().Add(-time.Duration(*view.LagSeconds*float64(time.Second)) - time.Second) // the reply may be a second old
	late.Stop()
	late.WantNoFailures()

	nodetest.WantText(t, r.do("west", "site promote west --force --dry-run"), "group 1 loses any writes after", "move its clients")
	w.PowerOff(w.at["east"][1:]...) // the first node survives without a quorum
	r.do("west", "site promote west --force")
	nodetest.WantText(t, w.run("west", "site promote west --force"), "already the primary site")
	nodetest.WaitDone(t, west[0], job)
	load.Verify(west[2])
	wantFilled(t, west[1], 3000)
	wantWritesBefore(t, late, bound, west[0])
	nodetest.AwaitWarning(t, west[0], "site-abandoned", "still accept writes")

	// The old site returns with two of its machines.
	heal()
	w.Nodes[w.at["east"][1]].Start(t)
	lost := w.at["east"][2]
	awaitSite(t, west[0], "east", "to rejoin", func(s admin.Site) bool { return s.Nodes == 2 })
	r.do("west", "node remove ID", lost)
	w.at["east"] = w.at["east"][:2]
	w.wantLayout("west", "east")
	if kept := nodetest.KeptCopies(t, west[0]); len(kept) == 0 {
		t.Error("the old site's unreplicated writes were not kept")
	}
	nodetest.WantText(t, r.do("west", "history"), "group")
	w.run("west", "fsck --repair")
	r.do("west", "fsck")
	w.run("west", "site promote east")
	w.wantLayout("east", "west")
	load.Verify(east[0])

	// A job can skip a standby that is cut off.
	heal = w.link.Cut()
	job = nodetest.Do(t, east[0], "CODIS.MIGRATE", "0", "100", "1").Int
	nodetest.WaitText(t, east[0], fmt.Sprint("CODIS.JOB ", job), "SKIP-STANDBY")
	r.do("east", "job ID skip-standby", job)
	nodetest.WaitDone(t, east[0], job)
	heal()
	r.do("east", "site standby none")
	w.Await("the standby's servers to be removed", func(f admin.Fleet) bool { return f.Settled && len(nodetest.Attached(f.Machines...)) == 6 })
	wantFilled(t, west[0], 3000)
	r.pending = slices.DeleteFunc(r.pending, func(line string) bool { return line == "site" })
	if len(r.pending) > 0 {
		t.Errorf("commands of the manual that were not run: %q", r.pending)
	}
}

// wantFilled checks the keys of nodetest.FillKeys.
func wantFilled(t *testing.T, addr string, n int) {
	t.Helper()
	args := []string{"EXISTS"}
	for i := range n {
		args = append(args, "key:"+strconv.Itoa(i))
	}
	if got := nodetest.Retry(t, addr, args...).Int; got != int64(n) {
		t.Fatalf("got %d keys, want %d", got, n)
	}
}

// wantWritesBefore checks a load that wrote each key once. It requires every write that was sent before bound, and that some later
// ones are missing.
func wantWritesBefore(t *testing.T, load *nodetest.Load, bound time.Time, addr string) {
	t.Helper()
	var keys []string
	sent := load.Acknowledged()
	for n := range len(sent) {
		keys = append(keys, load.KeyOf(n))
	}
	var errs []error
	old, lost := 0, 0
	for n, value := range nodetest.Getter(t, addr)(keys) {
		if sent[n].Before(bound) {
			old++
		}
		if value.IsNil() {
			if lost++; sent[n].Before(bound) {
				errs = append(errs, fmt.Errorf("%s was written %v before the reported lag", keys[n], bound.Sub(sent[n])))
			}
		}
	}
	if err := errors.Join(errs...); err != nil || old == 0 || lost == 0 {
		t.Fatalf("%d old writes, %d lost: %.500s", old, lost, strings.TrimSpace(fmt.Sprint(err)))
	}
}

func TestRemovedSiteLeavesNothingBehind(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	w := newWorld(t)
	w.add("east", 1, true, nil)
	w.add("west", 1, true, nil)
	w.run("east", "scale --groups 2 --replicas 0")
	w.Add(0, "--site", "north")
	nodetest.WantText(t, codis(t, 1, w.addrs("east")[0], "site standby north"), "--servers")
	w.run("east", "site standby west")
	nodetest.FillKeys(t, w.addrs("east")[0], 10)

	// The standby fails at the start of a planned promotion, which is then undone.
	w.run("east", "config set lease 10s")
	awaitSite(t, w.addrs("east")[0], "west", "to be connected", connected)
	w.Nodes[w.at["west"][0]].Kill()
	w.run("east", "site promote west --no-wait")
	job := nodetest.Do(t, w.addrs("east")[0], "CODIS.MIGRATE", "0", "9", "2").Int
	nodetest.WaitText(t, w.addrs("east")[0], fmt.Sprint("CODIS.JOB ", job), "site west does not have a master for group 2")
	w.run("east", fmt.Sprint("job ", job, " skip-standby"))
	nodetest.WaitDone(t, w.addrs("east")[0], job)
	w.PowerOff(w.at["west"]...)
	nodetest.WantText(t, w.run("east", "site promote east"), "east   primary")
	wantFilled(t, w.addrs("east")[0], 10)
	w.run("east", "config set lease 5s")
	nodetest.AwaitWarning(t, w.addrs("east")[0], "site-unreachable", "site west")
	w.run("east", "node remove --force "+w.at["west"][0])
	w.Await("its servers to be dropped", func(f admin.Fleet) bool { return f.Settled && len(nodetest.Attached(f.Machines...)) == 2 })
	nodetest.AwaitWarning(t, w.addrs("east")[0], "standby-incomplete", "no server at this site", "STANDBY none")
	w.run("east", "site standby none")
}

func TestScaleInAfterATakeoverKeepsTheOldSitesWrites(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	w := newWorld(t)
	w.add("east", 1, true, nil)
	w.add("west", 1, true, nil)
	w.run("east", "scale --groups 2 --replicas 0")
	w.run("east", "site standby west")
	heal := w.link.Cut()
	nodetest.FillKeys(t, w.addrs("east")[0], 100)
	w.PowerOff(w.at["east"]...)
	heal()
	w.run("west", "site promote west --force")
	w.run("west", "scale --groups 1")
	w.Nodes[w.at["east"][0]].Start(t)
	nodetest.WaitFor(t, "a kept copy of each group", func() error {
		var groups []int
		for _, c := range nodetest.KeptCopies(t, w.addrs("west")[0]) {
			groups = append(groups, c.Group)
		}
		if slices.Sort(groups); !slices.Equal(groups, []int{1, 2}) {
			return fmt.Errorf("got copies of the groups %v", groups)
		}
		return nil
	})
}
