package journal

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"codis/router/bytesize"
)

const (
	// protectedAge is the minimum age at which a kept copy may be deleted for lack of space. It gives operators time to react.
	protectedAge = 24 * time.Hour
	// minAge is how long a segment is retained even if the journal is disabled. Until the next heartbeat, Inspect needs the last one.
	minAge = 5 * time.Second
	// maxReserve caps the free space reserved for the Raft log and the servers, which is otherwise a part of the disk.
	maxReserve = 1 << 30
	// holdMargin allows for replication lag and clock skew when a held time is near the end of a segment, in milliseconds.
	holdMargin = 5000
)

// space describes a node's disk and what may be deleted from it. Sizes are in bytes.
type space struct {
	total, free int64
	// unused is the part of kept-copy-max-bytes that is left. It is negative if the limit is exceeded.
	unused int64
	// live is the size of the files that the servers are using.
	live int64
	// history, copies and held have the ordinary segments, the unprotected kept copies and the segments with a hold, oldest first.
	history, copies, held []*entry
}

// size returns the disk space that deleting the entry frees.
func (e *entry) size() int64 {
	if e.copy != nil {
		return e.copy.Bytes
	}
	return e.Bytes
}

// ended returns the time from which the entry's age counts.
func (e *entry) ended() time.Time {
	if e.copy != nil {
		return time.UnixMilli(e.copy.At)
	}
	return time.UnixMilli(e.Until)
}

// isHeld reports whether the entry is a replaced segment that has the state of one of the given times.
func (e *entry) isHeld(times []int64) bool {
	return e.copy == nil && e.Until != 0 && slices.ContainsFunc(times, func(at int64) bool { return e.From-holdMargin <= at && at <= e.Until+holdMargin })
}

// diskLocked returns only the total and the free size.
func (s *Store) diskLocked() space {
	var disk unix.Statfs_t
	p := space{total: math.MaxInt64 / 2, free: math.MaxInt64 / 2} // for a file system that does not report its size
	if unix.Statfs(s.cfg.Dir, &disk) == nil && disk.Blocks > 0 {
		p.total, p.free = int64(disk.Blocks)*int64(disk.Bsize), int64(disk.Bavail)*int64(disk.Bsize)
	}
	p.free -= s.reserved
	return p
}

func (s *Store) spaceLocked(now time.Time) space {
	p := s.diskLocked()
	p.unused = p.total/4 - s.reserved
	state, current := s.cfg.State()
	if !current { // a stale topology may have another limit
		p.unused = max(p.total, state.Settings.Bytes("kept-copy-max-bytes"))
	} else if limit := state.Settings.Bytes("kept-copy-max-bytes"); limit > 0 {
		p.unused = limit - s.reserved
	}
	held := state.HeldTimes(now.UnixMilli())
	for _, e := range s.entries {
		if e.isHeld(held) { // it does not count against kept-copy-max-bytes
			p.held = append(p.held, e)
			continue
		}
		switch p.unused -= e.size(); {
		case e.copy != nil && now.Sub(e.ended()) > protectedAge:
			p.copies = append(p.copies, e)
		case e.copy == nil && e.Until != 0:
			p.history = append(p.history, e)
		}
	}
	for _, e := range s.live {
		p.live += sizeOf(e.dir)
	}
	for _, list := range [][]*entry{p.history, p.copies, p.held} {
		slices.SortStableFunc(list, func(a, b *entry) int { return a.ended().Compare(b.ended()) })
	}
	return p
}

// onDisk returns the bytes that the disk has for further copies.
func onDisk(p space) int64 { return p.free - min(maxReserve, p.total/10) }

// forCopies returns the bytes that are available for further copies. It is negative if a limit is exceeded.
func forCopies(p space) int64 { return min(p.unused, onDisk(p)) }

// forHistory is like forCopies, for ordinary history. It also leaves room for every server to replace its files twice: a full
// synchronization writes the data twice, and while the node is stopped, the files that it has linked stay in place.
func forHistory(p space) int64 {
	return min(p.unused, p.free-min(maxReserve, p.total/4)-2*p.live)
}

// victims returns the entries to delete so that a copy of the given size fits: ordinary history first, then the oldest copies, and held
// segments only for the disk's reserve.
func (p *space) victims(size int64) (victims []*entry) {
	take := func(list []*entry, room func(space) int64) {
		for _, e := range list {
			if room(*p) < size {
				victims, p.free, p.unused = append(victims, e), p.free+e.size(), p.unused+e.size()
			}
		}
	}
	take(p.history, forHistory)
	take(p.copies, forCopies)
	unused := p.unused
	take(p.held, onDisk)
	p.unused = unused
	return victims
}

// admit returns an error unless deleting the victims would make room for a copy.
func (p space) admit(node string, size int64, room func(space) int64) error {
	if p.victims(size); size > 0 && room(p) < size {
		return fmt.Errorf("it needs about %s, and node %s has room for %s", bytesize.Format(size), node, bytesize.Format(max(0, room(p))))
	}
	return nil
}

// reserve makes room for a copy, and holds it until release is called.
func (s *Store) reserve(size int64) (release func(), refusal error) {
	err := s.remove(func() []*entry {
		p := s.spaceLocked(time.Now())
		if refusal = p.admit(s.cfg.Node, size, forCopies); refusal != nil {
			return nil
		}
		s.reserved += size
		return p.victims(size)
	})
	if err != nil {
		s.cfg.Logger.Warn("cannot delete a part of the journal", "error", err)
	}
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.reserved -= size
	}, refusal
}

// Prune deletes the entries that have expired or were purged, and then the oldest ones while space is short.
func (s *Store) Prune(now time.Time) {
	state, current := s.cfg.State()
	historyAge, copyAge := max(minAge, state.Settings.Duration("journal-max-age")), state.Settings.Duration("kept-copy-max-age")
	held := state.HeldTimes(now.UnixMilli())
	err := s.remove(func() []*entry {
		return slices.DeleteFunc(slices.Clone(s.entries), func(e *entry) bool {
			age := now.Sub(e.ended())
			expired := e.copy != nil && age > copyAge || e.copy == nil && e.Until != 0 && (age > historyAge && !e.isHeld(held) || s.purge.covers(e))
			return !expired || !current // a stale topology may have other limits
		})
	})
	if err = cmp.Or(err, s.remove(func() []*entry { p := s.spaceLocked(now); return p.victims(0) })); err != nil {
		s.cfg.Logger.Warn("cannot delete a part of the journal", "error", err)
	}
	s.status.Store(s.Survey(now))
}

// releaseIfShort removes the journal's links to the servers' current files if disk space is short. A stopped node prunes nothing, so
// after an AOF rewrite these links would keep the old files on the disk in addition to the new ones.
func (s *Store) releaseIfShort() {
	_ = s.remove(func() (victims []*entry) {
		p := s.spaceLocked(time.Now())
		for _, e := range s.live {
			if e.copy == nil && p.free < 2*p.live {
				victims = append(victims, e)
			}
		}
		return victims
	})
}

// remove deletes the entries that choose returns. It calls choose under the lock, and deletes the files outside it.
func (s *Store) remove(choose func() []*entry) (err error) {
	s.mu.Lock()
	moved := map[*entry]string{}
	for _, e := range choose() {
		path := filepath.Join(filepath.Dir(e.dir), partialPrefix+filepath.Base(e.dir))
		// A half-deleted directory must not be listed. On a full disk the rename can fail, and deleting matters more.
		if moved[e] = path; os.Rename(e.dir, path) != nil {
			moved[e] = e.dir
		}
		if e.copy != nil {
			s.cfg.Logger.Info("deleted a kept copy", "id", e.copy.ID, "group", e.copy.Group)
		}
	}
	s.forgetLocked(func(e *entry) bool { return moved[e] != "" })
	s.mu.Unlock()
	for _, path := range moved {
		err = errors.Join(err, os.RemoveAll(path))
	}
	return err
}

func (s *Store) forgetLocked(gone func(*entry) bool) {
	s.entries = slices.DeleteFunc(s.entries, func(e *entry) bool {
		if !gone(e) {
			return false
		}
		if s.live[e.Server] == e {
			delete(s.live, e.Server)
		}
		return true
	})
}
