package journal

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"codis/admin/internal/aof"
	"codis/migrate/position"
)

// writtenFile holds a recent extent of a segment. Without it, an AOF that has lost its end looks like that of an idle server. It is
// not synced, because an older extent is still a lower bound.
const writtenFile = "written"

// extent is the number of a segment's files, and the size of the last.
type extent struct {
	files int
	size  int64
}

// progress follows the extent of a live segment.
type progress struct {
	// seen is the extent at the time at, and saved the content of writtenFile.
	seen, saved extent
	at          time.Time
	// running is set once the extent has changed. Until then, the files may have been damaged and not inspected yet.
	running bool
}

// noteWrittenLocked saves the extent that a segment had at least a second ago, and that has therefore been synced by default.
func (e *entry) noteWrittenLocked(now time.Time) {
	p := &e.progress
	if now.Sub(p.at) < time.Second {
		return
	}
	was, is := p.seen, extent{len(e.Files), sizeOf(filepath.Join(e.dir, e.Files[len(e.Files)-1]))}
	p.seen, p.running, p.at = is, p.running || !p.at.IsZero() && is != was, now
	if was.files == is.files { // a server truncates an incomplete command when it starts
		was.size = min(was.size, is.size)
	}
	if !p.running || was == p.saved {
		return
	}
	if f, err := os.OpenFile(filepath.Join(e.dir, writtenFile), os.O_CREATE|os.O_WRONLY, 0o600); err == nil { // otherwise the bound stays lower
		defer f.Close()
		p.saved = was
		fmt.Fprintf(f, "%6d %20d\n", was.files, was.size)
	}
}

// checkWritten sets t.Damage if a stopped server's last file is shorter than it was, and then forgets the extent.
func (s *Store) checkWritten(server string, t *position.Tail) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e, had := s.live[server], extent{}
	if e == nil {
		return
	}
	path, last := filepath.Join(e.dir, writtenFile), e.Files[len(e.Files)-1]
	text, _ := os.ReadFile(path)
	_, _ = fmt.Sscan(string(text), &had.files, &had.size) // an unreadable file is no bound
	if size, _, err := aof.Length(filepath.Join(e.dir, last)); err == nil && had.files == len(e.Files) && size < had.size {
		t.Damage = fmt.Sprintf("%s: it has %d of its %d bytes", filepath.Base(last), size, had.size)
		e.loseLocked(*t)
	}
	e.progress = progress{}
	_ = os.Remove(path)
}

// loseLocked records that a segment lacks the writes from a Tail's heartbeat until now.
func (e *entry) loseLocked(t position.Tail) {
	lost := [2]int64{e.From, time.Now().UnixMilli()}
	if t.Heartbeat != nil {
		lost[0] = t.Heartbeat.At
	}
	e.Lost = append(slices.Clip(e.Lost), lost)
	_ = writeRecord(filepath.Join(e.dir, segmentFile), e.Segment) // a full disk must not keep the server down
}

// lost returns the periods whose writes a chain lacks, ordered by their start.
func lost(chain []*entry) (periods [][2]int64) {
	for _, e := range chain {
		periods = append(periods, e.Lost...)
	}
	slices.SortFunc(periods, func(a, b [2]int64) int { return slices.Compare(a[:], b[:]) })
	return periods
}
