package raftstore

import "errors"

var (
	// ErrLocked is returned when another process has the directory open.
	ErrLocked = errors.New("another process owns this directory")
	// ErrDirectory is returned when a directory is incomplete or belongs to another node or cluster.
	ErrDirectory = errors.New("wrong directory")
	// ErrLog is returned when a directory lacks log entries that its node had stored.
	ErrLog = errors.New("the Raft log is incomplete")
	// ErrOtherCluster is returned when a join address and the directory belong to different clusters.
	ErrOtherCluster = errors.New("the join address leads to another cluster")
	// ErrJoinRefused is returned, with the reason, when the cluster refuses to admit this node.
	ErrJoinRefused = errors.New("the cluster refused this node")
	// ErrRemoved is returned when this node has been removed from its cluster.
	ErrRemoved = errors.New("this node was removed from the cluster")
	// ErrLeftBehind is returned when the cluster was recovered without this node.
	ErrLeftBehind = errors.New("the cluster was recovered without this node")
	// ErrRestart is the cause of Store.Failed when a site takes over. The caller must close the store and open it again.
	ErrRestart = errors.New("a site is taking over, so this node restarts")
	// ErrCopy is returned when another process runs with a copy of this node's
	// directory.
	ErrCopy = errors.New("another process is running with a copy of this directory")
	// ErrNoLeader is returned when no leader was available before the deadline. If a leader failed after receiving the command, the
	// command may still have been applied.
	ErrNoLeader = errors.New("the cluster has no leader: a majority of its voters must be running and connected")
	// ErrUnconfirmed is returned when there is a leader, but a quorum did not store the command before the deadline. The command
	// may still be applied later.
	ErrUnconfirmed = errors.New("the change is waiting for a majority of the voters to store it")
	// ErrNotLeader is returned when a leader-only operation is called on another node.
	ErrNotLeader = errors.New("this node is not the leader")
	// ErrBarrier is returned, with the blocking nodes, when a barrier times out or is cancelled.
	ErrBarrier = errors.New("not all nodes have acknowledged the cluster state")
	// ErrClosed is returned when the Store has been closed.
	ErrClosed = errors.New("the store is closed")
	// ErrServes is returned when removing a node requires FORCE because it is unreachable and may be serving without a lease.
	ErrServes = errors.New("it is unreachable and may be serving without a lease")
	// ErrMajority is returned when removing a node requires FORCE because the remaining voters would have no quorum.
	ErrMajority = errors.New("the remaining voters would have no quorum")
)
