package journal

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"codis/admin/fleet/supervisor"
	"codis/admin/internal/aof"
	"codis/admin/internal/atomicfile"
	"codis/raftstore/topology"
)

// Amend replaces the files of a server that is not running if it would misread them; see aof.Replay. The journal keeps the originals.
func (s *Store) Amend(m topology.ManagedServer, release supervisor.Release) error {
	dir, replay := s.serverDir(m.ID), aof.ReplayOf(string(release))
	names, _ := aof.Files(dir) // a server without files has nothing to misread
	var paths []string
	for _, name := range names {
		if path := filepath.Join(dir, name); !aof.ReadHeader(path).Snapshot {
			paths = append(paths, path)
		}
	}
	if !replay.Misreads(paths) {
		return nil
	}
	s.mu.Lock() // so that no segment has only some of the new files
	defer s.mu.Unlock()
	for _, path := range paths {
		if err := atomicfile.Write(path, func(w *os.File) error { return replay.Amend(w, path, sizeOf(path)) }); err != nil {
			return err
		}
	}
	return nil
}

// removeLeftovers deletes the files that an interrupted rewrite or synchronization has left in a server's directory before a time in Unix
// milliseconds. If used is not nil, it lists the current AOF, and the files of former ones are deleted too.
func removeLeftovers(dir string, before int64, used []string) {
	for _, sub := range []string{".", aof.Directory} {
		entries, _ := os.ReadDir(filepath.Join(dir, sub)) // it may be missing
		for _, e := range entries {
			name := filepath.Join(sub, e.Name())
			isFormer := used != nil && strings.HasPrefix(e.Name(), aof.Single) && name != aof.Manifest && !slices.Contains(used, name)
			if path := filepath.Join(dir, name); (strings.HasPrefix(e.Name(), "temp-") || isFormer) && modified(path) < before {
				_ = os.Remove(path) // the server may be deleting it too
			}
		}
	}
}
