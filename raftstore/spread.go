package raftstore

import (
	"sync"

	"github.com/hashicorp/raft"
)

// spreader notifies followers of a commit immediately. Raft would wait for the next entry or for CommitTimeout, a delay that each
// cutover would incur twice. The notification is an AppendEntries without entries, so it causes no disk write.
type spreader struct {
	send func(raft.ServerID, *raft.AppendEntriesRequest)

	mu sync.Mutex
	// term is the last term in which this node was the leader, and committed is the highest index known to be committed.
	term, committed uint64
	// has holds, for each follower, an empty AppendEntries whose PrevLogEntry is the last entry that the follower stored in this
	// term.
	has map[raft.ServerID]raft.AppendEntriesRequest
}

// enterLocked switches to term if it is new. It returns false for a past term, whose entries may have been overwritten.
func (s *spreader) enterLocked(term uint64) bool {
	if term > s.term {
		s.term, s.has = term, map[raft.ServerID]raft.AppendEntriesRequest{}
	}
	return term == s.term
}

// stored records that a follower has stored a message's entries, and notifies it if they are already committed.
func (s *spreader) stored(id raft.ServerID, m *raft.AppendEntriesRequest) {
	last := m.Entries[len(m.Entries)-1]
	now := *m
	now.Entries, now.PrevLogEntry, now.PrevLogTerm = nil, last.Index, last.Term
	s.mu.Lock()
	current := s.enterLocked(m.Term)
	if current {
		s.has[id] = now
	}
	now.LeaderCommitIndex = min(s.committed, last.Index)
	s.mu.Unlock()
	if current && now.LeaderCommitIndex > m.LeaderCommitIndex {
		s.send(id, &now)
	}
}

// spread announces that index is committed to the followers that have stored it. term is the current term.
func (s *spreader) spread(index, term uint64) {
	var all sync.WaitGroup
	s.mu.Lock()
	if s.enterLocked(term) {
		s.committed = max(s.committed, index)
		for id, m := range s.has {
			if m.PrevLogEntry >= index && m.LeaderCommitIndex < index { // learners already know; see transport.awaitCommit
				m.LeaderCommitIndex = min(s.committed, m.PrevLogEntry) // the logs match up to PrevLogEntry
				all.Go(func() { s.send(id, &m) })
			}
		}
	}
	s.mu.Unlock()
	all.Wait()
}
