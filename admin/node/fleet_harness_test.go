package node_test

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
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"codis/admin"
	"codis/admin/config"
	"codis/admin/fleet/supervisor"
	"codis/admin/node"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// site is a cluster of real nodes that run their own servers.
type site struct {
	t     *testing.T
	nodes map[string]*process
	// executable is the path of the redis-server wrapper script that all nodes use.
	executable string
	// binary is the path of the codis binary that new nodes run.
	binary string
}

// newSite starts nodes n1, n2, ... with the given server capacities, and timeouts that tolerate a loaded machine.
func newSite(t *testing.T, capacities ...int) *site {
	t.Helper()
	return newSiteOf(t, binary(t), capacities...)
}

func newSiteOf(t *testing.T, binary string, capacities ...int) *site {
	t.Helper()
	resptest.Needs(t, 6, 2)
	s := &site{t: t, binary: binary, nodes: map[string]*process{}, executable: filepath.Join(t.TempDir(), "redis-server")}
	s.install(`exec redis-server "$@"`)
	for _, capacity := range capacities {
		s.add(capacity)
	}
	do(t, s.nodes["n1"].addr, "CODIS.CONFIG", "SET", "hold-deadline", "30s", "durability-timeout", "30s", "backend-timeout", "40s",
		"backend-dial-timeout", "10s", "failover-interval", "0")
	return s
}

func (s *site) install(script string) {
	s.t.Helper()
	syscall.ForkLock.RLock() // a child that inherited the open file would cause ETXTBSY
	defer syscall.ForkLock.RUnlock()
	err := os.WriteFile(s.executable+".new", []byte("#!/bin/sh\n"+script+"\n"), 0o700)
	if err = errors.Join(err, os.Rename(s.executable+".new", s.executable)); err != nil {
		s.t.Fatal(err)
	}
}

var serverPortBlocks atomic.Int64

// freeServerPorts returns the first of ten free ports, below those of freeAddr.
func freeServerPorts(t *testing.T) int {
	for range 200 {
		first, free := 10000+(os.Getpid()*37+int(serverPortBlocks.Add(1)))%200*10, true
		for port := first; port < first+10; port++ {
			free = free && portFree(port)
		}
		if free {
			return first
		}
	}
	t.Fatal("no free ports")
	return 0
}

func (s *site) add(capacity int, flags ...string) *process {
	s.t.Helper()
	return s.addWith(capacity, func(*process) []string { return flags })
}

// addWith is like add, for flags that depend on the new node's addresses.
func (s *site) addWith(capacity int, more func(*process) []string) *process {
	s.t.Helper()
	id := fmt.Sprint("n", len(s.nodes)+1)
	flags := []string{"--servers", strconv.Itoa(capacity), "--server-port", strconv.Itoa(freeServerPorts(s.t)), "--redis-server", s.executable}
	if len(s.nodes) > 0 {
		flags = append(flags, "--join", s.addrs())
	}
	p := newProcess(s.t, s.binary, id, flags...)
	p.spec.Args = append(p.spec.Args, more(p)...)
	p.spec.Args[4] += ` "it's" é`
	p.start(s.t)
	s.nodes[id] = p
	s.t.Cleanup(func() { s.powerOff(id) })
	p.waitReady(s.t)
	s.await("node "+id+" to report", func(f admin.Fleet) bool { return capacity == 0 || machineOf(f, id).Up })
	return p
}

func (s *site) addrs() string {
	var addrs []string
	for _, p := range s.nodes {
		addrs = append(addrs, p.addr)
	}
	slices.Sort(addrs)
	return strings.Join(addrs, ",")
}

// powerOff kills nodes and then their servers.
func (s *site) powerOff(ids ...string) {
	for _, id := range ids {
		s.nodes[id].Kill()
	}
	for _, id := range ids {
		files, _ := filepath.Glob(filepath.Join(supervisor.Root(s.nodes[id].dir()), "*", "redis.pid"))
		for _, file := range files {
			text, _ := os.ReadFile(file)
			if pid, _ := strconv.Atoi(strings.TrimSpace(string(text))); pid > 0 && os.Remove(file) == nil {
				_ = syscall.Kill(pid, syscall.SIGKILL)
			}
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	for _, id := range ids { // waits for them, and for any that was just starting
		if _, err := supervisor.Stop(ctx, s.nodes[id].dir()); err != nil && !errors.Is(err, os.ErrNotExist) {
			s.t.Error(err)
		}
	}
}

// exec runs a codis command line, retrying while the cluster has no leader.
func (s *site) exec(line string) (string, error) {
	ctx, cancel := context.WithTimeout(s.t.Context(), 3*waitTimeout)
	defer cancel()
	for {
		out, err := exec.CommandContext(ctx, binary(s.t), append(strings.Split(line, " "), "--addr", s.addrs())...).CombinedOutput()
		if err == nil || !strings.Contains(string(out), string(admin.CodeNoLeader)) {
			return string(out), err
		}
	}
}

func (s *site) run(line string) string {
	s.t.Helper()
	began := time.Now()
	out, err := s.exec(line)
	s.t.Logf("codis %s (%v)\n%s", line, time.Since(began).Round(time.Millisecond), out)
	if err != nil {
		s.t.Fatal(err)
	}
	return out
}

func (s *site) refuses(line string, want ...string) {
	s.t.Helper()
	out, err := s.exec(line)
	if s.t.Logf("codis %s\n%s", line, out); err == nil || !containsAll(out, want) {
		s.t.Fatalf("got %v, want a failure with %q", err, want)
	}
}

// api returns an HTTP client for n1.
func (s *site) api() *apiClient {
	return newAPIClient(s.t, &node.Node{Config: config.Config{HTTPAddr: s.nodes["n1"].flag("--http-addr")}})
}

func (p *process) flag(name string) string { return p.spec.Args[slices.Index(p.spec.Args, name)+1] }

// await waits until the leader's view of the fleet meets a condition, and returns that view.
func (s *site) await(what string, ok func(admin.Fleet) bool) (f admin.Fleet) {
	s.t.Helper()
	waitFor(s.t, what, func() error {
		for _, p := range s.nodes {
			reply, err := try(s.t, p.addr, "CODIS.JSON", "CODIS.SERVERS")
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

func (s *site) settled() admin.Fleet {
	s.t.Helper()
	return s.await("the cluster to settle", func(f admin.Fleet) bool { return f.Settled })
}

func machineOf(f admin.Fleet, id string) admin.Machine {
	for _, m := range f.Machines {
		if m.Node == id {
			return m
		}
	}
	return admin.Machine{}
}

// attached returns the servers that are members of a group.
func attached(machines ...admin.Machine) (list []admin.ManagedServer) {
	for _, m := range machines {
		list = append(list, m.Servers...)
	}
	return slices.DeleteFunc(list, func(v admin.ManagedServer) bool { return v.Role == "" })
}

// password returns the managed servers' password, which only nodes with servers store.
func (s *site) password() string {
	for _, p := range s.nodes {
		if text, err := os.ReadFile(filepath.Join(supervisor.Root(p.dir()), supervisor.PasswordFile)); err == nil {
			return strings.TrimSpace(string(text))
		}
	}
	return ""
}

// direct sends a command to a managed server.
func (s *site) direct(addr string, args ...string) resp.Reply {
	s.t.Helper()
	c, err := resp.Dial(s.t.Context(), resp.ClientOptions{Addr: addr, Password: s.password()})
	if err != nil {
		s.t.Fatal(err)
	}
	defer c.Close()
	reply, err := c.Do(s.t.Context(), args...)
	if err != nil {
		s.t.Fatal(err)
	}
	return reply
}

// ledger writes distinct keys through one node, and remembers the acknowledged ones.
type ledger struct {
	t    *testing.T
	addr string
	conn *resp.Client

	mu       sync.Mutex // guards what follows
	acked    []string
	failures []error
}

func startLedger(t *testing.T, addr string) *ledger {
	l := &ledger{t: t, addr: addr}
	var writer sync.WaitGroup
	t.Cleanup(writer.Wait)
	writer.Go(func() {
		for i := 0; t.Context().Err() == nil; i++ {
			key := fmt.Sprint("ledger:", i)
			err := l.set(key)
			l.mu.Lock()
			if err == nil {
				l.acked = append(l.acked, key)
			} else {
				l.failures = append(l.failures, err)
			}
			l.mu.Unlock()
			time.Sleep(10 * time.Millisecond) // leaves CPU for other tests
		}
	})
	return l
}

func (l *ledger) set(key string) (err error) {
	if l.conn == nil {
		if l.conn, err = resp.Dial(l.t.Context(), resp.ClientOptions{Addr: l.addr, DialTimeout: waitTimeout, Timeout: waitTimeout}); err != nil {
			return err
		}
	}
	if _, err = l.conn.Do(l.t.Context(), "SET", key, key); err != nil {
		l.conn.Close()
		l.conn = nil
	}
	return err
}

// verify waits for a run of successful writes, reads back all acknowledged ones, and returns the errors since its last call.
func (l *ledger) verify() (failures []error) {
	l.t.Helper()
	var keys []string
	from := -1
	waitFor(l.t, "writes to succeed", func() error {
		l.mu.Lock()
		defer l.mu.Unlock()
		if keys = slices.Clone(l.acked); from < 0 || l.failures != nil {
			from, failures, l.failures = len(keys), append(failures, l.failures...), nil
		}
		if len(keys) < from+30 {
			return fmt.Errorf("last errors: %v", failures[max(0, len(failures)-3):])
		}
		return nil
	})
	for i, value := range do(l.t, l.addr, append([]string{"MGET"}, keys...)...).Array {
		if value.Text() != keys[i] {
			l.t.Fatalf("the acknowledged write of %s is lost", keys[i])
		}
	}
	return failures
}

// verifyFlawless also requires that no write has failed.
func (l *ledger) verifyFlawless() {
	l.t.Helper()
	if failures := l.verify(); failures != nil {
		l.t.Fatalf("%d writes failed, first: %v", len(failures), failures[0])
	}
}
