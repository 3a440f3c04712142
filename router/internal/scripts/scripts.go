// Package scripts caches the Lua scripts that clients have sent. A promoted, restarted or new master lacks them, so
// the router loads them there before it would reply NOSCRIPT (COMMANDS N1).
package scripts

import (
	"context"
	"crypto/sha1"
	"encoding/hex"
	"hash/maphash"
	"strings"
	"sync"
	"sync/atomic"

	"codis/router/resp"
)

const (
	// maxScripts and MaxBytes bound each script list. The oldest scripts are evicted first.
	maxScripts = 1000
	MaxBytes   = 4 << 20
	// maxScripted is the maximum number of servers for which the cache remembers what it has preloaded.
	maxScripted = 1000
)

// Cache holds a node's scripts. It is safe for concurrent use.
type Cache struct {
	mu sync.Mutex
	// loaded holds the scripts from SCRIPT LOAD, and evaluated those from EVAL. They are separate so that one-off EVAL scripts
	// cannot evict loaded ones.
	loaded, evaluated scriptList
	// version counts the changes to the SCRIPT LOAD list. atServers maps a server's run ID to the version that was preloaded there.
	version   uint64
	atServers map[string]uint64
	// flushes counts the calls of Flush.
	flushes atomic.Uint64
}

// scriptList holds scripts by their SHA1.
type scriptList struct {
	texts map[string][]byte
	order []string // oldest first
	bytes int
}

// add returns false if the script is already present or too long.
func (s *scriptList) add(sha string, text []byte) bool {
	if _, known := s.texts[sha]; known || len(text) > MaxBytes {
		return false
	}
	if s.texts == nil {
		s.texts = make(map[string][]byte)
	}
	s.texts[sha] = append([]byte{}, text...)
	s.order = append(s.order, sha)
	s.bytes += len(text)
	for len(s.order) > maxScripts || s.bytes > MaxBytes {
		oldest := s.order[0]
		s.bytes -= len(s.texts[oldest])
		delete(s.texts, oldest)
		s.order = s.order[1:]
	}
	return true
}

// SHA returns a script's SHA1 digest in hexadecimal.
func SHA(text []byte) string {
	sum := sha1.Sum(text)
	return hex.EncodeToString(sum[:])
}

// AddLoaded caches a script from SCRIPT LOAD.
func (s *Cache) AddLoaded(text []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.loaded.add(SHA(text), text) {
		s.version++
	}
}

// AddEvaluated caches a script from EVAL.
func (s *Cache) AddEvaluated(text []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.evaluated.add(SHA(text), text)
}

// Flush drops all scripts (SCRIPT FLUSH).
func (s *Cache) Flush() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.loaded, s.evaluated = scriptList{}, scriptList{}
	s.version++
	s.flushes.Add(1)
}

// Text returns the script with the given SHA1, or nil if it is unknown.
func (s *Cache) Text(sha string) []byte {
	sha = strings.ToLower(sha)
	s.mu.Lock()
	defer s.mu.Unlock()
	if text := s.loaded.texts[sha]; text != nil {
		return text
	}
	return s.evaluated.texts[sha]
}

// Preload sends the scripts from SCRIPT LOAD to a server that lacks them. It ignores error replies, since a client gets the error
// when it runs the script.
func (s *Cache) Preload(ctx context.Context, client *resp.Client, runID string) error {
	s.mu.Lock()
	version := s.version
	known := s.atServers[runID] == version
	var cmds [][]string
	if !known {
		for _, sha := range s.loaded.order {
			cmds = append(cmds, []string{"SCRIPT", "LOAD", string(s.loaded.texts[sha])})
		}
	}
	s.mu.Unlock()
	if known {
		return nil
	}
	if len(cmds) > 0 { // a server rejects an oversized script and then disconnects, which only a further command detects
		cmds = append(cmds, []string{"PING"})
	}
	if _, err := client.Pipeline(ctx, cmds...); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.atServers == nil || len(s.atServers) >= maxScripted {
		s.atServers = make(map[string]uint64)
	}
	s.atServers[runID] = version
	return nil
}

// set is a bounded set that a flush of the cache empties. It belongs to one event loop.
type set[K comparable] struct {
	flushes uint64
	members map[K]bool
}

func (s *set[K]) current(c *Cache) map[K]bool {
	if flushes := c.flushes.Load(); s.members == nil || s.flushes != flushes || len(s.members) > 2*maxScripts {
		*s = set[K]{flushes, make(map[K]bool)}
	}
	return s.members
}

// Loaded tracks the scripts that a server has. It is kept per connection, because the server may restart.
type Loaded struct{ set[string] }

// Has reports whether the server is known to have a script.
func (l *Loaded) Has(c *Cache, sha []byte) bool {
	return l.flushes == c.flushes.Load() && l.members[string(sha)]
}

// Add records that the server has a script.
func (l *Loaded) Add(c *Cache, sha string) { l.current(c)[sha] = true }

// Seen remembers the EVAL scripts that an event loop has cached, so that the loop locks the cache only once per script.
type Seen struct{ set[uint64] }

var seed = maphash.MakeSeed()

// Add adds a script to the cache unless this loop has done so before.
func (s *Seen) Add(c *Cache, text []byte) {
	if seen, hash := s.current(c), maphash.Bytes(seed, text); !seen[hash] {
		seen[hash] = true
		c.AddEvaluated(text)
	}
}
