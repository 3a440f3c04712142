package tasks

import (
	"context"

	"codis/raftstore/topology"
)

// Store gives leader-only controllers access to the replicated state. Its methods must be safe for concurrent use.
type Store interface {
	// State returns an immutable, non-nil snapshot that is at least as new as the first entry of this leader's term.
	State() *topology.State
	// Subscribe returns a channel of capacity one that signals state changes, and a function that cancels the subscription. It does
	// not block.
	Subscribe() (<-chan struct{}, func())
	// Propose blocks until the command has been applied locally or has failed.
	Propose(ctx context.Context, c topology.Command) (topology.Outcome, error)
	// Barrier blocks until every node has either adopted the state of the epoch and finished its older requests, or lost its lease.
	// It returns the nodes without a lease, whose requests may still be in a server's buffers.
	Barrier(ctx context.Context, epoch uint64) (unreachable []topology.Node, err error)
	// Confirm blocks until this leader commits an entry written after the call, which proves that it was still the leader at the
	// time of the call.
	Confirm(ctx context.Context) error
}
