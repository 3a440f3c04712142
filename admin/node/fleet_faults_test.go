package node_test

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"codis/admin"
	"codis/admin/fleet/supervisor"
	"codis/router/resp/resptest"
)

func (s *site) serverDir(node string, v admin.ManagedServer) string {
	return filepath.Join(supervisor.Root(s.nodes[node].dir()), v.ID)
}

// TestManagedLastCopy checks that a single node's only server survives everything except the loss of its files, and is then
// recreated only on an operator's command.
func TestManagedLastCopy(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1)
	n := s.nodes["n1"]
	s.install(`cd /; redis-server "$@"; exit $?`) // the server is not a direct child of the node
	occupied, err := net.Listen("tcp", "127.0.0.1:"+n.flag("--server-port"))
	if err != nil {
		t.Fatal(err)
	}
	defer occupied.Close()
	s.refuses("scale --groups 1", "needs 2 on different nodes")
	s.refuses("scale --groups 1 --replicas 0", "failed to start", "Address already in use")
	s.run("scale --groups 1 --replicas 0")
	occupied.Close()
	s.refuses("server restart", "temporary replica")
	s.refuses("server config set dir /tmp", "cannot be set")
	s.refuses("server config set hz 10\nport", "hz")
	s.refuses("server config set maxmemory 1kb", "--force")
	s.api().expect(200, "POST /servers/settings", `{"name":"appendfsync","value":"always"}`)
	s.api().expect(200, "GET /servers", "")
	do(t, n.addr, "SET", "k", "v")
	only := func() admin.ManagedServer { return attached(s.settled().Machines...)[0] }
	wantValue := func(want string) {
		t.Helper()
		waitFor(t, "a reply", func() error {
			got, err := try(t, n.addr, "GET", "k")
			if err == nil && got.Text() != want {
				t.Fatalf("got %q, want %q", got.Text(), want)
			}
			return err
		})
	}

	first := only()
	n.Kill()
	n.start(t)
	if adopted := only(); *adopted.PID != *first.PID {
		t.Fatalf("the server was restarted with its node: %+v", adopted)
	}
	if err := syscall.Kill(*first.PID, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	s.await("a restart", func(f admin.Fleet) bool { return f.Settled && *attached(f.Machines...)[0].PID != *first.PID })
	wantValue("v")
	s.refuses("server recreate 1 --force", "may still have the data")

	if code, out := runBinary(t, "server", "stop", "--dir", n.dir()); code != 0 || !strings.HasSuffix(out, ": 1\n") {
		t.Fatalf("server stop: %d, %s", code, out)
	}
	if err := os.RemoveAll(s.serverDir("n1", first)); err != nil {
		t.Fatal(err)
	}
	runBinary(t, "server", "start", "--dir", n.dir())
	waitFor(t, "the warning", func() error {
		if info := do(t, n.addr, "CODIS.JSON", "CODIS.INFO").Text(); !strings.Contains(info, "group-lost") || strings.Contains(info, "cannot start servers") {
			return errors.New(info)
		}
		return nil
	})
	if reply, err := try(t, first.Addr, "PING"); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Fatalf("an empty server replied %+v, %v", reply, err)
	}
	s.api().expect(200, "POST /groups/1/recreate", `{"force":true}`)
	s.run("server wait")
	wantValue("")
}

// TestManagedConversionAndReturn converts an external group across a leader change, drains a node, and lets a replaced
// machine return.
func TestManagedConversionAndReturn(t *testing.T) {
	t.Parallel()
	external := resptest.StartRedis(t, "--requirepass", "own")
	s := newSite(t, 1, 1, 1)
	s.run("group add 1 " + external.Addr + " --auth-password own")
	s.run("assign 0 1023 1")
	s.refuses("scale --groups 1", "--convert")
	load := startLedger(t, s.nodes["n3"].addr)
	load.verify()
	s.run("config set migrate-keys-per-second 1")
	s.api().expect(200, "POST /scale", `{"convert":true}`)
	s.await("the migration", func(f admin.Fleet) bool { return strings.Contains(fmt.Sprint(f.Activity), "slots done") })
	s.api().expect(200, "POST /servers/cancel", "")
	s.run("config reset migrate-keys-per-second")
	s.api().expect(200, "POST /servers/restart", `{"dry_run":true}`)
	s.run("scale --convert --groups 1 --no-wait")
	s.nodes["n1"].Kill()
	s.nodes["n1"].start(t)
	if f := s.settled(); f.Task.State != "done" || f.Groups != 1 || len(attached(f.Machines...)) != 2 {
		t.Fatalf("after the conversion: %+v, %+v", f, f.Task)
	}
	s.run("config set durability-replicas 1")
	load.verify()

	all := []string{"n1", "n2", "n3"}
	drained := masterNode(s.settled(), all...)
	s.refuses("node remove "+drained, "codis node drain "+drained+" --all")
	s.api().expect(200, "POST /nodes/"+drained+"/drain", `{"dry_run":true}`)
	s.run("node drain " + drained)
	if f := s.settled(); masterNode(f, drained) != "" || len(attached(f.Machines...)) != 3 {
		t.Fatalf("want no master on %s, and a temporary replica: %+v", drained, f)
	}
	s.run("node drain " + drained + " --all")
	s.run("node undrain " + drained)
	load.verifyFlawless()

	f := s.settled()
	failed := masterNode(f, all...)
	master := machineOf(f, failed).Servers[0]
	s.run("config set server-replace-after 1s")
	s.powerOff(failed)
	s.await("the replacement", func(f admin.Fleet) bool { return f.Settled && len(attached(machineOf(f, failed))) == 0 })
	s.nodes[failed].start(t)
	s.await("the cleanup", func(f admin.Fleet) bool { m := machineOf(f, failed); return m.Up && len(m.Servers) == 0 })
	if _, err := os.Stat(s.serverDir(failed, master)); err != nil {
		t.Errorf("the failed master's data was not kept: %v", err)
	}
	load.verify()
}

// TestManagedScaleRunsMigrationChecks checks that scaling is refused for the same reasons as a rebalance.
func TestManagedScaleRunsMigrationChecks(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2)
	addr := s.nodes["n1"].addr
	s.run("scale --groups 1 --replicas 0")
	do(t, addr, "SUNIONSTORE", "queue:a", "queue:b")
	waitFor(t, "the refusal", func() error {
		if _, err := try(t, addr, "CODIS.SCALE", "GROUPS", "2", "DRYRUN"); !strings.Contains(fmt.Sprint(err), "would separate keys") {
			return fmt.Errorf("got %v", err)
		}
		return nil
	})
	s.run("scale --groups 2 --separate")
	// Give group 1 an orphaned key in a slot that it would receive.
	s.direct(attached(s.settled().Machines...)[0].Addr, "SET", resptest.Tag(1023), "orphan")
	s.refuses("scale --groups 1", "a check failed")
}
