package scripts

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
)

// batch is the part of a cache that a node sends to the others or saves. Merging batches is idempotent, and their order does not
// matter.
type batch struct {
	FlushedAt int64    `json:"flushed_at,omitempty"`
	Loaded    []script `json:"loaded,omitempty"`
	Evaluated []script `json:"evaluated,omitempty"`
}

// Export encodes all shared scripts for Merge.
func (s *Cache) Export() []byte {
	encoded, _ := s.export(func(e *script) bool { return e.shared })
	return encoded
}

// TakeUnsent encodes the scripts that this node's clients have shared since the last call. It returns nil if there are none.
func (s *Cache) TakeUnsent() []byte {
	encoded, n := s.export(func(e *script) (unsent bool) {
		unsent, e.unsent = e.unsent, false
		return unsent
	})
	if n == 0 {
		return nil
	}
	return encoded
}

func (s *Cache) export(include func(*script) bool) (encoded []byte, n int) {
	pick := func(list *scriptList) (picked []script) {
		for _, sha := range list.order {
			if e := list.scripts[sha]; include(e) {
				picked = append(picked, *e)
			}
		}
		return picked
	}
	s.mu.Lock()
	b := batch{s.flushedAt, pick(&s.loaded), pick(&s.evaluated)}
	s.mu.Unlock()
	encoded, _ = json.Marshal(b) // bytes and integers always encode
	return encoded, len(b.Loaded) + len(b.Evaluated)
}

// Merge adds the scripts of another cache. If either cache has missed a flush, its older scripts are dropped. Merge ignores invalid
// input, such as the empty reply of an older version.
func (s *Cache) Merge(encoded []byte) {
	var b batch
	if json.Unmarshal(encoded, &b) != nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if b.FlushedAt > s.flushedAt {
		s.flushedAt = b.FlushedAt
		s.dropLocked(b.FlushedAt)
	}
	for list, scripts := range map[*scriptList][]script{&s.loaded: b.Loaded, &s.evaluated: b.Evaluated} {
		for _, e := range scripts {
			if e.At <= s.flushedAt {
				continue
			}
			if own := s.addLocked(list, SHA(e.Text), e.Text, e.At); own != nil {
				own.shared = true
			}
		}
	}
}

// Save writes the shared scripts to a file, if there are any.
func (s *Cache) Save(path string) error {
	encoded, n := s.export(func(e *script) bool { return e.shared })
	if n == 0 {
		return nil
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(encoded)
	return errors.Join(err, f.Sync(), f.Close())
}

// Restore merges a file from Save, if it exists. It deletes the file, which would otherwise bring flushed scripts back after a crash.
func (s *Cache) Restore(path string) error {
	encoded, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	s.Merge(encoded)
	return os.Remove(path)
}
