package backup

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"codis/migrate/audit"
	"codis/router/resp/resptest"
)

// diverge sends a command that the replica rejects.
func diverge(t *testing.T, master, replica *resptest.Server, key string) {
	t.Helper()
	master.Do(t, "APPEND", key, "more")
	resptest.WaitFor(t, "the rejection", func() bool { return !strings.Contains(replica.Do(t, "INFO", "stats"), "unexpected_error_replies:0") })
}

func TestSaveSkipsDivergedReplica(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 6, 2)
	master := resptest.StartRedis(t, "--repl-ping-replica-period", "3600")
	fill(t, master, 1)
	bad, good := master.StartReplica(t, "--rename-command", "APPEND", ""), master.StartReplica(t)
	wantSource := func(source *resptest.Server, group ...*resptest.Server) {
		t.Helper()
		if _, notes := mustSave(t, group); !strings.Contains(notes, "from "+source.Addr) || !strings.Contains(notes, "diverged") {
			t.Errorf("want a warning and a snapshot from %s, got: %s", source.Addr, notes)
		}
	}

	// The replica diverges after it was chosen, and its key count stays equal.
	s := &snapshot{group: group{Master: master.Addr, Replicas: []string{bad.Addr}}, excluded: map[string]error{}}
	defer s.close()
	must(t, s.open(t.Context(), Config{}))
	diverge(t, master, bad, "key1")
	resptest.WantError(t, s.begin(t.Context()), audit.ErrDiverged, bad.Addr)

	wantSource(good, master, bad, good)
	wantSource(master, master, bad)

	bad.Do(t, "CONFIG", "RESETSTAT")
	c := newConfig(t, servers{master, bad})
	query := c.Ask
	c.Ask = func(ctx context.Context, command ...string) ([]byte, error) {
		if command[0] == "CODIS.GROUPS" { // now only the cluster's record reveals the divergence
			return []byte(`[{"servers":[{"addr":"` + bad.Addr + `","state":"diverged"}]}]`), nil
		}
		return query(ctx, command...)
	}
	if notes, err := Save(t.Context(), c); err != nil || !strings.Contains(notes[0], "from "+master.Addr) {
		t.Errorf("got %q and %v, want a snapshot from the master", notes, err)
	}

	diverge(t, master, bad, "new")
	bad.Do(t, "CONFIG", "RESETSTAT") // now only the key count reveals the divergence
	wantSource(master, master, bad)
}

func TestSaveSkipsReplicaThatCannotSave(t *testing.T) {
	t.Parallel()
	master := resptest.StartRedis(t)
	fill(t, master, 1)
	dir := t.TempDir()
	replica, dump := master.StartReplica(t, "--dir", dir, "--dbfilename", "dump.rdb"), filepath.Join(dir, "dump.rdb")
	must(t, os.RemoveAll(dump))
	must(t, os.Mkdir(dump, 0o700))                                      // its child fails, as on a full disk
	refusing := master.StartReplica(t, "--rename-command", "PSYNC", "") // as if it could not fork
	_, notes := mustSave(t, servers{master, refusing, replica}, servers{resptest.StartRedis(t)})
	if !strings.Contains(notes, "from "+master.Addr) || !strings.Contains(notes, "snapshot of server "+replica.Addr) {
		t.Errorf("want a warning and a snapshot from the master, got: %s", notes)
	}
}

func TestSaveReplacesOnlyAKilledBackup(t *testing.T) {
	t.Parallel()
	c := newConfig(t, servers{resptest.StartRedis(t)})
	release, err := c.claim()
	must(t, err)
	must(t, os.WriteFile(c.path("group-1.rdb.part"), nil, 0o600))
	_, err = Save(t.Context(), c)
	resptest.WantError(t, err, ErrNotEmpty, "another backup")
	release()

	must(t, os.WriteFile(c.path(lockFile), nil, 0o600)) // kill -9 leaves the file, unlocked
	_, err = Save(t.Context(), c)
	must(t, err)

	must(t, os.WriteFile(c.path(lockFile), nil, 0o600)) // killed just after it completed
	_, err = Save(t.Context(), c)
	resptest.WantError(t, err, ErrNotEmpty)
	_, err = Verify(t.Context(), c)
	must(t, err)
}
