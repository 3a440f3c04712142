package upgrade_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// TestRestoreBackupOfRelease restores a backup that a release wrote onto managed servers. It also restores it onto nodes of that
// release with the current command, since the CLI may be upgraded first.
func TestRestoreBackupOfRelease(t *testing.T) {
	resptest.Long(t)
	forEachRelease(t, func(t *testing.T, r *release) {
		resptest.Needs(t, 6, 2)
		const keys = 200
		dir, old := t.TempDir(), nodetest.StartProcessOf(t, r.binary(t), "n1")
		servers := []*resptest.Server{resptest.StartRedis(t), resptest.StartRedis(t)}
		old.WaitReady(t)
		nodetest.Form(t, []string{old.Addr}, []string{servers[0].Addr}, []string{servers[1].Addr})
		nodetest.Do(t, old.Addr, "CODIS.CONFIG", "SET", "slowlog-max-len", "77")
		exists := []string{"EXISTS"}
		for i := range keys {
			exists = append(exists, fmt.Sprint("key", i))
			nodetest.Do(t, old.Addr, "SET", exists[i+1], "v")
		}
		if r == format4 { // it has no backup command, so a backup is its export and the servers' RDB files
			nodetest.Must(t, os.WriteFile(filepath.Join(dir, "cluster.json"), nodetest.Do(t, old.Addr, "CODIS.EXPORT").Str, 0o600))
			for i, s := range servers {
				s.Do(t, "SAVE")
				nodetest.Must(t, os.Rename(filepath.Join(s.Dir, "dump.rdb"), filepath.Join(dir, fmt.Sprintf("group-%d.rdb", i+1))))
			}
		} else {
			nodetest.Do(t, old.Addr, "CODIS.USER", "SET", "shop", "on", ">till")
			if out, err := exec.CommandContext(t.Context(), r.binary(t), "backup", dir, "--addr", old.Addr).CombinedOutput(); err != nil {
				t.Fatalf("%v: %s", err, out)
			}
		}
		old.Kill()
		check := func(addr string, groups int) {
			t.Helper()
			if got := nodetest.Retry(t, addr, exists...).Int; got != keys || len(nodetest.Do(t, addr, "CODIS.GROUPS").Array) != groups {
				t.Errorf("got %d of %d keys, or not %d groups", got, keys, groups)
			}
			nodetest.WantText(t, nodetest.Flat(nodetest.Do(t, addr, "CODIS.CONFIG", "GET", "slowlog-max-len")), "77")
			if r != format4 {
				nodetest.WantText(t, nodetest.Flat(nodetest.Do(t, addr, "CODIS.USERS")), "shop")
			}
		}
		for flags, groups := range map[string]int{"": 2, " --groups 3": 3} {
			s := nodetest.NewSite(t, 3)
			s.Run("restore " + dir + flags)
			check(s.Addrs(), groups)
			if got := len(nodetest.Attached(s.Settled().Machines...)); got != groups {
				t.Errorf("got %d managed servers, want %d", got, groups)
			}
		}
		if r == format4 {
			return
		}
		for _, s := range servers {
			s.Do(t, "FLUSHALL")
		}
		again := nodetest.StartProcessOf(t, r.binary(t), "n1")
		again.WaitReady(t)
		refusal := "upgrade them"
		if r.format >= format7.format {
			refusal = "no node runs with --servers"
		}
		nodetest.WantExit(t, 1, refusal, "restore", dir, "--groups", "1", "--addr", again.Addr)
		nodetest.WantExit(t, 0, "", "restore", dir, "--addr", again.Addr)
		check(again.Addr, 2)
	})
}

func TestRestoreBackupOfReleasedManagedCluster(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	old, dir := nodetest.NewSiteOf(t, format6.binary(t), 2), t.TempDir()
	old.Run("scale --groups 2 --replicas 0")
	nodetest.Do(t, old.Addrs(), "MSET", "a", "1", "b", "2")
	if out, err := exec.CommandContext(t.Context(), format6.binary(t), "backup", dir, "--addr", old.Addrs()).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	s := nodetest.NewSite(t, 2)
	nodetest.WantText(t, s.Run("restore "+dir), "groups 2, replicas 0", "the backup has no server settings")
	nodetest.WantGet(t, s.Addrs(), "a", "1")
	nodetest.WantGet(t, s.Addrs(), "b", "2")
}
