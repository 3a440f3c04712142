package fleet_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"codis/admin"
	"codis/admin/fleet/supervisor"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
	"codis/testdata/lab"
)

func damage(t *testing.T, p *nodetest.Process, file string) {
	t.Helper()
	nodetest.Must(t, os.WriteFile(filepath.Join(p.Dir, file), []byte(strings.Repeat("garbage ", 4096)), 0o600))
}

// followRecoveryPage runs the steps of recovery.md. The nodes start in reverse order, so the recovered n1 is the last.
func followRecoveryPage(s *nodetest.Site) {
	s.T.Helper()
	machines := map[string][]string{"# On every machine": {"n3", "n2", "n1"}, "# On one machine": {"n1"}, "# On each other machine": {"n2", "n3"}}
	for _, block := range regexp.MustCompile("```sh\n(.*)\n(.*)\n```").FindAllStringSubmatch(nodetest.ManualPage(s.T, "recovery"), -1) {
		for _, id := range machines[block[1]] {
			switch p := s.Nodes[id]; block[2] {
			case "systemctl stop codis":
				p.Stop(nodetest.Within(s.T, nodetest.Timeout))
			case "systemctl start codis":
				p.Start(s.T)
			default:
				args := strings.Fields(block[2])[1:]
				args[slices.Index(args, "/var/lib/codis")] = p.Dir
				code, out := nodetest.RunBinary(s.T, args...)
				if s.T.Logf("%s: %s\n%s", id, block[2], out); code != 0 {
					s.T.FailNow()
				}
			}
		}
	}
}

// TestManagedQuorumRecovery loses the Raft logs of two nodes, first while the servers keep running and then in a power cut.
func TestManagedQuorumRecovery(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	s := nodetest.NewSite(t, 2, 2, 2)
	s.Run("scale --groups 3 --replicas 1")
	s.Fill()
	before := s.Settled()
	n2, n3 := s.Nodes["n2"], s.Nodes["n3"]
	nodetest.WantExit(t, 1, "stop the node first", "node", "reset", "--dir", n2.Dir, "--yes")
	for _, p := range []*nodetest.Process{n2, n3} {
		p.Kill()
		damage(t, p, "raft.db")
	}
	if code, out := nodetest.RunBinary(t, n2.Args()...); code != 1 || !strings.Contains(out, "codis node reset --dir") || strings.Contains(out, "delete") {
		t.Fatalf("a start with a damaged log: exit code %d, %s", code, out)
	}
	nodetest.WantExit(t, 1, "nothing was changed", "node", "reset", "--dir", n2.Dir)
	n3.SetFlag("--id", "renamed")
	followRecoveryPage(s)
	s.VerifyNotRestarted(before)

	s.PowerOff("n1", "n2", "n3")
	damage(t, n2, "node.db")
	damage(t, n3, "raft.db")
	n3.SetFlag("--id", "n3")
	followRecoveryPage(s)
	s.VerifyIntact(before)
}

// TestManagedRecoveryWithLostMachines recovers with two machines lost. One is removed by command, and the other automatically after
// server-replace-after.
func TestManagedRecoveryWithLostMachines(t *testing.T) {
	t.Parallel()
	s := nodetest.NewSite(t, 0, 1, 1)
	s.Run("scale --groups 1 --replicas 1")
	s.PowerOff("n1", "n2", "n3")
	n1 := s.Nodes["n1"]
	nodetest.WantExit(t, 0, "", "recover", "--dir", n1.Dir, "--yes")
	n1.SetFlag("--servers", "1")
	n1.Start(t)
	s.Await("the servers to be probed and awaited", func(f admin.Fleet) bool {
		unprobed := slices.ContainsFunc(nodetest.Attached(f.Machines...), func(v admin.ManagedServer) bool { return v.State != "unavailable" })
		return !unprobed && strings.Contains(fmt.Sprint(f.Activity), "NODE REMOVE n2")
	})
	s.Refuses("server recreate 1 --force", "node remove n")
	s.Run("node remove n2")
	s.Refuses("server recreate 1 --force", "node remove n3")
	s.Run("config set server-replace-after 1s")
	nodetest.Retry(t, n1.Addr, "CODIS.SERVER", "RECREATE", "1", "FORCE")
	n1.WaitServes(t)
}

// TestWipedMachineIsNotAwaited restarts a machine with an empty disk, and therefore with a new generated node ID.
func TestWipedMachineIsNotAwaited(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	s := nodetest.NewSite(t, 1, 0, 1)
	s.Run("scale --groups 1 --replicas 1")
	s.Fill()
	nodetest.WaitResult(t, s.Nodes["n1"].Addr, "codis_voters:n1,n2,n3", "CODIS.INFO")
	s.PowerOff("n3")
	n3 := s.Nodes["n3"]
	nodetest.Must(t, os.RemoveAll(n3.Dir))
	n3.SetFlag("--id", "")
	n3.Flags = append(n3.Flags, "--bootstrap-expect", "2")
	n3.Start(t)
	s.VerifyIntact(s.Await("a new replica", func(f admin.Fleet) bool { return f.Settled && nodetest.MachineOf(f, "n3").Node == "" }))
}

// TestManagedServersFollowTheirNode changes the addresses of machines whose servers use the same port and have no replicas.
func TestManagedServersFollowTheirNode(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	s := nodetest.NewSite(t, 0, 1, 1)
	n2, n3 := s.Nodes["n2"], s.Nodes["n3"]
	n3.SetFlag("--server-port", n2.Flag("--server-port"))
	move := func(p *nodetest.Process, host string) {
		p.Stop(nodetest.Within(t, nodetest.Timeout))
		p.SetHost(host)
		p.Start(t)
	}
	awaitHost := func(id, host string) {
		t.Helper()
		s.Await(id+"'s server to run at "+host, func(f admin.Fleet) bool {
			v := nodetest.MachineOf(f, id).Servers[0]
			return strings.HasPrefix(v.Addr, host+":") && v.State == "ready"
		})
	}
	move(n3, "127.0.0.3")
	nodetest.WaitText(t, s.Nodes["n1"].Addr, "CODIS.NODES", n3.Addr)
	s.Await("n3 to report", func(f admin.Fleet) bool { return nodetest.MachineOf(f, "n3").Up })
	s.Run("scale --groups 2 --replicas 0")
	s.Fill()
	before := s.Settled()
	s.Run("config set server-automation no")

	t.Log("a node moves while its server runs")
	move(n2, "127.0.0.2")
	awaitHost("n2", "127.0.0.2")
	s.VerifyIntact(before)

	t.Log("two machines swap their addresses in a power cut")
	s.PowerOff("n2", "n3")
	n2.SetHost("127.0.0.3")
	n3.SetHost("127.0.0.2")
	n2.Start(t)
	n3.Start(t)
	awaitHost("n2", "127.0.0.3")
	awaitHost("n3", "127.0.0.2")
	s.VerifyIntact(before)

	t.Log("a machine returns with the address of one that is down")
	s.PowerOff("n2", "n3")
	n2.SetHost("127.0.0.2")
	n2.Start(t)
	awaitHost("n2", "127.0.0.2")
	n3.SetHost("127.0.0.4")
	n3.Start(t)
	awaitHost("n3", "127.0.0.4")
	s.VerifyIntact(before)
}

// TestManagedDirectoryIsAdopted checks that a reset of a damaged node keeps its servers, that a copy of a running server's
// directory is ignored, and that a moved directory is adopted.
func TestManagedDirectoryIsAdopted(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	s := nodetest.NewSite(t, 1, 1, 1)
	s.Run("scale --groups 1 --replicas 1")
	s.Fill()
	before := s.Settled()
	owner := nodetest.MasterNode(before, "n1", "n2", "n3")
	spare := before.Machines[slices.IndexFunc(before.Machines, func(m admin.Machine) bool { return len(m.Servers) == 0 })].Node
	server := nodetest.MachineOf(before, owner).Servers[0]

	s.PowerOff(owner)
	damage(t, s.Nodes[owner], "raft.db")
	nodetest.WantExit(t, 0, "", "node", "reset", "--dir", s.Nodes[owner].Dir, "--yes")
	s.Nodes[owner].Start(t)
	s.VerifyIntact(before)

	original, copied := s.ServerDir(owner, server), s.ServerDir(spare, server)
	_ = exec.Command("cp", "-a", original, copied).Run() // may fail if the server deletes a file during the copy
	nodetest.WaitFor(t, "the copy to be reported", func() error {
		if info, _ := s.Exec("info --json"); !strings.Contains(info, "leftover-data") {
			return errors.New(info)
		}
		return nil
	})
	if f := s.Settled(); len(nodetest.MachineOf(f, spare).Servers) > 0 {
		t.Fatalf("the copy was adopted: %+v", f)
	}

	s.Run("config set server-automation no") // otherwise a replica without a directory is replaced immediately
	s.Nodes[spare].Stop(nodetest.Within(t, nodetest.Timeout))
	if _, err := supervisor.Stop(nodetest.Within(t, nodetest.Timeout), s.Nodes[owner].Dir); err != nil {
		t.Fatal(err)
	}
	nodetest.Must(t, errors.Join(os.RemoveAll(copied), os.Rename(original, copied)))
	s.Nodes[spare].Start(t)
	s.Await("the adoption", func(f admin.Fleet) bool { return len(nodetest.MachineOf(f, spare).Servers) == 1 })
	s.VerifyIntact(before)
}

// TestCloneTakesNoServer starts an outdated copy of a node's directory at another address, while the original node is down and its
// server runs.
func TestCloneTakesNoServer(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	s := nodetest.NewSite(t, 0, 0, 1)
	addr, original := s.Nodes["n1"].Addr, s.Nodes["n3"]
	nodetest.WaitResult(t, addr, "codis_voters:n1,n2,n3", "CODIS.INFO")
	s.Run("scale --groups 1 --replicas 0")
	before := s.Settled()
	original.Stop(nodetest.Within(t, nodetest.Timeout))
	twin := *original.Node
	twin.Dir, twin.Flags = filepath.Join(t.TempDir(), "copy"), slices.Clone(twin.Flags)
	nodetest.Must(t, exec.Command("cp", "-a", original.Dir, twin.Dir).Run())
	t.Cleanup(func() { nodetest.Must(t, lab.PowerOff(&twin)) })
	nodetest.FillKeys(t, addr, 300)

	twin.SetHost("127.0.0.2")
	nodetest.Must(t, twin.Launch())
	nodetest.AwaitWarning(t, addr, "node-cloned", "n3", "still responds")
	(&nodetest.Process{Node: &twin}).WaitLease(t)
	twin.Stop(nodetest.Within(t, nodetest.Timeout))
	original.Start(t)
	original.WaitLease(t)
	nodetest.WaitText(t, addr, "CODIS.NODES", original.Addr)
	if got := nodetest.Retry(t, original.Addr, "DBSIZE").Int; got != 300 {
		t.Errorf("got %d keys, want 300", got)
	}
	if got, want := nodetest.Attached(s.Settled().Machines...)[0], nodetest.Attached(before.Machines...)[0]; got.Addr != want.Addr || *got.PID != *want.PID {
		t.Errorf("got server %+v, want %+v", got, want)
	}

	t.Log("a copy that is refused is reported too")
	nodetest.Must(t, twin.Launch())
	nodetest.AwaitWarning(t, addr, "node-cloned", "n3", "was refused")
}
