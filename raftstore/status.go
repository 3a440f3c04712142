package raftstore

import (
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/raft"
)

// Role is a node's Raft role.
type Role string

const (
	// RoleLeader is the node that commits commands.
	RoleLeader Role = "leader"
	// RoleFollower is a voter that replicates from the leader.
	RoleFollower Role = "follower"
	// RoleCandidate is a voter that is standing for election.
	RoleCandidate Role = "candidate"
	// RoleLearner is a node that replicates without a vote.
	RoleLearner Role = "learner"
	// RoleStopped is a node that has closed or failed; see Store.Err.
	RoleStopped Role = "stopped"
)

// Status is a node's view of its cluster.
type Status struct {
	ID   string
	Role Role
	// LeaderID and LeaderAddr, the leader's client address, are empty while no leader
	// is known.
	LeaderID, LeaderAddr string
	Term, CommitIndex    uint64
	// AppliedIndex is the index of the last applied entry. It may lag behind the table during log replay. Entries that bypass the
	// FSM, such as no-op entries, count once all earlier entries are applied.
	AppliedIndex uint64
	// Voters and Nonvoters are the IDs of Raft's configuration, sorted.
	Voters, Nonvoters []string
	// LastContact is the time since the leader's last message. It is 0 on the leader, and -1 before the first contact.
	LastContact time.Duration
	// Appended is when the leader appended the last entry in this node's log, in Unix milliseconds, or 0 if that is unknown. The leader
	// appends one every lease-renew. Unlike LastContact, it does not advance with heartbeats, which resume before replication does.
	Appended int64
	// Unreachable lists the nodes whose heartbeats fail. It is set only on the leader.
	Unreachable []string
	// Unconfirmed is how long the leader's entries have been pending without a commit. It is 0 if none is pending, and on other
	// nodes.
	Unconfirmed time.Duration
	// Laggards lists the voters that this node, as leader or candidate, recently found unreachable or unable to store entries.
	Laggards []Laggard
	// LeaseLeft is the time until this node's lease expires, or 0 if it has none.
	LeaseLeft time.Duration
	// Nodes holds each member's lease status by ID. It is set only on the leader.
	Nodes map[string]NodeLease
	// Joined reports whether this node has appeared in the table.
	Joined bool
	// JoinError is the error of the last join attempt, if the node has not joined.
	JoinError error
	// DiskError is the result of Store.DiskError.
	DiskError error
	// DiskSlow reports whether the last few writes to the log were all slow.
	DiskSlow bool
	// LockedOut reports that this node has no lease, and that another node rejects its cluster secret.
	LockedOut bool
	// Cloned reports whether a process with a copy of this node's directory was refused within the last ten minutes.
	Cloned bool
	// Removed reports whether this node was removed from its cluster.
	Removed bool
}

// NodeLease is the leader's view of one member's lease.
type NodeLease struct {
	// Age is the time since the node's last renewal or acknowledgement, or since the start of the term if there was none.
	Age time.Duration
	// Acked is the epoch of the table that the node's router has adopted; 0 when it
	// has not reported one in this term.
	Acked uint64
	// Left is the maximum remaining lifetime of the node's lease. It includes a margin for clock drift, so it exceeds the node's
	// own value.
	Left time.Duration
	// Disk is the DiskError that the node last reported; empty for none.
	Disk string
	// Appended is the node's Status.Appended according to the entries that this leader has sent, or 0.
	Appended int64
	// Fenced reports that the node lost its lease because it did not adopt a table in time.
	Fenced bool
}

// DiskError returns why this node cannot write its log: the last write failed, or the
// current one is stalled. It returns nil for a working disk, and does not block.
func (s *Store) DiskError() error { return s.logs.failure() }

// StoredTerm reads the Raft term from the disk, and returns it with the incarnation of the directory. The term of an incarnation never
// decreases.
func (s *Store) StoredTerm() (incarnation string, term uint64, err error) {
	term, err = s.logs.GetUint64(termKey)
	return s.self.Incarnation, term, err
}

// ChangeDelay estimates, on the leader, how long a change takes to commit and reach every node with a lease. It returns 0 if that is
// less than one slow write.
func (s *Store) ChangeDelay() time.Duration {
	var storing time.Duration
	for id, n := range s.Status().Nodes {
		if n.Left > 0 {
			storing = max(storing, s.peers.contacts.last(id).storing)
		}
	}
	if delay := max(time.Duration(s.proposer.latency.Load()), s.proposer.waiting.lasts()) + storing; delay > s.logs.slowAfter {
		return delay
	}
	return 0
}

// Status returns this node's view of its cluster.
func (s *Store) Status() Status {
	state := s.state()
	status := Status{
		ID:       s.self.ID,
		Term:     s.raft.CurrentTerm(),
		LeaderID: s.leaderID(), LastContact: -1, LeaseLeft: s.lease.Left(s.now()), Joined: s.local.joined.Load(), Removed: s.local.removed.Load(),
		DiskError: s.DiskError(), DiskSlow: s.logs.slow(), LockedOut: s.keys.lockedOut(), Appended: s.logs.appended.Load(),
	}
	if err := s.joiner.lastError.Load(); err != nil && !status.Joined {
		status.JoinError = *err
	}
	if at := s.local.cloned.Load(); at != 0 {
		status.Cloned = s.now()-at < int64(10*time.Minute)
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
	if s.dispatched(committed) && !s.fsm.busy.Load() && s.fsm.err() == nil {
		return committed, committed
	}
	return committed, min(s.table.applied.Load(), committed)
}

// dispatched reports whether the FSM has taken all entries up to index from Raft's queue.
func (s *Store) dispatched(index uint64) bool {
	if s.lastDispatched.Load() == index {
		return true
	}
	stats := s.raft.Stats()
	if handed, err := strconv.ParseUint(stats["applied_index"], 10, 64); err != nil || handed < index || stats["fsm_pending"] != "0" {
		return false
	}
	s.lastDispatched.Store(index)
	return true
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
