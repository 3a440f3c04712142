package node_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"codis/admin/demo"
	"codis/admin/demo/child"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// buildDir holds the binary that is built when the first test needs it.
var buildDir string

func TestMain(m *testing.M) {
	dir, err := os.MkdirTemp("", "codis-test-")
	if err != nil {
		panic(err)
	}
	buildDir = dir
	code := m.Run()
	os.RemoveAll(dir)
	os.Exit(code)
}

// testVersion is the version that the binary under test reports.
const testVersion = "v1.2.3-test"

var build = sync.OnceValues(func() (string, error) {
	path := filepath.Join(buildDir, "codis")
	out, err := exec.Command("go", "build", "-ldflags", "-X main.version="+testVersion, "-o", path, "codis").CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("go build: %w: %s", err, out)
	}
	return path, nil
})

func binary(tb testing.TB) string {
	tb.Helper()
	path, err := build()
	if err != nil {
		tb.Fatal(err)
	}
	return path
}

// runBinary runs the codis binary and returns its exit code (-1 if it was killed after a timeout) and its combined output.
func runBinary(tb testing.TB, args ...string) (code int, output string) {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), waitTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, binary(tb), args...).CombinedOutput()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		tb.Fatal(err)
	}
	if exit != nil {
		return exit.ExitCode(), string(out)
	}
	return 0, string(out)
}

// process is a node in a process of its own.
type process struct {
	*child.Process
	group *child.Group
	spec  child.Spec
	addr  string
}

// startProcess starts `codis start` on free ports.
func startProcess(tb testing.TB, id string, more ...string) *process {
	tb.Helper()
	return startProcessOf(tb, binary(tb), id, more...)
}

// startProcessOf does so with a binary of another version.
func startProcessOf(tb testing.TB, path, id string, more ...string) *process {
	tb.Helper()
	p := newProcess(tb, path, id, more...)
	p.start(tb)
	return p
}

// newProcess is a process that has yet to be started.
func newProcess(tb testing.TB, path, id string, more ...string) *process {
	tb.Helper()
	dir := tb.TempDir()
	p := &process{addr: freeAddr(tb), group: child.NewGroup()}
	tb.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
		defer cancel()
		p.group.Close(ctx)
		if tb.Failed() {
			tb.Logf("log of node %s:\n%s", id, p.log(tb))
		}
	})
	p.spec = child.Spec{
		Name: "node " + id, Path: path, Log: filepath.Join(dir, "log"),
		Args: append([]string{"start", "--id", id, "--dir", filepath.Join(dir, "data"),
			"--addr", p.addr, "--peer-addr", freeAddr(tb), "--http-addr", freeAddr(tb), "--secret", "hush"}, more...),
	}
	return p
}

func (p *process) start(tb testing.TB) {
	tb.Helper()
	var err error
	if p.Process, err = p.group.Start(p.spec); err != nil {
		tb.Fatal(err)
	}
}

func (p *process) dir() string { return p.spec.Args[4] }

func (p *process) log(tb testing.TB) string {
	tb.Helper()
	text, err := os.ReadFile(p.spec.Log)
	if err != nil {
		tb.Fatal(err)
	}
	return string(text)
}

// waitReady waits until the node has joined a cluster. A node replies to commands before that.
func (p *process) waitReady(tb testing.TB) {
	tb.Helper()
	waitFor(tb, p.Name(), func() error {
		reply, err := try(tb, p.addr, "CODIS.PEER")
		if err == nil && reply.Array[0].Text() == "" {
			err = errors.New("it has no cluster yet")
		}
		return err
	})
}

// waitLog waits until one line of the log contains all texts.
func (p *process) waitLog(tb testing.TB, texts ...string) {
	tb.Helper()
	waitFor(tb, fmt.Sprintf("a line with %q in the log", texts), func() error {
		for line := range strings.Lines(p.log(tb)) {
			if containsAll(line, texts) {
				return nil
			}
		}
		return errors.New("not there")
	})
}

func containsAll(text string, parts []string) bool {
	for _, part := range parts {
		if !strings.Contains(text, part) {
			return false
		}
	}
	return true
}

func TestVersionAndHelp(t *testing.T) {
	t.Parallel()
	tests := []struct {
		args []string
		code int
		want []string
	}{
		{[]string{"version"}, 0, []string{"codis " + testVersion + " go1."}},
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
			code, out := runBinary(t, tt.args...)
			if code != tt.code || !containsAll(out, tt.want) {
				t.Errorf("got exit code %d, want %d with %q, output: %s", code, tt.code, tt.want, out)
			}
		})
	}
}

// TestVersionFromBuildInfo checks that a binary built without the Makefile reports a version.
func TestVersionFromBuildInfo(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "codis")
	if out, err := exec.CommandContext(t.Context(), "go", "build", "-o", path, "codis").CombinedOutput(); err != nil {
		t.Fatalf("go build: %v: %s", err, out)
	}
	out, err := exec.CommandContext(t.Context(), path, "version").CombinedOutput()
	if args := strings.Fields(string(out)); err != nil || len(args) != 4 || !strings.HasPrefix(args[1], "v") && !strings.HasPrefix(args[1], "devel") {
		t.Errorf("got %q, %v, want a version in it", out, err)
	}
}

// TestStartRejectsBadOptions checks that common mistakes make the process exit with an error that names the cause.
func TestStartRejectsBadOptions(t *testing.T) {
	t.Parallel()
	busy, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Close()
	running := startProcess(t, "n1")
	running.waitReady(t)
	// A stopped node of another cluster.
	other := startProcess(t, "n9")
	other.waitReady(t)
	other.Stop(within(t, waitTimeout))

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
		{"directory in use", 1, append([]string{"--dir", running.dir()}, free...),
			[]string{running.dir(), "another process owns this directory"}},
		{"directory of another node", 1, append([]string{"--dir", other.dir(), "--id", "n8"}, free...),
			[]string{"n9", "n8"}},
		{"id of a living node", 1, append([]string{"--dir", t.TempDir(), "--id", "n1", "--join", running.addr}, free...),
			[]string{"n1"}},
		{"beyond loopback without a secret", 2, []string{"--dir", t.TempDir(), "--addr", "0.0.0.0:0", "--advertise-addr", "10.0.0.1:19000"},
			[]string{"--addr", "requires a cluster secret", "--secret-file"}},
		{"no config file", 1, append([]string{"--config", "/no/such/file"}, free...), []string{"/no/such/file"}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			code, out := runBinary(t, append([]string{"start"}, tt.args...)...)
			if code != tt.code || !containsAll(out, tt.want) {
				t.Errorf("got exit code %d, want %d with %q, output: %s", code, tt.code, tt.want, out)
			}
		})
	}
	// The running node is unaffected.
	changeSetting(t, running.addr, "40mb")
}

func TestUnreachableJoinAddress(t *testing.T) {
	t.Parallel()
	join := freeAddr(t)
	p := startProcess(t, "n2", "--join", join)
	p.waitLog(t, join)
	if reply, err := try(t, p.addr, "GET", "key"); err == nil {
		t.Errorf("a node without a table answered %q", reply.Text())
	}
	// The node keeps retrying, and joins once the address is served.
	first := startProcess(t, "n1")
	first.Kill()
	for i, arg := range first.spec.Args {
		if arg == first.addr {
			first.spec.Args[i] = join
		}
	}
	first.addr = join
	first.start(t)
	waitFor(t, "the node to join", func() error {
		if nodes := flat(do(t, p.addr, "CODIS.NODES")); !containsAll(nodes, []string{"id n1 ", "id n2 "}) {
			return errors.New(nodes)
		}
		return nil
	})
}

func TestConfigFileAndEnvironment(t *testing.T) {
	file := filepath.Join(t.TempDir(), "codis.conf")
	if err := os.WriteFile(file, []byte("# a node\nzone from-file\nlog-format json\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("CODIS_ZONE", "from-environment")
	p := startProcess(t, "n1", "--config", file)
	p.waitReady(t)
	waitFor(t, "the node's zone", func() error { // the node replies before it has bootstrapped its cluster
		if nodes := flat(do(t, p.addr, "CODIS.NODES")); !strings.Contains(nodes, "zone from-environment ") {
			return errors.New(nodes)
		}
		return nil
	})
	if log := p.log(t); !strings.HasPrefix(log, "{") {
		t.Errorf("the log is not JSON: %s", log)
	}
}

// startProcesses starts a cluster of three node processes with two groups.
func startProcesses(t *testing.T) []*process {
	t.Helper()
	return startProcessesOf(t, binary(t))
}

// startProcessesOf is like startProcesses, but runs the binary at path.
func startProcessesOf(t *testing.T, path string) []*process {
	t.Helper()
	return joinProcesses(t, path, startProcessOf(t, path, "n1"))
}

// joinProcesses joins two more nodes to first and creates two groups.
func joinProcesses(t *testing.T, path string, first *process) []*process {
	t.Helper()
	one, two := resptest.StartRedis(t), resptest.StartRedis(t)
	nodes := []*process{first}
	nodes[0].waitReady(t)
	addrs := []string{nodes[0].addr}
	for _, id := range []string{"n2", "n3"} {
		p := startProcessOf(t, path, id, "--join", nodes[0].addr)
		p.waitReady(t)
		nodes, addrs = append(nodes, p), append(addrs, p.addr)
	}
	ctx := within(t, waitTimeout)
	groups := []demo.Group{{ID: 1, Servers: []string{one.Addr}}, {ID: 2, Servers: []string{two.Addr}}}
	if err := errors.Join(demo.Form(ctx, addrs[0], groups), demo.WaitVoters(ctx, addrs), demo.WaitServed(ctx, addrs)); err != nil {
		t.Fatal(err)
	}
	return nodes
}

func addrsOfProcesses(nodes []*process) []string {
	var addrs []string
	for _, p := range nodes {
		addrs = append(addrs, p.addr)
	}
	return addrs
}

func TestKillNodes(t *testing.T) {
	t.Parallel()
	nodes := startProcesses(t)
	do(t, nodes[0].addr, "SET", "greeting", "hello")
	// Kill one node at a time. The others keep serving and accepting changes.
	for i, p := range nodes {
		other := nodes[(i+1)%len(nodes)]
		do(t, other.addr, "GET", "greeting")
		p.Kill()
		if got, err := try(t, other.addr, "GET", "greeting"); err != nil || got.Text() != "hello" {
			t.Errorf("node %d is dead: got %q, %v", i+1, got.Text(), err)
		}
		changeSetting(t, other.addr, fmt.Sprintf("%dmb", 50+i))
		p.start(t)
		p.waitReady(t)
		waitFor(t, "a lease", func() error { // before the next node is killed
			_, err := try(t, p.addr, "GET", "greeting")
			return err
		})
		waitFor(t, "the node to catch up", func() error { return sameTopology(t, addrsOfProcesses(nodes)) })
	}
	// Kill all nodes, and restart them in a different order.
	for _, i := range []int{1, 2, 0} {
		nodes[i].Kill()
	}
	for _, i := range []int{2, 0, 1} {
		nodes[i].start(t)
	}
	for i := range nodes {
		nodes[i].waitReady(t)
		waitFor(t, "a lease", func() error { // a lease requires a leader
			got, err := try(t, nodes[i].addr, "GET", "greeting")
			if err == nil && got.Text() != "hello" {
				t.Errorf("all were killed: node %d: got %q", i+1, got.Text())
			}
			return err
		})
	}
	waitFor(t, "equal tables", func() error { return sameTopology(t, addrsOfProcesses(nodes)) })
	if got := flat(do(t, nodes[0].addr, "CODIS.CONFIG", "GET", "replica-max-lag")); !strings.Contains(got, "52mb") {
		t.Errorf("all were killed: the last change is gone: %s", got)
	}
	changeSetting(t, nodes[0].addr, "60mb")
}

func TestWipedAndRemovedNodes(t *testing.T) {
	t.Parallel()
	nodes := startProcesses(t)
	do(t, nodes[0].addr, "SET", "greeting", "hello")
	// A node that lost its disk rejoins under a new ID, and its old ID is removed.
	wiped := nodes[1]
	wiped.Kill()
	waitFor(t, "a leader that refuses to remove one of two voters of three that live", func() error {
		_, err := try(t, nodes[0].addr, "CODIS.NODE", "REMOVE", "n3")
		if err == nil {
			t.Fatal("n3 was removed")
		}
		if !strings.Contains(err.Error(), "ERR remove node n3: the remaining voters would have no quorum") {
			return err
		}
		return nil
	})
	if err := os.RemoveAll(wiped.dir()); err != nil {
		t.Fatal(err)
	}
	fresh := startProcess(t, "n4", "--join", nodes[0].addr+","+nodes[2].addr)
	waitFor(t, "the fresh node to serve", func() error {
		_, err := try(t, fresh.addr, "GET", "greeting")
		return err
	})
	waitFor(t, "the removal", func() error {
		_, err := try(t, fresh.addr, "CODIS.NODE", "REMOVE", "n2")
		return err
	})
	addrs := []string{nodes[0].addr, nodes[2].addr, fresh.addr}
	if err := demo.WaitVoters(within(t, waitTimeout), addrs); err != nil {
		t.Fatal(err)
	}
	// A removed node exits with an explanation, both immediately and on every restart.
	removed := nodes[2]
	do(t, fresh.addr, "CODIS.NODE", "REMOVE", "n3", "FORCE")
	for range 2 {
		select {
		case <-removed.Done():
		case <-time.After(waitTimeout):
			t.Fatal("the removed node still runs")
		}
		if death := removed.Death(); !containsAll(death, []string{"exit status 1", "removed from the cluster"}) {
			t.Errorf("got %s", death)
		}
		removed.start(t)
	}
	// The two remaining nodes keep working.
	for _, addr := range []string{nodes[0].addr, fresh.addr} {
		changeSetting(t, addr, "70mb")
		if got := do(t, addr, "GET", "greeting").Text(); got != "hello" {
			t.Errorf("got %q", got)
		}
	}
}

func TestSignals(t *testing.T) {
	t.Parallel()
	nodes := startProcesses(t)
	for i, sig := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT} {
		p := nodes[i]
		if err := syscall.Kill(p.PID(), sig); err != nil {
			t.Fatal(err)
		}
		select {
		case <-p.Done():
		case <-time.After(waitTimeout):
			t.Fatalf("%v: the node still runs", sig)
		}
		if death := p.Death(); !strings.Contains(death, "exit status 0") {
			t.Errorf("%v: %s", sig, death)
		}
		p.start(t)
		p.waitReady(t)
	}
	for _, p := range nodes {
		if strings.Contains(p.log(t), "panic") {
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
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("password old\n")
	manager, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: filepath.Join(dir, "notify"), Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer manager.Close()
	// awaitState waits until the node sends a state to the service manager.
	awaitState := func(want string) {
		t.Helper()
		buf := make([]byte, 4096)
		for {
			if err := manager.SetReadDeadline(time.Now().Add(waitTimeout)); err != nil {
				t.Fatal(err)
			}
			n, err := manager.Read(buf)
			if err != nil {
				t.Fatalf("the service manager was not told %s: %v", want, err)
			}
			if first, _, _ := strings.Cut(string(buf[:n]), "\n"); first == want {
				return
			} else if !strings.HasPrefix(first, "STATUS=") {
				t.Errorf("the service manager was told %s before %s", first, want)
			}
		}
	}
	p := newProcess(t, binary(t), "n1", "--config", file, "--log-file", log)
	p.spec.Env = append(os.Environ(), "NOTIFY_SOCKET="+manager.LocalAddr().String())
	p.start(t)
	opens := func(password string) error {
		client, err := resp.Dial(within(t, waitTimeout), resp.ClientOptions{Addr: p.addr, Password: password})
		if err == nil {
			err = client.Close()
		}
		return err
	}
	waitFor(t, "the node to answer", func() error { return opens("old") })
	awaitState("READY=1")
	hangUp := func(want string) {
		t.Helper()
		if err := os.Rename(log, log+".1"); err != nil {
			t.Fatal(err)
		}
		if err := syscall.Kill(p.PID(), syscall.SIGHUP); err != nil {
			t.Fatal(err)
		}
		waitFor(t, "a new log", func() error {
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
		t.Error("the old password is still taken")
	}
	write("pasword newer\n")
	hangUp(`unknown setting \"pasword\"`)
	if err := opens("new"); err != nil {
		t.Errorf("after a file that is wrong: %v", err)
	}
	p.Stop(within(t, waitTimeout))
	awaitState("STOPPING=1")
}
