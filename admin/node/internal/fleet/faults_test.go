package fleet_test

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
	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// TestManagedLastCopy checks that a single node's only server survives everything except the loss of its files, and is then
// recreated only on an operator's command.
func TestManagedLastCopy(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	s := nodetest.NewSite(t, 1)
	n := s.Nodes["n1"]
	s.Install(`cd /; redis-server "$@"; exit $?`) // the server is not a direct child of the node
	occupied, err := net.Listen("tcp", "127.0.0.1:"+n.Flag("--server-port"))
	nodetest.Must(t, err)
	defer occupied.Close()
	s.Refuses("scale --groups 1", "needs 2 on different nodes")
	s.Refuses("scale --groups 1 --replicas 0", "failed to start", "Address already in use")
	s.Run("scale --groups 1 --replicas 0")
	occupied.Close()
	s.Refuses("server restart", "temporary replica")
	s.Refuses("server config set dir /tmp", "cannot be set")
	s.Refuses("server config set hz 10\nport", "hz")
	s.Refuses("server config set maxmemory 1kb", "--force")
	s.API().Expect(200, "POST /servers/settings", `{"name":"appendfsync","value":"always"}`)
	s.API().Expect(200, "GET /servers", "")
	nodetest.Do(t, n.Addr, "SET", "k", "v")
	only := func() admin.ManagedServer { return nodetest.Attached(s.Settled().Machines...)[0] }
	first := only()
	n.Kill()
	n.Start(t)
	if adopted := only(); *adopted.PID != *first.PID {
		t.Fatalf("the server was restarted with its node: %+v", adopted)
	}
	nodetest.Must(t, syscall.Kill(*first.PID, syscall.SIGKILL))
	s.Await("a restart", func(f admin.Fleet) bool { return f.Settled && *nodetest.Attached(f.Machines...)[0].PID != *first.PID })
	nodetest.AwaitGet(t, n.Addr, "k", "v")
	s.Refuses("server recreate 1 --force", "may still have the data")

	if code, out := nodetest.RunBinary(t, "server", "stop", "--dir", n.Dir); code != 0 || !strings.HasSuffix(out, ": 1\n") {
		t.Fatalf("server stop: %d, %s", code, out)
	}
	nodetest.Must(t, os.RemoveAll(s.ServerDir("n1", first)))
	nodetest.RunBinary(t, "server", "start", "--dir", n.Dir)
	nodetest.AwaitGet(t, n.Addr, "k", "v") // from the journal
	s.Run("group ack 1")

	nodetest.RunBinary(t, "server", "stop", "--dir", n.Dir)
	nodetest.RemoveAll(t, s.ServerDir("n1", first), filepath.Join(n.Dir, "journal"))
	nodetest.RunBinary(t, "server", "start", "--dir", n.Dir)
	nodetest.WaitFor(t, "the warning", func() error {
		if info := nodetest.Do(t, n.Addr, "CODIS.JSON", "CODIS.INFO").Text(); !strings.Contains(info, "group-lost") || strings.Contains(info, "cannot start servers") {
			return errors.New(info)
		}
		return nil
	})
	if reply, err := nodetest.Try(t, first.Addr, "PING"); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Fatalf("an empty server replied %+v, %v", reply, err)
	}
	s.API().Expect(200, "POST /groups/1/recreate", `{"force":true}`)
	s.Run("server wait")
	nodetest.AwaitGet(t, n.Addr, "k", "")
}

// TestManagedConversionAndReturn converts an external group across a leader change, drains a node, and lets a replaced
// machine return.
func TestManagedConversionAndReturn(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	external := resptest.StartRedis(t, "--requirepass", "own")
	s := nodetest.NewSite(t, 1, 1, 1)
	s.Run("group add 1 " + external.Addr + " --auth-password own")
	s.Run("assign 0 1023 1")
	s.Refuses("scale --groups 1", "--convert")
	load := startLoad(t, s.Nodes["n3"].Addr)
	load.verify()
	s.Run("config set migrate-keys-per-second 1")
	s.API().Expect(200, "POST /scale", `{"convert":true}`)
	s.Await("the migration", func(f admin.Fleet) bool { return strings.Contains(fmt.Sprint(f.Activity), "slots done") })
	s.API().Expect(200, "POST /servers/cancel", "")
	s.Run("config reset migrate-keys-per-second")
	s.API().Expect(200, "POST /servers/restart", `{"dry_run":true}`)
	s.Run("scale --convert --groups 1 --no-wait")
	s.Nodes["n1"].Kill()
	s.Nodes["n1"].Start(t)
	if f := s.Settled(); f.Task.State != "done" || f.Groups != 1 || len(nodetest.Attached(f.Machines...)) != 2 {
		t.Fatalf("after the conversion: %+v, %+v", f, f.Task)
	}
	s.Run("config set durability-replicas 1")
	load.verify()

	all := []string{"n1", "n2", "n3"}
	drained := nodetest.MasterNode(s.Settled(), all...)
	s.Refuses("node remove "+drained, "codis node drain "+drained+" --all")
	s.API().Expect(200, "POST /nodes/"+drained+"/drain", `{"dry_run":true}`)
	s.Run("node drain " + drained)
	if f := s.Settled(); nodetest.MasterNode(f, drained) != "" || len(nodetest.Attached(f.Machines...)) != 3 {
		t.Fatalf("want no master on %s, and a temporary replica: %+v", drained, f)
	}
	s.Run("node drain " + drained + " --all")
	s.Run("node undrain " + drained)
	load.verifyFlawless()

	f := s.Settled()
	failed := nodetest.MasterNode(f, all...)
	master := nodetest.MachineOf(f, failed).Servers[0]
	s.Run("config set server-replace-after 1s")
	s.PowerOff(failed)
	s.Await("the replacement", func(f admin.Fleet) bool {
		return f.Settled && len(nodetest.Attached(nodetest.MachineOf(f, failed))) == 0
	})
	s.Nodes[failed].Start(t)
	s.Await("the cleanup", func(f admin.Fleet) bool { m := nodetest.MachineOf(f, failed); return m.Up && len(m.Servers) == 0 })
	if _, err := os.Stat(s.ServerDir(failed, master)); err != nil {
		t.Errorf("the failed master's data was not kept: %v", err)
	}
	load.verify()
}

// TestManagedScaleRunsMigrationChecks checks that scaling is refused for the same reasons as a rebalance.
func TestManagedScaleRunsMigrationChecks(t *testing.T) {
	t.Parallel()
	s := nodetest.NewSite(t, 2)
	addr := s.Nodes["n1"].Addr
	s.Run("scale --groups 1 --replicas 0")
	nodetest.Do(t, addr, "CODIS.CONFIG", "SET", "colocate", "suggest")
	nodetest.Do(t, addr, "SUNIONSTORE", "queue:a", "queue:a", "queue:b")
	nodetest.WaitResult(t, addr, "would separate keys", "CODIS.SCALE", "GROUPS", "2", "DRYRUN")
	s.Run("scale --groups 2 --separate")
	// Give group 1 an orphaned key in a slot that it would receive.
	s.Direct(nodetest.Attached(s.Settled().Machines...)[0].Addr, "SET", resptest.Tag(1023), "orphan")
	s.Refuses("scale --groups 1", "a check failed")
}
