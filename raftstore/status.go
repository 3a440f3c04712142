package raftstore

import (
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
	state := s.state()
	status := Status{
		ID:       s.self.ID,
		Term:     s.raft.CurrentTerm(),
		LeaderID: s.leaderID(), LastContact: -1, LeaseLeft: s.lease.Left(s.now()), Joined: s.local.joined.Load(), Removed: s.local.removed.Load(),
		DiskError: s.DiskError(),
	}
	if err := s.joiner.lastError.Load(); err != nil && !status.Joined {
		status.JoinError = *err
	}
	status.CommitIndex, status.AppliedIndex = s.progress()
	if leases := s.leadership.leases.Load(); leases != nil {
		status.Nodes = leases.nodes(state)
	}
	if status.LeaderID != "" {
		status.LeaderAddr = state.Nodes[status.LeaderID].Addr
	}
	status.Voters, status.Nonvoters = s.servers()
	status.Role, status.Laggards = s.role(status.Nonvoters), s.peers.contacts.laggards(status.Voters)
	if last := s.raft.LastContact(); status.Role == RoleLeader {
		status.LastContact, status.Unconfirmed = 0, s.proposer.waiting.lasts()
		status.Unreachable = s.events.unreachableNodes()
	} else if !last.IsZero() {
		status.LastContact = time.Since(last)
	}
	return status
}

// progress returns the commit and applied indexes. Barriers and no-op entries bypass the FSM, so all committed entries count
// as applied while it is idle.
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
	if _, isLearner := slices.BinarySearch(nonvoters, s.self.ID); isLearner || !s.local.joined.Load() {
		return RoleLearner
	}
	return RoleFollower
}
