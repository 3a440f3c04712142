// Package dirtyset holds the names of keys that must be copied again, in bounded memory. Slot migration and codis copy share it.
package dirtyset

import (
	"fmt"
	"sync"
)

const (
	// MaxBytes bounds the memory of a Set, in which a key takes NameOverhead bytes besides its name.
	MaxBytes     = 64 << 20
	NameOverhead = 48
)

// ErrOverflow means that a Set has dropped its names.
var ErrOverflow = fmt.Errorf("the names of the modified keys exceed %d MB", MaxBytes>>20)

// Names are key names by database.
type Names map[int]map[string]struct{}

// Set is safe for concurrent use. The zero value is empty.
type Set struct {
	mu         sync.Mutex
	names      Names
	len, bytes int
	err        error
}

// Add reports whether a key is new. After an overflow, it adds nothing.
func (s *Set) Add(db int, key []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, ok := s.names[db][string(key)]; ok || s.err != nil {
		return false
	}
	if s.bytes += len(key) + NameOverhead; s.bytes > MaxBytes {
		s.names, s.err = nil, ErrOverflow
		return false
	}
	if s.names == nil {
		s.names = Names{}
	}
	if s.names[db] == nil {
		s.names[db] = map[string]struct{}{}
	}
	s.names[db][string(key)] = struct{}{}
	s.len++
	return true
}

// AddAll adds several keys of a database.
func (s *Set) AddAll(db int, keys [][]byte) {
	for _, key := range keys {
		s.Add(db, key)
	}
}

// Has reports whether the Set has a key.
func (s *Set) Has(db int, key string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, ok := s.names[db][key]
	return ok
}

// Delete removes a key if it is present.
func (s *Set) Delete(db int, key string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, ok := s.names[db][key]; ok {
		delete(s.names[db], key)
		s.len, s.bytes = s.len-1, s.bytes-len(key)-NameOverhead
	}
}

// Size returns the number of keys and their memory.
func (s *Set) Size() (keys, bytes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.len, s.bytes
}

// Take empties the Set, and returns its names and their number.
func (s *Set) Take() (Names, int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	names, n := s.names, s.len
	s.names, s.len, s.bytes = nil, 0, 0
	return names, n
}

// Err returns ErrOverflow if the Set has ever overflowed.
func (s *Set) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}
