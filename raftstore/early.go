package raftstore

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// During a cutover, paused requests wait until every node has the new table. In a large cluster most nodes are learners, whose
// storage does not count toward commits. So the leader sends an entry to a learner only once it has committed, and the learner
// publishes the table before writing the entry to disk. It still acknowledges the entry to Raft only after storing it.

// learnerCommitWait is the maximum time that entries for a learner are held back until they commit.
const learnerCommitWait = 50 * time.Millisecond

// awaitCommit delays a message to a learner until its entries are committed, and updates its commit index.
func (t *transport) awaitCommit(id raft.ServerID, m *raft.AppendEntriesRequest) {
	r := t.raft.Load()
	if r == nil || slices.ContainsFunc(r.GetConfiguration().Configuration().Servers, func(s raft.Server) bool {
		return s.ID == id && s.Suffrage == raft.Voter
	}) {
		return
	}
	last := m.Entries[len(m.Entries)-1].Index
	late := time.NewTimer(learnerCommitWait)
	defer late.Stop()
	for {
		next := t.committed.next()
		if r.CommitIndex() >= last {
			break
		}
		select {
		case <-next:
		case <-late.C:
			return
		}
	}
	// Check the term after the index: in a later term, a different entry may be committed at that index.
	if r.CurrentTerm() == m.Term {
		m.LeaderCommitIndex = max(m.LeaderCommitIndex, last)
	}
}

// earlyLog wraps Raft's log to publish already committed entries before storing them.
type earlyLog struct {
	*raft.LogCache
	fsm *fsm
	// committed is the leader's commit index, as sent with the entries to be stored next.
	committed uint64
	// last is the index of the last FSM entry that this process has stored, or 0.
	last uint64
}

// StageCommitIndex implements raft.CommitTrackingLogStore. Raft calls it before StoreLogs.
func (l *earlyLog) StageCommitIndex(index uint64) error {
	l.committed = index
	return nil
}

// GetCommitIndex implements raft.CommitTrackingLogStore. The commit index is not persisted.
func (l *earlyLog) GetCommitIndex() (uint64, error) { return 0, nil }

// StoreLogs implements raft.LogStore.
func (l *earlyLog) StoreLogs(entries []*raft.Log) error {
	// Publish early only if the FSM has applied all earlier entries. The FSM then stays idle until the new entries are stored.
	if l.last != 0 && l.last == l.fsm.table.applied.Load() {
		l.fsm.publishEarly(entries, l.committed)
	}
	if err := l.LogCache.StoreLogs(entries); err != nil {
		return err
	}
	for _, entry := range entries {
		if entry.Type == raft.LogCommand || entry.Type == raft.LogConfiguration {
			l.last = entry.Index
		}
	}
	return nil
}
