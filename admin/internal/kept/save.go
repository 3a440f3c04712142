package kept

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"codis/admin/fleet/supervisor"
	"codis/migrate/failover"
	"codis/migrate/rdb"
	"codis/migrate/redis"
	"codis/migrate/stream"
)

// Describe returns the record of a copy that is about to be made.
func Describe(o failover.Overwrite) Copy {
	now := time.Now()
	return Copy{
		ID:    fmt.Sprintf("%s-g%d-%s", now.UTC().Format("20060102-150405"), o.Group, strings.ToLower(rand.Text()[:4])),
		Group: o.Group, Server: o.Server.Addr, At: now.UnixMilli(), Keys: &o.Keys, Reason: o.Reason,
	}
}

// SetAside keeps the AOF of one of this node's managed servers. Hard links suffice and are instant, because a full sync writes new
// files and only unlinks the old ones.
func (s *Store) SetAside(server string, c Copy) (Copy, error) {
	state, _ := s.cfg.State()
	if m, _ := state.Fleet.Server(server); m.Node != s.cfg.Node {
		return c, ErrNotFound
	}
	from, name := filepath.Join(supervisor.Root(s.cfg.Dir), server), "appendonlydir"
	if _, err := os.Stat(filepath.Join(from, name)); err != nil {
		name = "appendonly.aof" // before Redis 7
	}
	c.Format = "aof"
	return s.save(c, sizeOf(filepath.Join(from, name)), func(dir string) error {
		if err := link(filepath.Join(from, name), filepath.Join(dir, name)); err != nil {
			return err
		}
		return checkManifest(filepath.Join(dir, name))
	})
}

// link makes hard links to a file, or to the files in a directory.
func link(from, to string) error {
	return filepath.WalkDir(from, func(path string, e fs.DirEntry, err error) error {
		target := to + strings.TrimPrefix(path, from)
		switch {
		case err != nil:
			return err
		case e.IsDir():
			return os.Mkdir(target, 0o700)
		}
		return os.Link(path, target)
	})
}

// checkManifest detects a rewrite that replaced files while they were being linked.
func checkManifest(aof string) error {
	if info, err := os.Stat(aof); err != nil || !info.IsDir() {
		return err
	}
	manifest, err := os.ReadFile(filepath.Join(aof, "appendonly.aof.manifest"))
	for line := range strings.Lines(string(manifest)) {
		if fields := strings.Fields(line); len(fields) >= 6 && fields[5] != "h" && err == nil { // file NAME seq N type T
			_, err = os.Stat(filepath.Join(aof, fields[1]))
		}
	}
	return errors.Join(err, syncDirectory(aof))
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
		return writeFile(filepath.Join(dir, "dump.rdb"), func(w io.Writer) error {
			_, err := rdb.Check(io.TeeReader(snapshot, w), size)
			return err
		})
	})
}

// save creates a copy of about size bytes. The copy is listed only once fill has succeeded and its files are on disk.
func (s *Store) save(c Copy, size int64, fill func(dir string) error) (Copy, error) {
	if filepath.Base(c.ID) != c.ID || strings.HasPrefix(c.ID, ".") {
		return c, fmt.Errorf("invalid ID %q", c.ID)
	}
	release, err := s.reserve(size)
	if err != nil {
		return c, err
	}
	defer release()
	partial := filepath.Join(s.root, partialPrefix+c.ID)
	defer os.RemoveAll(partial)
	if err := os.MkdirAll(partial, 0o700); err != nil {
		return c, err
	}
	if err := fill(partial); err != nil {
		return c, err
	}
	c.Node, c.Path, c.Bytes = s.cfg.Node, filepath.Join(s.root, c.ID), sizeOf(partial)
	err = writeFile(filepath.Join(partial, recordFile), func(w io.Writer) error { return json.NewEncoder(w).Encode(c) })
	if err := errors.Join(err, syncDirectory(partial)); err != nil {
		return c, err
	}
	if err := os.Rename(partial, c.Path); err != nil {
		return c, err
	}
	s.copies()
	return c, errors.Join(syncDirectory(s.root), syncDirectory(s.cfg.Dir))
}

func writeFile(path string, write func(io.Writer) error) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(write(f), f.Sync(), f.Close())
}

func syncDirectory(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}
