package journal

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"

	"codis/admin/internal/aof"
	"codis/admin/internal/scratch"
)

// Moment asks for the state of groups at a time.
type Moment struct {
	// At is in Unix milliseconds.
	At     int64    `json:"at"`
	Labels []string `json:"labels"`
}

// Source is a part of one server's journal that holds a group's state at a Moment, or as much of it as the server had.
type Source struct {
	Node  string `json:"node"`
	Label string `json:"label"`
	// Server and Segment identify the segment. Cut.File is an index of its files.
	Server  string  `json:"server"`
	Segment int     `json:"segment"`
	Cut     aof.Cut `json:"cut"`
	// Master means that the server was the group's master at that time. Complete means that it has every write that it ever received
	// from before that time, and was not cut off.
	Master   bool `json:"master"`
	Complete bool `json:"complete"`
}

// Locate returns the sources that this node has for a moment.
func (s *Store) Locate(ctx context.Context, m Moment) (sources []Source) {
	s.follow(func(string) {})
	state, _ := s.cfg.State()
	for _, chain := range s.copyChains() {
		last := chain[len(chain)-1]
		if !slices.Contains(m.Labels, last.Label) || !aof.IsSnapshot(last.Files[0]) || chain[0].start() > m.At ||
			slices.ContainsFunc(lost(chain), func(p [2]int64) bool { return p[0] < m.At && m.At < p[1] }) {
			continue
		}
		paths, starts := commandFiles(chain)
		source, before := Source{Node: s.cfg.Node, Label: last.Label, Server: last.Server}, len(paths)
		for i, e := range slices.Backward(chain) {
			if e.From > m.At && i > 0 {
				before = starts[i]
			}
		}
		for _, e := range chain {
			for _, role := range e.Roles {
				if role.At <= m.At {
					source.Master = role.Master
				}
			}
		}
		source.Cut = aof.Log{Paths: paths, Label: last.Label}.Cut(ctx, m.At, before)
		for i, e := range chain {
			if starts[i] <= source.Cut.File {
				source.Segment = e.Number
			}
		}
		in := chain[source.Segment-chain[0].Number]
		source.Cut.File = slices.Index(in.Files, aof.Directory+"/"+filepath.Base(paths[source.Cut.File]))
		server, _ := state.Fleet.Server(last.Server)
		idle := last.Until == 0 && state.Groups[server.Group].Master == server.Addr && server.Addr != "" && !s.failing(last.Server)
		source.Complete = source.Cut.Confirmed || source.Master && (idle || m.At < (source.Cut.Second+1)*1000)
		if in.intact(source.Cut.File) {
			sources = append(sources, source)
		}
	}
	return sources
}

// copyChains is chainsLocked for use without the lock.
func (s *Store) copyChains() [][]*entry {
	s.mu.Lock()
	defer s.mu.Unlock()
	chains := s.chainsLocked()
	for _, chain := range chains {
		for i, e := range chain {
			chain[i] = new(*e)
		}
	}
	return chains
}

func (s *Store) failing(server string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failures[server] != ""
}

// start returns the first time whose state the segment has. A base file records only the second of its snapshot.
func (e *entry) start() int64 {
	if e.Files[0] == aof.FirstBase {
		return e.From
	}
	return e.From + 1000
}

// intact reports whether the segment's first n files look complete.
func (e *entry) intact(n int) bool {
	for i, name := range e.Files[:n] {
		if path := filepath.Join(e.dir, name); aof.CheckEnds(path) != nil || i < len(e.Sealed) && sizeOf(path) < e.Sealed[i] {
			return false
		}
	}
	return true
}

// Files returns the files of a source or, if the source is zero, those of a copy in List.
func (s *Store) Files(source Source, copyID string) (scratch.Files, error) {
	for _, c := range s.List() {
		if c.ID == copyID {
			return scratch.FilesIn(c.Path)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.entries {
		if at := source.Cut; e.Server != "" && e.Server == source.Server && e.Number == source.Segment && at.File > 0 && at.File < len(e.Files) {
			if _, err := os.Stat(e.dir); err == nil {
				return scratch.Files{Dir: e.dir, Names: e.Files[:at.File+1], Length: at.Offset}, nil
			}
		}
	}
	return scratch.Files{}, errors.New("its files have been deleted")
}

// Room returns the bytes that the node's disk has for temporary files.
func (s *Store) Room() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return onDisk(s.diskLocked())
}
