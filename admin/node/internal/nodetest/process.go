package nodetest

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"codis/admin/demo/child"
	"codis/router/resp/resptest"
	"codis/testdata/lab"
)

// NewLab returns a Lab whose processes are stopped when the test ends. If the test has failed, their logs are printed.
func NewLab(tb testing.TB) *lab.Lab {
	tb.Helper()
	l, err := lab.New("test")
	Must(tb, err)
	tb.Cleanup(func() {
		l.Stop()
		if logs, _ := filepath.Glob(l.LogPath("*")); tb.Failed() {
			for _, path := range logs {
				tb.Logf("%s:\n%s", filepath.Base(path), ReadFile(tb, path))
			}
		}
		Must(tb, l.Close(false))
	})
	return l
}

// Process is a node that runs as a separate process.
type Process struct {
	*lab.Node
	log string
}

// NewProcess prepares a node of the binary at path, on free ports, without starting it.
func NewProcess(tb testing.TB, path, id string, flags ...string) *Process {
	tb.Helper()
	l := NewLab(tb)
	n, err := l.NewNode(lab.NodeSpec{ID: id, Path: path, More: append([]string{"--secret", "hush"}, flags...)})
	Must(tb, err)
	return &Process{n, l.LogPath("node " + id)}
}

// StartProcess starts a node of the current binary, without waiting for it.
func StartProcess(tb testing.TB, id string, flags ...string) *Process {
	tb.Helper()
	return StartProcessOf(tb, Binary(tb), id, flags...)
}

// StartProcessOf is like StartProcess, but runs the binary at path.
func StartProcessOf(tb testing.TB, path, id string, flags ...string) *Process {
	tb.Helper()
	p := NewProcess(tb, path, id, flags...)
	p.Start(tb)
	return p
}

// Start starts or restarts the process without waiting for it.
func (p *Process) Start(tb testing.TB) {
	tb.Helper()
	Must(tb, p.Launch())
}

// Log returns the output of all runs of the process.
func (p *Process) Log(tb testing.TB) string { return ReadFile(tb, p.log) }

// WaitReady waits until the node has joined a cluster. A node replies to commands before that.
func (p *Process) WaitReady(tb testing.TB) {
	tb.Helper()
	WaitFor(tb, p.Name(), func() error {
		reply, err := Try(tb, p.Addr, "CODIS.PEER")
		if err == nil && reply.Array[0].Text() == "" {
			err = errors.New("it has no cluster yet")
		}
		return err
	})
}

// WaitLog waits until one line of the log contains all texts.
func (p *Process) WaitLog(tb testing.TB, texts ...string) {
	tb.Helper()
	WaitFor(tb, fmt.Sprintf("a line with %q in the log", texts), func() error {
		for line := range strings.Lines(p.Log(tb)) {
			if ContainsAll(line, texts) {
				return nil
			}
		}
		return errors.New("no such line")
	})
}

// WaitLease waits until /readyz succeeds. Unlike WaitReady, it requires the cluster's table and a lease.
func (p *Process) WaitLease(tb testing.TB) {
	tb.Helper()
	p.WaitReady(tb)
	WaitFor(tb, "the lease of "+p.Name(), func() error { return p.Ready(tb) })
}

// WaitServes waits until the node accepts writes.
func (p *Process) WaitServes(tb testing.TB) {
	tb.Helper()
	Retry(tb, p.Addr, "SET", "probe", "yes")
}

// RenewedSince returns an error unless the node was granted a lease that it requested after a time.
func (p *Process) RenewedSince(tb testing.TB, since time.Time) error {
	elapsed := time.Since(since).Seconds()
	_, metrics := Get(tb, "http://"+p.HTTP+"/metrics")
	_, value, _ := strings.Cut(metrics, "\ncodis_raft_lease_age_seconds ")
	var age float64
	if _, err := fmt.Sscan(value, &age); err != nil || age >= elapsed {
		return fmt.Errorf("no renewal in the last %.1f s", elapsed)
	}
	return nil
}

// Ready returns an error unless /readyz reports that the node is ready.
func (p *Process) Ready(tb testing.TB) error {
	if status, body := Get(tb, "http://"+p.HTTP+"/readyz"); status != http.StatusOK {
		return fmt.Errorf("readyz: %d: %s", status, body)
	}
	return nil
}

// WaitExit waits until a process exits, and returns a description with its exit status and the end of its log.
func WaitExit(tb testing.TB, p *child.Process) string {
	tb.Helper()
	select {
	case <-p.Done():
	case <-time.After(Timeout):
		tb.Fatalf("%s is still running", p.Name())
	}
	return p.Death()
}

// StartProcesses starts a cluster of three node processes with two groups.
func StartProcesses(t testing.TB) []*Process {
	t.Helper()
	return StartProcessesOf(t, Binary(t))
}

// StartProcessesOf is like StartProcesses, but runs the binary at path.
func StartProcessesOf(t testing.TB, path string) []*Process {
	t.Helper()
	return JoinProcesses(t, path, StartProcessOf(t, path, "n1"))
}

// JoinProcesses joins two more nodes to first and creates two groups.
func JoinProcesses(t testing.TB, path string, first *Process) []*Process {
	t.Helper()
	first.WaitReady(t)
	nodes := []*Process{first}
	for _, id := range []string{"n2", "n3"} {
		p := StartProcessOf(t, path, id, "--join", first.Addr)
		p.WaitReady(t)
		nodes = append(nodes, p)
	}
	Form(t, AddrsOfProcesses(nodes), []string{resptest.StartRedis(t).Addr}, []string{resptest.StartRedis(t).Addr})
	return nodes
}

// AddrsOfProcesses returns the client addresses of nodes.
func AddrsOfProcesses(nodes []*Process) (addrs []string) {
	for _, p := range nodes {
		addrs = append(addrs, p.Addr)
	}
	return addrs
}

// Command is a program that runs in the background until it exits or the test ends.
type Command struct {
	*child.Process
	// Stdin is the program's standard input.
	Stdin *os.File
	tb    testing.TB
	log   string
}

// StartCommand starts the program at path.
func StartCommand(tb testing.TB, path string, args ...string) *Command {
	tb.Helper()
	l, name := NewLab(tb), filepath.Base(path)
	c, fifo := &Command{tb: tb, log: l.LogPath(name)}, filepath.Join(l.Dir, "stdin")
	Must(tb, syscall.Mkfifo(fifo, 0o600))
	var err error
	c.Stdin, err = os.OpenFile(fifo, os.O_RDWR, 0) // O_WRONLY would block until there is a reader
	Must(tb, err)
	tb.Cleanup(func() { c.Stdin.Close() })
	c.Process, err = l.Start(child.Spec{Name: name, Path: "sh", Args: append([]string{"-c", `exec "$@" <"$0"`, fifo, path}, args...)})
	Must(tb, err)
	return c
}

// Output returns the program's combined output so far.
func (c *Command) Output() string { return ReadFile(c.tb, c.log) }

// Await waits until the output contains a text. It fails the test if the program exits first.
func (c *Command) Await(text string) {
	c.tb.Helper()
	WaitFor(c.tb, text, func() error {
		select {
		case <-c.Done():
			Must(c.tb, Lacks(c.Output(), text))
		default:
		}
		return Lacks(c.Output(), text)
	})
}

// Signal sends a signal to the program.
func (c *Command) Signal(sig syscall.Signal) {
	c.tb.Helper()
	Must(c.tb, syscall.Kill(c.PID(), sig))
}

// Succeeded waits until the program exits, and reports whether its exit status is 0.
func (c *Command) Succeeded() bool {
	c.tb.Helper()
	return strings.Contains(WaitExit(c.tb, c.Process), fmt.Sprintf("(process %d) exited: exit status 0;", c.PID()))
}

// SlowFsync delays each fsync of the nodes by a second, until the returned command is killed.
func SlowFsync(t *testing.T, nodes ...*lab.Node) *Command {
	t.Helper()
	return DelayFsync(t, time.Second, nodes...)
}

// DelayFsync is SlowFsync with a given delay. It uses strace, because Go programs ignore LD_PRELOAD.
func DelayFsync(t testing.TB, delay time.Duration, nodes ...*lab.Node) *Command {
	t.Helper()
	if _, err := exec.LookPath("strace"); err != nil {
		resptest.Unavailable(t, "%v; run make test-deps", err)
	}
	args := []string{"-f", "-e", "signal=none", "-e", "trace=fsync,fdatasync", "-e", fmt.Sprint("inject=fsync,fdatasync:delay_enter=", delay.Microseconds())}
	for _, p := range nodes {
		args = append(args, "-p", strconv.Itoa(p.PID()))
	}
	tracer := StartCommand(t, "strace", args...)
	resptest.WaitFor(t, "a delayed fsync", func() bool {
		output := tracer.Output()
		if strings.Contains(output, "not permitted") {
			resptest.Unprivileged(t, "cannot trace the nodes: %s", output)
		}
		return strings.Contains(output, "DELAYED")
	})
	return tracer
}
