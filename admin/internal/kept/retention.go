package kept

import (
	"cmp"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"codis/router/bytesize"
)

const (
	// protectedAge is the minimum age at which a copy may be deleted for lack of space. It gives operators time to react.
	protectedAge = 24 * time.Hour
	// maxReserve caps the free space reserved for the Raft log and the servers, which is otherwise a tenth of the disk.
	maxReserve = 1 << 30
)

// room returns the bytes available for further copies. It is negative if the existing copies exceed a limit.
func (s *Store) room(copies []Copy) (int64, error) {
	var disk unix.Statfs_t
	if err := unix.Statfs(s.cfg.Dir, &disk); err != nil {
		return 0, err
	}
	state, _ := s.cfg.State()
	total, free := int64(disk.Blocks)*int64(disk.Bsize), int64(disk.Bavail)*int64(disk.Bsize)
	left := cmp.Or(state.Settings.Bytes("kept-copy-max-bytes"), total/4)
	for _, c := range copies {
		left -= c.Bytes
	}
	return min(left, free-min(maxReserve, total/10)), nil
}

// reserve makes room for a copy, and holds it until release is called.
func (s *Store) reserve(size int64) (release func(), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	copies := s.copies()
	room, err := s.room(copies)
	if err != nil {
		return nil, err
	}
	room -= s.reserved
	victims, freed := oldest(copies, size-room, time.Now())
	if room+freed < size {
		return nil, fmt.Errorf("it needs about %s, and node %s has room for %s", bytesize.Format(size), s.cfg.Node, bytesize.Format(max(0, room+freed)))
	}
	for _, c := range victims {
		if err := s.removeLocked(c); err != nil {
			return nil, err
		}
	}
	s.reserved += size
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.reserved -= size
	}, nil
}

// oldest selects copies older than protectedAge, oldest first, until deleting them would free the needed number of bytes or none is
// left.
func oldest(copies []Copy, need int64, now time.Time) (victims []Copy, freed int64) {
	for _, c := range copies {
		if freed < need && now.Sub(time.UnixMilli(c.At)) > protectedAge {
			victims, freed = append(victims, c), freed+c.Bytes
		}
	}
	return victims, freed
}

// Prune deletes the copies that have expired, and the oldest ones while space is short. It returns the deleted copies.
func (s *Store) Prune(now time.Time) (deleted []Copy, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	state, current := s.cfg.State()
	if !current || s.Count() == 0 { // a stale topology may have other limits
		return nil, nil
	}
	var rest []Copy
	for _, c := range s.copies() {
		if now.Sub(time.UnixMilli(c.At)) > state.Settings.Duration("kept-copy-max-age") {
			deleted = append(deleted, c)
		} else {
			rest = append(rest, c)
		}
	}
	if room, err := s.room(rest); err == nil && deleted == nil { // if any copies have expired, delete only those; the next call checks the space again
		deleted, _ = oldest(rest, -room, now)
	}
	for i, c := range deleted {
		if err := s.removeLocked(c); err != nil {
			return deleted[:i], err
		}
	}
	return deleted, nil
}
