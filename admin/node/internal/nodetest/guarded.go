package nodetest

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

// WithAOF holds the arguments for a server with a config file and a synchronous append-only file.
var WithAOF = []string{resptest.WithFile, "--appendonly", "yes", "--appendfsync", "always"}

// Guarded is a single-node cluster of external servers whose data is protected by labels and the restart guard.
type Guarded struct {
	*Cluster
	T      *testing.T
	Groups [][]*resptest.Server
}

// NewGuarded starts groups of the given sizes, and waits until their data is labelled on disk.
func NewGuarded(t *testing.T, args []string, sizes ...int) *Guarded {
	t.Helper()
	resptest.Needs(t, 7, 0)
	g, addrs := &Guarded{T: t}, make([][]string, len(sizes))
	for i, size := range sizes {
		g.Groups = append(g.Groups, nil)
		for range size {
			s := resptest.StartRedis(t, args...)
			g.Groups[i], addrs[i] = append(g.Groups[i], s), append(addrs[i], s.Addr)
		}
	}
	g.Cluster = NewCluster(t, 1, addrs...)
	g.Do("CODIS.CONFIG", "SET", "failover-interval", "0", "down-after", "1s")
	g.Settle()
	return g
}

// Do sends a command to the node.
func (g *Guarded) Do(args ...string) resp.Reply { g.T.Helper(); return Do(g.T, g.Addr(0), args...) }

// Settle waits until every group is labelled, and every replica is in sync and has the restart guard in its config file.
func (g *Guarded) Settle() {
	g.T.Helper()
	WaitFor(g.T, "the groups to settle", func() error {
		for id, group := range g.Nodes[0].Store().State().Groups {
			var master resp.Info
			for _, s := range g.Groups[id-1] {
				if s.Addr == group.Master {
					master = resp.ParseInfo(s.Do(g.T, "INFO"))
				}
			}
			for _, s := range g.Groups[id-1] {
				info := resp.ParseInfo(s.Do(g.T, "INFO"))
				switch {
				case group.Identity == nil || info["loading"] != "0" || s.Do(g.T, "EXISTS", fence.HeartbeatKey) != "1":
					return fmt.Errorf("%s has no label", s.Addr)
				case info["aof_enabled"] == "1" && info["maxmemory"] == "0" && slices.Contains(group.Identity.Pending, s.Addr):
					return fmt.Errorf("%s has not saved its label", s.Addr)
				case s.Addr != group.Master && (info["master_link_status"] != "up" || s.Setting(g.T, "masteruser") == "" || info.Int("master_repl_offset") < master.Int("master_repl_offset")):
					return fmt.Errorf("%s is not in sync", s.Addr)
				}
			}
		}
		return nil
	})
}

// Write stores n keys with the given prefix.
func (g *Guarded) Write(prefix string, n int) {
	g.T.Helper()
	args := []string{"MSET"}
	for i := range n {
		args = append(args, fmt.Sprint(prefix, i), "v")
	}
	g.Do(args...)
}

// WantKeys waits until the cluster serves the keys that Write stored. A missing key fails the test immediately.
func (g *Guarded) WantKeys(prefix string, n int) {
	g.T.Helper()
	args := []string{"EXISTS"}
	for i := range n {
		args = append(args, fmt.Sprint(prefix, i))
	}
	WaitFor(g.T, "the keys", func() error {
		got, err := Try(g.T, g.Addr(0), args...)
		if err == nil && got.Int != int64(n) {
			g.T.Fatalf("got %d of %d keys; history:\n%s", got.Int, n, g.History())
		}
		return err
	})
}

// History returns CODIS.HISTORY as one line.
func (g *Guarded) History() string { return Flat(g.Do("CODIS.HISTORY")) }

// AwaitHistory waits until CODIS.HISTORY contains a text.
func (g *Guarded) AwaitHistory(text string) {
	g.T.Helper()
	WaitFor(g.T, text, func() error { return Lacks(g.History(), text) })
}

// AwaitWarning waits for a warning whose text contains all parts.
func AwaitWarning(t *testing.T, addr, code string, parts ...string) (found admin.Warning) {
	t.Helper()
	WaitFor(t, "the warning "+code, func() error {
		var o admin.Overview
		text := Do(t, addr, "CODIS.JSON", "CODIS.INFO").Str
		err := json.Unmarshal(text, &o)
		for _, found = range o.Warnings {
			if found.Code == code && ContainsAll(found.Text, parts) {
				return nil
			}
		}
		return fmt.Errorf("%v: %s", err, text)
	})
	return found
}

// KeptCopies returns the result of CODIS.KEPT.
func KeptCopies(t *testing.T, addr string) (list []admin.KeptCopy) {
	t.Helper()
	Must(t, json.Unmarshal(Do(t, addr, "CODIS.JSON", "CODIS.KEPT").Str, &list))
	return list
}

// AwaitKept waits until the cluster has exactly one kept copy.
func AwaitKept(t *testing.T, addr string) (list []admin.KeptCopy) {
	t.Helper()
	WaitFor(t, "a kept copy", func() error {
		if list = KeptCopies(t, addr); len(list) != 1 {
			return fmt.Errorf("got %+v; history: %s", list, Flat(Do(t, addr, "CODIS.HISTORY")))
		}
		return nil
	})
	return list
}

// SwapFiles exchanges the directories of two stopped servers, so that each appears to return at the other's address.
func SwapFiles(t *testing.T, a, b *resptest.Server) {
	t.Helper()
	for _, rename := range [][2]string{{a.Dir, a.Dir + ".tmp"}, {b.Dir, a.Dir}, {a.Dir + ".tmp", b.Dir}} {
		Must(t, os.Rename(rename[0], rename[1]))
	}
}

// SnapshotFiles copies a server's files, and returns a function that kills the server and restores them.
func SnapshotFiles(t *testing.T, s *resptest.Server) (restore func()) {
	saved := new(resptest.Server)
	saved.Dir = t.TempDir()
	Must(t, os.CopyFS(saved.Dir, os.DirFS(s.Dir)))
	return func() { s.Kill(); SwapFiles(t, s, saved) }
}

// CutOff stops the node and disconnects the replica of group 1 from its master.
func (g *Guarded) CutOff() {
	g.Stop(0)
	g.Groups[0][0].Do(g.T, "ACL", "DELUSER", "codis-replica")
	g.Groups[0][0].Do(g.T, "CLIENT", "KILL", "TYPE", "replica")
}
