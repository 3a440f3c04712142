package journal

import (
	"cmp"
	"maps"
	"math"
	"path/filepath"
	"slices"
	"time"

	"codis/admin/internal/aof"
)

// Status describes one node's journal. Times are in Unix milliseconds.
type Status struct {
	Node string `json:"node"`
	// Copies is the number of kept copies, without the directories of former servers.
	Copies int `json:"copies,omitempty"`
	// CopyBytes is their size.
	CopyBytes int64 `json:"copy_bytes,omitempty"`
	// Bytes is the size of the ordinary history, without the files that the servers are using.
	Bytes int64 `json:"bytes,omitempty"`
	// Free is the disk space that the servers could use, including Bytes.
	Free int64 `json:"free,omitempty"`
	// Purged is the epoch of the last purge that the node has completed.
	Purged uint64 `json:"purged,omitempty"`
	// Problem is the reason why the files of a server are not being linked.
	Problem string `json:"problem,omitempty"`
	// From is the time since which the node has files of each of its current servers, or 0.
	From int64 `json:"from,omitempty"`
	// Shortened is the start of the journal if the node has deleted history of less than half of journal-max-age; otherwise 0.
	Shortened int64 `json:"shortened,omitempty"`
	// Needed estimates the disk space that a journal of journal-max-age needs. It is set together with Shortened.
	Needed    int64     `json:"needed,omitempty"`
	Stretches []Stretch `json:"stretches,omitempty"`
}

// Stretch is a period for which one server's journal has no gap.
type Stretch struct {
	Group int    `json:"group"`
	Label string `json:"label"`
	From  int64  `json:"from"`
	// Until is the time of the last write, or the current time for a master's current files.
	Until int64 `json:"until"`
	Bytes int64 `json:"bytes"`
	// Gap is the reason why the stretch starts at From; empty if older history was deleted.
	Gap string `json:"gap,omitempty"`
}

// Status returns the result of a recent Survey, without blocking.
func (s *Store) Status() *Status { return s.status.Load() }

// Survey describes the journal.
func (s *Store) Survey(now time.Time) *Status {
	state, _ := s.cfg.State()
	maxAge := state.Settings.Duration("journal-max-age")
	s.mu.Lock()
	defer s.mu.Unlock()
	st := &Status{Node: s.cfg.Node, Purged: s.purge.Epoch}
	for _, id := range slices.Sorted(maps.Keys(s.failures)) {
		st.Problem = cmp.Or(st.Problem, s.failures[id])
	}
	for _, e := range s.entries {
		if e.copy != nil {
			st.Copies, st.CopyBytes = st.Copies+1, st.CopyBytes+e.size()
		} else if st.Bytes += e.Bytes; s.purge.covers(e) {
			st.Purged = 0
		}
	}
	st.Free = max(0, onDisk(s.diskLocked())+st.Bytes)
	needed := 0.0
	for id := range s.live {
		first, bytes := s.unprunedLocked(id)
		age := now.Sub(time.UnixMilli(first.From))
		st.From, needed = max(st.From, first.From), needed+float64(bytes)*float64(maxAge)/float64(max(age, time.Second))
		if first.Number > 1 && age < maxAge/2 && now.Sub(time.UnixMilli(s.purge.At)) >= maxAge {
			st.Shortened = max(st.Shortened, first.From)
		}
	}
	if st.Shortened != 0 {
		st.Needed = int64(min(needed, math.MaxInt64/2))
	}
	for _, chain := range s.chainsLocked() {
		first, last := chain[0], chain[len(chain)-1]
		r := Stretch{Group: last.Group, Label: last.Label, From: first.start(), Until: last.lastWrite(), Gap: first.Gap}
		if m, _ := state.Fleet.Server(last.Server); s.live[m.ID] == last && state.Groups[m.Group].Master == m.Addr {
			r.Until = now.UnixMilli()
		}
		if !aof.IsSnapshot(first.Files[0]) { // Redis 6.2 records no times
			continue
		}
		for _, p := range lost(chain) {
			if before := r; p[0] > r.From {
				before.Until = p[0]
				st.Stretches = append(st.Stretches, before)
			}
			r.From, r.Gap = max(r.From, p[1]), gapLost
		}
		for _, e := range chain {
			r.Bytes += e.Bytes
		}
		r.Until = max(r.Until, r.From)
		st.Stretches = append(st.Stretches, r)
	}
	return st
}

// unprunedLocked walks back from a server's live segment until a segment is missing. It returns the oldest segment that it has reached,
// and the total size from that segment to the live one.
func (s *Store) unprunedLocked(server string) (first *entry, bytes int64) {
	numbered := map[int]*entry{}
	for _, e := range s.entries {
		if e.Server == server {
			numbered[e.Number] = e
		}
	}
	for first, bytes = s.live[server], sizeOf(s.live[server].dir); numbered[first.Number-1] != nil; bytes += first.Bytes {
		first = numbered[first.Number-1]
	}
	return first, bytes
}

// chainsLocked returns the segments as sequences without a gap, ordered by server and age.
func (s *Store) chainsLocked() (chains [][]*entry) {
	segments := slices.DeleteFunc(slices.Clone(s.entries), func(e *entry) bool { return e.Server == "" })
	slices.SortFunc(segments, func(a, b *entry) int { return cmp.Or(cmp.Compare(a.Server, b.Server), cmp.Compare(a.Number, b.Number)) })
	for i, e := range segments {
		if i == 0 || e.Gap != "" || segments[i-1].Server != e.Server || segments[i-1].Number != e.Number-1 {
			chains = append(chains, nil)
		}
		chains[len(chains)-1] = append(chains[len(chains)-1], e)
	}
	return chains
}

// lastWrite returns the time at which the segment's last file was modified.
func (e *entry) lastWrite() int64 { return modified(filepath.Join(e.dir, e.Files[len(e.Files)-1])) }
