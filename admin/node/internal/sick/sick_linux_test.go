// The sick suite injects slow and failing system calls into real servers.
package sick_test

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
	"codis/testdata/lab/ledger"
)

// TestMain runs more tests at a time than the other suites, because these mostly wait for slow disks.
func TestMain(m *testing.M) {
	flag.Parse()
	if err := flag.Set("test.parallel", "5"); err != nil {
		panic(err)
	}
	m.Run()
}

// group is a cluster with one managed group, whose servers run with the library in testdata/sick.
type group struct {
	*nodetest.Site
	t    *testing.T
	addr string
}

type server struct {
	admin.ManagedServer
	node, dir string
}

func newGroup(t *testing.T, replicas int) *group {
	resptest.Long(t)
	t.Parallel()
	library := filepath.Join(t.TempDir(), "sick.so")
	if out, err := exec.Command("cc", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC", "-o", library, "../../../../testdata/sick/sick.c", "-ldl").CombinedOutput(); err != nil {
		t.Fatalf("cc: %v: %s", err, out)
	}
	s := nodetest.NewSite(t)
	s.Install(`LD_PRELOAD="` + library + `" exec redis-server "$@"`)
	for range replicas + 1 {
		s.Add(1)
	}
	s.Relax()
	s.Run(fmt.Sprint("scale --groups 1 --replicas ", replicas))
	return &group{s, t, s.Nodes["n1"].Addr}
}

// servers returns the master first.
func (g *group) servers() (list []server) {
	for _, m := range g.Settled().Machines {
		for _, v := range m.Servers {
			list = append(list, server{v, m.Node, g.ServerDir(m.Node, v)})
		}
	}
	slices.SortStableFunc(list, func(a, b server) int { return strings.Compare(string(a.Role), string(b.Role)) })
	return list
}

func (g *group) inject(v server, fault string, value int) (cure func()) {
	path := filepath.Join(v.dir, "sick."+fault)
	nodetest.Must(g.t, os.WriteFile(path, fmt.Append(nil, value), 0o600))
	return func() { nodetest.Must(g.t, os.Remove(path)) }
}

func (g *group) awaitMaster(v server) {
	g.t.Helper()
	nodetest.WaitResult(g.t, g.addr, "master="+v.Addr+",", "CODIS.INFO")
}

func (g *group) awaitHealed(code string) {
	g.t.Helper()
	nodetest.WaitFor(g.t, "the end of "+code, func() error {
		if text := nodetest.Do(g.t, g.addr, "CODIS.INFO").Text(); strings.Contains(text, " "+code+" ") {
			return fmt.Errorf("%s", text)
		}
		return nil
	})
}

func (g *group) load() *nodetest.Load {
	load := nodetest.StartLoad(g.t, ledger.Load{Clients: 2, Command: nodetest.Increment(1), Interval: 20 * time.Millisecond}, g.addr)
	load.AwaitWrites(10)
	return load
}

func TestMasterWithASlowDiskIsReplaced(t *testing.T) {
	t.Parallel()
	t.Run("always", func(t *testing.T) { slowDisk(newGroup(t, 1), "always", 8000) })
	t.Run("everysec", func(t *testing.T) { slowDisk(newGroup(t, 1), "everysec", 8000) })
	t.Run("stalls between the replies of a probe", func(t *testing.T) { slowDisk(newGroup(t, 1), "always", 2000) })
}

func slowDisk(g *group, mode string, milliseconds int) {
	t := g.t
	g.Run("server config set appendfsync " + mode)
	all, load := g.servers(), g.load()
	cure := g.inject(all[0], "fsync", milliseconds)
	g.awaitMaster(all[1])
	nodetest.AwaitWarning(t, g.addr, "disk-slow", all[0].Addr)
	nodetest.WantText(t, g.Run("history"), "switchover from "+all[0].Addr, "its disk is too slow")
	cure()
	g.Settled()
	g.Refuses("node ok-to-stop "+all[1].node, all[0].Addr+" is unfit")
	load.Stop()
	load.Verify(g.addr)
}

func TestReplicaWithASlowDiskCanBePromoted(t *testing.T) {
	g := newGroup(t, 1)
	g.Run("server config set appendfsync everysec")
	all := g.servers()
	g.inject(all[1], "fsync", 2100)                     // it needs two calls to persist its role
	nodetest.WaitFor(t, "the promotion", func() error { // it is aborted if the replica is already waiting for its disk
		_, err := g.Exec("group promote 1 " + all[1].Addr)
		return err
	})
	g.awaitMaster(all[1])
}

func TestMasterWithAFullDiskIsReplaced(t *testing.T) {
	g := newGroup(t, 1)
	all, load := g.servers(), g.load()
	g.Run("config set failover no")
	g.inject(all[0], "full", 1)
	nodetest.AwaitWarning(t, g.addr, "disk-failing", "No space left on device", "the failover setting is no")
	nodetest.WaitFor(t, "one problem with its effect", func() error { return nodetest.Lacks(g.Run("info"), "- group 1 rejects writes") })
	nodetest.WantText(t, g.Run("servers"), " sick ")
	g.awaitMaster(all[0])
	g.Run("config set failover yes")
	g.awaitMaster(all[1])
	nodetest.WantText(t, g.Run("history"), "switchover from "+all[0].Addr, "it cannot write to its disk")
	load.AwaitWrites(10)
	load.Stop()
	load.Verify(g.addr)
}

func TestReplicaWithAWrongClockIsAvoided(t *testing.T) {
	g := newGroup(t, 2)
	all := g.servers()
	slices.SortFunc(all[1:], func(a, b server) int { return strings.Compare(a.Addr, b.Addr) }) // otherwise the lower address would win
	nodetest.Do(t, g.addr, "SET", "session", "v", "EX", "3600")
	for _, v := range all[1:] {
		resptest.WaitFor(t, "the key", func() bool { return g.Direct(v.Addr, "EXISTS", "session").Int == 1 })
	}
	g.inject(all[1], "clock", 7200)
	g.Refuses("group promote 1 "+all[1].Addr, "2h0m0s ahead")
	nodetest.AwaitWarning(t, g.addr, "clock-skew", all[1].Addr, "2h0m0s ahead")
	g.PowerOff(all[0].node)
	g.addr = g.Nodes[all[2].node].Addr
	g.awaitMaster(all[2])
	nodetest.AwaitGet(t, g.addr, "session", "v")
}

func TestReplacedMasterLeavesAnEndlessScript(t *testing.T) {
	g := newGroup(t, 1)
	g.Run("server config set lua-time-limit 10")
	g.Fill()
	before, all := g.Settled(), g.servers()
	conn, err := nodetest.DialNode(t, g.addr).Detach()
	nodetest.Must(t, err)
	fmt.Fprint(conn, "EVAL \"redis.call('SET',KEYS[1],'v') while true do end\" 1 k\r\n")
	nodetest.AwaitWarning(t, g.addr, "server-busy", all[0].Addr)
	conn.Close()
	g.Run("config set backend-timeout 1s")
	g.Run("group promote 1 " + all[1].Addr + " --force")
	g.Relax()
	g.VerifyIntact(before)
}

func TestCrashWithoutLossReportsNone(t *testing.T) {
	g := newGroup(t, 1)
	resptest.Needs(t, 7, 0)
	all := g.servers()
	nodetest.FillKeys(t, g.addr, 500)
	resptest.WaitFor(t, "the replication", func() bool { return g.Direct(all[0].Addr, "DBSIZE").Int == g.Direct(all[1].Addr, "DBSIZE").Int })
	killed := time.Now()
	nodetest.Must(t, syscall.Kill(*all[0].PID, syscall.SIGKILL))
	g.Await("a new process", func(f admin.Fleet) bool {
		pid := nodetest.MachineOf(f, all[0].node).Servers[0].PID
		return pid != nil && *pid != *all[0].PID
	})
	if time.Since(killed) > 2*time.Second {
		t.Log("the restart was so slow that it may count as a reboot")
		return
	}
	nodetest.WaitText(t, g.addr, "CODIS.HISTORY", "is done")
	g.Settled()
	history := g.Run("history")
	if t.Log(history); strings.Contains(history, "at most") {
		t.Error("the history reports a loss")
	}
}

func TestRepeatedCrashesAreAProblem(t *testing.T) {
	g := newGroup(t, 0)
	for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGKILL, syscall.SIGSEGV} {
		pid := *g.servers()[0].PID
		nodetest.Must(t, syscall.Kill(int(pid), signal))
		g.Await("a new process", func(f admin.Fleet) bool { v := f.Machines[0].Servers[0]; return v.PID != nil && *v.PID != pid })
	}
	nodetest.AwaitWarning(t, g.addr, "server-crashing", "3 times", "crashed by signal: 11")
}

func TestFailedAndDeletedAOFs(t *testing.T) {
	g := newGroup(t, 0)
	g.Fill()
	before, v := g.Settled(), g.servers()[0]
	cure := g.inject(v, "fork", 1)
	nodetest.Must(t, os.RemoveAll(filepath.Join(v.dir, "appendonlydir")))
	nodetest.AwaitWarning(t, g.addr, "aof-deleted", v.Addr)
	nodetest.AwaitWarning(t, g.addr, "save-failing", "fork: Cannot allocate memory")
	cure()
	g.awaitHealed("save-failing")
	g.PowerOff("n1")
	nodetest.RemoveAll(t, filepath.Join(g.Nodes["n1"].Dir, "journal")) // the new AOF alone must suffice
	g.Nodes["n1"].Start(t)
	g.VerifyIntact(before)

	var o admin.Overview
	nodetest.WaitFor(t, "the headroom", func() error {
		if err := json.Unmarshal([]byte(g.Run("info --json")), &o); err != nil || o.Headroom.Memory == nil || o.Headroom.Disk == nil {
			return fmt.Errorf("%+v, %v", o.Headroom, err)
		}
		return nil
	})
	nodetest.WantText(t, g.Run("info"), "group 1 has the least room", "node n1 has the least room")
}

func TestDrainBesideANewerReplicaUsesATemporaryOne(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Reference(t)
	newer, err := resptest.NewerPath()
	if err != nil {
		resptest.Unavailable(t, "%v", err)
	}
	s := nodetest.NewSite(t, 1)
	s.Relax()
	s.Run("scale --groups 1 --replicas 0")
	s.Fill()
	s.Add(1, "--redis-server", newer)
	s.Run("scale --replicas 1")
	s.Add(1)
	s.Settled()
	s.Run("node drain n1")
	f := s.Settled()
	if servers := nodetest.MachineOf(f, "n3").Servers; len(servers) != 1 || servers[0].Role != "master" || len(nodetest.MachineOf(f, "n2").Servers) != 1 {
		t.Fatalf("got %+v, want the master on n3 and a replica on n2", f.Machines)
	}
	s.VerifyIntact(f)
}

func TestOperatorGetsInWithoutFileDescriptors(t *testing.T) {
	t.Parallel()
	p := nodetest.NewProcess(t, nodetest.Binary(t), "n1")
	p.Wrapper = []string{"sh", "-c", `ulimit -n 200 && exec "$@"`, "sh"}
	p.Start(t)
	p.WaitReady(t)
	for range 400 {
		resptest.Dial(t, "tcp", p.Addr)
	}
	if code, out := nodetest.RunBinary(t, "info", "--addr", p.Addr); code != 0 || !strings.Contains(out, "file descriptors") {
		t.Errorf("exit code %d: %s", code, out)
	}
}
