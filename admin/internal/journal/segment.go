package journal

import (
	"cmp"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"codis/admin/internal/aof"
	"codis/admin/internal/atomicfile"
	"codis/raftstore/topology"
)

// Segment is the record of one base file of a server, and of the incremental files that follow it. Times are in Unix milliseconds.
type Segment struct {
	// Server is the ID of the managed server, and Number counts its segments.
	Server string `json:"server"`
	Number int    `json:"number"`
	Addr   string `json:"addr"`
	Group  int    `json:"group"`
	// Label identifies the group, whose ID may be reused.
	Label string `json:"label"`
	// Files are in the order in which Redis loads them. After a rewrite, the last one also belongs to the next segment.
	Files []string `json:"files"`
	// Sealed holds the sizes of the files that the server had finished writing, which are the first of Files.
	Sealed []int64 `json:"sealed"`
	// From is the time of the base file's snapshot. Until is when the server stopped using it; 0 while it still does.
	From  int64 `json:"from"`
	Until int64 `json:"until,omitempty"`
	// Bytes is the disk space that deleting the segment frees. It is set together with Until.
	Bytes int64 `json:"bytes,omitempty"`
	// Gap is the reason why the segment does not continue the server's previous one; empty if it does.
	Gap string `json:"gap,omitempty"`
	// Lost holds the start and end of each period whose writes are missing from the files, because those were damaged.
	Lost [][2]int64 `json:"lost,omitempty"`
	// Synced is the modification time of the server's receivedFile when the segment was created.
	Synced int64 `json:"synced,omitempty"`
	// Roles lists the changes of the server's role and of its group's slots, oldest first.
	Roles []Role `json:"roles,omitempty"`
}

// Role describes a server from a time on, as its node saw it.
type Role struct {
	At     int64 `json:"at"`
	Master bool  `json:"master"`
	// Slots lists the first and last slot of each range that the group served.
	Slots [][2]int `json:"slots"`
}

const (
	// receivedFile is the file in which a replica stores its master's snapshot.
	receivedFile = "dump.rdb"
	// maxRoles bounds Segment.Roles.
	maxRoles = 256
)

// Values of Segment.Gap.
const (
	gapFirst  = "the server's journal starts here"
	gapSync   = "a full synchronization replaced the server's data"
	gapLost   = "the server's files were damaged"
	gapMissed = "files are missing: they were damaged, or replaced while the node was stopped"
)

// follow brings the segments of all of the node's servers up to date, and passes the directories that may change to watch.
func (s *Store) follow(watch func(dir string)) {
	state, current := s.cfg.State()
	for _, m := range state.Fleet.Servers {
		if m.Node == s.cfg.Node && m.Phase != topology.ServerRetired {
			watch(s.serverDir(m.ID))
			watch(filepath.Join(s.serverDir(m.ID), aof.Directory))
			s.Preserve(m)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, id := range slices.Concat(slices.Collect(maps.Keys(s.live)), slices.Collect(maps.Keys(s.failures))) {
		if m, _ := state.Fleet.Server(id); current && m.Node != s.cfg.Node {
			delete(s.failures, id)
			s.replaceLocked(id, nil)
		}
	}
	for _, e := range s.live {
		e.noteWrittenLocked(time.Now())
	}
}

// Preserve links a server's current files into the journal. A failure is logged, and shows in Status.
func (s *Store) Preserve(m topology.ManagedServer) {
	if state, _ := s.cfg.State(); state.Format < topology.JournalFormat { // until then, operators cannot set journal-max-age
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch _, err := s.captureLocked(m); {
	case err == nil || errors.Is(err, errNoFiles) || errors.Is(err, os.ErrNotExist): // a rewrite has just finished, or Inspect reports it
		delete(s.failures, m.ID)
	case s.failures[m.ID] == "":
		s.failures[m.ID] = err.Error()
		s.cfg.Logger.Error("cannot link a server's files into the journal", "server", m.Addr, "error", err)
	}
}

var errNoFiles = errors.New("the server's files cannot be listed")

// captureLocked returns the segment of a server's current files, which it extends or creates if necessary.
func (s *Store) captureLocked(m topology.ManagedServer) (*entry, error) {
	dir, last := s.serverDir(m.ID), s.live[m.ID]
	names, err := aof.Files(dir)
	if err != nil {
		return nil, errors.Join(errNoFiles, err)
	}
	state, _ := s.cfg.State()
	label := state.Label(m.Group) // it changes when the group is created or deleted
	if last != nil && m.Phase != topology.ServerMember {
		label = last.Label
	}
	if last != nil && last.Files[0] == names[0] && last.shares(dir, names) {
		next := last.Segment
		if len(names) > len(next.Files) {
			next.Files = names
		}
		next.Label, next.Roles = label, s.roles(m, next.Roles)
		if label == last.Label && len(next.Files) == len(last.Files) && slices.EqualFunc(next.Roles, last.Roles, Role.equal) {
			return last, nil
		}
		if err := next.save(dir, last.dir); err != nil {
			return nil, err
		}
		last.Segment = next
		return last, nil
	}
	now, header := time.Now(), aof.ReadHeader(filepath.Join(dir, names[0]))
	e := &entry{dir: filepath.Join(s.history, newID(m.Group, now)), Segment: Segment{
		Server: m.ID, Number: 1, Addr: m.Addr, Group: m.Group, Label: label, Files: names, From: cmp.Or(header.Created, now).UnixMilli(),
		Gap: gapFirst, Synced: modified(filepath.Join(dir, receivedFile)), Roles: s.roles(m, nil),
	}}
	for _, earlier := range s.entries {
		if earlier.Server == m.ID && earlier.Number >= e.Number {
			e.Number, e.Gap = earlier.Number+1, gapMissed
		}
	}
	if last != nil {
		e.Gap = last.gapBefore(e, dir, header)
	}
	if err := create(e.dir, func(to string) error { return e.save(dir, to) }); err != nil {
		return nil, err
	}
	if s.purge.At != 0 && !s.purge.covers(e) {
		removeLeftovers(dir, s.purge.At+1, names)
	}
	s.entries = append(s.entries, e)
	s.replaceLocked(m.ID, e)
	return e, nil
}

// shares reports whether the entry's files are hard links to the named files in a server's directory. It ignores names that the entry
// does not list, and files that the server's directory lacks.
func (e *entry) shares(dir string, names []string) bool {
	return !slices.ContainsFunc(names, func(name string) bool {
		ours, unlinked := os.Stat(filepath.Join(e.dir, name))
		theirs, missing := os.Stat(filepath.Join(dir, name))
		return slices.Contains(e.Files, name) && missing == nil && (unlinked != nil || !os.SameFile(ours, theirs))
	})
}

// gapBefore returns the Gap of the next segment. A rewrite starts an incremental file before it replaces the base file. If the node
// has missed that step, a rewrite differs from a full synchronization only in that no snapshot was received.
func (e *entry) gapBefore(next *entry, dir string, header aof.Header) string {
	last := e.Files[len(e.Files)-1]
	switch {
	case next.Files[0] == e.Files[0]:
	case len(next.Files) > 1 && slices.Contains(e.Files, next.Files[1]) && e.shares(dir, next.Files):
		return ""
	case header.Received || next.Synced > e.Synced:
		return gapSync
	case len(next.Files) > 1 && last != aof.Single && aof.Sequence(next.Files[1]) == aof.Sequence(last)+1:
		return ""
	}
	return gapMissed
}

// save links the segment's files from a server's directory, and writes its manifest and record.
func (g *Segment) save(from, to string) error {
	if err := link(from, to, g.Files...); err != nil {
		return err
	}
	for _, name := range g.Files[len(g.Sealed) : len(g.Files)-1] {
		g.Sealed = append(g.Sealed, sizeOf(filepath.Join(to, name)))
	}
	if err := writeManifest(to, g.Files); err != nil {
		return err
	}
	return writeRecord(filepath.Join(to, segmentFile), g)
}

func writeManifest(dir string, names []string) error {
	if names[0] == aof.Single {
		return nil
	}
	return atomicfile.Write(filepath.Join(dir, aof.Manifest), func(w *os.File) error {
		_, err := w.Write(aof.FormatManifest(names))
		return err
	})
}

// replaceLocked closes a server's live segment, and makes next the live one unless it is nil.
func (s *Store) replaceLocked(server string, next *entry) {
	if e := s.live[server]; e != nil {
		e.Until, e.Bytes = time.Now().UnixMilli(), sizeOf(e.dir)
		for _, name := range e.Files {
			if next != nil && slices.Contains(next.Files, name) && e.shares(next.dir, []string{name}) {
				e.Bytes -= sizeOf(filepath.Join(e.dir, name))
			}
		}
		_ = writeRecord(filepath.Join(e.dir, segmentFile), e.Segment) // otherwise the next Open closes it again
		if len(s.grown) == 0 {
			s.grown <- struct{}{}
		}
	}
	if s.live[server] = next; next == nil {
		delete(s.live, server)
	}
}

// roles returns a list of roles, extended by the server's current one if that differs from the last.
func (s *Store) roles(m topology.ManagedServer, list []Role) []Role {
	state, current := s.cfg.State()
	now := Role{At: time.Now().UnixMilli(), Master: state.Groups[m.Group].Master == m.Addr}
	for i := range state.Slots {
		if last := len(now.Slots) - 1; state.Slots[i].Group == m.Group && last >= 0 && now.Slots[last][1] == i-1 {
			now.Slots[last][1] = i
		} else if state.Slots[i].Group == m.Group {
			now.Slots = append(now.Slots, [2]int{i, i})
		}
	}
	if !current || len(list) > 0 && list[len(list)-1].equal(now) {
		return list
	}
	return append(slices.Clip(list[max(0, len(list)+1-maxRoles):]), now)
}

// equal ignores the times.
func (r Role) equal(other Role) bool {
	return r.Master == other.Master && slices.Equal(r.Slots, other.Slots)
}

// chainLocked returns a segment and those that it continues, oldest first.
func (s *Store) chainLocked(e *entry) []*entry {
	numbered := map[int]*entry{}
	for _, other := range s.entries {
		if other.Server == e.Server {
			numbered[other.Number] = other
		}
	}
	chain := []*entry{e}
	for e.Gap == "" && numbered[e.Number-1] != nil {
		e = numbered[e.Number-1]
		chain = append(chain, e)
	}
	slices.Reverse(chain)
	return chain
}

// commandFiles returns the paths of the files with commands in consecutive segments, and the index of each segment's first.
func commandFiles(chain []*entry) (paths []string, starts []int) {
	for i, e := range chain {
		starts = append(starts, len(paths))
		for _, name := range e.Files {
			if !aof.IsSnapshot(name) && (i == len(chain)-1 || !slices.Contains(chain[i+1].Files, name)) {
				paths = append(paths, filepath.Join(e.dir, name))
			}
		}
	}
	return paths, starts
}
