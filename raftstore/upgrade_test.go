package raftstore

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// releasedDirectories unpacks an archive of data directories written by a released version.
func releasedDirectories(t *testing.T, archive string) string {
	t.Helper()
	dir := t.TempDir()
	if out, err := exec.Command("tar", "-xzf", filepath.Join("..", "testdata", "upgrade", archive), "-C", dir).CombinedOutput(); err != nil {
		t.Fatalf("unpack %s: %v: %s", archive, err, out)
	}
	return dir
}

// TestReleasedDirectories checks that this version starts from format 4 tables, snapshots and logs, and upgrades the cluster to the
// newest format.
func TestReleasedDirectories(t *testing.T) {
	t.Parallel()
	dir := releasedDirectories(t, "format4.tar.gz")
	nodes := []*node{newNode(t, "n1"), newNode(t, "n2"), newNode(t, "n3")}
	for i, n := range nodes {
		n.cfg.Dir = filepath.Join(dir, n.cfg.ID)
		n.cfg.Join = []string{nodes[(i+1)%3].client.Addr().String(), nodes[(i+2)%3].client.Addr().String()} // all addresses have changed
		if saved := savedTableOf(t, n); saved.Format != 4 {
			t.Fatalf("%s has format %d", n.cfg.ID, saved.Format)
		}
		checkReleased(t, n.open().State())
	}
	resptest.WaitFor(t, "the nodes to upgrade", func() bool { return settled(nodes...) && nodes[0].State().Format == topology.StateFormat })
	checkReleased(t, nodes[0].State())
	// Replaying the snapshot and log must reproduce the saved table.
	published := nodes[0].State().Epoch                                                             // nodes may still be updating their records
	resptest.WaitFor(t, "the replay", func() bool { return nodes[0].fsm.state.Epoch >= published }) // the FSM may lag behind the published table
	if replayed := nodes[0].fsm.state; replayed.Settings.Int("maxclients") != 777 {
		t.Errorf("replayed up to epoch %d, maxclients %s", replayed.Epoch, replayed.Settings.Text("maxclients"))
	}
	mustPropose(t, nodes[1], topology.JobSetState{ID: 1875, State: topology.JobRunning})
	sameTables(t, nodes...)
	// A node may still repeat the update of its record. So each node restarts alone, and must have the table with which it stopped.
	stopped := []*Store{nodes[0].Store, nodes[1].Store, nodes[2].Store}
	killAll(nodes)
	for i, n := range nodes {
		n.open().wantTable(tableOf(t, &node{Store: stopped[i]}))
		n.kill()
	}
	for _, n := range nodes {
		n.open()
	}
	resptest.WaitFor(t, "the nodes to be back", func() bool { return settled(nodes...) })
	sameTables(t, nodes...)
}

// savedTableOf reads the saved table of a stopped node.
func savedTableOf(t *testing.T, n *node) *topology.State {
	t.Helper()
	d, err := openDisk(n.cfg.Dir, n.cfg.LockTimeout)
	if err != nil {
		t.Fatal(err)
	}
	defer d.close()
	state, _, err := d.table()
	if err != nil {
		t.Fatal(err)
	}
	return state
}

// checkReleased verifies the state described in testdata/upgrade/README.md.
func checkReleased(t *testing.T, s *topology.State) {
	t.Helper()
	one, two := s.Groups[1], s.Groups[2]
	if len(s.Groups) != 3 || len(one.Servers) != 2 || one.Servers[1].Zone != "b" || s.Unassigned() != 0 || len(s.Nodes) != 3 || s.Voters() != 3 {
		t.Errorf("%d groups, group 1 %+v, %d slots free, nodes %v", len(s.Groups), one, s.Unassigned(), s.Nodes)
	}
	if one.Master != one.Servers[1].Addr || len(one.Forks) != 1 || one.FailoverAt == 0 || two.Master != two.Servers[1].Addr || two.Promoted == 0 {
		t.Errorf("groups %+v, %+v", one, two)
	}
	moving := s.Jobs[131]
	if s.Slots[3].Phase != topology.PhaseMigrating || s.Slots[3].Target != 2 || len(moving.Batches) != 1 || moving.State != topology.JobRunning || s.Jobs[1875].State != topology.JobPaused {
		t.Errorf("slot 3 %+v, jobs %+v", s.Slots[3], s.Jobs)
	}
	if s.Settings.Text("backend-password") != "hush" || s.Settings.Int("maxclients") != 777 || s.Settings.Text("timeout") != "5m" {
		t.Errorf("settings %v", s.Settings)
	}
	if !slices.ContainsFunc(s.History, func(c topology.Change) bool { return c.What == "node n4 removed" }) {
		t.Errorf("history %+v", s.History)
	}
}

// TestBrokenDirectory checks that a directory without node.db is refused.
func TestBrokenDirectory(t *testing.T) {
	t.Parallel()
	n := newNode(t, "n1")
	n.cfg.Dir = filepath.Join(releasedDirectories(t, "format4.tar.gz"), "n1")
	if err := os.Remove(filepath.Join(n.cfg.Dir, nodeFile)); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(t.Context(), n.cfg); err == nil || !strings.Contains(err.Error(), "is incomplete") {
		t.Errorf("without its identity: %v", err)
	}
}
