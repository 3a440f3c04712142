// The fleet suite tests clusters whose nodes manage their own Redis servers.
package fleet_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/admin"
	"codis/admin/fleet/supervisor"
	"codis/admin/node/internal/nodetest"
	"codis/migrate/fence"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/testdata/lab/ledger"
)

// TestManagedLifecycle scales, upgrades, repairs and power-cycles a cluster under a verified write load, with one command per task.
func TestManagedLifecycle(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Reference(t)
	newer, err := resptest.NewerPath()
	if err != nil {
		resptest.Unavailable(t, "%v", err)
	}
	s := nodetest.NewSite(t, 3, 3, 3)
	wantServers := func(n int) admin.Fleet {
		t.Helper()
		f := s.Settled()
		if got := nodetest.Attached(f.Machines...); len(got) != n {
			t.Fatalf("got %+v, want %d servers", got, n)
		}
		return f
	}
	s.Run("config set durability-replicas 1")
	s.Refuses("scale --groups 5 --replicas 1", "no room for 1 ", "--servers")
	s.Run("scale --groups 2 --replicas 1")
	wantServers(4)
	load := startLoad(t, s.Nodes["n1"].Addr)
	load.verify()

	s.Add(3)
	s.Run("scale --groups 3")
	if len(nodetest.MachineOf(wantServers(6), "n4").Servers) == 0 {
		t.Fatal("the new node has no server")
	}
	load.verifyFlawless()

	s.Install(`exec "` + newer + `" "$@"`)
	s.Run("server restart")
	for _, v := range nodetest.Attached(wantServers(6).Machines...) {
		if got := resp.ParseInfo(s.Direct(v.Addr, "INFO").Text())["redis_version"]; !strings.HasPrefix(got, "8.0.") {
			t.Fatalf("server %s is version %s", v.Addr, got)
		}
	}
	if copies := nodetest.KeptCopies(t, s.Nodes["n1"].Addr); len(copies) > 0 {
		t.Errorf("a rolling restart has kept %+v", copies)
	}
	s.Install(`exec redis-server "$@"`)
	s.Refuses("server restart", "cannot read the data")
	s.Install(`exec "` + newer + `" "$@"`)
	// With everysec, Redis postpones AOF writes while the disk is busy, so that even kill -9 can lose them.
	s.Run("server config set appendfsync always")
	load.verifyFlawless()

	s.Run("config set server-replace-after 2s")
	victim := nodetest.MasterNode(s.Settled(), "n2", "n3", "n4")
	s.PowerOff(victim)
	nodetest.Must(t, os.RemoveAll(s.Nodes[victim].Dir))
	s.Await("redundancy to return", func(f admin.Fleet) bool {
		return f.Settled && len(nodetest.Attached(nodetest.MachineOf(f, victim))) == 0
	})
	wantServers(6)
	s.Run("config reset server-replace-after")
	s.Run("node remove " + victim)
	load.verify()

	// Wait for a new heartbeat: after the power cut, the cluster needs one written after the last AOF rewrite to find the newest
	// copy.
	beats := map[string]string{}
	for _, v := range nodetest.Attached(s.Settled().Machines...) {
		beats[v.Addr] = s.Direct(v.Addr, "GET", fence.HeartbeatKey).Text()
	}
	for addr, old := range beats {
		resptest.WaitFor(t, "a heartbeat", func() bool { return s.Direct(addr, "GET", fence.HeartbeatKey).Text() != old })
	}
	rest := slices.DeleteFunc([]string{"n1", "n2", "n3", "n4"}, func(id string) bool { return id == victim })
	s.PowerOff(rest...)
	for _, id := range rest {
		s.Nodes[id].Start(t)
	}
	for _, v := range nodetest.Attached(wantServers(6).Machines...) {
		if got := s.Direct(v.Addr, "CONFIG", "GET", "appendfsync").Array[1].Text(); got != "always" {
			t.Errorf("server %s restarted with appendfsync %s", v.Addr, got)
		}
	}
	load.verify()

	s.Run("scale --groups 2")
	for _, m := range wantServers(4).Machines {
		if dirs, _ := filepath.Glob(filepath.Join(supervisor.Root(s.Nodes[m.Node].Dir), "*", "redis.conf")); len(dirs) != len(m.Servers) {
			t.Errorf("node %s has %q for %d servers", m.Node, dirs, len(m.Servers))
		}
	}
	load.verifyFlawless()
}

// steadyLoad writes distinct keys through one node, slowly enough to leave CPU time for other tests.
type steadyLoad struct {
	*nodetest.Load
	addr string
}

func startLoad(t *testing.T, addr string) steadyLoad {
	return steadyLoad{nodetest.StartLoad(t, ledger.Load{Clients: 1, Command: nodetest.Increment(0), Interval: 10 * time.Millisecond}, addr), addr}
}

// verify waits for a run of successful writes, and checks all writes so far. It discards earlier errors.
func (l steadyLoad) verify() {
	for l.AwaitWrites(30); l.TakeFailures() != nil; {
		l.AwaitWrites(30)
	}
	l.Verify(l.addr)
}

// verifyFlawless is like verify, but requires that no write has failed since the last call.
func (l steadyLoad) verifyFlawless() {
	l.AwaitWrites(30)
	l.WantNoFailures()
	l.Verify(l.addr)
}
