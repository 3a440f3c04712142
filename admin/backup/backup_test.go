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

// TestRefusals: what can't become a whole backup, or is none, is refused before any server is
// asked. What goes well is tested with real servers, by TestBackup in admin/node.
func TestRefusals(t *testing.T) {
	t.Parallel()
	answers := func(jobs, export string) func(context.Context, ...string) ([]byte, error) {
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
		says string
	}{
		"slots move":     {do: Save, c: Config{Dir: t.TempDir(), Ask: answers(`[{"id": 7, "batches": [{"epoch": 1}]}]`, "")}, is: ErrMoving, says: "codis job 7 wait"},
		"no groups":      {do: Save, c: Config{Dir: t.TempDir(), Ask: answers(`[{"id": 7, "batches": []}]`, `{"groups": []}`)}, says: "no groups"},
		"disk away":      {do: Save, c: Config{Dir: filepath.Join(used, "mnt", "monday")}, is: os.ErrNotExist, says: "mount its disk"},
		"directory used": {do: Save, c: Config{Dir: used}, is: ErrNotEmpty, says: used},
		"broken off":     {do: Restore, c: Config{Dir: used}, is: os.ErrNotExist, says: "no backup"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, err := row.do(t.Context(), row.c)
			if err == nil || row.is != nil && !errors.Is(err, row.is) || !strings.Contains(err.Error(), row.says) {
				t.Errorf("got %v, want %v with %q", err, row.is, row.says)
			}
		})
	}
}

// TestBusyServer: a server that rewrites its append-only file begins its copy later than the others. Their data would be of
// different moments.
func TestBusyServer(t *testing.T) {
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
	_, _ = server.Client(t).Do(t.Context(), "SHUTDOWN", "NOSAVE") // ends the rewriting, too, and gives no answer
}

// TestTLS: servers that are reached with TLS give their data, and get it back, with TLS.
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
