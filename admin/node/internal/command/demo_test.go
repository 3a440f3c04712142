package command_test

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
	"codis/testdata/lab"
)

// demoProcess is a running `codis demo`.
type demoProcess struct{ *nodetest.Command }

func startDemo(tb testing.TB, args ...string) *demoProcess {
	return &demoProcess{nodetest.StartCommand(tb, nodetest.Binary(tb), append([]string{"demo"}, args...)...)}
}

// waitReady waits for the demo's "ready" line and returns the addresses of its nodes.
func (d *demoProcess) waitReady(tb testing.TB) (nodes []string) {
	tb.Helper()
	d.Await("\nready")
	for line := range strings.Lines(d.Output()) {
		if fields := strings.Fields(line); len(fields) > 2 && fields[0] == "node" {
			nodes = append(nodes, fields[2])
		}
	}
	return nodes
}

// children returns the IDs of the demo's child processes.
func (d *demoProcess) children(tb testing.TB) (pids []int) {
	tb.Helper()
	paths, err := filepath.Glob("/proc/[0-9]*/stat")
	nodetest.Must(tb, err)
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			continue // the process has just exited
		}
		// pid (name) state parent ...
		after := strings.Fields(string(text[strings.LastIndexByte(string(text), ')')+1:]))
		if len(after) > 1 && after[1] == strconv.Itoa(d.PID()) {
			pid, err := strconv.Atoi(filepath.Base(filepath.Dir(path)))
			nodetest.Must(tb, err)
			pids = append(pids, pid)
		}
	}
	return pids
}

// waitGone waits until all of the processes have exited.
func waitGone(tb testing.TB, pids []int) {
	tb.Helper()
	nodetest.WaitFor(tb, "the processes to end", func() error {
		for _, pid := range pids {
			stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
			// In a container, orphans may remain zombies because nothing reaps them.
			if err == nil && !strings.Contains(string(stat), ") Z ") {
				return fmt.Errorf("process %d is left: %s", pid, stat)
			}
		}
		return nil
	})
}

// freeBase reserves the client, peer, HTTP and server ports of a demo, and returns the first client port.
func freeBase(tb testing.TB) int {
	return resptest.FreePort(tb, 1, 2, 3, 100, 101, 102, 103, 104, 105, 106, 107, 108, 109, 10000, 10001, 10002, 10003, 20000, 20001, 20002, 20003)
}

// TestDemoWithTwoSites runs every command that the demo suggests.
func TestDemoWithTwoSites(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 6, 2)
	nodetest.WantExit(t, 2, "--sites 3: must be 1 or 2", "demo", "--sites", "3")
	nodetest.WantExit(t, 2, "needs managed servers", "demo", "--sites", "2", "--nodes", "1")
	base := freeBase(t)
	d := startDemo(t, "--sites", "2", "--nodes", "2", "--groups", "1", "--port", strconv.Itoa(base))
	nodes := d.waitReady(t)
	d.Await("site promote east")
	_, commands, _ := strings.Cut(d.Output(), "Try:\n")
	var all string
	for line := range strings.Lines(commands) {
		args := strings.Fields(line)
		out, err := exec.CommandContext(nodetest.Within(t, nodetest.Timeout), args[0], args[1:]...).CombinedOutput()
		if all += string(out); err != nil {
			t.Fatalf("%s: %v\n%s", line, err, all)
		}
	}
	nodetest.WantText(t, all, "hello", "west  standby", "west  primary", "east  standby")
	nodetest.WantGet(t, nodes[3], "greeting", "hello")
	d.Signal(syscall.SIGINT)
	if !d.Succeeded() {
		t.Error(d.Output())
	}
}

// TestDemo also follows the tutorial, which saves starting another cluster.
func TestDemo(t *testing.T) {
	resptest.Long(t)
	if _, err := os.Stat("/proc/self/stat"); err != nil {
		resptest.Unavailable(t, "no /proc to find the children in")
	}
	dir, base := t.TempDir(), freeBase(t)
	busy, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", base+1))
	nodetest.Must(t, err)
	d := startDemo(t, "--port", strconv.Itoa(base), "--dir", dir)
	nodes := d.waitReady(t)
	busy.Close()
	want := []string{fmt.Sprintf("127.0.0.1:%d", base), fmt.Sprintf("127.0.0.1:%d", base+3), fmt.Sprintf("127.0.0.1:%d", base+2)}
	if !slices.Equal(nodes, want) {
		t.Errorf("got nodes %q, want %q", nodes, want)
	}
	nodetest.WantText(t, d.Output(), fmt.Sprintf("port %d is in use: node n2 gets port %d", base+1, base+3))
	nodetest.Do(t, nodes[0], "SET", "greeting", "hello")
	for _, node := range nodes {
		nodetest.WantGet(t, node, "greeting", "hello")
	}

	// A dead child is reported, and Ctrl-C stops the others.
	pids := d.children(t)
	servers := demoServers(t, nodes[0])
	if len(pids) != 4 || len(servers) != 4 {
		t.Fatalf("got children %v and servers %v, want the janitor, 3 nodes and 4 servers", pids, servers)
	}
	nodetest.Must(t, syscall.Kill(servers[0], syscall.SIGKILL))
	nodetest.WaitFor(t, "the server to restart", func() error {
		if now := demoServers(t, nodes[0]); slices.Contains(now, servers[0]) {
			return fmt.Errorf("processes %v", now)
		}
		return nil
	})
	nodetest.Retry(t, nodes[0], "SET", "greeting", "written after a crash")
	stopDemo(t, d, append(pids, demoServers(t, nodes[0])...))

	if busy, err = net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", base+103)); err != nil {
		t.Fatal(err)
	}
	nodetest.WantExit(t, 1, fmt.Sprintf("port %d is in use", base+103), "demo", "--dir", dir)
	busy.Close()

	// The demo restarts with its data, and kill -9 leaves no processes behind.
	d = startDemo(t, "--dir", dir)
	if again := d.waitReady(t); !slices.Equal(again, nodes) {
		t.Errorf("the second time: got nodes %q, want %q", again, nodes)
	}
	nodetest.WantGet(t, nodes[1], "greeting", "written after a crash")
	nodetest.Retry(t, nodes[1], "DEL", "greeting")
	demoServers(t, nodes[0]) // the tutorial starts with replicas in sync
	t.Run("tutorial", func(t *testing.T) { followTutorial(t, nodes) })
	pids = append(d.children(t), demoServers(t, nodes[0])...)
	d.Kill()
	waitGone(t, pids)
}

// demoServers returns the process IDs of the managed servers once all of them are in sync.
func demoServers(t *testing.T, addr string) (pids []int) {
	t.Helper()
	s := nodetest.Site{T: t, Nodes: map[string]*nodetest.Process{"n1": {Node: &lab.Node{Addr: addr}}}}
	f := s.Await("all servers to run", func(f admin.Fleet) bool {
		return f.Settled && !slices.ContainsFunc(nodetest.Attached(f.Machines...), func(v admin.ManagedServer) bool { return v.PID == nil })
	})
	for _, server := range nodetest.Attached(f.Machines...) {
		pids = append(pids, *server.PID)
	}
	return pids
}

// stopDemo kills one node, waits for the demo to report it, and interrupts the demo.
func stopDemo(t *testing.T, d *demoProcess, pids []int) {
	t.Helper()
	victim := pids[slices.IndexFunc(pids, func(pid int) bool {
		args, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		return strings.Contains(string(args), "--id\x00n3")
	})]
	nodetest.Must(t, syscall.Kill(victim, syscall.SIGKILL))
	d.Await(fmt.Sprintf("(process %d) exited: signal: killed", victim))
	if d.Signal(syscall.SIGINT); !d.Succeeded() {
		t.Errorf("the interrupted demo failed: %s", d.Output())
	}
	waitGone(t, pids)
}

// TestDemoTemporary checks that neither processes nor files remain, however the demo ends.
func TestDemoTemporary(t *testing.T) {
	nodetest.Binary(t) // build before changing TMPDIR
	t.Setenv("TMPDIR", t.TempDir())
	for signal, replicas := range map[syscall.Signal]string{syscall.SIGKILL: "0", syscall.SIGTERM: "1"} {
		d := startDemo(t, "--port", strconv.Itoa(freeBase(t)), "--nodes", "1", "--groups", "1", "--replicas", replicas)
		nodes := d.waitReady(t)
		if len(nodes) != 1 {
			t.Fatalf("got nodes %q", nodes)
		}
		nodetest.Do(t, nodes[0], "SET", "key", "value")
		pids := d.children(t)
		if replicas == "0" { // with a replica, a single-node demo uses unmanaged servers
			pids = append(pids, demoServers(t, nodes[0])...)
		}
		if d.Signal(signal); !d.Succeeded() && signal == syscall.SIGTERM {
			t.Errorf("the demo failed after SIGTERM: %s", d.Output())
		}
		waitGone(t, pids)
		if left, err := filepath.Glob(filepath.Join(os.Getenv("TMPDIR"), "codis-demo-*")); err != nil || len(left) > 0 {
			t.Errorf("left after %v: %q, %v", signal, left, err)
		}
	}
}
