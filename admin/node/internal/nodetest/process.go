package nodetest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/admin/demo"
	"codis/admin/demo/child"
	"codis/router/resp/resptest"
)

// Process is a node in a process of its own.
type Process struct {
	*child.Process
	group *child.Group
	Spec  child.Spec
	Addr  string
}

// StartProcess starts `codis start` on free ports.
func StartProcess(tb testing.TB, id string, more ...string) *Process {
	tb.Helper()
	return StartProcessOf(tb, Binary(tb), id, more...)
}

// StartProcessOf does so with a binary of another version.
func StartProcessOf(tb testing.TB, path, id string, more ...string) *Process {
	tb.Helper()
	p := NewProcess(tb, path, id, more...)
	p.Start(tb)
	return p
}

// NewProcess is a process that has yet to be started.
func NewProcess(tb testing.TB, path, id string, more ...string) *Process {
	tb.Helper()
	dir := tb.TempDir()
	p := &Process{Addr: FreeAddr(tb), group: child.NewGroup()}
	tb.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), Timeout)
		defer cancel()
		p.group.Close(ctx)
		if tb.Failed() {
			tb.Logf("log of node %s:\n%s", id, p.Log(tb))
		}
	})
	p.Spec = child.Spec{
		Name: "node " + id, Path: path, Log: filepath.Join(dir, "log"),
		Args: append([]string{"start", "--id", id, "--dir", filepath.Join(dir, "data"),
			"--addr", p.Addr, "--peer-addr", FreeAddr(tb), "--http-addr", FreeAddr(tb), "--secret", "hush"}, more...),
	}
	return p
}

func (p *Process) Start(tb testing.TB) {
	tb.Helper()
	var err error
	if p.Process, err = p.group.Start(p.Spec); err != nil {
		tb.Fatal(err)
	}
}

func (p *Process) Dir() string { return p.Spec.Args[4] }

func (p *Process) Log(tb testing.TB) string {
	tb.Helper()
	text, err := os.ReadFile(p.Spec.Log)
	if err != nil {
		tb.Fatal(err)
	}
	return string(text)
}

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
		return errors.New("not there")
	})
}

// StartProcesses starts a cluster of three node processes with two groups.
func StartProcesses(t *testing.T) []*Process {
	t.Helper()
	return StartProcessesOf(t, Binary(t))
}

// StartProcessesOf is like startProcesses, but runs the binary at path.
func StartProcessesOf(t *testing.T, path string) []*Process {
	t.Helper()
	return JoinProcesses(t, path, StartProcessOf(t, path, "n1"))
}

// JoinProcesses joins two more nodes to first and creates two groups.
func JoinProcesses(t *testing.T, path string, first *Process) []*Process {
	t.Helper()
	one, two := resptest.StartRedis(t), resptest.StartRedis(t)
	nodes := []*Process{first}
	nodes[0].WaitReady(t)
	addrs := []string{nodes[0].Addr}
	for _, id := range []string{"n2", "n3"} {
		p := StartProcessOf(t, path, id, "--join", nodes[0].Addr)
		p.WaitReady(t)
		nodes, addrs = append(nodes, p), append(addrs, p.Addr)
	}
	ctx := Within(t, Timeout)
	groups := []demo.Group{{ID: 1, Servers: []string{one.Addr}}, {ID: 2, Servers: []string{two.Addr}}}
	if err := errors.Join(demo.Form(ctx, addrs[0], groups), demo.WaitVoters(ctx, addrs), demo.WaitServed(ctx, addrs)); err != nil {
		t.Fatal(err)
	}
	return nodes
}

func AddrsOfProcesses(nodes []*Process) []string {
	var addrs []string
	for _, p := range nodes {
		addrs = append(addrs, p.Addr)
	}
	return addrs
}

// WaitServes waits until a node accepts writes.
func WaitServes(t *testing.T, p *Process) {
	t.Helper()
	WaitFor(t, p.Name()+" to serve", func() error {
		_, err := Try(t, p.Addr, "SET", "is it there", "yes")
		return err
	})
}

// Ready returns an error unless /readyz reports that the node is ready.
func (p *Process) Ready() error {
	at := ""
	for i, arg := range p.Spec.Args {
		if arg == "--http-addr" {
			at = p.Spec.Args[i+1]
		}
	}
	r, err := (&http.Client{Timeout: 5 * time.Second}).Get("http://" + at + "/readyz")
	if err != nil {
		return err
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	if err == nil && r.StatusCode != http.StatusOK {
		err = fmt.Errorf("readyz: %s: %s", r.Status, body)
	}
	return err
}

func (p *Process) SetFlag(name, value string) {
	p.Spec.Args[slices.Index(p.Spec.Args, name)+1] = value
}

// SetHost changes the addresses with which a node starts next.
func (p *Process) SetHost(host string) {
	for _, name := range []string{"--addr", "--peer-addr", "--http-addr"} {
		_, port, _ := net.SplitHostPort(p.Flag(name))
		p.SetFlag(name, net.JoinHostPort(host, port))
	}
	p.Addr = p.Flag("--addr")
}
