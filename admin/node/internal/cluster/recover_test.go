package cluster_test

import (
	"errors"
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
	if code, output := nodetest.RunBinary(t, "recover", "--dir", survivor.Dir(), "--yes"); code != 1 || !strings.Contains(output, "another process owns") {
		t.Errorf("while the node runs: exit code %d, %s", code, output)
	}
	survivor.Stop(nodetest.Within(t, nodetest.Timeout))
	if code, output := nodetest.RunBinary(t, "recover", "--dir", survivor.Dir(), "--yes"); code != 1 || !strings.Contains(output, "n1 at "+nodes[0].Addr) {
		t.Errorf("while the others run: exit code %d, %s", code, output)
	}
	for _, p := range nodes {
		p.Kill()
	}
	if err := os.RemoveAll(nodes[0].Dir()); err != nil {
		t.Fatal(err)
	}
	// Without --yes, the confirmation prompt reads no input.
	if code, output := nodetest.RunBinary(t, "recover", "--dir", survivor.Dir()); code != 1 || !strings.Contains(output, "nothing was changed") {
		t.Errorf("without an answer: exit code %d, %s", code, output)
	}
	code, output := nodetest.RunBinary(t, "recover", "--dir", survivor.Dir(), "--yes")
	t.Log(output)
	if code != 0 || !strings.Contains(output, "Removed nodes: n1 at "+nodes[0].Addr) {
		t.Fatalf("exit code %d, %s", code, output)
	}

	survivor.Start(t)
	nodetest.WaitServes(t, survivor)
	for i := range keys {
		if got := nodetest.Do(t, survivor.Addr, "GET", fmt.Sprintf("key:%d", i)).Text(); got != fmt.Sprint(i) {
			t.Errorf("key:%d is %q", i, got)
		}
	}
	if history := nodetest.Flat(nodetest.Do(t, survivor.Addr, "CODIS.HISTORY", "5")); !strings.Contains(history, "recovered as") || !strings.Contains(history, "codis recover by") {
		t.Errorf("history: %s", history)
	}

	old.Spec.Args = old.Spec.Args[:len(old.Spec.Args)-2] // without --join
	old.Start(t)
	old.WaitLog(t, "recovered without this node")
	nodetest.WaitFor(t, "the old node to end", func() error {
		select {
		case <-old.Done():
			return nil
		default:
			return errors.New("it runs")
		}
	})
	if err := os.RemoveAll(old.Dir()); err != nil {
		t.Fatal(err)
	}
	old.Spec.Args = append(old.Spec.Args, "--join", survivor.Addr)
	old.Start(t)
	nodetest.WaitServes(t, old)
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
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	old.Stop(0)
	// Simulate an old cluster whose epochs are far beyond those of the new one.
	nodetest.Do(t, master.Addr, "SET", fence.GroupKey, "1000000")

	c := nodetest.NewCluster(t, 1)
	if code, output := nodetest.RunBinary(t, "import", file, "--dry-run", "--addr", c.Addr(0)); code != 0 || !strings.Contains(output, "would import 2 groups with 3 servers, 1024 slots, 1 settings") {
		t.Fatalf("dry run: exit code %d, %s", code, output)
	}
	if code, output := nodetest.RunBinary(t, "import", file, "--addr", c.Addr(0)); code != 0 || !strings.Contains(output, "belonged to another cluster") ||
		strings.Contains(output, "warning") {
		t.Fatalf("exit code %d, %s", code, output)
	}
	c.WaitReady(0)
	if code, output := nodetest.RunBinary(t, "group", "promote", "1", replica.Addr, "--addr", c.Addr(0)); code != 0 {
		t.Errorf("a server of the old cluster can't be promoted: %s", output)
	}
	// Simulate an import by a version that did not check for leftover epochs.
	nodetest.Do(t, replica.Addr, "SET", fence.GroupKey, "1000000")
	nodetest.Do(t, replica.Addr, "SET", string(fence.AppendFenceKey(nil, 1000000)), "1000000")
	if code, output := nodetest.RunBinary(t, "group", "promote", "1", master.Addr, "--addr", c.Addr(0)); code == 0 || !strings.Contains(output, "then run codis fsck --repair") {
		t.Errorf("exit code %d, %s", code, output)
	}
	if code, output := nodetest.RunBinary(t, "fsck", "--repair", "--addr", c.Addr(0)); code != 0 || !strings.Contains(output, "2 of about 2 keys") {
		t.Errorf("exit code %d, %s", code, output)
	}
	if code, output := nodetest.RunBinary(t, "group", "promote", "1", master.Addr, "--addr", c.Addr(0)); code != 0 {
		t.Errorf("still blocked after the repair: %s", output)
	}
	for i := range 100 {
		if got := nodetest.Do(t, c.Addr(0), "GET", fmt.Sprintf("key:%d", i)).Text(); got != fmt.Sprint(i) {
			t.Errorf("key:%d is %q", i, got)
		}
	}
	if got := nodetest.Flat(nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "GET", "timeout")); !strings.Contains(got, "7m") {
		t.Errorf("timeout is %s", got)
	}
	if code, output := nodetest.RunBinary(t, "import", file, "--addr", c.Addr(0)); code != 1 || !strings.Contains(output, "2 groups") {
		t.Errorf("a second time: exit code %d, %s", code, output)
	}
}
