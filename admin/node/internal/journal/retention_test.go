package journal_test

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// onDisk returns the files of all nodes that contain a text.
func (c *cluster) onDisk(text string) (paths []string) {
	for _, p := range c.Nodes {
		_ = filepath.WalkDir(p.Dir, func(path string, _ fs.DirEntry, _ error) error { // files come and go
			if content, _ := os.ReadFile(path); strings.Contains(string(content), text) {
				paths = append(paths, path)
			}
			return nil
		})
	}
	return paths
}

func TestDeletedDataStaysUntilPurged(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := newCluster(t, 2, 0)
	key := resptest.Keys(1, "k", func(slot int) bool { return slot > 1000 })[0]
	deleteSecret := func(secret string) {
		c.do("SET", key, secret)
		c.do("DEL", key)
	}
	deleteSecret("first-secret")
	c.Run("scale --groups 1 --replicas 1")
	servers := c.servers()
	if found := c.onDisk("first-secret"); len(found) != 1 || !strings.Contains(found[0], "/journal/") {
		t.Fatalf("the data of the removed group is in %q", found)
	}
	nodetest.WantText(t, c.Run("journal"), "2 (removed)", "journal-max-age is 24h0m0s")
	c.API().Expect(200, "GET /journal", "")

	deleteSecret("second-secret")
	c.Direct(servers[0].Addr, "SET", "expired", "expired-secret", "PX", "1")
	for _, v := range servers { // as a power cut during a rewrite leaves them
		for _, name := range []string{"temp-rewriteaof-1.aof", "appendonlydir/appendonly.aof.77.base.rdb"} {
			nodetest.Must(t, os.WriteFile(filepath.Join(v.dir, name), []byte("leftover-secret"), 0o600))
		}
	}
	down := c.Nodes[servers[1].node]
	down.Kill()
	c.addr = c.Nodes[servers[0].node].Addr
	c.do("CODIS.CONFIG", "SET", "journal-max-age", "25h")
	nodetest.WantText(t, c.Run("journal purge"), "not complete on "+down.ID)
	down.Start(t)
	resptest.WaitFor(t, "the purge", func() bool { return c.onDisk("-secret") == nil })

	c.Run("config set journal-max-age 0")
	deleteSecret("third-secret")
	for _, v := range servers {
		c.rewrite(v)
	}
	resptest.WaitFor(t, "the journal to expire", func() bool { return c.onDisk("-secret") == nil })
}

// TestGapsAndShortWindowsAreReported stops the node of a server without a replica, and later limits the journal's size.
func TestGapsAndShortWindowsAreReported(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := newCluster(t, 1, 0)
	master := c.servers()[0]
	c.quiesce(master)
	c.Nodes[master.node].Kill()
	for start := time.Now(); time.Since(start) < 2*time.Second; {
		c.Direct(master.Addr, "INCR", "n")
		c.rewrite(master)
	}
	if size := len(master.files("")); size != 3 {
		t.Errorf("a server without its node has accumulated %d files", size)
	}
	c.powerOn()
	nodetest.WaitFor(t, "the gap", func() error {
		return nodetest.Lacks(c.Run("journal"), "group 1 has a gap from", "while the node was stopped")
	})
	if slices.Contains(c.warnings(), "journal-short") {
		t.Error("a new cluster's journal counts as short")
	}
	c.Run("config set kept-copy-max-bytes 1")
	nodetest.AwaitWarning(t, c.addr, "journal-short", "node "+master.node, "that age needs about")
	if g := c.journal().Groups[0]; g.Bytes != 0 || len(g.Gaps) != 0 {
		t.Errorf("got %+v", g)
	}
	_, metrics := nodetest.Get(t, fmt.Sprintf("http://%s/metrics", c.Nodes[master.node].HTTP))
	if nodetest.WantText(t, metrics, "codis_journal_bytes 0\n", "codis_journal_max_age_seconds 86400\n"); strings.Contains(metrics, "codis_journal_window_seconds 0\n") {
		t.Error("the window is 0")
	}
}
