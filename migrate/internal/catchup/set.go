package catchup

import (
	"fmt"
	"sync"
)

const (
	// MaxBytes bounds the memory of a Set. Each key counts as its name plus NameOverhead bytes.
	MaxBytes     = 64 << 20
	NameOverhead = 48
)

// ErrOverflow means that a Set has dropped its names. It wraps ErrAgain.
var ErrOverflow = fmt.Errorf("%w: the names of the modified keys exceed %d MB", ErrAgain, MaxBytes>>20)

// Names holds key names by database.
type Names map[int]map[string]struct{}

// All yields the database and name of each key.
func (n Names) All(yield func(db int, name string) bool) {
	for db, names := range n {
		for name := range names {
			if !yield(db, name) {
				return
			}
		}
	}
}

// Each calls visit with the keys of each database, converted by encode.
func (n Names) Each(encode func(string) []byte, visit func(db int, keys [][]byte) error) error {
	for db, names := range n {
		keys := make([][]byte, 0, len(names))
		for name := range names {
			keys = append(keys, encode(name))
		}
		if err := visit(db, keys); err != nil {
			return err
		}
	}
	return nil
}

// Set holds the names of dirty keys in bounded memory. It is safe for concurrent use, and the zero value is empty.
type Set struct {
	mu         sync.Mutex
	names      Names
	len, bytes int
	cost       int64
	err        error
}

// Add adds a key. It does nothing after an overflow.
func (s *Set) Add(db int, key []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, ok := s.names[db][string(key)]; ok || s.err != nil {
		return
	}
	if s.bytes += len(key) + NameOverhead; s.bytes > MaxBytes {
		s.names, s.err = nil, ErrOverflow
		return
	}
	if s.names == nil {
		s.names = Names{}
	}
	if s.names[db] == nil {
		s.names[db] = map[string]struct{}{}
	}
	s.names[db][string(key)] = struct{}{}
	s.len++
	s.cost += KeyCost
}

// Charge adds to the cost of the next round, for a key that is known to be large.
func (s *Set) Charge(cost int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cost += cost
}

// Cost returns the cost of everything added since the last Take.
func (s *Set) Cost() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.cost
}

// AddAll adds several keys of a database.
func (s *Set) AddAll(db int, keys [][]byte) {
	for _, key := range keys {
		s.Add(db, key)
	}
}

// Has reports whether the Set contains a key.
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

// Size returns the number of keys and their memory in bytes.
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
	s.names, s.len, s.bytes, s.cost = nil, 0, 0, 0
	return names, n
}

// Err returns ErrOverflow if the Set has ever overflowed.
func (s *Set) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}
