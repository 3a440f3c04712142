// Package kept saves a copy of a server's data in the node's directory before that data is overwritten. Package failover decides
// when a copy is needed, and package node routes its requests to the right node. The directory is the only record of a copy, so
// copies survive leader changes and a quorum recovery.
package kept

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"codis/admin/fleet/supervisor"
	"codis/admin/internal/operation"
	"codis/raftstore/topology"
)

const (
	recordFile = "copy.json"
	// partialPrefix marks the directory of an incomplete copy.
	partialPrefix = ".partial-"
)

// Copy describes a directory that a Redis server can load.
type Copy struct {
	operation.Named
	ID     string `json:"id"`
	Node   string `json:"node" doc:"Node that stores it"`
	Group  int    `json:"group" doc:"Group of the server; 0 if unknown"`
	Server string `json:"server" doc:"Address of the server that had the data; empty if unknown"`
	At     int64  `json:"at" doc:"Unix milliseconds"`
	Keys   *int64 `json:"keys" doc:"Null if unknown"`
	Bytes  int64  `json:"bytes" doc:"Size of its files"`
	Format string `json:"format" enum:"rdb,aof"`
	Path   string `json:"path" doc:"Directory on that node"`
	Reason string `json:"reason"`
}

// Config holds the dependencies of a Store.
type Config struct {
	// Node and Dir are the node's ID and data directory.
	Node, Dir string
	// State returns the node's topology, and whether a lease shows that it is current.
	State func() (s *topology.State, current bool)
}

// Store holds one node's kept copies. It is safe for concurrent use.
type Store struct {
	cfg  Config
	root string
	// count is the number of copies at the last scan.
	count atomic.Int64

	mu sync.Mutex // guards reserved, and serializes deletions
	// reserved is the expected size of the copies in progress.
	reserved int64
}

// Open returns a node's Store, and deletes the incomplete copies of an earlier process.
func Open(cfg Config) (*Store, error) {
	dir, err := filepath.Abs(cfg.Dir)
	if err != nil {
		return nil, err
	}
	cfg.Dir = dir
	s := &Store{cfg: cfg, root: filepath.Join(dir, "kept")}
	for _, name := range subdirectories(s.root) {
		if strings.HasPrefix(name, partialPrefix) {
			_ = os.RemoveAll(filepath.Join(s.root, name)) // a failure only wastes space
		}
	}
	s.copies()
	return s, nil
}

// Count returns the number of copies without blocking. It excludes the directories of former servers.
func (s *Store) Count() int { return int(s.count.Load()) }

// List returns the copies, followed by the directories of former managed servers.
func (s *Store) List() []Copy { return append(s.copies(), s.leftovers()...) }

// copies returns the copies, oldest first.
func (s *Store) copies() (list []Copy) {
	for _, name := range subdirectories(s.root) {
		var c Copy
		path := filepath.Join(s.root, name)
		if text, err := os.ReadFile(filepath.Join(path, recordFile)); err == nil && json.Unmarshal(text, &c) == nil && c.ID == name {
			c.Node, c.Path = s.cfg.Node, path
			list = append(list, c)
		}
	}
	s.count.Store(int64(len(list)))
	return list
}

// leftovers returns the server directories that no managed server uses. They never expire.
func (s *Store) leftovers() (list []Copy) {
	state, current := s.cfg.State()
	for _, id := range subdirectories(supervisor.Root(s.cfg.Dir)) {
		path := filepath.Join(supervisor.Root(s.cfg.Dir), id)
		m, listed := state.Fleet.Server(id)
		_, member := state.Nodes[m.Node]
		info, err := os.Stat(path)
		// Skip a directory whose server is recorded on a node that has left the cluster: it is about to be adopted.
		if !current || err != nil || listed && (m.Node == s.cfg.Node || !member) {
			continue
		}
		group, addr := supervisor.Former(path)
		list = append(list, Copy{ID: id, Node: s.cfg.Node, Group: group, Server: addr, At: info.ModTime().UnixMilli(), Bytes: sizeOf(path), Format: "aof", Path: path,
			Reason: "it is the directory of a former managed server"})
	}
	return list
}

// ErrNotFound is returned for an ID that this node does not have.
var ErrNotFound = errors.New("no such copy")

// Delete deletes one of the copies in List.
func (s *Store) Delete(id string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	list := s.List()
	at := slices.IndexFunc(list, func(c Copy) bool { return c.ID == id })
	if at < 0 {
		return ErrNotFound
	}
	state, _ := s.cfg.State()
	if m, listed := state.Fleet.Server(id); listed {
		return fmt.Errorf("%s may be the data of server %s, which is still in group %d", list[at].Path, m.Addr, m.Group)
	}
	if pid, running := supervisor.Running(list[at].Path); running {
		return fmt.Errorf("a server is running in %s; first end its process %d on node %s with SIGTERM", list[at].Path, pid, s.cfg.Node)
	}
	return s.removeLocked(list[at])
}

func (s *Store) removeLocked(c Copy) error {
	defer s.copies()
	path := filepath.Join(s.root, partialPrefix+c.ID)
	if filepath.Dir(c.Path) != s.root {
		path = c.Path
	} else if err := os.Rename(c.Path, path); err != nil { // a half-deleted copy must not be listed
		return err
	}
	return os.RemoveAll(path)
}

func subdirectories(dir string) (names []string) {
	entries, _ := os.ReadDir(dir) // the directory usually does not exist
	for _, e := range entries {
		if e.IsDir() && e.Name() != "lost+found" {
			names = append(names, e.Name())
		}
	}
	return names
}

// sizeOf returns the size of the readable files under path.
func sizeOf(path string) (size int64) {
	_ = filepath.Walk(path, func(_ string, info fs.FileInfo, err error) error {
		if err == nil && info.Mode().IsRegular() {
			size += info.Size()
		}
		return nil
	})
	return size
}
