// Package journal keeps the data files that a node's servers no longer use, so that only retention deletes data. It links the AOF
// files of managed servers before Redis replaces them, checks those files before a server starts, and stores the kept copies that
// package failover requests. Package node routes requests to the right node. The directories are the only record, so they survive
// leader changes and a quorum recovery. See DESIGN.md.
package journal

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"codis/admin/fleet/supervisor"
	"codis/admin/internal/atomicfile"
	"codis/raftstore/period"
	"codis/raftstore/topology"
)

const (
	copyFile    = "copy.json"
	segmentFile = "segment.json"
	// partialPrefix marks a directory that is being created or deleted.
	partialPrefix = ".partial-"
)

// Config holds the dependencies of a Store.
type Config struct {
	// Node and Dir are the node's ID and data directory.
	Node, Dir string
	// State returns the node's topology, and whether a lease shows that it is current.
	State func() (s *topology.State, current bool)
	// Poll finds new files without the operating system's notifications.
	Poll   bool
	Logger *slog.Logger
}

// Store holds one node's journal and kept copies. It is safe for concurrent use.
type Store struct {
	cfg Config
	// history holds the ordinary segments, and kept the kept copies.
	history, kept string
	// status is the result of the last Prune.
	status atomic.Pointer[Status]
	// grown signals that a segment has become history, so that pruning keeps up with any rate of writes.
	grown chan struct{}

	mu sync.Mutex // guards the fields below, and the records of the entries
	// entries holds all directories of history and kept.
	entries []*entry
	// live holds the segment whose files a server is using, by server ID.
	live map[string]*entry
	// failures holds the reason why a server's current files are not linked, by server ID.
	failures map[string]string
	// reserved is the expected size of the copies in progress.
	reserved int64
	purge    purge
}

// entry is a directory that a Redis server can load. It is a segment of the journal, a kept copy, or both.
type entry struct {
	dir string
	// Segment.Server is empty for a snapshot, and for a copy from an earlier version.
	Segment
	// copy is nil for ordinary history.
	copy     *Copy
	progress progress
}

// Open returns a node's Store, and deletes the incomplete directories of an earlier process.
func Open(cfg Config) (*Store, error) {
	dir, err := filepath.Abs(cfg.Dir)
	if err != nil {
		return nil, err
	}
	cfg.Dir, cfg.Logger = dir, cfg.Logger.With("component", "journal")
	s := &Store{cfg: cfg, history: filepath.Join(dir, "journal"), kept: filepath.Join(dir, "kept"), live: map[string]*entry{}, failures: map[string]string{}}
	s.grown = make(chan struct{}, 1)
	s.status.Store(new(Status))
	readRecord(filepath.Join(s.history, purgeFile), &s.purge)
	for _, root := range []string{s.history, s.kept} {
		for _, name := range subdirectories(root) {
			s.load(filepath.Join(root, name))
		}
	}
	slices.SortStableFunc(s.entries, func(a, b *entry) int { return cmp.Compare(a.Number, b.Number) })
	for _, e := range s.entries {
		if e.Server != "" && e.Until == 0 {
			s.replaceLocked(e.Server, e)
		}
	}
	return s, nil
}

// load adds an existing directory. One whose record is unreadable expires like a segment that ended when it was last modified.
func (s *Store) load(dir string) {
	name, partial := strings.CutPrefix(filepath.Base(dir), partialPrefix)
	if filepath.Dir(dir) == s.history && !ownID.MatchString(name) {
		return // not ours
	}
	if partial {
		_ = os.RemoveAll(dir) // a failure only wastes space
		return
	}
	e, c := &entry{dir: dir}, new(Copy)
	if !readRecord(filepath.Join(dir, segmentFile), &e.Segment) || len(e.Files) == 0 {
		e.Segment = Segment{Until: modified(dir), Bytes: sizeOf(dir)}
	}
	if filepath.Dir(dir) == s.kept {
		if !readRecord(filepath.Join(dir, copyFile), c) || c.ID != filepath.Base(dir) {
			return // not ours
		}
		c.Node, c.Path, e.copy = s.cfg.Node, dir, c
	}
	s.entries = append(s.entries, e)
}

// Run links the servers' new files and enforces the limits until ctx is done.
func (s *Store) Run(ctx context.Context) {
	var pruning sync.WaitGroup
	pruning.Go(func() { // separate, because deleting a large file can take longer than a rewrite
		for wait(ctx, s.grown) {
			s.rewritePurged(ctx)
			s.Prune(time.Now())
		}
	})
	w := new(watcher)
	if !s.cfg.Poll {
		w = newWatcher()
	}
	for more := true; more; more = wait(ctx, w.changed) {
		s.follow(w.add)
	}
	w.close()
	pruning.Wait()
	s.releaseIfShort()
}

// wait returns true at the next second or signal, and false once ctx is done.
func wait(ctx context.Context, signal <-chan struct{}) bool {
	select {
	case <-period.After(time.Second):
	case <-signal:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

func (s *Store) serverDir(id string) string { return filepath.Join(supervisor.Root(s.cfg.Dir), id) }

// ownID matches the results of newID.
var ownID = regexp.MustCompile(`^\d{8}-\d{6}-g\d+-\w{4}$`)

// newID returns a name for a directory with a group's data.
func newID(group int, now time.Time) string {
	return fmt.Sprintf("%s-g%d-%s", now.UTC().Format("20060102-150405"), group, strings.ToLower(rand.Text()[:4]))
}

// create makes a directory, which appears only once fill has succeeded and its files are on disk.
func create(dir string, fill func(dir string) error) error {
	root := filepath.Dir(dir)
	partial := filepath.Join(root, partialPrefix+filepath.Base(dir))
	defer os.RemoveAll(partial)
	if err := os.MkdirAll(partial, 0o700); err != nil {
		return err
	}
	if err := fill(partial); err != nil {
		return err
	}
	if err := os.Rename(partial, dir); err != nil {
		return err
	}
	return errors.Join(atomicfile.SyncDir(root), atomicfile.SyncDir(filepath.Dir(root)))
}

// link makes hard links in one directory to the named files of another, unless they exist.
func link(from, to string, names ...string) error {
	for _, name := range names {
		path := filepath.Join(to, name)
		if _, err := os.Stat(path); err == nil {
			continue
		}
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			return err
		}
		if err := os.Link(filepath.Join(from, name), path); err != nil {
			return err
		}
	}
	return nil
}

func readRecord(path string, record any) (ok bool) {
	text, err := os.ReadFile(path)
	return err == nil && json.Unmarshal(text, record) == nil
}

func writeRecord(path string, record any) error {
	return atomicfile.Write(path, func(w *os.File) error { return json.NewEncoder(w).Encode(record) })
}

func subdirectories(dir string) (names []string) {
	entries, _ := os.ReadDir(dir) // the directory may not exist
	for _, e := range entries {
		if e.IsDir() && e.Name() != "lost+found" {
			names = append(names, e.Name())
		}
	}
	return names
}

// sizeOf returns the size of a file, or of the readable files in a directory.
func sizeOf(path string) (size int64) {
	_ = filepath.Walk(path, func(_ string, info fs.FileInfo, err error) error {
		if err == nil && info.Mode().IsRegular() {
			size += info.Size()
		}
		return nil
	})
	return size
}

// modified returns the time of a file's last change in Unix milliseconds, or 0 if it is missing.
func modified(path string) int64 {
	info, err := os.Stat(path)
	if err != nil {
		return 0
	}
	return info.ModTime().UnixMilli()
}
