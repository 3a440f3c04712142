package journal

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"codis/admin/fleet/supervisor"
	"codis/admin/internal/aof"
	"codis/admin/internal/atomicfile"
	"codis/migrate/position"
	"codis/migrate/rdb"
	"codis/raftstore/topology"
)

// Inspect checks the files of a server that is not running, makes them loadable, and describes their end. It reads only the ends of
// the files, unless thorough is set or it finds damage. Damaged files become a kept copy, and the server keeps the part before the
// damage.
func (s *Store) Inspect(m topology.ManagedServer, thorough bool) (position.Tail, error) {
	removeLeftovers(s.serverDir(m.ID), math.MaxInt64, nil)
	f := s.openFiles(m)
	tail, bad := f.check(thorough)
	if bad == nil && thorough {
		_ = writeManifest(f.dir, f.names) // it may have damage that only the server rejects; a full disk must not keep the server down
		bad = f.findGarbledCommand()
	}
	if bad == nil {
		if f.restored {
			tail.Damage = "its AOF was missing, and was restored from the journal"
		}
		s.checkWritten(m.ID, &tail)
		return tail, f.trim(s)
	}
	c := newCopy(m.Group, m.Addr, "its files were damaged: "+bad.reason)
	c.Format = "aof"
	if present := dataFiles(f.dir); len(present) > 0 {
		if _, err := s.save(c, 0, func(to string) error { return link(f.dir, to, present...) }); err != nil {
			return tail, fmt.Errorf("%s, and the files cannot be kept: %w", bad.reason, err)
		}
	}
	s.cfg.Logger.Error("a server's files are damaged; it starts with the part before the damage", "server", m.Addr, "damage", bad.reason, "kept-copy", c.ID)
	reached, began := f.reached(), time.Now().UnixMilli()
	if err := f.cut(bad); err != nil {
		return tail, err
	}
	s.mu.Lock()
	s.replaceLocked(m.ID, nil) // or its files would be restored
	s.mu.Unlock()
	tail, _ = s.openFiles(m).check(false)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.entries { // the segments of the damaged files, and of what remains of them
		if e.Server == m.ID && (e.Until == 0 || e.Until >= began) {
			e.loseLocked(tail)
		}
	}
	tail.Damage, tail.Reached = bad.reason, reached
	return tail, nil
}

// files is the AOF of a server that is not running.
type files struct {
	dir, label string
	// names is nil if the manifest is unusable, and unlisted is then the reason.
	names    []string
	unlisted error
	// restored means that all files were missing and were restored from the journal, so they may lack the latest writes.
	restored bool
	// segment is the directory of the journal segment that links these files, or "". sealed is that segment's Segment.Sealed.
	segment string
	sealed  []int64
	// earlier holds the paths of the files with the commands that the base file includes.
	earlier []string
	// torn is the offset at which an incomplete command or zeros start in the last file, or -1.
	torn int64
}

// openFiles lists a server's files, after restoring a manifest or file that only the journal still has.
func (s *Store) openFiles(m topology.ManagedServer) *files {
	s.mu.Lock()
	defer s.mu.Unlock()
	state, _ := s.cfg.State()
	f := &files{dir: s.serverDir(m.ID), label: state.Label(m.Group), torn: -1}
	listed, _ := aof.Files(f.dir)
	present := slices.DeleteFunc(dataFiles(f.dir), func(name string) bool { return name == aof.Manifest })
	if e := s.live[m.ID]; e != nil && (!slices.Equal(listed, e.Files) || len(present) < len(listed)) && e.shares(f.dir, present) &&
		!slices.ContainsFunc(slices.Concat(listed, present), func(name string) bool { return !slices.Contains(e.Files, name) }) {
		err := errors.Join(link(e.dir, f.dir, e.Files...), writeManifest(f.dir, e.Files)) // check reports what is still missing
		s.cfg.Logger.Warn("restored a server's manifest or missing files from the journal", "server", m.Addr, "error", err)
		f.restored = len(present) == 0
	}
	f.names, f.unlisted = aof.Files(f.dir)
	if e, err := s.captureLocked(m); err == nil {
		paths, starts := commandFiles(s.chainLocked(e))
		f.segment, f.sealed, f.earlier = e.dir, e.Sealed, paths[:starts[len(starts)-1]]
	}
	return f
}

// dataFiles returns the names of the AOF files and the manifest that exist in a server's directory.
func dataFiles(dir string) (names []string) {
	if _, err := os.Stat(filepath.Join(dir, aof.Single)); err == nil {
		names = append(names, aof.Single)
	}
	entries, _ := os.ReadDir(filepath.Join(dir, aof.Directory)) // it may be missing
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), aof.Single) {
			names = append(names, aof.Directory+"/"+e.Name())
		}
	}
	return names
}

// damage is the first place at which a server's files are unusable.
type damage struct {
	// file is an index of files.names, and offset the length of that file's usable part.
	file   int
	offset int64
	reason string
}

func (f *files) path(i int) string { return filepath.Join(f.dir, f.names[i]) }

func (f *files) damageAt(file int, offset int64, err error) *damage {
	if errors.Is(err, os.ErrNotExist) {
		err = errors.New("it is missing")
	}
	return &damage{file, offset, fmt.Sprintf("%s: %.80v", filepath.Base(f.names[file]), err)}
}

// check returns the end of the files, or the first damage.
func (f *files) check(thorough bool) (position.Tail, *damage) {
	if f.unlisted != nil {
		return position.Tail{}, &damage{reason: f.unlisted.Error()}
	}
	for i := range f.names {
		if err := f.checkFile(i, thorough); err != nil {
			usable := int64(0)
			if i > 0 {
				usable, _ = aof.Scan(f.path(i), 0, func(*aof.Command) bool { return true })
			}
			return position.Tail{}, f.damageAt(i, usable, err)
		}
	}
	// Only a heartbeat shows where the commands start in a file that begins with a snapshot.
	log, first := f.log(), len(f.earlier)
	from, found := log.Find(context.Background(), func(*position.Heartbeat) bool { return true })
	mixed := aof.ReadHeader(log.Paths[first]).Snapshot
	if mixed {
		first++
	}
	if own := (aof.Place{File: first}); !found || thorough && from.File >= first {
		from = own
	}
	tail, end, err := log.Tail(from)
	tail.Partial = tail.Heartbeat == nil && f.names[0] != aof.FirstBase && (mixed || f.names[0] != aof.Single)
	switch file := len(f.names) - len(log.Paths) + end.File; {
	case err == nil:
	case end.File < len(f.earlier):
		f.earlier = nil // the journal is damaged, but the server does not need it
		return f.check(thorough)
	case errors.Is(err, aof.ErrTorn) && file == len(f.names)-1 && aof.ReadHeader(f.path(file)).Snapshot:
		f.torn = end.Offset
	case errors.Is(err, aof.ErrTorn) && file == len(f.names)-1:
		if f.torn, err = aof.Whole(f.path(file)); err != nil {
			return tail, f.damageAt(file, f.torn, err)
		}
		if f.torn != end.Offset && !thorough {
			return f.check(true)
		}
	case !thorough: // a value may have looked like a heartbeat
		return f.check(true)
	default:
		return tail, f.damageAt(file, end.Offset, err)
	}
	return tail, nil
}

// findGarbledCommand returns the command that the server has logged as unknown, if it occurs only once. Otherwise the server probably
// lacks a module, or is too old.
func (f *files) findGarbledCommand() *damage {
	const unknown = "unknown command '"
	log := strings.ReplaceAll(supervisor.LogTail(f.dir), "Unknown command '", unknown) // Redis capitalizes it, and Valkey 9 does not
	if !strings.Contains(log, unknown) {
		return nil
	}
	var found []*damage
	modules := map[string]bool{"": true}
	for i := range f.names {
		start := int64(0)
		_, _ = aof.Scan(f.path(i), 0, func(c *aof.Command) bool { // it fails for a snapshot, and check has passed the others
			name := string(c.Args[0])
			module := strings.ToLower(name[:max(0, strings.IndexByte(name, '.'))])
			if !strings.Contains(log, unknown+name+"'") {
				modules[module] = true
			} else if modules[module] || len(module) < 2 {
				found = append(found, f.damageAt(i, start, fmt.Errorf("it has the unknown command %q", name)))
			}
			if !c.Open {
				start = c.End
			}
			return len(found) < 2
		})
	}
	if len(found) != 1 {
		return nil
	}
	return found[0]
}

// checkFile checks that a file exists and, unless the server was still writing to it, that it is complete.
func (f *files) checkFile(i int, thorough bool) error {
	file, err := os.Open(f.path(i))
	if err != nil {
		return err
	}
	defer file.Close()
	switch size := sizeOf(f.path(i)); {
	case i == len(f.names)-1:
		return nil
	case i < len(f.sealed) && size < f.sealed[i]:
		return fmt.Errorf("it has %d of its %d bytes", size, f.sealed[i])
	case thorough && aof.IsSnapshot(f.names[i]):
		_, err := rdb.Check(file, size)
		return err
	}
	return aof.CheckEnds(f.path(i))
}

// log returns the files with commands, including those in the journal.
func (f *files) log() aof.Log {
	log := aof.Log{Label: f.label, Paths: slices.Clone(f.earlier)}
	for i, name := range f.names {
		if !aof.IsSnapshot(name) {
			log.Paths = append(log.Paths, f.path(i))
		}
	}
	return log
}

// reached returns the last heartbeat that can be read from damaged files, and the number of readable writes after it.
func (f *files) reached() position.Progress {
	log := f.log()
	from, found := log.Find(context.Background(), func(*position.Heartbeat) bool { return true })
	if !found {
		return position.Progress{}
	}
	tail, _, _ := log.Tail(from)
	return tail.Progress()
}

// trim removes the zeros or the incomplete command at the end of the last file, and saves them beside the file's link in the journal.
func (f *files) trim(s *Store) error {
	last := len(f.names) - 1
	size, padded, err := aof.Length(f.path(last))
	if err != nil {
		return err
	}
	if f.torn >= 0 && f.segment != "" {
		saved := filepath.Join(f.segment, fmt.Sprintf("%s.from-%d", filepath.Base(f.names[last]), f.torn))
		err := copyPart(f.path(last), saved, f.torn, sizeOf(f.path(last))) // a full disk must not keep the server down
		s.cfg.Logger.Warn("trimming the torn end of an AOF", "file", f.path(last), "offset", f.torn, "saved", saved, "error", err)
	}
	if f.torn >= 0 && !aof.ReadHeader(f.path(last)).Snapshot { // only the server can read a file with a snapshot from its start
		return os.Truncate(f.path(last), f.torn)
	}
	if padded {
		return os.Truncate(f.path(last), size)
	}
	return nil
}

// cut reduces the server's files to the part before the damage. It changes no file in place, because the kept copy shares them.
func (f *files) cut(d *damage) error {
	var usable []string
	if d.file > 0 || d.offset > 0 {
		usable = f.names[:d.file+1]
		if d.file == 0 && f.names[0] != aof.Single { // a base file with commands, which needs an incremental file
			usable = f.names[:2]
		}
		if err := writeManifest(f.dir, usable); err != nil {
			return err
		}
	}
	for i, offset := d.file, d.offset; i < len(usable); i, offset = i+1, 0 {
		if err := copyPart(f.path(i), f.path(i), 0, offset); err != nil {
			return err
		}
	}
	for _, name := range dataFiles(f.dir) {
		if !slices.Contains(usable, name) && (name != aof.Manifest || usable == nil) {
			if err := os.Remove(filepath.Join(f.dir, name)); err != nil {
				return err
			}
		}
	}
	return nil
}

// copyPart writes a range of bytes of one file to another, which may replace the first.
func copyPart(from, to string, start, end int64) error {
	return atomicfile.Write(to, func(w *os.File) error {
		if start == end {
			return nil
		}
		f, err := os.Open(from)
		if err != nil {
			return err
		}
		defer f.Close()
		_, err = io.Copy(w, io.NewSectionReader(f, start, end-start))
		return err
	})
}

// Has reports whether the journal has the current files of a server.
func (s *Store) Has(server string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.live[server]
	return e != nil && len(dataFiles(e.dir)) > 0
}

// Contains reports whether a running server of this node has all the writes of another server's AOF. It returns ErrNotFound for a
// server of another node.
func (s *Store) Contains(ctx context.Context, server string, other position.Tail) (bool, error) {
	state, _ := s.cfg.State()
	m, _ := state.Fleet.Server(server)
	if m.Node != s.cfg.Node {
		return false, ErrNotFound
	}
	s.mu.Lock()
	log := aof.Log{Label: state.Label(m.Group)}
	e, err := s.captureLocked(m)
	if err == nil {
		log.Paths, _ = commandFiles(s.chainLocked(e))
	}
	s.mu.Unlock()
	return log.Contains(ctx, other), err
}
