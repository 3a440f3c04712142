package node_test

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"testing"

	"codis/admin"
	"codis/migrate/fence"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

var withAOF = []string{resptest.WithFile, "--appendonly", "yes", "--appendfsync", "always"}

// guarded is a single-node cluster of external servers whose data is protected by labels and the restart guard.
type guarded struct {
	*cluster
	t      *testing.T
	groups [][]*resptest.Server
}

// newGuarded starts groups of the given sizes, and waits until their data is labelled on disk.
func newGuarded(t *testing.T, args []string, sizes ...int) *guarded {
	t.Helper()
	resptest.Needs(t, 7, 0)
	g, addrs := &guarded{t: t}, make([][]string, len(sizes))
	for i, size := range sizes {
		g.groups = append(g.groups, nil)
		for range size {
			s := resptest.StartRedis(t, args...)
			g.groups[i], addrs[i] = append(g.groups[i], s), append(addrs[i], s.Addr)
		}
	}
	g.cluster = newCluster(t, 1, addrs...)
	g.do("CODIS.CONFIG", "SET", "failover-interval", "0", "down-after", "1s")
	g.settle()
	return g
}

func (g *guarded) do(args ...string) resp.Reply { g.t.Helper(); return do(g.t, g.addr(0), args...) }

// settle waits until every group is labelled, and every replica is in sync and has the restart guard in its config file.
func (g *guarded) settle() {
	g.t.Helper()
	waitFor(g.t, "the groups to settle", func() error {
		for id, group := range g.nodes[0].Store().State().Groups {
			var master resp.Info
			for _, s := range g.groups[id-1] {
				if s.Addr == group.Master {
					master = resp.ParseInfo(s.Do(g.t, "INFO"))
				}
			}
			for _, s := range g.groups[id-1] {
				info := resp.ParseInfo(s.Do(g.t, "INFO"))
				switch {
				case group.Identity == nil || info["loading"] != "0" || s.Do(g.t, "EXISTS", fence.HeartbeatKey) != "1":
					return fmt.Errorf("%s has no label", s.Addr)
				case info["aof_enabled"] == "1" && info["maxmemory"] == "0" && slices.Contains(group.Identity.Pending, s.Addr):
					return fmt.Errorf("%s has not saved its label", s.Addr)
				case s.Addr != group.Master && (info["master_link_status"] != "up" || s.Setting(g.t, "masteruser") == "" || info.Int("master_repl_offset") < master.Int("master_repl_offset")):
					return fmt.Errorf("%s is not in sync", s.Addr)
				}
			}
		}
		return nil
	})
}

func (g *guarded) write(prefix string, n int) {
	g.t.Helper()
	args := []string{"MSET"}
	for i := range n {
		args = append(args, fmt.Sprint(prefix, i), "v")
	}
	g.do(args...)
}

// wantKeys waits until the cluster serves the keys that write stored. A missing key fails the test immediately.
func (g *guarded) wantKeys(prefix string, n int) {
	g.t.Helper()
	args := []string{"EXISTS"}
	for i := range n {
		args = append(args, fmt.Sprint(prefix, i))
	}
	waitFor(g.t, "the keys", func() error {
		got, err := try(g.t, g.addr(0), args...)
		if err == nil && got.Int != int64(n) {
			g.t.Fatalf("got %d of %d keys; history:\n%s", got.Int, n, g.history())
		}
		return err
	})
}

func (g *guarded) history() string { return flat(g.do("CODIS.HISTORY")) }

func (g *guarded) awaitHistory(text string) {
	g.t.Helper()
	waitFor(g.t, text, func() error { return lacks(g.history(), text) })
}

func lacks(text string, parts ...string) error {
	if !containsAll(text, parts) {
		return fmt.Errorf("%q is missing from %s", parts, text)
	}
	return nil
}

// awaitWarning waits for a warning whose text contains all parts.
func awaitWarning(t *testing.T, addr, code string, parts ...string) (found admin.Warning) {
	t.Helper()
	waitFor(t, "the warning "+code, func() error {
		var o admin.Overview
		text := do(t, addr, "CODIS.JSON", "CODIS.INFO").Str
		err := json.Unmarshal(text, &o)
		for _, found = range o.Warnings {
			if found.Code == code && containsAll(found.Text, parts) {
				return nil
			}
		}
		return fmt.Errorf("%v: %s", err, text)
	})
	return found
}

func keptCopies(t *testing.T, addr string) (list []admin.KeptCopy) {
	t.Helper()
	if err := json.Unmarshal(do(t, addr, "CODIS.JSON", "CODIS.KEPT").Str, &list); err != nil {
		t.Fatal(err)
	}
	return list
}

// awaitKept waits until the cluster has exactly one kept copy.
func awaitKept(t *testing.T, addr string) (list []admin.KeptCopy) {
	t.Helper()
	waitFor(t, "a kept copy", func() error {
		if list = keptCopies(t, addr); len(list) != 1 {
			return fmt.Errorf("got %+v; history: %s", list, flat(do(t, addr, "CODIS.HISTORY")))
		}
		return nil
	})
	return list
}

// swapFiles exchanges the directories of two stopped servers, so that each appears to return at the other's address.
func swapFiles(t *testing.T, a, b *resptest.Server) {
	t.Helper()
	for _, rename := range [][2]string{{a.Dir, a.Dir + ".tmp"}, {b.Dir, a.Dir}, {a.Dir + ".tmp", b.Dir}} {
		if err := os.Rename(rename[0], rename[1]); err != nil {
			t.Fatal(err)
		}
	}
}

// snapshotFiles copies a server's files, and returns a function that kills the server and restores them.
func snapshotFiles(t *testing.T, s *resptest.Server) (restore func()) {
	saved := &resptest.Server{Dir: t.TempDir()}
	if err := os.CopyFS(saved.Dir, os.DirFS(s.Dir)); err != nil {
		t.Fatal(err)
	}
	return func() { s.Kill(); swapFiles(t, s, saved) }
}
