package cluster_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/migrate/fence"
	"codis/router/resp/resptest"
)

// TestRecoverCommand restores a cluster and its keys from one directory after two of three nodes are permanently lost. A returning
// old node must be rejected.
func TestRecoverCommand(t *testing.T) {
	t.Parallel()
	nodes := nodetest.StartProcesses(t)
	const keys = 200
	for i := range keys {
		nodetest.Do(t, nodes[i%3].Addr, "SET", fmt.Sprintf("key:%d", i), fmt.Sprint(i))
	}
	survivor, old := nodes[1], nodes[2]
	nodetest.WantExit(t, 1, "another process owns", "recover", "--dir", survivor.Dir, "--yes")
	survivor.Stop(nodetest.Within(t, nodetest.Timeout))
	nodetest.WantExit(t, 1, "n1 at "+nodes[0].Addr, "recover", "--dir", survivor.Dir, "--yes")
	for _, p := range nodes {
		p.Kill()
	}
	nodetest.Must(t, os.RemoveAll(nodes[0].Dir))
	// Without --yes, the confirmation prompt reads no input.
	nodetest.WantExit(t, 1, "nothing was changed", "recover", "--dir", survivor.Dir)
	code, output := nodetest.RunBinary(t, "recover", "--dir", survivor.Dir, "--yes")
	t.Log(output)
	if code != 0 || !strings.Contains(output, "Removed nodes: n1 at "+nodes[0].Addr) {
		t.Fatalf("exit code %d, %s", code, output)
	}

	survivor.Start(t)
	survivor.WaitServes(t)
	for i := range keys {
		nodetest.WantGet(t, survivor.Addr, fmt.Sprintf("key:%d", i), fmt.Sprint(i))
	}
	if history := nodetest.Flat(nodetest.Do(t, survivor.Addr, "CODIS.HISTORY", "5")); !strings.Contains(history, "recovered as") || !strings.Contains(history, "codis recover by") {
		t.Errorf("history: %s", history)
	}

	old.DeleteFlag("--join")
	old.Start(t)
	old.WaitLog(t, "recovered without this node")
	nodetest.WaitExit(t, old.Process)
	nodetest.Must(t, os.RemoveAll(old.Dir))
	old.Flags = append(old.Flags, "--join", survivor.Addr)
	old.Start(t)
	old.WaitServes(t)
}

// TestExportAndImport imports one cluster's topology into a new cluster, which then serves the same servers and keys.
func TestExportAndImport(t *testing.T) {
	t.Parallel()
	master := resptest.StartRedis(t)
	replica := resptest.StartRedis(t)
	old := nodetest.NewCluster(t, 1, []string{master.Addr, replica.Addr}, []string{resptest.StartRedis(t).Addr})
	for i := range 100 {
		nodetest.Do(t, old.Addr(0), "SET", fmt.Sprintf("key:%d", i), fmt.Sprint(i))
	}
	nodetest.Do(t, old.Addr(0), "CODIS.CONFIG", "SET", "timeout", "7m")
	file := filepath.Join(t.TempDir(), "cluster.json")
	code, text := nodetest.RunBinary(t, "export", "--addr", old.Addr(0))
	if code != 0 {
		t.Fatal(text)
	}
	nodetest.Must(t, os.WriteFile(file, []byte(text), 0o600))
	old.Stop(0)
	// Simulate an old cluster whose epochs are far beyond those of the new one.
	nodetest.Do(t, master.Addr, "SET", fence.GroupKey, "1000000")

	c := nodetest.NewCluster(t, 1)
	nodetest.WantExit(t, 0, "would import 2 groups with 3 servers, 1024 slots, 3 settings", "import", file, "--dry-run", "--addr", c.Addr(0))
	if code, output := nodetest.RunBinary(t, "import", file, "--addr", c.Addr(0)); code != 0 || !strings.Contains(output, "belonged to another cluster") ||
		strings.Contains(output, "warning") {
		t.Fatalf("exit code %d, %s", code, output)
	}
	c.WaitReady(0)
	if got := master.Do(t, "GET", fence.GroupKey); got == "1000000" {
		t.Error("the import has left the old cluster's epoch")
	}
	// Simulate an import by a version that did not check for leftover epochs. After a promotion, the leader would repair the key.
	nodetest.Do(t, master.Addr, "MSET", fence.GroupKey, "1000000", string(fence.AppendFenceKey(nil, 1000000)), "1000000")
	if code, output := nodetest.RunBinary(t, "group", "promote", "1", replica.Addr, "--addr", c.Addr(0)); code == 0 || !strings.Contains(output, "then run codis fsck --repair") {
		t.Errorf("exit code %d, %s", code, output)
	}
	nodetest.WantExit(t, 0, "2 of about 2 keys", "fsck", "--repair", "--addr", c.Addr(0))
	nodetest.WantExit(t, 0, "", "group", "promote", "1", replica.Addr, "--addr", c.Addr(0))
	for i := range 100 {
		nodetest.WantGet(t, c.Addr(0), fmt.Sprintf("key:%d", i), fmt.Sprint(i))
	}
	nodetest.WantText(t, nodetest.Flat(nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "GET", "timeout")), "7m")
	nodetest.WantExit(t, 1, "2 groups", "import", file, "--addr", c.Addr(0))
}
