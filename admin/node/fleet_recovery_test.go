package node_test

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"codis/admin"
	"codis/admin/fleet/supervisor"
)

const siteKeys = 300

// fill writes keys, and waits until all servers have them on disk.
func (s *site) fill() {
	s.t.Helper()
	args := []string{"MSET"}
	for i := range siteKeys {
		args = append(args, fmt.Sprint("key:", i), fmt.Sprint(i))
	}
	s.run("server config set appendfsync always")
	do(s.t, s.nodes["n1"].addr, args...)
	f := s.settled()
	for _, v := range attached(f.Machines...) {
		if v.Role == "master" && f.Replicas > 0 {
			s.direct(v.Addr, "WAIT", strconv.Itoa(f.Replicas), "0")
		}
	}
}

// verifyIntact waits until the cluster has settled with the servers that it had before, and checks every key on every node.
func (s *site) verifyIntact(before admin.Fleet) admin.Fleet {
	s.t.Helper()
	f := s.settled()
	if got, want := serverIDs(f), serverIDs(before); !slices.Equal(got, want) {
		s.t.Fatalf("got servers %v, want %v", got, want)
	}
	args := []string{"MGET"}
	for i := range siteKeys {
		args = append(args, fmt.Sprint("key:", i))
	}
	for id, p := range s.nodes {
		waitFor(s.t, "node "+id+" to serve", func() error {
			reply, err := try(s.t, p.addr, args...)
			for i, value := range reply.Array {
				if err == nil && value.Text() != fmt.Sprint(i) {
					s.t.Fatalf("node %s: key:%d is %q", id, i, value.Text())
				}
			}
			return err
		})
	}
	if info, err := s.exec("info --json"); err != nil || strings.Contains(info, "leftover-data") {
		s.t.Errorf("got %v, want no leftovers: %s", err, info)
	}
	return f
}

// verifyNotRestarted is like verifyIntact, but also requires that no server process has changed.
func (s *site) verifyNotRestarted(before admin.Fleet) {
	s.t.Helper()
	for _, v := range attached(s.verifyIntact(before).Machines...) {
		if !slices.ContainsFunc(attached(before.Machines...), func(old admin.ManagedServer) bool { return *old.PID == *v.PID }) {
			s.t.Errorf("server %s was restarted", v.Addr)
		}
	}
}

func serverIDs(f admin.Fleet) (ids []string) {
	for _, m := range f.Machines {
		for _, v := range m.Servers {
			ids = append(ids, v.ID)
		}
	}
	slices.Sort(ids)
	return ids
}

func (p *process) setFlag(name, value string) {
	p.spec.Args[slices.Index(p.spec.Args, name)+1] = value
}

// setHost changes the addresses with which a node starts next.
func (p *process) setHost(host string) {
	for _, name := range []string{"--addr", "--peer-addr", "--http-addr"} {
		_, port, _ := net.SplitHostPort(p.flag(name))
		p.setFlag(name, net.JoinHostPort(host, port))
	}
	p.addr = p.flag("--addr")
}

func (p *process) damage(t *testing.T, file string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(p.dir(), file), []byte(strings.Repeat("garbage ", 4096)), 0o600); err != nil {
		t.Fatal(err)
	}
}

// followRecoveryPage runs the steps of recovery.md. The nodes start in reverse order, so the recovered n1 is the last.
func (s *site) followRecoveryPage() {
	s.t.Helper()
	machines := map[string][]string{"# On every machine": {"n3", "n2", "n1"}, "# On one machine": {"n1"}, "# On each other machine": {"n2", "n3"}}
	for _, block := range regexp.MustCompile("```sh\n(.*)\n(.*)\n```").FindAllStringSubmatch(manualPage(s.t, "recovery"), -1) {
		for _, id := range machines[block[1]] {
			switch p := s.nodes[id]; block[2] {
			case "systemctl stop codis":
				p.Stop(within(s.t, waitTimeout))
			case "systemctl start codis":
				p.start(s.t)
			default:
				args := strings.Fields(block[2])[1:]
				args[slices.Index(args, "/var/lib/codis")] = p.dir()
				code, out := runBinary(s.t, args...)
				if s.t.Logf("%s: %s\n%s", id, block[2], out); code != 0 {
					s.t.FailNow()
				}
			}
		}
	}
}

// TestManagedQuorumRecovery loses the Raft logs of two nodes, first while the servers keep running and then in a power cut.
func TestManagedQuorumRecovery(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2, 2, 2)
	s.run("scale --groups 3 --replicas 1")
	s.fill()
	before := s.settled()
	n2, n3 := s.nodes["n2"], s.nodes["n3"]
	if code, out := runBinary(t, "node", "reset", "--dir", n2.dir(), "--yes"); code != 1 || !strings.Contains(out, "stop the node first") {
		t.Fatalf("a reset while the node runs: exit code %d, %s", code, out)
	}
	for _, p := range []*process{n2, n3} {
		p.Kill()
		p.damage(t, "raft.db")
	}
	if code, out := runBinary(t, n2.spec.Args...); code != 1 || !strings.Contains(out, "codis node reset --dir") || strings.Contains(out, "delete") {
		t.Fatalf("a start with a damaged log: exit code %d, %s", code, out)
	}
	if code, out := runBinary(t, "node", "reset", "--dir", n2.dir()); code != 1 || !strings.Contains(out, "nothing was changed") {
		t.Fatalf("a reset without --yes: exit code %d, %s", code, out)
	}
	n3.setFlag("--id", "renamed")
	s.followRecoveryPage()
	s.verifyNotRestarted(before)

	s.powerOff("n1", "n2", "n3")
	n2.damage(t, "node.db")
	n3.damage(t, "raft.db")
	n3.setFlag("--id", "n3")
	s.followRecoveryPage()
	s.verifyIntact(before)
}

// TestManagedRecoveryWithLostMachines abandons one lost machine by command, and the other after server-replace-after.
func TestManagedRecoveryWithLostMachines(t *testing.T) {
	t.Parallel()
	s := newSite(t, 0, 1, 1)
	s.run("scale --groups 1 --replicas 1")
	s.powerOff("n1", "n2", "n3")
	n1 := s.nodes["n1"]
	if code, out := runBinary(t, "recover", "--dir", n1.dir(), "--yes"); code != 0 {
		t.Fatal(out)
	}
	n1.setFlag("--servers", "1")
	n1.start(t)
	s.await("the servers to be probed and awaited", func(f admin.Fleet) bool {
		unprobed := slices.ContainsFunc(attached(f.Machines...), func(v admin.ManagedServer) bool { return v.State != "unavailable" })
		return !unprobed && strings.Contains(fmt.Sprint(f.Activity), "NODE REMOVE n2")
	})
	s.refuses("server recreate 1 --force", "node remove n")
	s.run("node remove n2")
	s.refuses("server recreate 1 --force", "node remove n3")
	s.run("config set server-replace-after 1s")
	waitFor(t, "permission to recreate the group", func() error {
		_, err := try(t, n1.addr, "CODIS.SERVER", "RECREATE", "1", "FORCE")
		return err
	})
	waitServes(t, n1)
}

// TestWipedMachineIsNotAwaited restarts a machine with an empty disk, and therefore with a new generated node ID.
func TestWipedMachineIsNotAwaited(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, 0, 1)
	s.run("scale --groups 1 --replicas 1")
	s.fill()
	waitResult(t, s.nodes["n1"].addr, "codis_voters:n1,n2,n3", "CODIS.INFO")
	s.powerOff("n3")
	n3 := s.nodes["n3"]
	if err := os.RemoveAll(n3.dir()); err != nil {
		t.Fatal(err)
	}
	n3.setFlag("--id", "")
	n3.spec.Args = append(n3.spec.Args, "--bootstrap-expect", "2")
	n3.start(t)
	s.verifyIntact(s.await("a new replica", func(f admin.Fleet) bool { return f.Settled && machineOf(f, "n3").Node == "" }))
}

// TestManagedServersFollowTheirNode changes the addresses of machines whose servers use the same port and have no replicas.
func TestManagedServersFollowTheirNode(t *testing.T) {
	t.Parallel()
	s := newSite(t, 0, 1, 1)
	n2, n3 := s.nodes["n2"], s.nodes["n3"]
	n3.setFlag("--server-port", n2.flag("--server-port"))
	move := func(p *process, host string) {
		p.Stop(within(t, waitTimeout))
		p.setHost(host)
		p.start(t)
	}
	awaitHost := func(id, host string) {
		t.Helper()
		s.await(id+"'s server to run at "+host, func(f admin.Fleet) bool {
			v := machineOf(f, id).Servers[0]
			return strings.HasPrefix(v.Addr, host+":") && v.State == "ready"
		})
	}
	move(n3, "127.0.0.3")
	waitFor(t, "the new address", func() error {
		if nodes := flat(do(t, s.nodes["n1"].addr, "CODIS.NODES")); !strings.Contains(nodes, n3.addr) {
			return errors.New(nodes)
		}
		return nil
	})
	s.await("n3 to report", func(f admin.Fleet) bool { return machineOf(f, "n3").Up })
	s.run("scale --groups 2 --replicas 0")
	s.fill()
	before := s.settled()
	s.run("config set server-automation no")

	t.Log("a node moves while its server runs")
	move(n2, "127.0.0.2")
	awaitHost("n2", "127.0.0.2")
	s.verifyIntact(before)

	t.Log("two machines swap their addresses in a power cut")
	s.powerOff("n2", "n3")
	n2.setHost("127.0.0.3")
	n3.setHost("127.0.0.2")
	n2.start(t)
	n3.start(t)
	awaitHost("n2", "127.0.0.3")
	awaitHost("n3", "127.0.0.2")
	s.verifyIntact(before)

	t.Log("a machine returns with the address of one that is down")
	s.powerOff("n2", "n3")
	n2.setHost("127.0.0.2")
	n2.start(t)
	awaitHost("n2", "127.0.0.2")
	n3.setHost("127.0.0.4")
	n3.start(t)
	awaitHost("n3", "127.0.0.4")
	s.verifyIntact(before)
}

// TestManagedDirectoryIsAdopted checks that a reset of a damaged node keeps its servers, that a copy of a running server's
// directory is ignored, and that a moved directory is adopted.
func TestManagedDirectoryIsAdopted(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, 1, 1)
	s.run("scale --groups 1 --replicas 1")
	s.fill()
	before := s.settled()
	owner := masterNode(before, "n1", "n2", "n3")
	spare := before.Machines[slices.IndexFunc(before.Machines, func(m admin.Machine) bool { return len(m.Servers) == 0 })].Node
	server := machineOf(before, owner).Servers[0]

	s.powerOff(owner)
	s.nodes[owner].damage(t, "raft.db")
	if code, out := runBinary(t, "node", "reset", "--dir", s.nodes[owner].dir(), "--yes"); code != 0 {
		t.Fatal(out)
	}
	s.nodes[owner].start(t)
	s.verifyIntact(before)

	original, copied := s.serverDir(owner, server), s.serverDir(spare, server)
	_ = exec.Command("cp", "-a", original, copied).Run() // may fail if the server deletes a file during the copy
	waitFor(t, "the copy to be reported", func() error {
		if info, _ := s.exec("info --json"); !strings.Contains(info, "leftover-data") {
			return errors.New(info)
		}
		return nil
	})
	if f := s.settled(); len(machineOf(f, spare).Servers) > 0 {
		t.Fatalf("the copy was adopted: %+v", f)
	}

	s.run("config set server-automation no") // otherwise a replica without a directory is replaced immediately
	s.nodes[spare].Stop(within(t, waitTimeout))
	if _, err := supervisor.Stop(within(t, waitTimeout), s.nodes[owner].dir()); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(os.RemoveAll(copied), os.Rename(original, copied)); err != nil {
		t.Fatal(err)
	}
	s.nodes[spare].start(t)
	s.await("the adoption", func(f admin.Fleet) bool { return len(machineOf(f, spare).Servers) == 1 })
	s.verifyIntact(before)
}
