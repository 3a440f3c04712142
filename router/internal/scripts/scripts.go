// Package scripts caches the Lua scripts that clients have sent. A promoted, restarted or new master lacks them, so
// the router loads them there before it would reply NOSCRIPT (COMMANDS N1). Scripts that clients call by digest are shared: all nodes
// keep them (COMMANDS N7).
//
// It also decides how a call is checked for undeclared keys, and builds the Lua wrappers that do so (COMMANDS N8).
package scripts

import (
	"cmp"
	"context"
	"crypto/sha1"
	"encoding/hex"
	"hash/maphash"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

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
	// Unsent, if non-nil, is signaled when TakeUnsent has scripts to return.
	Unsent chan struct{}

	mu sync.Mutex
	// loaded holds the scripts from SCRIPT LOAD, and evaluated those from EVAL. They are separate so that one-off EVAL scripts
	// cannot evict loaded ones.
	loaded, evaluated scriptList
	// version counts the changes to the SCRIPT LOAD list. atServers maps a server's run ID to the version that was preloaded there.
	version   uint64
	atServers map[string]uint64
	// flushedAt is the time of the last known SCRIPT FLUSH. newest is the latest time of any script. Both are Unix nanoseconds.
	flushedAt, newest int64
	// flushes counts the flushes.
	flushes atomic.Uint64
}

// script is a cached script.
type script struct {
	Text []byte `json:"text"`
	// At is when a client last sent the script, in Unix nanoseconds. It shows whether the script predates a flush.
	At int64 `json:"at"`
	// shared is set if all nodes should keep the script, and unsent until TakeUnsent has returned it.
	shared, unsent bool
}

// scriptList holds scripts by their SHA1.
type scriptList struct {
	scripts map[string]*script
	order   []string // oldest first
	bytes   int
}

// add adds a new script and evicts the oldest ones.
func (s *scriptList) add(sha string, text []byte) {
	if s.scripts == nil {
		s.scripts = make(map[string]*script)
	}
	s.scripts[sha] = &script{Text: append([]byte{}, text...)}
	s.order = append(s.order, sha)
	s.bytes += len(text)
	for len(s.order) > maxScripts || s.bytes > MaxBytes {
		s.forget(s.order[0])
		s.order = s.order[1:]
	}
}

// forget removes a script from everything but order.
func (s *scriptList) forget(sha string) {
	s.bytes -= len(s.scripts[sha].Text)
	delete(s.scripts, sha)
}

// SHA returns a script's SHA1 digest in hexadecimal.
func SHA(text []byte) string {
	sum := sha1.Sum(text)
	return hex.EncodeToString(sum[:])
}

// addLocked returns the script's entry in a list, or nil if the script is too long.
func (s *Cache) addLocked(list *scriptList, sha string, text []byte, at int64) *script {
	if len(text) > MaxBytes {
		return nil
	}
	if list.scripts[sha] == nil {
		if list.add(sha, text); list == &s.loaded {
			s.version++
		}
	}
	e := list.scripts[sha]
	e.At, s.newest = max(e.At, at), max(s.newest, at)
	return e
}

// nowLocked returns a time after the last flush, even if that came from a node whose clock is ahead.
func (s *Cache) nowLocked() int64 { return max(time.Now().UnixNano(), s.flushedAt+1) }

// AddLoaded caches and shares a script from SCRIPT LOAD.
func (s *Cache) AddLoaded(text []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.shareLocked(s.addLocked(&s.loaded, SHA(text), text, s.nowLocked()))
}

// AddEvaluated caches a script from EVAL. Many are used only once, so it is not shared before Share.
func (s *Cache) AddEvaluated(text []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.addLocked(&s.evaluated, SHA(text), text, s.nowLocked())
}

// Share shares a script that a client has called by its lowercase SHA1. It reports whether the script is cached.
func (s *Cache) Share(sha string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.findLocked(sha)
	s.shareLocked(e)
	return e != nil
}

func (s *Cache) shareLocked(e *script) {
	if e == nil || e.shared {
		return
	}
	e.shared, e.unsent = true, true
	select {
	case s.Unsent <- struct{}{}:
	default:
	}
}

// BeginFlush drops all scripts, and returns the time that the other nodes must pass to FlushAt.
func (s *Cache) BeginFlush() int64 {
	s.mu.Lock()
	at := max(s.nowLocked(), s.newest)
	s.mu.Unlock()
	s.FlushAt(at)
	return at
}

// Flushes returns the number of flushes so far.
func (s *Cache) Flushes() uint64 { return s.flushes.Load() }

// Flush drops all scripts (SCRIPT FLUSH).
func (s *Cache) Flush() { s.FlushAt(0) }

// FlushAt drops all scripts, and makes Merge reject those from before the given time.
func (s *Cache) FlushAt(at int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.flushedAt = max(s.flushedAt, at)
	s.dropLocked(math.MaxInt64)
}

// dropLocked drops the scripts up to a time.
func (s *Cache) dropLocked(until int64) {
	for _, list := range []*scriptList{&s.loaded, &s.evaluated} {
		list.order = slices.DeleteFunc(list.order, func(sha string) bool {
			old := list.scripts[sha].At <= until
			if old {
				list.forget(sha)
			}
			return old
		})
	}
	s.version++
	s.flushes.Add(1)
}

func (s *Cache) findLocked(sha string) *script {
	return cmp.Or(s.loaded.scripts[sha], s.evaluated.scripts[sha])
}

// Text returns the script with the given SHA1, or nil if it is unknown.
func (s *Cache) Text(sha string) []byte {
	sha = strings.ToLower(sha)
	s.mu.Lock()
	defer s.mu.Unlock()
	if e := s.findLocked(sha); e != nil {
		return e.Text
	}
	return nil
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
			cmds = append(cmds, []string{"SCRIPT", "LOAD", string(s.loaded.scripts[sha].Text)})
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

// Remove records that the server has lost a script.
func (l *Loaded) Remove(sha []byte) { delete(l.members, string(sha)) }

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
