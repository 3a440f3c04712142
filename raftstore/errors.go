package raftstore

import "errors"

var (
	// ErrLocked is returned when another process has the directory open.
	ErrLocked = errors.New("another process owns this directory")
	// ErrDirectory is returned when a directory does not hold what was asked for, but
	// another node, another cluster, or only a part of a node.
	ErrDirectory = errors.New("wrong directory")
	// ErrLog is returned when a directory has less of the log than its node had stored.
	ErrLog = errors.New("the Raft log is incomplete")
	// ErrOtherCluster is returned when Join leads to another cluster than the one
	// that the directory belongs to.
	ErrOtherCluster = errors.New("the join address leads to another cluster")
	// ErrJoinRefused is returned when the cluster has answered that this node can't
	// join, with the reason.
	ErrJoinRefused = errors.New("the cluster refused this node")
	// ErrRemoved is returned when this node has been removed from its cluster.
	ErrRemoved = errors.New("this node was removed from the cluster")
	// ErrLeftBehind is returned when the cluster was recovered without this node.
	ErrLeftBehind = errors.New("the cluster was recovered without this node")
	// ErrCopy is returned when another process runs with a copy of this node's
	// directory.
	ErrCopy = errors.New("another process is running with a copy of this directory")
	// ErrNoLeader is returned when there was no leader for as long as the caller could
	// wait. If a leader failed after it had received the command, the command may have
	// been applied all the same.
	ErrNoLeader = errors.New("the cluster has no leader: a majority of its voters must be running and connected")
	// ErrUnconfirmed is returned when there is a leader, but a majority of the voters
	// has not stored the command in the time that the caller could wait. The command
	// may still be applied later.
	ErrUnconfirmed = errors.New("the change is waiting for a majority of the voters to store it")
	// ErrNotLeader is returned when only the leader can do what was asked.
	ErrNotLeader = errors.New("this node is not the leader")
	// ErrBarrier is returned when a barrier is given up. The error names the nodes
	// that have held it up.
	ErrBarrier = errors.New("not all nodes have acknowledged the cluster state")
	// ErrClosed is returned when the Store has been closed.
	ErrClosed = errors.New("the store is closed")
	// ErrServes is returned when a node can't be removed without FORCE, because it does
	// not answer and may serve without a lease.
	ErrServes = errors.New("it is unreachable and may be serving without a lease")
	// ErrMajority is returned when a node can't be removed without FORCE, because
	// the rest would have no majority.
	ErrMajority = errors.New("the remaining voters would have no quorum")
)
