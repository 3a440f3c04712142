package raftstore

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/raft"
)

// Role is what a node is in its cluster.
type Role string

const (
	// RoleLeader: commands go through this node.
	RoleLeader Role = "leader"
	// RoleFollower: a voter that follows the leader.
	RoleFollower Role = "follower"
	// RoleCandidate: a voter without a leader, which stands for election.
	RoleCandidate Role = "candidate"
	// RoleLearner: follows the leader without a vote.
	RoleLearner Role = "learner"
	// RoleStopped: the node no longer takes part; see Store.Err.
	RoleStopped Role = "stopped"
)

// Status is how a node sees its cluster.
type Status struct {
	ID   string
	Role Role
	// LeaderID and LeaderAddr, the leader's client address, are empty while no leader
	// is known.
	LeaderID, LeaderAddr string
	Term, CommitIndex    uint64
	// AppliedIndex is the last entry that the FSM has applied. While entries are
	// replayed after a restart, it may be behind what the table shows. Entries that
	// the FSM does not get, such as those for leases, count once all entries before
	// them are applied.
	AppliedIndex uint64
	// Voters and Nonvoters are the IDs of Raft's configuration, sorted.
	Voters, Nonvoters []string
	// LastContact is how long ago the leader was last heard. It is 0 on the leader
	// itself, and -1 if no leader has been heard yet.
	LastContact time.Duration
	// Unreachable are the nodes whose heartbeats fail; only the leader knows.
	Unreachable []string
	// Unconfirmed is how long entries of this leader have been waiting without a
	// majority storing any of them; 0 if none waits, and on other nodes.
	Unconfirmed time.Duration
	// Laggards are the voters that, as this node has recently seen as leader or
	// candidate, do not answer or do not store entries.
	Laggards []Laggard
	// LeaseLeft is how long this node may still serve if its lease is not renewed; 0
	// when it has no lease.
	LeaseLeft time.Duration
	// Nodes is what the leader knows of the leases of all nodes, by ID; nil elsewhere.
	Nodes map[string]NodeLease
	// Joined says whether this node has been in the table.
	Joined bool
	// JoinError is what a node that has not joined is waiting for; nil if unknown.
	JoinError error
	// DiskError is the result of Store.DiskError.
	DiskError error
	// Removed says whether this node was removed from its cluster.
	Removed bool
}

// NodeLease is what the leader knows of one node of the table.
type NodeLease struct {
	// Age is how long ago the node was last heard, with a renewal or an
	// acknowledgement. If it has not been heard in this term, it is the time since the
	// term began.
	Age time.Duration
	// Acked is the epoch of the table that the node's router has adopted; 0 when it
	// has not reported one in this term.
	Acked uint64
	// Left is how long a lease of the node may still live. The leader adds a margin,
	// so this is longer than what the node itself counts.
	Left time.Duration
	// Disk is the DiskError that the node last reported; empty for none.
	Disk string
	// Fenced reports that the node lost its lease because it did not adopt a table in time.
	Fenced bool
}

// DiskError returns why this node cannot write its log: the last write failed, or the
// current one is stalled. It returns nil for a working disk, and does not block.
func (s *Store) DiskError() error { return s.logs.failure() }

// Status returns how this node sees its cluster.
func (s *Store) Status() Status {
	state := s.State()
	status := Status{
		ID:       s.self.ID,
		Term:     s.raft.CurrentTerm(),
		LeaderID: s.leaderID(), LastContact: -1, LeaseLeft: s.lease.Left(s.now()), Joined: s.seen.Load(), Removed: s.removed.Load(),
		DiskError: s.DiskError(),
	}
	if err := s.joinError.Load(); err != nil && !status.Joined {
		status.JoinError = *err
	}
	status.CommitIndex, status.AppliedIndex = s.progress()
	if leases := s.leases.Load(); leases != nil {
		status.Nodes = leases.nodes(state)
	}
	if status.LeaderID != "" {
		status.LeaderAddr = state.Nodes[status.LeaderID].Addr
	}
	status.Voters, status.Nonvoters = s.servers()
	status.Role, status.Laggards = s.role(status.Nonvoters), s.contacts.laggards(status.Voters)
	if last := s.raft.LastContact(); status.Role == RoleLeader {
		status.LastContact, status.Unconfirmed = 0, s.waiting.lasts()
		status.Unreachable = s.unreachableNodes()
	} else if !last.IsZero() {
		status.LastContact = time.Since(last)
	}
	return status
}

// progress returns how far the log is committed and applied. Raft passes neither
// barriers nor its no-op entries to the FSM. So when the FSM has nothing to do,
// everything that is committed counts as applied.
func (s *Store) progress() (committed, applied uint64) {
	committed = s.raft.CommitIndex()
	stats := s.raft.Stats()
	handed, err := strconv.ParseUint(stats["applied_index"], 10, 64)
	if err == nil && handed >= committed && stats["fsm_pending"] == "0" && !s.fsm.busy.Load() && s.fsm.err() == nil {
		return committed, committed
	}
	return committed, min(s.table.applied.Load(), committed)
}

func (s *Store) role(nonvoters []string) Role {
	// Raft may take a moment to stop after a failure.
	if s.ctx.Err() != nil {
		return RoleStopped
	}
	switch s.raft.State() {
	case raft.Leader:
		return RoleLeader
	case raft.Candidate:
		return RoleCandidate
	case raft.Shutdown:
		return RoleStopped
	}
	if _, isLearner := slices.BinarySearch(nonvoters, s.self.ID); isLearner || !s.seen.Load() {
		return RoleLearner
	}
	return RoleFollower
}

// servers returns the IDs of Raft's configuration.
func (s *Store) servers() (voters, nonvoters []string) {
	future := s.raft.GetConfiguration()
	if future.Error() != nil {
		return nil, nil
	}
	for _, server := range future.Configuration().Servers {
		if server.Suffrage == raft.Voter {
			voters = append(voters, string(server.ID))
		} else {
			nonvoters = append(nonvoters, string(server.ID))
		}
	}
	slices.Sort(voters)
	slices.Sort(nonvoters)
	return voters, nonvoters
}

// observe is a goroutine. It passes on what Raft reports about leaders and
// heartbeats.
func (s *Store) observe() {
	// When the channel is full, Raft drops observations. Whoever waits for a leader
	// therefore also looks again after a moment.
	events := make(chan raft.Observation, 256)
	observer := raft.NewObserver(events, false, func(o *raft.Observation) bool {
		switch o.Data.(type) {
		case raft.LeaderObservation, raft.FailedHeartbeatObservation, raft.ResumedHeartbeatObservation, raft.PeerObservation:
			return true
		}
		return false
	})
	s.raft.RegisterObserver(observer)
	defer s.raft.DeregisterObserver(observer)
	s.leaderChanged.all() // for a leader that was found before the observer was registered
	if _, id := s.raft.LeaderWithID(); id != "" {
		s.leaders.Add(1)
	}
	for {
		select {
		case event := <-events:
			s.noteEvent(event)
		case <-s.ctx.Done():
			s.leaderChanged.all()
			return
		}
	}
}

func (s *Store) noteEvent(event raft.Observation) {
	switch data := event.Data.(type) {
	case raft.LeaderObservation:
		if data.LeaderID == "" {
			s.logLeadership(slog.LevelWarn, "there is no leader")
		} else {
			s.leaders.Add(1)
			s.logLeadership(slog.LevelInfo, "leader elected", "leader", string(data.LeaderID))
		}
		s.leaderChanged.all()
		return
	case raft.FailedHeartbeatObservation:
		s.mu.Lock()
		defer s.mu.Unlock()
		s.unreachable[string(data.PeerID)] = struct{}{}
	case raft.ResumedHeartbeatObservation:
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.unreachable, string(data.PeerID))
	case raft.PeerObservation:
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.unreachable, string(data.Peer.ID))
	}
}

// logLeadership logs a change of leadership. While the disk refuses the log, leadership
// changes all the time, so the line is for debugging only.
func (s *Store) logLeadership(level slog.Level, msg string, args ...any) {
	if s.logs.refusal() != nil {
		level = slog.LevelDebug
	}
	s.log.Log(context.Background(), level, msg, args...)
}

func (s *Store) resetUnreachable() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.unreachable)
}

func (s *Store) unreachableNodes() []string {
	members := s.State().Nodes // a heartbeat to a node that was removed may fail after it has left
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Sorted(func(yield func(string) bool) {
		for id := range maps.Keys(s.unreachable) {
			if _, member := members[id]; member && !yield(id) {
				return
			}
		}
	})
}
