package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"codis/router/resp/resptest"
	"codis/router/secure/securetest"
)

// TestPreconditionsAreCheckedFirst checks that invalid backups and restores fail before any server is contacted. TestBackup in
// admin/node covers the successful cases.
func TestPreconditionsAreCheckedFirst(t *testing.T) {
	t.Parallel()
	replies := func(jobs, export string) func(context.Context, ...string) ([]byte, error) {
		return func(_ context.Context, command ...string) ([]byte, error) {
			return []byte(map[string]string{"CODIS.JOBS": jobs, "CODIS.EXPORT": export}[command[0]]), nil
		}
	}
	used := t.TempDir()
	if err := os.WriteFile(filepath.Join(used, "group-1.rdb"), []byte("REDIS"), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, row := range map[string]struct {
		do   func(context.Context, Config) ([]string, error)
		c    Config
		is   error
		text string
	}{
		"migrating":      {do: Save, c: Config{Dir: t.TempDir(), Ask: replies(`[{"id": 7, "batches": [{"epoch": 1}]}]`, "")}, is: ErrMoving, text: "codis job 7 wait"},
		"no groups":      {do: Save, c: Config{Dir: t.TempDir(), Ask: replies(`[{"id": 7, "batches": []}]`, `{"groups": []}`)}, text: "no groups"},
		"unmounted":      {do: Save, c: Config{Dir: filepath.Join(used, "mnt", "monday")}, is: os.ErrNotExist, text: "mount its disk"},
		"directory used": {do: Save, c: Config{Dir: used}, is: ErrNotEmpty, text: used},
		"incomplete":     {do: Restore, c: Config{Dir: used}, is: os.ErrNotExist, text: "no backup"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, err := row.do(t.Context(), row.c)
			if err == nil || row.is != nil && !errors.Is(err, row.is) || !strings.Contains(err.Error(), row.text) {
				t.Errorf("got %v, want %v with %q", err, row.is, row.text)
			}
		})
	}
}

// TestBusyServerCausesRetry checks that a server whose AOF rewrite delays its snapshot fails the attempt, since the groups'
// snapshots would be inconsistent.
func TestBusyServerCausesRetry(t *testing.T) {
	t.Parallel()
	server := resptest.StartRedis(t)
	server.Do(t, "EVAL", "for i = 1, 2000 do redis.call('SET', i, i) end", "0")
	s := &snapshot{group: group{ID: 1, Master: server.Addr}}
	defer s.close()
	if err := s.open(t.Context(), Config{}); err != nil {
		t.Fatal(err)
	}
	server.Do(t, "CONFIG", "SET", "rdb-key-save-delay", "30000")
	server.Do(t, "BGREWRITEAOF")
	if err := beginAll(t.Context(), []*snapshot{s}); !errors.Is(err, errAgain) {
		t.Errorf("got %v", err)
	}
	_, _ = server.Client(t).Do(t.Context(), "SHUTDOWN", "NOSAVE") // also stops the rewrite; there is no reply
}

// TestTLS checks a backup and restore with servers that use TLS.
func TestTLS(t *testing.T) {
	t.Parallel()
	files := securetest.NewAuthority(t).Issue(t, nil)
	start := func() (*resptest.Server, string) {
		port := strconv.Itoa(resptest.FreePort(t))
		return resptest.StartRedis(t, "--tls-port", port, "--tls-cert-file", files.Cert, "--tls-key-file", files.Key, "--tls-ca-cert-file", files.CA), "127.0.0.1:" + port
	}
	old, from := start()
	next, to := start()
	old.Do(t, "SET", "a", "1")
	settings, err := json.Marshal(map[string]string{"backend-tls": "yes", "backend-tls-ca-cert-file": files.CA, "backend-tls-cert-file": files.Cert, "backend-tls-key-file": files.Key})
	if err != nil {
		t.Fatal(err)
	}
	table := fmt.Sprintf(`{"codis_export":1,"settings":%s,"groups":[{"id":1,"master":%q,"servers":[{"addr":%[2]q}]}]}`, settings, from)
	c := Config{Dir: filepath.Join(t.TempDir(), "backup"), Ask: func(_ context.Context, command ...string) ([]byte, error) {
		return []byte(map[string]string{"CODIS.JOBS": "[]", "CODIS.GROUPS": "[]", "CODIS.EXPORT": table, "CODIS.IMPORT": "{}"}[command[0]]), nil
	}}
	if _, err := Save(t.Context(), c); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(c.Dir, tableFile), []byte(strings.ReplaceAll(table, from, to)), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Restore(t.Context(), c); err != nil {
		t.Fatal(err)
	}
	if got := next.Do(t, "GET", "a"); got != "1" || next.Setting(t, "tls-replication") != "no" {
		t.Errorf("a is %q, tls-replication %s", got, next.Setting(t, "tls-replication"))
	}
}
