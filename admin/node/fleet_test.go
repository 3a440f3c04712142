package node_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"codis/admin"
	"codis/admin/fleet/supervisor"
	"codis/migrate/fence"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestManagedLifecycle scales, upgrades, repairs and power-cycles a cluster under a verified write load, with one command per task.
func TestManagedLifecycle(t *testing.T) {
	t.Parallel()
	resptest.Reference(t)
	newer, err := resptest.NewerPath()
	if err != nil {
		resptest.Unavailable(t, "%v", err)
	}
	s := newSite(t, 3, 3, 3)
	wantServers := func(n int) admin.Fleet {
		t.Helper()
		f := s.settled()
		if got := attached(f.Machines...); len(got) != n {
			t.Fatalf("got %+v, want %d servers", got, n)
		}
		return f
	}
	s.run("config set durability-replicas 1")
	s.refuses("scale --groups 5 --replicas 1", "no room for 1 ", "--servers")
	s.run("scale --groups 2 --replicas 1")
	wantServers(4)
	load := startLedger(t, s.nodes["n1"].addr)
	load.verify()

	s.add(3)
	s.run("scale --groups 3")
	if len(machineOf(wantServers(6), "n4").Servers) == 0 {
		t.Fatal("the new node has no server")
	}
	load.verifyFlawless()

	s.install(`exec "` + newer + `" "$@"`)
	s.run("server restart")
	for _, v := range attached(wantServers(6).Machines...) {
		if got := resp.ParseInfo(s.direct(v.Addr, "INFO").Text())["redis_version"]; !strings.HasPrefix(got, "8.0.") {
			t.Fatalf("server %s is version %s", v.Addr, got)
		}
	}
	if copies := keptCopies(t, s.nodes["n1"].addr); len(copies) > 0 {
		t.Errorf("a rolling restart has kept %+v", copies)
	}
	s.install(`exec redis-server "$@"`)
	s.refuses("server restart", "cannot read the data")
	s.install(`exec "` + newer + `" "$@"`)
	// With everysec, Redis postpones AOF writes while the disk is busy, so that even kill -9 can lose them.
	s.run("server config set appendfsync always")
	load.verifyFlawless()

	s.run("config set server-replace-after 2s")
	victim := masterNode(s.settled(), "n2", "n3", "n4")
	s.powerOff(victim)
	if err := os.RemoveAll(s.nodes[victim].dir()); err != nil {
		t.Fatal(err)
	}
	s.await("redundancy to return", func(f admin.Fleet) bool { return f.Settled && len(attached(machineOf(f, victim))) == 0 })
	wantServers(6)
	s.run("config reset server-replace-after")
	s.run("node remove " + victim)
	load.verify()

	// Copies can be ordered only by a heartbeat that follows the last AOF rewrite.
	beats := map[string]string{}
	for _, v := range attached(s.settled().Machines...) {
		beats[v.Addr] = s.direct(v.Addr, "GET", fence.HeartbeatKey).Text()
	}
	for addr, old := range beats {
		resptest.WaitFor(t, "a heartbeat", func() bool { return s.direct(addr, "GET", fence.HeartbeatKey).Text() != old })
	}
	rest := slices.DeleteFunc([]string{"n1", "n2", "n3", "n4"}, func(id string) bool { return id == victim })
	s.powerOff(rest...)
	for _, id := range rest {
		s.nodes[id].start(t)
	}
	for _, v := range attached(wantServers(6).Machines...) {
		if got := s.direct(v.Addr, "CONFIG", "GET", "appendfsync").Array[1].Text(); got != "always" {
			t.Errorf("server %s restarted with appendfsync %s", v.Addr, got)
		}
	}
	load.verify()

	s.run("scale --groups 2")
	for _, m := range wantServers(4).Machines {
		if dirs, _ := filepath.Glob(filepath.Join(supervisor.Root(s.nodes[m.Node].dir()), "*", "redis.conf")); len(dirs) != len(m.Servers) {
			t.Errorf("node %s has %q for %d servers", m.Node, dirs, len(m.Servers))
		}
	}
	load.verifyFlawless()
}

// masterNode returns the first of the given nodes that runs a master, or "" if none does.
func masterNode(f admin.Fleet, ids ...string) string {
	for _, id := range ids {
		if slices.ContainsFunc(machineOf(f, id).Servers, func(v admin.ManagedServer) bool { return v.Role == "master" }) {
			return id
		}
	}
	return ""
}
