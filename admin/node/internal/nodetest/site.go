package nodetest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"codis/admin"
	"codis/admin/config"
	"codis/admin/fleet/supervisor"
	"codis/admin/node"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/router/secure"
	"codis/testdata/lab"
	"codis/testdata/lab/ports"
)

// Site is a cluster of real nodes that run their own servers.
type Site struct {
	T     *testing.T
	Nodes map[string]*Process
	// ServerTLS is how Direct connects to the servers.
	ServerTLS secure.Client
	// executable is the path of the redis-server wrapper script that all nodes use.
	executable string
	// binary is the path of the codis binary that new nodes run.
	binary string
}

// NewSite starts nodes n1, n2, ... with the given server capacities, and timeouts that tolerate a loaded machine.
func NewSite(t *testing.T, capacities ...int) *Site {
	t.Helper()
	return NewSiteOf(t, Binary(t), capacities...)
}

// NewSiteOf is like NewSite, but runs the given codis binary.
func NewSiteOf(t *testing.T, binary string, capacities ...int) *Site {
	t.Helper()
	resptest.Needs(t, 6, 2)
	s := &Site{T: t, binary: binary, Nodes: map[string]*Process{}, executable: filepath.Join(t.TempDir(), "redis-server")}
	s.Install(`exec redis-server "$@"`)
	for _, capacity := range capacities {
		s.Add(capacity)
	}
	if len(capacities) > 0 {
		s.Relax()
	}
	return s
}

// UseCurrentBinary makes the nodes that are added from now on run the current version.
func (s *Site) UseCurrentBinary() { s.binary = Binary(s.T) }

// Relax sets timeouts that tolerate a loaded machine. NewSite calls it if it has started a node.
func (s *Site) Relax() {
	Do(s.T, s.Nodes["n1"].Addr, "CODIS.CONFIG", "SET", "hold-deadline", "30s", "durability-timeout", "30s", "backend-timeout", "40s",
		"backend-dial-timeout", "10s", "failover-interval", "0")
}

// Install replaces the redis-server wrapper script. Running servers are not affected.
func (s *Site) Install(script string) {
	s.T.Helper()
	syscall.ForkLock.RLock() // a child that inherited the open file would cause ETXTBSY
	defer syscall.ForkLock.RUnlock()
	err := os.WriteFile(s.executable+".new", []byte("#!/bin/sh\n"+script+"\n"), 0o700)
	if err = errors.Join(err, os.Rename(s.executable+".new", s.executable)); err != nil {
		s.T.Fatal(err)
	}
}

// FreeServerPorts returns the first of ten consecutive ports that are reserved until the test ends.
func FreeServerPorts(t *testing.T) int { return resptest.FreePort(t, ports.Consecutive(10)...) }

// Add starts another node, with capacity for that many servers.
func (s *Site) Add(capacity int, flags ...string) *Process {
	s.T.Helper()
	return s.AddWith(capacity, func(*Process) []string { return flags })
}

// AddWith is like Add, for flags that depend on the new node's addresses.
func (s *Site) AddWith(capacity int, more func(*Process) []string) *Process {
	s.T.Helper()
	id := fmt.Sprint("n", len(s.Nodes)+1)
	flags := []string{"--servers", strconv.Itoa(capacity), "--server-port", strconv.Itoa(FreeServerPorts(s.T)), "--redis-server", s.executable}
	if len(s.Nodes) > 0 {
		flags = append(flags, "--join", s.Addrs())
	}
	p := NewProcess(s.T, s.binary, id, flags...)
	p.Dir += ` "it's" é`
	flags = more(p)
	p.Flags = append(p.Flags, flags...)
	p.Start(s.T)
	s.Nodes[id] = p
	s.T.Cleanup(func() { s.PowerOff(id) })
	p.WaitReady(s.T)
	s.Await("node "+id+" to report", func(f admin.Fleet) bool { return capacity == 0 || MachineOf(f, id).Up })
	return p
}

// Addrs returns the nodes' client addresses, separated by commas.
func (s *Site) Addrs() string {
	var addrs []string
	for _, p := range s.Nodes {
		addrs = append(addrs, p.Addr)
	}
	slices.Sort(addrs)
	return strings.Join(addrs, ",")
}

// PowerOff kills nodes and then their servers.
func (s *Site) PowerOff(ids ...string) {
	var nodes []*lab.Node
	for _, id := range ids {
		nodes = append(nodes, s.Nodes[id].Node)
	}
	Must(s.T, lab.PowerOff(nodes...))
}

// Exec runs a codis command line, retrying while the cluster has no leader.
func (s *Site) Exec(line string) (string, error) {
	ctx, cancel := context.WithTimeout(s.T.Context(), 3*Timeout)
	defer cancel()
	for {
		out, err := exec.CommandContext(ctx, Binary(s.T), append(strings.Split(line, " "), "--addr", s.Addrs())...).CombinedOutput()
		if err == nil || !strings.Contains(string(out), string(admin.CodeNoLeader)) {
			return string(out), err
		}
	}
}

// Run runs a codis command line that must succeed, and returns its output.
func (s *Site) Run(line string) string {
	s.T.Helper()
	began := time.Now()
	out, err := s.Exec(line)
	s.T.Logf("codis %s (%v)\n%s", line, time.Since(began).Round(time.Millisecond), out)
	Must(s.T, err)
	return out
}

// Refuses runs a codis command line that must fail with all the given texts in its output.
func (s *Site) Refuses(line string, want ...string) {
	s.T.Helper()
	out, err := s.Exec(line)
	if s.T.Logf("codis %s\n%s", line, out); err == nil || !ContainsAll(out, want) {
		s.T.Fatalf("got %v, want a failure with %q", err, want)
	}
}

// API returns an HTTP client for n1.
func (s *Site) API() *APIClient {
	return NewAPIClient(s.T, &node.Node{Config: config.Config{HTTPAddr: s.Nodes["n1"].HTTP}})
}

// Await waits until the leader's view of the fleet meets a condition, and returns that view.
func (s *Site) Await(what string, ok func(admin.Fleet) bool) (f admin.Fleet) {
	s.T.Helper()
	WaitFor(s.T, what, func() error {
		for _, p := range s.Nodes {
			reply, err := Try(s.T, p.Addr, "CODIS.JSON", "CODIS.SERVERS")
			if f = (admin.Fleet{}); err != nil || json.Unmarshal(reply.Str, &f) != nil || !f.Live {
				continue
			}
			if !ok(f) {
				return fmt.Errorf("%s", reply.Str)
			}
			return nil
		}
		return errors.New("no leader")
	})
	return f
}

// Settled waits until the fleet has its desired layout, and returns it.
func (s *Site) Settled() admin.Fleet {
	s.T.Helper()
	return s.Await("the cluster to settle", func(f admin.Fleet) bool { return f.Settled })
}

// MachineOf returns the machine with the given node ID, or the zero value.
func MachineOf(f admin.Fleet, id string) admin.Machine {
	for _, m := range f.Machines {
		if m.Node == id {
			return m
		}
	}
	return admin.Machine{}
}

// Attached returns the servers that are members of a group.
func Attached(machines ...admin.Machine) (list []admin.ManagedServer) {
	for _, m := range machines {
		list = append(list, m.Servers...)
	}
	return slices.DeleteFunc(list, func(v admin.ManagedServer) bool { return v.Role == "" })
}

// Password returns the managed servers' password, which only nodes with servers store.
func (s *Site) Password() string {
	for _, p := range s.Nodes {
		if text, err := os.ReadFile(filepath.Join(supervisor.Root(p.Files()), supervisor.PasswordFile)); err == nil {
			return strings.TrimSpace(string(text))
		}
	}
	return ""
}

// Direct sends a command to a managed server.
func (s *Site) Direct(addr string, args ...string) resp.Reply {
	s.T.Helper()
	c, err := resp.Dial(s.T.Context(), resp.ClientOptions{Addr: addr, Password: s.Password(), TLS: s.ServerTLS})
	Must(s.T, err)
	defer c.Close()
	reply, err := c.Do(s.T.Context(), args...)
	Must(s.T, err)
	return reply
}

const siteKeys = 300

func serverIDs(f admin.Fleet) (ids []string) {
	for _, m := range f.Machines {
		for _, v := range m.Servers {
			ids = append(ids, v.ID)
		}
	}
	slices.Sort(ids)
	return ids
}

// MasterNode returns the first of the given nodes that runs a master, or "" if none does.
func MasterNode(f admin.Fleet, ids ...string) string {
	for _, id := range ids {
		if slices.ContainsFunc(MachineOf(f, id).Servers, func(v admin.ManagedServer) bool { return v.Role == "master" }) {
			return id
		}
	}
	return ""
}

// ServerDir returns the directory of a managed server on a node.
func (s *Site) ServerDir(node string, v admin.ManagedServer) string {
	return filepath.Join(supervisor.Root(s.Nodes[node].Files()), v.ID)
}

// Fill writes keys, and waits until all servers have them on disk.
func (s *Site) Fill() {
	s.T.Helper()
	args := []string{"MSET"}
	for i := range siteKeys {
		args = append(args, fmt.Sprint("key:", i), fmt.Sprint(i))
	}
	s.Run("server config set appendfsync always")
	Do(s.T, s.Nodes["n1"].Addr, args...)
	f := s.Settled()
	for _, v := range Attached(f.Machines...) {
		if v.Role == "master" && f.Replicas > 0 {
			s.Direct(v.Addr, "WAIT", strconv.Itoa(f.Replicas), "0")
		}
	}
}

// VerifyIntact waits until the cluster has settled with the servers that it had before, and checks every key on every node.
func (s *Site) VerifyIntact(before admin.Fleet) admin.Fleet {
	s.T.Helper()
	f := s.Settled()
	if got, want := serverIDs(f), serverIDs(before); !slices.Equal(got, want) {
		s.T.Fatalf("got servers %v, want %v", got, want)
	}
	args := []string{"MGET"}
	for i := range siteKeys {
		args = append(args, fmt.Sprint("key:", i))
	}
	for id, p := range s.Nodes {
		WaitFor(s.T, "node "+id+" to serve", func() error {
			reply, err := Try(s.T, p.Addr, args...)
			for i, value := range reply.Array {
				if err == nil && value.Text() != fmt.Sprint(i) {
					s.T.Fatalf("node %s: key:%d is %q", id, i, value.Text())
				}
			}
			return err
		})
	}
	if info, err := s.Exec("info --json"); err != nil || strings.Contains(info, "leftover-data") {
		s.T.Errorf("got %v, want no leftovers: %s", err, info)
	}
	return f
}

// VerifyNotRestarted is like VerifyIntact, but also requires that no server process has changed.
func (s *Site) VerifyNotRestarted(before admin.Fleet) {
	s.T.Helper()
	for _, v := range Attached(s.VerifyIntact(before).Machines...) {
		if !slices.ContainsFunc(Attached(before.Machines...), func(old admin.ManagedServer) bool { return *old.PID == *v.PID }) {
			s.T.Errorf("server %s was restarted", v.Addr)
		}
	}
}

// LoseWrite sets a key on the master of a site with one group and one replica, and promotes the replica without it. It returns the
// old master's kept copy.
func (s *Site) LoseWrite(key string) admin.KeptCopy {
	s.T.Helper()
	addr := s.Nodes["n1"].Addr
	servers := Attached(s.Settled().Machines...)
	slices.SortFunc(servers, func(a, b admin.ManagedServer) int { return strings.Compare(string(a.Role), string(b.Role)) })
	master, replica := servers[0], servers[1]
	s.Run("config set restart-guard no")
	WaitFor(s.T, "plain credentials", func() error { // the leader sets masteruser first and masterauth last
		return Lacks(Flat(s.Direct(replica.Addr, "CONFIG", "GET", "masterauth")), s.Password())
	})
	s.Direct(replica.Addr, "CONFIG", "SET", "masterauth", "wrong") // the leader repairs this only after ten seconds
	s.Direct(master.Addr, "CLIENT", "KILL", "TYPE", "replica")
	Do(s.T, addr, "SET", key, "v")
	s.Run("group promote 1 " + replica.Addr + " --force")
	if s.Direct(replica.Addr, "EXISTS", key).Int != 0 {
		s.T.Fatalf("the replica reconnected and received %s before its promotion", key)
	}
	return AwaitKept(s.T, addr)[0]
}

// RemoveAll deletes directories in which a running node may be creating files.
func RemoveAll(tb testing.TB, dirs ...string) {
	tb.Helper()
	for _, dir := range dirs {
		WaitFor(tb, "the removal of "+dir, func() error { return os.RemoveAll(dir) })
	}
}
