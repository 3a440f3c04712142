package backup

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"

	"codis/admin"
	"codis/migrate/fence"
	"codis/migrate/rdb"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

type servers = []*resptest.Server

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// tableOf returns an export in which the groups share the slots equally.
func tableOf(groups ...servers) []byte {
	var rows, slots []string
	for i, g := range groups {
		var addrs []string
		for _, s := range g {
			addrs = append(addrs, fmt.Sprintf(`{"addr":%q}`, s.Addr))
		}
		rows = append(rows, fmt.Sprintf(`{"id":%d,"master":%q,"servers":[%s]}`, i+1, g[0].Addr, strings.Join(addrs, ",")))
		slots = append(slots, fmt.Sprintf(`{"start":%d,"end":%d,"group":%d}`, i*1024/len(groups), (i+1)*1024/len(groups)-1, i+1))
	}
	return fmt.Appendf(nil, `{"codis_export":1,"groups":[%s],"slots":[%s],"secrets_left_out":["user shop"]}`, strings.Join(rows, ","), strings.Join(slots, ","))
}

var errUnmanaged = &resp.ServerError{Code: "NOSERVER", Text: "NOSERVER the cluster has no managed servers"}

// newConfig scripts the node's replies. The tests in admin/node use real nodes.
func newConfig(t *testing.T, groups ...servers) Config {
	replies := map[string]string{"CODIS.JOBS": "[]", "CODIS.GROUPS": "[]", "CODIS.EXPORT": string(tableOf(groups...)), "CODIS.IMPORT": "{}", "CODIS.USERS": `[{"name":"shop","rules":"on +get"}]`}
	return Config{Dir: filepath.Join(t.TempDir(), "backup"), Ask: func(_ context.Context, command ...string) ([]byte, error) {
		if command[0] == "CODIS.RESTORE" {
			return nil, errUnmanaged
		}
		return []byte(replies[command[0]]), nil
	}}
}

func mustSave(t *testing.T, groups ...servers) (Config, string) {
	t.Helper()
	c := newConfig(t, groups...)
	notes, err := Save(t.Context(), c)
	must(t, err)
	return c, strings.Join(notes, "\n")
}

func fill(t *testing.T, s *resptest.Server, keys int) {
	t.Helper()
	s.Do(t, "EVAL", "for i = 1, tonumber(ARGV[1]) do redis.call('SET', 'key' .. i, string.rep('x', 500)) end", "0", fmt.Sprint(keys))
}

// change modifies a backup directory.
type change func(*testing.T, Config)

func changed(t *testing.T, original Config, changes ...change) Config {
	t.Helper()
	c := original
	c.Dir = t.TempDir()
	must(t, os.CopyFS(c.Dir, os.DirFS(original.Dir)))
	for _, apply := range changes {
		apply(t, c)
	}
	return c
}

func edit(name string, f func([]byte) []byte) change {
	return func(t *testing.T, c Config) {
		data, err := os.ReadFile(c.path(name))
		must(t, err)
		must(t, os.WriteFile(c.path(name), f(data), 0o600))
	}
}

func replace(name string, pairs ...string) change {
	return edit(name, func(b []byte) []byte { return []byte(strings.NewReplacer(pairs...).Replace(string(b))) })
}

func remove(name string) change {
	return func(t *testing.T, c Config) { must(t, os.Remove(c.path(name))) }
}

func TestVerify(t *testing.T) {
	t.Parallel()
	one, two := resptest.StartRedis(t), resptest.StartRedis(t, "--rdbchecksum", "no")
	fill(t, one, 100)
	fill(t, two, 50)
	one.Do(t, "SET", fence.GroupKey, "1")
	original, _ := mustSave(t, servers{one}, servers{two})
	original.Ask = nil // neither Verify nor a refused Restore may contact a node

	older := remove(manifestFile)
	truncate := edit("group-1.rdb", func(b []byte) []byte { return b[:len(b)-20] })
	flip := func(b []byte) []byte { b[len(b)/2] ^= 1; return b }
	dropGroup := edit(tableFile, func(b []byte) []byte {
		e, _ := admin.ParseExport(b)
		e.Groups, e.Slots = e.Groups[:1], e.Slots[:1]
		b, _ = json.Marshal(e)
		return b
	})
	bom := func(b []byte) []byte {
		return append([]byte("\ufeff"), bytes.ReplaceAll(b, []byte("\n"), []byte("\r\n"))...)
	}
	utf16 := func(b []byte) []byte {
		b, _ = unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().Bytes(b)
		return b
	}
	for name, tc := range map[string]struct {
		changes []change
		ok      bool
		want    string
	}{
		"intact":                 {ok: true, want: "group 1: 100 keys"},
		"BOM and CRLF":           {[]change{edit(tableFile, bom), edit(manifestFile, bom), edit(usersFile, bom)}, true, "group 2: 50 keys"},
		"UTF-16":                 {[]change{edit(tableFile, utf16)}, true, "group 2: 50 keys"},
		"older":                  {[]change{older}, true, "group-2.rdb has no checksum"},
		"older, partial":         {[]change{older, dropGroup, remove("group-2.rdb")}, true, "starting at slot 512"},
		"truncated":              {[]change{truncate}, false, "group-1.rdb: damaged"},
		"older, truncated":       {[]change{older, truncate}, false, rdb.ErrDamaged.Error()},
		"older, empty":           {[]change{older, edit("group-1.rdb", func([]byte) []byte { return nil })}, false, "truncated to 0"},
		"older, bit flip":        {[]change{older, edit("group-1.rdb", flip)}, false, "CRC-64"},
		"bit flip without CRC":   {[]change{edit("group-2.rdb", flip)}, false, "SHA-256"},
		"file missing":           {[]change{remove("group-2.rdb")}, false, "group-2.rdb"},
		"older, group removed":   {[]change{older, dropGroup}, false, "no group for group-2.rdb"},
		"group and file removed": {[]change{dropGroup, remove("group-2.rdb")}, false, "group 2 (group-2.rdb, 50 keys) is missing"},
		"slots reassigned":       {[]change{replace(tableFile, `"group": 2`, `"group": 1`)}, false, "slot 512"},
		"users missing":          {[]change{remove(usersFile)}, false, usersFile},
		"users changed":          {[]change{replace(usersFile, "+get", "+set")}, false, usersFile},
		"counts changed":         {[]change{replace(manifestFile, `"keys": 100`, `"keys": 900`)}, false, "key counts"},
		"syntax error":           {[]change{replace(tableFile, `"id": 1,`, `"id": 1,,`)}, false, "line 5"},
		"wrong type":             {[]change{replace(tableFile, `"id": 1`, `"id": "1"`)}, false, "line 5"},
		"misspelled field":       {[]change{replace(tableFile, `"master"`, `"mastr"`)}, false, "line 6"},
	} {
		t.Run(name, func(t *testing.T) {
			c := changed(t, original, tc.changes...)
			notes, err := Verify(t.Context(), c)
			if got := fmt.Sprint(notes, err); (err == nil) != tc.ok || !strings.Contains(got, tc.want) {
				t.Fatalf("got %s, want %q", got, tc.want)
			}
			if !tc.ok {
				if _, restore := Restore(t.Context(), c); fmt.Sprint(restore) != err.Error() {
					t.Errorf("Restore: got %v, want %v", restore, err)
				}
			}
		})
	}
}
