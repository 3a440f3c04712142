package raftstore

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"codis/router/resp/resptest"
)

func (n *node) reset() *Reset {
	n.tb.Helper()
	r, err := PlanReset(n.cfg.Dir)
	if err == nil {
		err = r.Commit()
	}
	if err != nil {
		n.tb.Fatal(err)
	}
	return r
}

func (n *node) overwrite(names ...string) {
	n.tb.Helper()
	for _, name := range names {
		if err := os.WriteFile(filepath.Join(n.cfg.Dir, name), []byte(strings.Repeat("garbage ", 4096)), fileMode); err != nil {
			n.tb.Fatal(err)
		}
	}
}

func TestResetNodeReplacesItsMembership(t *testing.T) {
	t.Parallel()
	nodes := newClusterWith(t, 3, fastElections)
	n := nodes[0] // this node bootstrapped the cluster, so it has no join address
	if _, err := PlanReset(n.cfg.Dir); !errors.Is(err, ErrLocked) {
		t.Fatalf("while the node runs: %v", err)
	}
	for _, tt := range []struct {
		name    string
		prepare func()
	}{
		{"damaged log", func() { n.overwrite(raftFile) }},
		{"damaged identity", func() { n.overwrite(nodeFile) }},
		{"missing identity", func() { os.Remove(filepath.Join(n.cfg.Dir, nodeFile)) }},
		{"new address and ID", func() { n.cfg.PeerAddr, n.cfg.ID = freeAddr(t), "renamed" }},
		{"no ID flag", func() { n.cfg.ID = "" }},
		{"nothing readable", func() { n.overwrite(raftFile, nodeFile); n.cfg.Join = []string{nodes[1].cfg.ClientAdvertise} }},
	} {
		t.Log(tt.name)
		cluster := n.State().ClusterID
		n.kill()
		tt.prepare()
		if first, again := n.reset(), n.reset(); again.Archive != "" || !slices.Equal(first.Peers, again.Peers) {
			t.Errorf("%s: the second reset is %+v, the first %+v", tt.name, again, first)
		}
		n.open()
		resptest.WaitFor(t, "the node to rejoin", func() bool { return settled(nodes...) && n.State().ClusterID == cluster })
		if tt.name == "no ID flag" && n.ID() != "renamed" {
			t.Errorf("the node's ID is %s", n.ID())
		}
	}
}

// TestResetNodesWaitForTheRecoveredOne checks that reset nodes join the recovered cluster even if its node starts last, after an
// old member that has not been reset yet.
func TestResetNodesWaitForTheRecoveredOne(t *testing.T) {
	t.Parallel()
	nodes := expecting(t, "a", "b", "c")
	openAll(nodes)
	resptest.WaitFor(t, "a cluster", func() bool { return settled(nodes...) })
	mustPropose(t, nodes[0], group(1))
	sameTables(t, nodes...)
	for _, n := range nodes {
		n.kill()
		n.cfg.ProposeTimeout, n.cfg.BootstrapExpect = n.cfg.ElectionTimeout, 2
	}
	recovered, early, late := nodes[0], nodes[1], nodes[2]
	mustRecover(t, recovered)
	early.reset()
	late.open()
	early.open()
	resptest.WaitFor(t, "an attempt at the old cluster", func() bool { return early.local.current().ClusterID != "" })
	late.kill()
	late.reset()
	late.open().waitJoinError("no member of its former cluster")
	recovered.open()
	resptest.WaitFor(t, "the recovered cluster", func() bool { return settled(nodes...) && len(early.State().Groups) == 1 })
	sameTables(t, nodes...)
}

func TestResetNodeIgnoresAnotherCluster(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 2)
	wiped, n := nodes[0], nodes[1]
	wiped.kill()
	n.kill()
	n.reset()
	wiped.cfg.Dir = t.TempDir()
	wiped.open()
	n.open().waitJoinError("to join that cluster instead, remove the file")
	n.kill()
	if err := os.Remove(filepath.Join(n.cfg.Dir, formerFile)); err != nil {
		t.Fatal(err)
	}
	n.open()
	resptest.WaitFor(t, "the new cluster", func() bool { return settled(nodes...) })
}

func TestInterruptedResetIsFinished(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3)
	n := nodes[2]
	n.kill()
	n.cfg.Join = nil
	r, err := PlanReset(n.cfg.Dir)
	if err != nil {
		t.Fatal(err)
	}
	obstacle := filepath.Join(r.Archive, raftFile) // makes the reset fail after node.db has moved
	if err := os.MkdirAll(obstacle, dirMode); err != nil || r.Commit() == nil || os.Remove(obstacle) != nil {
		t.Fatalf("the reset was not interrupted: %v", err)
	}
	if err := n.tryOpen(); !errors.Is(err, ErrDirectory) || !strings.Contains(err.Error(), "interrupted") {
		t.Fatalf("got %v, want a refusal", err)
	}
	if again := n.reset(); again.Archive != r.Archive || again.NodeID != "n3" {
		t.Errorf("got %+v, want %+v", again, r)
	}
	n.open()
	resptest.WaitFor(t, "the node to rejoin", func() bool { return settled(nodes...) })
}

// TestResetCanBeUndone resets every node by mistake, and runs the command that codis recover then prints.
func TestResetCanBeUndone(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 2)
	mustPropose(t, nodes[0], group(1))
	for _, n := range nodes {
		n.kill()
		n.reset()
	}
	n := nodes[0]
	n.open().waitJoinError("no member of its former cluster")
	n.kill()
	n.overwrite(raftFile)
	n.reset()
	n.open().kill()
	_, err := openRecovery(n)
	if !errors.Is(err, ErrDirectory) {
		t.Fatalf("got %v, want a refusal", err)
	}
	_, command, _ := strings.Cut(err.Error(), "back with: ")
	if out, err := exec.Command("sh", "-c", command).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", command, err, out)
	}
	mustRecover(t, n)
	openAll(nodes)
	resptest.WaitFor(t, "the cluster", func() bool { return settled(nodes...) && len(nodes[1].State().Groups) == 1 })
}

func TestRootLeavesFilesToTheOwner(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		resptest.Unprivileged(t, "needs root")
	}
	const owner = 12345
	nodes := newCluster(t, 2)
	for _, n := range nodes {
		n.kill()
		if out, err := exec.Command("chown", "-R", "12345:12345", n.cfg.Dir).CombinedOutput(); err != nil {
			resptest.Unprivileged(t, "cannot change owners: %s", out)
		}
	}
	nodes[0].overwrite(raftFile)
	mustRecover(t, nodes[0])
	nodes[1].reset()
	for _, n := range nodes {
		_ = filepath.Walk(n.cfg.Dir, func(path string, info fs.FileInfo, err error) error {
			if err != nil || info.Sys().(*syscall.Stat_t).Uid != owner {
				t.Errorf("%s does not belong to the directory's owner: %v", path, err)
			}
			return nil
		})
	}
}
