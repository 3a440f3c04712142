package backup

import (
	"context"
	"strings"
	"testing"

	"codis/migrate/rdb"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

func onto(groups ...servers) change {
	return edit(tableFile, func([]byte) []byte { return tableOf(groups...) })
}

func wantEmptyMasters(t *testing.T, list ...*resptest.Server) {
	t.Helper()
	for _, s := range list {
		if info := s.Do(t, "INFO"); !strings.Contains(info, "role:master") || strings.Contains(info, ":keys=") || s.Setting(t, "masterauth") != "" {
			t.Errorf("%s is not an unconfigured, empty master:\n%s", s.Addr, info)
		}
	}
}

func TestRestoreRefusesOrRollsBack(t *testing.T) {
	t.Parallel()
	source := resptest.StartRedis(t)
	fill(t, source, 20000)
	source.Do(t, "MOVE", "key1", "9")
	original, _ := mustSave(t, servers{source})
	evicts, few := []string{"--maxmemory", "5mb", "--maxmemory-policy", "allkeys-lru"}, []string{"--databases", "4"}
	for name, tc := range map[string]struct {
		master, replica []string
		changes         []change
		want            string
	}{
		"master evicts":        {master: evicts, want: "raise its maxmemory; nothing was restored"},
		"replica evicts":       {replica: evicts, want: "raise its maxmemory; nothing was restored"},
		"evicts, older backup": {master: evicts, changes: []change{remove(manifestFile)}, want: "raise its maxmemory; rolled back"},
		"too few databases":    {master: few, replica: few, want: "database 9"},
		"other key count":      {changes: []change{replace(manifestFile, `"keys": 20000`, `"keys": 20001`, `"keys": 19999`, `"keys": 20000`)}, want: "loaded 20000 keys"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			group := servers{resptest.StartRedis(t, tc.master...), resptest.StartRedis(t, tc.replica...)}
			if _, err := Restore(t.Context(), changed(t, original, append(tc.changes, onto(group))...)); err == nil || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("got %v, want %q", err, tc.want)
			}
			wantEmptyMasters(t, group...)
			group[0].Restart(t)
			wantEmptyMasters(t, group[0])
		})
	}
}

func TestRestoreChecksRDBVersion(t *testing.T) {
	t.Parallel()
	newer, older := resptest.StartNewer(t), resptest.StartRedis(t)
	original, _ := mustSave(t, servers{newer})
	for _, group := range []servers{{older}, {newer, older}} {
		_, err := Restore(t.Context(), changed(t, original, onto(group)))
		resptest.WantError(t, err, rdb.ErrVersion, older.Addr, "nothing was restored")
	}
	original, _ = mustSave(t, servers{older})
	_, err := Restore(t.Context(), changed(t, original, onto(servers{newer})))
	must(t, err)
}

func TestRestoreAllowsForExpiredKeys(t *testing.T) {
	t.Parallel()
	source, target := resptest.StartRedis(t), resptest.StartRedis(t)
	source.Do(t, "SET", "stays", "1")
	source.Do(t, "SET", "expires", "1", "PX", "1000")
	original, _ := mustSave(t, servers{source})
	resptest.WaitFor(t, "the key to expire", func() bool { return source.Do(t, "EXISTS", "expires") == "0" })
	_, err := Restore(t.Context(), changed(t, original, onto(servers{target})))
	must(t, err)
	if got := target.Do(t, "EXISTS", "stays", "expires"); got != "1" {
		t.Errorf("%s keys exist, want 1", got)
	}
}

// TestRestoreAfterFailedImport checks that restored data is deleted only if the cluster is known not to serve it.
func TestRestoreAfterFailedImport(t *testing.T) {
	t.Parallel()
	source := resptest.StartRedis(t)
	fill(t, source, 3)
	original, _ := mustSave(t, servers{source})
	for code, want := range map[string]string{"NOLEADER": "0", "UNKNOWN": "3"} {
		target, node := resptest.StartRedis(t), newConfig(t)
		c := changed(t, original, onto(servers{target}))
		c.Ask = func(ctx context.Context, command ...string) ([]byte, error) {
			if command[0] == "CODIS.IMPORT" && len(command) == 2 {
				return nil, &resp.ServerError{Code: code, Text: code}
			}
			return node.Ask(ctx, command...)
		}
		_, err := Restore(t.Context(), c)
		if got := target.Do(t, "DBSIZE"); err == nil || got != want {
			t.Errorf("%s: got %s keys and %v, want %s keys and an error", code, got, err, want)
		}
	}
}

func TestRestoreLeavesServerAtReusedAddressAlone(t *testing.T) {
	t.Parallel()
	other := resptest.StartRedis(t)
	s := &server{target: Config{}.target(other.Addr), managedID: "7100-removed"}
	if _, err := s.do(t.Context(), "SET", "a", "1"); err == nil || other.Do(t, "DBSIZE") != "0" {
		t.Errorf("got %v, want the command to be withheld", err)
	}
}
