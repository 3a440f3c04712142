package backup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"codis/router/resp/resptest"
)

func TestRetention(t *testing.T) {
	t.Parallel()
	server, cluster, jobs, recorded := resptest.StartRedis(t), "previous", "[]", 0
	c := Config{Dir: t.TempDir(), Keep: 100, Ask: func(_ context.Context, command ...string) ([]byte, error) {
		if command[0] == "CODIS.BACKUP" {
			recorded++
		}
		table := fmt.Sprintf(`{"cluster_id": %q, "groups": [{"id": 1, "master": %q}]}`, cluster, server.Addr)
		return []byte(map[string]string{"CODIS.JOBS": jobs, "CODIS.GROUPS": "[]", "CODIS.BACKUPS": "{}", "CODIS.EXPORT": table}[command[0]]), nil
	}}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	create := func() string {
		t.Helper()
		notes, err := Create(t.Context(), c)
		check(err)
		return strings.TrimPrefix(notes[1], "saved to ")
	}
	expect := func(dirs ...string) {
		t.Helper()
		for _, dir := range dirs {
			_, err := os.Stat(dir)
			check(err)
		}
		if entries, _ := os.ReadDir(c.Dir); len(entries) != len(dirs) {
			t.Fatalf("got %v, want %q", entries, dirs)
		}
	}
	foreign := create()
	cluster = "current"
	annotated, oldest, renamed, future := create(), create(), c.path("before-upgrade"), c.path("codis-29990101T000000.000Z")
	check(os.WriteFile(filepath.Join(annotated, "notes.txt"), nil, 0o600))
	check(os.Rename(create(), renamed))
	check(os.Rename(create(), future))
	killed, running := Config{Dir: create()}, Config{Dir: c.path("codis-20000101T000000.000Z")}
	check(os.Rename(killed.path(tableFile), killed.path(lockFile)))
	release, err := running.claim()
	check(err)
	defer release()

	c.Keep, jobs, recorded = 1, `[{"id": 7, "batches": [{"epoch": 1}]}]`, 0
	if _, err := Create(t.Context(), c); !errors.Is(err, ErrMoving) || recorded != 0 {
		t.Fatalf("got %v and %d records, want a failure without a record", err, recorded)
	}
	expect(foreign, annotated, renamed, running.Dir, future, oldest)
	c.Keep, jobs = 2, "[]"
	expect(foreign, annotated, renamed, running.Dir, future, create())
	if _, err := Verify(t.Context(), c); err == nil || !strings.Contains(err.Error(), future) {
		t.Errorf("verifying the parent directory: got %v, want the name of the newest backup", err)
	}
	c.Keep = 1
	expect(foreign, filepath.Join(annotated, tableFile), renamed, running.Dir, create())
	c.Keep = 7
	recent := create()
	c.Expired = Began(recent) // other machines have the rest of the seven
	last := create()
	expect(foreign, annotated, renamed, running.Dir, recent, last)
	cluster, c.Keep = "current-r1", 1 // it has no record of those backups
	expect(foreign, annotated, renamed, running.Dir, recent, last, create())
}

func TestChoiceAmongClusters(t *testing.T) {
	a, b, unreadable := Listed{ClusterID: "a"}, Listed{ClusterID: "b"}, Listed{Error: "timeout"}
	recovered := Listed{ClusterID: "a-r1"}
	for _, tc := range []struct {
		list    []Listed
		cluster string
		want    int // -1 if the user must choose
	}{
		{[]Listed{b, a, a, unreadable}, "a", 1}, {[]Listed{b, b}, "a", 0}, {[]Listed{b, a}, "c", -1},
		{[]Listed{unreadable, a}, "a", -1}, {[]Listed{b, unreadable}, "", -1},
		{[]Listed{b, a}, "a-r1", 1}, {[]Listed{recovered, a, a}, "", 0}, {[]Listed{recovered, a}, "a", 1},
		// The former cluster has taken a backup after the recovery.
		{[]Listed{a, recovered}, "a-r1", 1}, {[]Listed{a, recovered}, "a-r2", 1}, {[]Listed{a, unreadable, recovered}, "a-r1", -1},
		{[]Listed{a, recovered}, "", -1}, {[]Listed{recovered, a, recovered}, "", -1},
	} {
		if at, ok := choose(tc.list, tc.cluster); ok != (tc.want >= 0) || ok && at != tc.want {
			t.Errorf("%v for %q: got %d and %v, want %d", tc.list, tc.cluster, at, ok, tc.want)
		}
	}
}

func TestCandidatesIncludeTheBackupBeforeAShrink(t *testing.T) {
	got := candidates("dir", []Listed{{Location: "flushed"}, {Location: "full", Keys: 100}, {Location: "older", Keys: 110}})
	if !strings.Contains(got, "flushed") || !strings.Contains(got, "full") || strings.Contains(got, "older") {
		t.Errorf("got %q", got)
	}
}
