package kept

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
	s, err := Open(Config{Node: "n1", Dir: t.TempDir(), State: func() (*topology.State, bool) { return state, true }})
	if err != nil {
		t.Fatal(err)
	}
	return s, state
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
	if _, err := s.Prune(time.Now()); err != nil {
		t.Fatal(err)
	}
	wantIDs(t, s, "c", "d")
	state.Settings["kept-copy-max-age"] = "30m"
	if _, err := s.Prune(time.Now()); err != nil {
		t.Fatal(err)
	}
	wantIDs(t, s, "d")
}

func TestFailedCopyLeavesNothing(t *testing.T) {
	s, _ := newStore(t)
	failure := errors.New("truncated")
	if _, err := s.save(Copy{ID: "a"}, 1, func(string) error { return failure }); !errors.Is(err, failure) || subdirectories(s.root) != nil {
		t.Errorf("got %v and %v", err, subdirectories(s.root))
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
