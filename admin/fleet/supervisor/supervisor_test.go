package supervisor

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// fixture is one real server whose checks the test drives.
type fixture struct {
	*server
	t       *testing.T
	state   *topology.State
	record  *topology.ManagedServer
	leased  bool
	mayStop error
}

func newFixture(t *testing.T) *fixture {
	resptest.Race(t)
	t.Parallel()
	resptest.Needs(t, 6, 2)
	f := &fixture{t: t, state: topology.NewState(), leased: true}
	f.state.Fleet = topology.Fleet{Layout: topology.Layout{Revision: 1, Password: "a\"\nport 1 \\", Databases: 16},
		Servers: []topology.ManagedServer{{ID: "s", Phase: topology.ServerNew}}}
	f.record = &f.state.Fleet.Servers[0]
	f.movePort()
	dir := filepath.Join(t.TempDir(), `a "b" 'c' \é`)
	f.server = &server{id: "s", dir: directory(filepath.Join(Root(dir), "s")), log: slog.New(slog.DiscardHandler), cfg: Config{
		Dir: dir, Bind: "127.0.0.1", State: func() (*topology.State, bool) { return f.state, f.leased },
		MayStop: func(context.Context, *topology.State, topology.ManagedServer) error { return f.mayStop },
	}}
	t.Cleanup(func() {
		resptest.WaitFor(t, "the server to exit", func() bool { exited, _ := f.dir.terminate(); return exited })
	})
	return f
}

func (f *fixture) movePort() { f.record.Addr = fmt.Sprint("127.0.0.1:", resptest.FreePort(f.t)) }

func (f *fixture) until(what string, done func() bool) {
	f.t.Helper()
	resptest.WaitFor(f.t, what, func() bool {
		if f.check(f.t.Context()); !f.running && strings.Contains(f.Error, "already in use") {
			f.movePort() // another test took it
		}
		return done()
	})
}

// up waits for a process other than the current one.
func (f *fixture) up() {
	f.t.Helper()
	old := f.RunID
	f.until("a new process", func() bool { return f.RunID != "" && f.RunID != old })
	f.record.Phase = topology.ServerMember
}

func (f *fixture) crash() {
	f.t.Helper()
	if err := syscall.Kill(f.PID, syscall.SIGKILL); err != nil {
		f.t.Fatal(err)
	}
	resptest.WaitFor(f.t, "the exit", func() bool { _, running := f.dir.process(); return !running })
}

// do returns the reply or the error as text.
func (f *fixture) do(args ...string) string {
	f.t.Helper()
	c, err := redis.Dial(f.t.Context(), Target(f.state, *f.record))
	if err != nil {
		f.t.Fatal(err)
	}
	defer c.Close()
	reply, err := c.Do(f.t.Context(), args...)
	if err != nil {
		return err.Error()
	}
	return reply.Text()
}

func (f *fixture) put(name, text string) {
	f.t.Helper()
	if err := f.dir.write(name, text); err != nil {
		f.t.Fatal(err)
	}
}

func TestFormerMasterRestartsIsolated(t *testing.T) {
	f := newFixture(t)
	f.up()
	for _, command := range []string{"CONFIG SET appendfsync always", "REPLICAOF NO ONE", "SET k v", "ACL SETUSER codis-replica on >p", "CONFIG REWRITE"} {
		if got := f.do(strings.Fields(command)...); got != "OK" {
			t.Fatalf("%s: %s", command, got)
		}
	}
	f.crash()
	f.up()
	for command, want := range map[string]string{"GET k": "v", "SET k w": "READONLY", "PSYNC ? -1": "NOMASTERLINK", "AUTH codis-replica p": "WRONGPASS"} {
		if got := f.do(strings.Fields(command)...); !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %s", command, got, want)
		}
	}
}

func TestReusedPidIsNotAdopted(t *testing.T) {
	f := newFixture(t)
	f.up()
	f.crash()
	f.put(pidFile, strconv.Itoa(os.Getpid()))
	for _, recorded := range []string{"", fmt.Sprint(os.Getpid(), " another start time")} {
		f.put(processFile, recorded)
		if pid, running := f.dir.process(); pid != 0 || running {
			t.Errorf("with the record %q: adopted process %d", recorded, pid)
		}
	}
	f.up()
	f.put(processFile, "") // as if the node was killed before it recorded the process
	if pid, _ := f.dir.process(); pid != f.PID {
		t.Errorf("adopted process %d, want %d", pid, f.PID)
	}
}

func TestStaleTopologyNeitherCreatesNorDeletes(t *testing.T) {
	f := newFixture(t)
	f.leased = false
	if f.check(t.Context()); f.running {
		t.Fatal("an empty server was started without a lease")
	}
	f.leased = true
	f.up()
	f.crash()
	f.leased, f.record.Phase = false, topology.ServerRetired
	if f.check(t.Context()); f.dir.lacksData() {
		t.Fatal("the data was deleted without a lease")
	}
	f.leased = true
	f.until("the removal", func() bool { return f.Removed && f.dir.lacksData() })
}

func TestRestartIsCheckedAgainAndHappensOnce(t *testing.T) {
	f := newFixture(t)
	f.up()
	f.state.Fleet.Task, f.mayStop = topology.Task{Restarting: "s", RunID: f.RunID}, errors.New("it is the last copy")
	if f.check(t.Context()); f.stopping {
		t.Fatal("the last copy was stopped")
	}
	release := f.Release
	f.mayStop = nil
	f.put(releaseFile, "redis 99.0.0")
	if f.check(t.Context()); f.stopping || !strings.Contains(f.Error, "cannot read the data") {
		t.Fatalf("a downgrade was not refused: %+v", f.Status)
	}
	f.put(releaseFile, string(release))
	f.up()
	if f.check(t.Context()); f.stopping {
		t.Error("the new process was stopped too")
	}
}

func TestCorruptDataIsReportedAndKept(t *testing.T) {
	f := newFixture(t)
	resptest.Needs(t, 7, 0)
	f.up()
	f.crash()
	const aof = "appendonlydir/appendonly.aof.1.incr.aof"
	if err := os.WriteFile(f.dir.path(aof), []byte("garbage\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	f.until("the log lines", func() bool { return strings.Contains(f.Error, "Bad file format") })
	if f.dir.read(aof) != "garbage" {
		t.Error("the AOF was changed")
	}
}

func TestReleaseReads(t *testing.T) {
	for _, tt := range []struct {
		binary, data Release
		want         bool
	}{
		{"redis 8.0.2", "redis 7.0.15", true}, {"redis 7.0.1", "redis 7.0.15", true}, {"redis 7.0.15", "redis 7.2.0", false},
		{"valkey 9.1.0", "redis 7.2.9", true}, {"valkey 9.1.0", "redis 7.4.0", false}, {"valkey 8.1.0", "valkey 9.0.0", false},
		{"redis 8.0.2", "valkey 8.1.0", true}, {"redis 7.0.15", "valkey 7.2.5", false}, {"redis 8.8.0", "valkey 9.0.0", false},
	} {
		if got := tt.binary.Reads(tt.data); got != tt.want {
			t.Errorf("%s reads %s: got %v", tt.binary, tt.data, got)
		}
	}
}

func TestReportNamesAnUnusedValkey(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	for _, name := range []string{"redis-server", "valkey-server"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\necho Redis server v=7.0.15 sha=0\n"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	for executable, want := range map[string]string{"": filepath.Join(dir, "valkey-server"), "redis-server": ""} {
		v, err := New(Config{Dir: dir, Capacity: 1, Executable: executable, Logger: slog.New(slog.DiscardHandler), Changed: func() {},
			State: func() (*topology.State, bool) { return topology.NewState(), true }})
		if err != nil {
			t.Fatal(err)
		}
		if v.Refresh(t.Context()); v.Report().Unused != want {
			t.Errorf("executable %q: got %+v, want %q", executable, v.Report(), want)
		}
	}
}
