package raftstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"reflect"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
)

// The bucket of raft-boltdb's stable store, and Raft's keys in it.
var (
	stableBucket = []byte("conf")
	termKey      = []byte("CurrentTerm")
	voteTermKey  = []byte("LastVoteTerm")
	candidateKey = []byte("LastVoteCand")
)

// unknownCandidate is not a valid node ID, so Raft refuses every candidate in a term with a vote for it.
var unknownCandidate = []byte("(unknown)")

// termRetry is the interval between attempts to store a term.
const termRetry = 100 * time.Millisecond

// termStore implements raft.StableStore with one write per term, where Raft would make three. Each term is stored together with a
// vote for unknownCandidate, and the real vote stays in memory. A node therefore votes only in terms that its current process has
// stored, and never twice. That also holds for an older version that opens the file.
type termStore struct {
	logs *logStore

	// mu is held to raise term, and shared by duringTerm.
	mu sync.RWMutex
	// term is the highest term that is stored or being stored.
	term atomic.Uint64

	// voteTerm and candidate are the last vote. Only Raft's main loop uses them.
	voteTerm  uint64
	candidate []byte
}

func newTermStore(logs *logStore) (*termStore, error) {
	term, termErr := logs.GetUint64(termKey)
	voteTerm, voteErr := logs.GetUint64(voteTermKey) // an older version may have lowered its term after a vote
	for _, err := range []error{termErr, voteErr} {
		if err != nil && !errors.Is(err, raftboltdb.ErrKeyNotFound) {
			return nil, fmt.Errorf("read the term in %s: %w", raftFile, err)
		}
	}
	s := &termStore{logs: logs, voteTerm: max(term, voteTerm), candidate: unknownCandidate}
	s.term.Store(term)
	return s, nil
}

// Get implements raft.StableStore.
func (s *termStore) Get(key []byte) ([]byte, error) {
	if bytes.Equal(key, candidateKey) {
		return s.candidate, nil
	}
	return s.logs.Get(key)
}

// GetUint64 implements raft.StableStore.
func (s *termStore) GetUint64(key []byte) (uint64, error) {
	if bytes.Equal(key, voteTermKey) {
		return s.voteTerm, nil
	}
	return s.logs.GetUint64(key)
}

// Set implements raft.StableStore.
func (s *termStore) Set(key, value []byte) error {
	if !bytes.Equal(key, candidateKey) {
		return fmt.Errorf("unknown key %q", key)
	}
	s.candidate = value
	return nil
}

// SetUint64 implements raft.StableStore. Raft stores a term before it votes in it.
func (s *termStore) SetUint64(key []byte, value uint64) error {
	switch term := s.term.Load(); {
	case bytes.Equal(key, voteTermKey) && value == term:
		s.voteTerm = value
	case !bytes.Equal(key, termKey) || value < term:
		return fmt.Errorf("cannot set %s to %d in term %d", key, value, term)
	case value > term: // NewRaft stores the term that it has just read, which must work with a full disk
		s.mu.Lock()
		s.term.Store(value)
		s.mu.Unlock()
		s.logs.storeTerm(value)
	}
	return nil
}

// duringTerm calls f unless a later term is stored or being stored, and reports whether it did. No later term begins until f returns,
// so f must not block.
func (s *termStore) duringTerm(term uint64, f func()) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.term.Load() != term {
		return false
	}
	f()
	return true
}

// storeTerm writes a term. Raft panics if it cannot store its term, so this method retries until the disk has space, and peers see a
// stalled node. Continuing without the term would be unsafe: the node could follow an older leader after a restart. On shutdown, the
// calling goroutine exits here, before Raft can act on the term.
func (l *logStore) storeTerm(term uint64) {
	l.termPending.Store(time.Now().UnixNano())
	encoded := binary.BigEndian.AppendUint64(nil, term)
	put := func(tx *bbolt.Tx) error {
		b := tx.Bucket(stableBucket)
		return errors.Join(b.Put(termKey, encoded), b.Put(voteTermKey, encoded), b.Put(candidateKey, unknownCandidate))
	}
	for {
		err := l.write(func() error { return l.db().Update(put) })
		if err == nil {
			l.termPending.Store(0)
			return
		}
		l.note(err)
		select {
		case <-time.After(termRetry): // poll, since nothing signals that disk space was freed
		case <-l.closing:
			runtime.Goexit()
		}
	}
}

// db returns the log's database. raft-boltdb neither exports it nor sets several keys in one transaction, so this needs reflection.
func (l *logStore) db() *bbolt.DB {
	return (*bbolt.DB)(reflect.ValueOf(l.BoltStore).Elem().FieldByName("conn").UnsafePointer())
}
