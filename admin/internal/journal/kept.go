package journal

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"codis/admin/fleet/supervisor"
	"codis/admin/internal/atomicfile"
	"codis/admin/internal/operation"
	"codis/migrate/failover"
	"codis/migrate/rdb"
	"codis/migrate/redis"
	"codis/migrate/stream"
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

// Describe returns the record of a copy that is about to be made.
func Describe(o failover.Overwrite) Copy {
	c := newCopy(o.Group, o.Server.Addr, o.Reason)
	c.Keys = &o.Keys
	return c
}

func newCopy(group int, server, reason string) Copy {
	now := time.Now()
	return Copy{ID: newID(group, now), Group: group, Server: server, At: now.UnixMilli(), Reason: reason}
}

// SetAside turns the current segment of one of this node's servers into a kept copy. The files already exist, so kept-copy-max-bytes
// does not apply. It fails only if the disk could not also hold the data that will replace them.
func (s *Store) SetAside(server string, c Copy) (Copy, error) {
	state, _ := s.cfg.State()
	m, _ := state.Fleet.Server(server)
	if m.Node != s.cfg.Node {
		return c, ErrNotFound
	}
	if filepath.Base(c.ID) != c.ID || strings.HasPrefix(c.ID, ".") {
		return c, fmt.Errorf("invalid ID %q", c.ID)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	e, err := s.captureLocked(m)
	if err != nil {
		return c, err
	}
	c.Node, c.Path, c.Bytes, c.Format = s.cfg.Node, filepath.Join(s.kept, c.ID), sizeOf(e.dir), "aof"
	if err := s.spaceLocked(time.Now()).admit(s.cfg.Node, c.Bytes, onDisk); err != nil {
		return c, err
	}
	if e.copy != nil { // an earlier attempt, whose ID the history may name
		c.ID, c.Path = e.copy.ID, e.dir
	}
	if err := errors.Join(os.MkdirAll(s.kept, 0o700), writeRecord(filepath.Join(e.dir, copyFile), c)); err != nil {
		return c, err
	}
	if e.copy == nil {
		if err := os.Rename(e.dir, c.Path); err != nil {
			return c, err
		}
	}
	e.dir, e.copy = c.Path, &c
	return c, errors.Join(atomicfile.SyncDir(s.kept), atomicfile.SyncDir(s.cfg.Dir))
}

// Fetch keeps an RDB snapshot of any server, obtained over the replication protocol.
func (s *Store) Fetch(ctx context.Context, o failover.Overwrite) (Copy, error) {
	c := Describe(o)
	c.Format = "rdb"
	return s.save(c, o.Bytes, func(dir string) error {
		if err := o.Prepare(ctx); err != nil {
			return err
		}
		conn, err := redis.Dial(ctx, o.Server)
		if err != nil {
			return err
		}
		snapshot, err := stream.NewSnapshot(ctx, conn)
		if err != nil {
			return err
		}
		defer snapshot.Close()
		defer context.AfterFunc(ctx, func() { snapshot.Close() })()
		if _, err := snapshot.Fork(ctx); err != nil {
			return err
		}
		size, err := snapshot.Size()
		if err != nil {
			return err
		}
		return atomicfile.Write(filepath.Join(dir, "dump.rdb"), func(w *os.File) error {
			_, err := rdb.Check(io.TeeReader(snapshot, w), size)
			return err
		})
	})
}

// save creates a copy that needs about size more bytes of disk space.
func (s *Store) save(c Copy, size int64, fill func(dir string) error) (Copy, error) {
	release, err := s.reserve(size)
	if err != nil {
		return c, err
	}
	defer release()
	c.Node, c.Path = s.cfg.Node, filepath.Join(s.kept, c.ID)
	if err := create(c.Path, func(dir string) error {
		if err := fill(dir); err != nil {
			return err
		}
		c.Bytes = sizeOf(dir)
		return writeRecord(filepath.Join(dir, copyFile), c)
	}); err != nil {
		return c, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.entries = append(s.entries, &entry{dir: c.Path, copy: &c})
	return c, nil
}

// List returns the copies, followed by the directories of former managed servers.
func (s *Store) List() (list []Copy) {
	s.mu.Lock()
	s.forgetLocked(func(e *entry) bool { return modified(e.dir) == 0 }) // deleted by an operator
	for _, e := range s.entries {
		if e.copy != nil {
			list = append(list, *e.copy)
		}
	}
	s.mu.Unlock()
	return append(list, s.leftovers()...)
}

// FormerServer is the Reason of a Copy that never expires.
const FormerServer = "it is the directory of a former managed server"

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
			Reason: FormerServer})
	}
	return list
}

// ErrNotFound is returned for an ID that this node does not have.
var ErrNotFound = errors.New("no such copy")

// Delete deletes one of the copies in List.
func (s *Store) Delete(id string) error {
	list := s.List()
	at := slices.IndexFunc(list, func(c Copy) bool { return c.ID == id })
	if at < 0 {
		return ErrNotFound
	}
	path := list[at].Path
	state, _ := s.cfg.State()
	if m, listed := state.Fleet.Server(id); listed {
		return fmt.Errorf("%s may be the data of server %s, which is still in group %d", path, m.Addr, m.Group)
	}
	if pid, running := supervisor.Running(path); running {
		return fmt.Errorf("a server is running in %s; first end its process %d on node %s with SIGTERM", path, pid, s.cfg.Node)
	}
	if filepath.Dir(path) != s.kept {
		return os.RemoveAll(path)
	}
	return s.remove(func() []*entry {
		return slices.DeleteFunc(slices.Clone(s.entries), func(e *entry) bool { return e.dir != path })
	})
}
