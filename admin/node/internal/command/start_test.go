// The command suite tests the codis binary: startup, signals, the CLI and the demo.
package command_test

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"codis/admin/demo"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

func TestVersionAndHelp(t *testing.T) {
	t.Parallel()
	tests := []struct {
		args []string
		code int
		want []string
	}{
		{[]string{"version"}, 0, []string{"codis " + nodetest.Version + " go1."}},
		{[]string{"--help"}, 0, []string{"start", "demo", "slots", "group"}},
		{[]string{"start", "--help"}, 0, []string{"--join 127.0.0.1:19000", "--secret-file", "CODIS_ADDR"}},
		{[]string{"demo", "--help"}, 0, []string{"codis demo --nodes 5"}},
		{[]string{"nonsense"}, 2, []string{`unknown command "nonsense"`}},
		{[]string{"start", "--nonsense"}, 2, []string{"-nonsense", "codis start --help"}},
		{[]string{"start", "nonsense"}, 2, []string{`takes no arguments, got "nonsense"`}},
		{[]string{"docs", "man"}, 0, []string{".TH CODIS 1\n", ".SS codis start\n", ".SS codis group promote GID ADDR\n", `\-\-secret\-file`}},
		{[]string{"docs", "conf"}, 0, []string{"\n#secret-file\n", "\n#addr 127.0.0.1:19000\n"}},
		{[]string{"demo", "--nodes", "0"}, 2, []string{"--nodes 0"}},
		{[]string{"demo", "--redis-server", "/no/such"}, 2, []string{"/no/such", "--redis-server"}},
		{[]string{"slots", "--addr", "127.0.0.1:1"}, 1, []string{"127.0.0.1:1"}},
	}
	for _, tt := range tests {
		t.Run(strings.Join(tt.args, " "), func(t *testing.T) {
			code, out := nodetest.RunBinary(t, tt.args...)
			if code != tt.code || !nodetest.ContainsAll(out, tt.want) {
				t.Errorf("got exit code %d, want %d with %q, output: %s", code, tt.code, tt.want, out)
			}
		})
	}
}

// TestVersionFromBuildInfo checks that a binary built without the Makefile reports a version.
func TestVersionFromBuildInfo(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	path := filepath.Join(t.TempDir(), "codis")
	if out, err := exec.CommandContext(t.Context(), "go", "build", "-o", path, "codis").CombinedOutput(); err != nil {
		t.Fatalf("go build: %v: %s", err, out)
	}
	out, err := exec.CommandContext(t.Context(), path, "version").CombinedOutput()
	if args := strings.Fields(string(out)); err != nil || len(args) != 4 || !regexp.MustCompile(`^\d+\.\d+\.\d+(\+\d{14}\.[0-9a-f]{8}(\.dirty)?)?$`).MatchString(args[1]) {
		t.Errorf("got %q, %v, want a version in it", out, err)
	}
}

// TestStartRejectsBadOptions checks that common mistakes make the process exit with an error that names the cause.
func TestStartRejectsBadOptions(t *testing.T) {
	t.Parallel()
	busy, err := net.Listen("tcp", "127.0.0.1:0")
	nodetest.Must(t, err)
	defer busy.Close()
	running := nodetest.StartProcess(t, "n1")
	running.WaitReady(t)
	// A stopped node of another cluster.
	other := nodetest.StartProcess(t, "n9")
	other.WaitReady(t)
	other.Stop(nodetest.Within(t, nodetest.Timeout))

	free := []string{"--addr", "127.0.0.1:0", "--secret", "hush"}
	tests := []struct {
		name string
		code int
		args []string
		want []string
	}{
		{"port in use", 1, []string{"--dir", t.TempDir(), "--addr", busy.Addr().String(), "--peer-addr", "127.0.0.1:0", "--http-addr", "127.0.0.1:0"},
			[]string{"--addr " + busy.Addr().String(), "in use"}},
		{"peer port in use", 1, append([]string{"--dir", t.TempDir(), "--peer-addr", busy.Addr().String()}, free...),
			[]string{"--peer-addr " + busy.Addr().String(), "in use"}},
		{"directory in use", 1, append([]string{"--dir", running.Dir}, free...),
			[]string{running.Dir, "another process owns this directory"}},
		{"directory of another node", 1, append([]string{"--dir", other.Dir, "--id", "n8"}, free...),
			[]string{"n9", "n8"}},
		{"id of a living node", 1, append([]string{"--dir", t.TempDir(), "--id", "n1", "--join", running.Addr}, free...),
			[]string{"n1"}},
		{"beyond loopback without a secret", 2, []string{"--dir", t.TempDir(), "--addr", "0.0.0.0:0", "--advertise-addr", "10.0.0.1:19000"},
			[]string{"--addr", "requires a cluster secret", "--secret-file"}},
		{"no config file", 1, append([]string{"--config", "/no/such/file"}, free...), []string{"/no/such/file"}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			code, out := nodetest.RunBinary(t, append([]string{"start"}, tt.args...)...)
			if code != tt.code || !nodetest.ContainsAll(out, tt.want) {
				t.Errorf("got exit code %d, want %d with %q, output: %s", code, tt.code, tt.want, out)
			}
		})
	}
	// The running node is unaffected.
	nodetest.ChangeSetting(t, running.Addr, "40mb")
}

func TestUnreachableJoinAddress(t *testing.T) {
	t.Parallel()
	join := nodetest.FreeAddr(t)
	p := nodetest.StartProcess(t, "n2", "--join", join)
	p.WaitLog(t, join)
	if reply, err := nodetest.Try(t, p.Addr, "GET", "key"); err == nil {
		t.Errorf("a node without a topology returned %q", reply.Text())
	}
	// The node keeps retrying, and joins once the address is served.
	first := nodetest.NewProcess(t, nodetest.Binary(t), "n1")
	first.Addr = join
	first.Start(t)
	nodetest.WaitText(t, p.Addr, "CODIS.NODES", "id n1 ", "id n2 ")
}

func TestConfigFileAndEnvironment(t *testing.T) {
	file := filepath.Join(t.TempDir(), "codis.conf")
	nodetest.Must(t, os.WriteFile(file, []byte("# a node\nzone from-file\nlog-format json\n"), 0o600))
	t.Setenv("CODIS_ZONE", "from-environment")
	p := nodetest.StartProcess(t, "n1", "--config", file)
	p.WaitReady(t)
	nodetest.WaitText(t, p.Addr, "CODIS.NODES", "zone from-environment ") // the node replies before it has bootstrapped its cluster
	if log := p.Log(t); !strings.HasPrefix(log, "{") {
		t.Errorf("the log is not JSON: %s", log)
	}
}

func TestKillNodes(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	nodes := nodetest.StartProcesses(t)
	nodetest.Do(t, nodes[0].Addr, "SET", "greeting", "hello")
	// Kill one node at a time. The others keep serving and accepting changes.
	for i, p := range nodes {
		other := nodes[(i+1)%len(nodes)]
		nodetest.Do(t, other.Addr, "GET", "greeting")
		p.Kill()
		if got, err := nodetest.Try(t, other.Addr, "GET", "greeting"); err != nil || got.Text() != "hello" {
			t.Errorf("node %d is dead: got %q, %v", i+1, got.Text(), err)
		}
		nodetest.ChangeSetting(t, other.Addr, fmt.Sprintf("%dmb", 50+i))
		p.Start(t)
		p.WaitReady(t)
		nodetest.Retry(t, p.Addr, "GET", "greeting") // before the next node is killed
		nodetest.WaitFor(t, "the node to catch up", func() error { return nodetest.SameTopology(t, nodetest.AddrsOfProcesses(nodes)) })
	}
	// Kill all nodes, and restart them in a different order.
	for _, i := range []int{1, 2, 0} {
		nodes[i].Kill()
	}
	for _, i := range []int{2, 0, 1} {
		nodes[i].Start(t)
	}
	for i := range nodes {
		nodes[i].WaitReady(t)
		nodetest.AwaitGet(t, nodes[i].Addr, "greeting", "hello")
	}
	nodetest.WaitFor(t, "equal topologies", func() error { return nodetest.SameTopology(t, nodetest.AddrsOfProcesses(nodes)) })
	nodetest.WantText(t, nodetest.Flat(nodetest.Do(t, nodes[0].Addr, "CODIS.CONFIG", "GET", "replica-max-lag")), "52mb")
	nodetest.ChangeSetting(t, nodes[0].Addr, "60mb")
}

func TestWipedAndRemovedNodes(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	nodes := nodetest.StartProcesses(t)
	nodetest.Do(t, nodes[0].Addr, "SET", "greeting", "hello")
	// A node that lost its disk rejoins under a new ID, and its old ID is removed.
	wiped := nodes[1]
	wiped.Kill()
	nodetest.WaitFor(t, "the leader to refuse a removal that would break the quorum", func() error {
		_, err := nodetest.Try(t, nodes[0].Addr, "CODIS.NODE", "REMOVE", "n3")
		if err == nil {
			t.Fatal("n3 was removed")
		}
		if !strings.Contains(err.Error(), "ERR remove node n3: the remaining voters would have no quorum") {
			return err
		}
		return nil
	})
	nodetest.Must(t, os.RemoveAll(wiped.Dir))
	fresh := nodetest.StartProcess(t, "n4", "--join", nodes[0].Addr+","+nodes[2].Addr)
	nodetest.Retry(t, fresh.Addr, "GET", "greeting")
	nodetest.Retry(t, fresh.Addr, "CODIS.NODE", "REMOVE", "n2")
	addrs := []string{nodes[0].Addr, nodes[2].Addr, fresh.Addr}
	nodetest.Must(t, demo.WaitVoters(nodetest.Within(t, nodetest.Timeout), addrs))
	// A removed node exits with an explanation, both immediately and on every restart.
	removed := nodes[2]
	nodetest.Do(t, fresh.Addr, "CODIS.NODE", "REMOVE", "n3", "FORCE")
	for range 2 {
		if death := nodetest.WaitExit(t, removed.Process); !nodetest.ContainsAll(death, []string{"exit status 1", "removed from the cluster"}) {
			t.Errorf("got %s", death)
		}
		removed.Start(t)
	}
	// The two remaining nodes keep working.
	for _, addr := range []string{nodes[0].Addr, fresh.Addr} {
		nodetest.ChangeSetting(t, addr, "70mb")
		nodetest.WantGet(t, addr, "greeting", "hello")
	}
}

func TestSignals(t *testing.T) {
	t.Parallel()
	nodes := nodetest.StartProcesses(t)
	for i, sig := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT} {
		p := nodes[i]
		nodetest.Must(t, syscall.Kill(p.PID(), sig))
		if death := nodetest.WaitExit(t, p.Process); !strings.Contains(death, "exit status 0") {
			t.Errorf("%v: %s", sig, death)
		}
		p.Start(t)
		p.WaitReady(t)
	}
	for _, p := range nodes {
		if strings.Contains(p.Log(t), "panic") {
			t.Errorf("%s has panicked", p.Name())
		}
	}
}

// TestSIGHUPReloads checks that SIGHUP reloads the passwords and reopens the log file, that an invalid config file does not stop
// the node, and that the service manager is notified.
func TestSIGHUPReloads(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file, log := filepath.Join(dir, "codis.conf"), filepath.Join(dir, "codis.log")
	write := func(text string) {
		t.Helper()
		nodetest.Must(t, os.WriteFile(file, []byte(text), 0o600))
	}
	write("password old\n")
	manager, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: filepath.Join(dir, "notify"), Net: "unixgram"})
	nodetest.Must(t, err)
	defer manager.Close()
	// awaitState waits until the node sends a state to the service manager.
	awaitState := func(want string) {
		t.Helper()
		buf := make([]byte, 4096)
		for {
			nodetest.Must(t, manager.SetReadDeadline(time.Now().Add(nodetest.Timeout)))
			n, err := manager.Read(buf)
			if err != nil {
				t.Fatalf("the service manager did not receive %s: %v", want, err)
			}
			if first, _, _ := strings.Cut(string(buf[:n]), "\n"); first == want {
				return
			} else if !strings.HasPrefix(first, "STATUS=") {
				t.Errorf("the service manager received %s before %s", first, want)
			}
		}
	}
	p := nodetest.NewProcess(t, nodetest.Binary(t), "n1", "--config", file, "--log-file", log)
	p.Env = append(os.Environ(), "NOTIFY_SOCKET="+manager.LocalAddr().String())
	p.Start(t)
	opens := func(password string) error {
		client, err := resp.Dial(nodetest.Within(t, nodetest.Timeout), resp.ClientOptions{Addr: p.Addr, Password: password})
		if err == nil {
			err = client.Close()
		}
		return err
	}
	nodetest.WaitFor(t, "the node to answer", func() error { return opens("old") })
	awaitState("READY=1")
	hangUp := func(want string) {
		t.Helper()
		nodetest.Must(t, os.Rename(log, log+".1"))
		nodetest.Must(t, syscall.Kill(p.PID(), syscall.SIGHUP))
		nodetest.WaitFor(t, "a new log", func() error {
			text, err := os.ReadFile(log)
			if err == nil && !strings.Contains(string(text), want) {
				err = fmt.Errorf("it has no %q: %s", want, text)
			}
			return err
		})
	}
	write("password new\n")
	hangUp("reloaded the passwords")
	awaitState("RELOADING=1")
	awaitState("READY=1")
	if err := opens("new"); err != nil {
		t.Errorf("the new password: %v", err)
	}
	if err := opens("old"); err == nil {
		t.Error("the old password is still accepted")
	}
	write("pasword newer\n")
	hangUp(`unknown setting \"pasword\"`)
	awaitState("RELOADING=1")
	awaitState("READY=1")
	if err := opens("new"); err != nil {
		t.Errorf("after an invalid file: %v", err)
	}
	p.Stop(nodetest.Within(t, nodetest.Timeout))
	awaitState("STOPPING=1")
}

func TestVersionFlag(t *testing.T) {
	t.Parallel()
	_, want := nodetest.RunBinary(t, "version")
	for _, flag := range []string{"--version", "-v"} {
		if code, got := nodetest.RunBinary(t, flag); code != 0 || got != want {
			t.Errorf("%s: exit %d with %q, want %q", flag, code, got, want)
		}
	}
}
