package journal

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/raftstore/topology"
)

// newStore returns a store with room for three of the copies that add creates.
func newStore(t *testing.T) (*Store, *topology.State) {
	state := topology.NewState()
	state.Settings["kept-copy-max-bytes"] = "3500"
	return openStore(t, t.TempDir(), state), state
}

func add(s *Store, id string, age time.Duration) error {
	_, err := s.save(Copy{ID: id, At: time.Now().Add(-age).UnixMilli()}, 1000, func(dir string) error {
		return os.WriteFile(filepath.Join(dir, "dump.rdb"), make([]byte, 1000), 0o600)
	})
	return err
}

func wantIDs(t *testing.T, s *Store, want ...string) {
	t.Helper()
	var got []string
	for _, c := range s.List() {
		got = append(got, c.ID)
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestOnlyOldCopiesMakeRoom(t *testing.T) {
	s, state := newStore(t)
	if err := errors.Join(add(s, "a", 50*time.Hour), add(s, "b", 30*time.Hour), add(s, "c", time.Hour), add(s, "d", 0)); err != nil {
		t.Fatal(err)
	}
	wantIDs(t, s, "b", "c", "d")
	state.Settings["kept-copy-max-bytes"] = "1"
	if err := add(s, "e", 0); !strings.Contains(fmt.Sprint(err), "has room for 0") {
		t.Errorf("got %v", err)
	}
	wantIDs(t, s, "b", "c", "d") // deleting b would not have helped
	s.Prune(time.Now())
	wantIDs(t, s, "c", "d")
	state.Settings["kept-copy-max-age"] = "30m"
	s.Prune(time.Now())
	wantIDs(t, s, "d")
}

func TestFailedCopyLeavesNothing(t *testing.T) {
	s, _ := newStore(t)
	failure := errors.New("truncated")
	if _, err := s.save(Copy{ID: "a"}, 1, func(string) error { return failure }); !errors.Is(err, failure) || subdirectories(s.kept) != nil {
		t.Errorf("got %v and %v", err, subdirectories(s.kept))
	}
}

func TestDeleteSparesServers(t *testing.T) {
	s, state := newStore(t)
	state.Nodes["n1"], state.Nodes["n2"] = topology.Node{}, topology.Node{}
	state.Fleet.Servers = []topology.ManagedServer{{ID: "own", Node: "n1"}, {ID: "copied", Node: "n2"}, {ID: "awaited", Node: "n3"}}
	servers := filepath.Join(s.cfg.Dir, "servers")
	for _, id := range []string{"own", "copied", "awaited", "former"} {
		if err := os.MkdirAll(filepath.Join(servers, id), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	wantIDs(t, s, "copied", "former")
	for _, id := range []string{"own", "copied", "awaited", "..", "../servers", ""} {
		if s.Delete(id) == nil {
			t.Errorf("%q was deleted", id)
		}
	}
	if err := s.Delete("former"); err != nil || len(subdirectories(servers)) != 3 {
		t.Errorf("got %v and %v", err, subdirectories(servers))
	}
}

// addHistory adds a closed segment of 1000 bytes.
func addHistory(tb testing.TB, s *Store, name string, age time.Duration) {
	dir := filepath.Join(s.history, name)
	must(tb, os.MkdirAll(dir, 0o700))
	s.entries = append(s.entries, &entry{dir: dir, Segment: Segment{From: time.Now().Add(-age).UnixMilli(), Until: time.Now().Add(-age).UnixMilli(), Bytes: 1000}})
}

func TestHistoryIsDeletedFirst(t *testing.T) {
	s, state := newStore(t)
	want := func(names ...string) {
		t.Helper()
		if got := subdirectories(s.history); !slices.Equal(got, names) {
			t.Errorf("got %v, want %v", got, names)
		}
	}
	must(t, add(s, "old-copy", 50*time.Hour))
	for name, age := range map[string]time.Duration{"a": 25 * time.Hour, "b": time.Hour, "c": time.Minute} {
		addHistory(t, s, name, age)
	}
	state.Settings["kept-copy-max-bytes"] = "1mb"
	s.Prune(time.Now())
	want("b", "c")
	state.Settings["kept-copy-max-bytes"] = "3500"
	must(t, add(s, "new-copy", 0))
	want("c")
	wantIDs(t, s, "old-copy", "new-copy")
	state.Settings["journal-max-age"] = "0"
	s.Prune(time.Now())
	want()
	wantIDs(t, s, "old-copy", "new-copy")
}

func TestHistoryLeavesRoomForServers(t *testing.T) {
	const gb = 1 << 30
	for _, tt := range []struct {
		free, live int64
		victims    int
	}{{22 * gb, 10 * gb, 0}, {19 * gb, 10 * gb, 2}, {gb / 2, 0, 1}, {0, 10 * gb, 3}} {
		p := space{total: 100 * gb, free: tt.free, unused: gb, live: tt.live}
		for range 3 {
			p.history = append(p.history, &entry{Segment: Segment{Bytes: gb}})
		}
		if got := len(p.victims(0)); got != tt.victims {
			t.Errorf("%+v: got %d victims", tt, got)
		}
	}
}

// BenchmarkPrune expires all copies at once.
func BenchmarkPrune(b *testing.B) {
	for _, n := range []int{100, 1000, 10000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			for b.Loop() {
				b.StopTimer()
				dir := b.TempDir()
				for i := range n {
					path := filepath.Join(dir, "kept", fmt.Sprint(i))
					must(b, errors.Join(os.MkdirAll(path, 0o700), os.WriteFile(filepath.Join(path, copyFile), fmt.Appendf(nil, `{"id":"%d"}`, i), 0o600)))
				}
				s := openStore(b, dir, topology.NewState())
				b.StartTimer()
				if s.Prune(time.Now()); len(s.entries) != 0 {
					b.Fatal("copies are left")
				}
			}
		})
	}
}
