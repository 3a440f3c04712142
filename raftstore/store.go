// Package raftstore replicates the topology among the nodes. It runs hashicorp/raft
// over the authenticated port of package peer, applies committed commands to
// topology.State, publishes the result, and keeps Raft's own configuration in step
// with the nodes of the table. It decides nothing about slots, groups or servers:
// that is the job of package topology. main opens one Store per node; the router
// reads State, and the admin operations call Propose.
package raftstore

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"codis/raftstore/lease"
	"codis/raftstore/peer"
	"codis/raftstore/topology"
)

// AdminHandler runs an admin command that another node has forwarded, and returns
// the raw RESP reply. Each connection calls it from one goroutine. It may block, and
// must not forward the command again.
type AdminHandler func(ctx context.Context, caller string, args [][]byte) []byte

// Store is one node's part of the replicated state.
type Store struct {
	cfg Config
	log *slog.Logger
	// raftLines keeps Raft's own complaints from filling the log.
	raftLines *repeats
	disk      *disk
	saver     *saver
	port      *peer.Port
	addresses *addresses
	table     *table
	fsm       *fsm
	self      topology.Node // as this node describes itself to the others; Voter and JoinedAt are unset
	run       string        // a random name of this process; it tells copies of a directory apart

	raft      *raft.Raft
	transport *transport
	logs      *logStore
	stopRaft  func() raft.Future // the first call shuts Raft down; every call returns the same future

	admin         atomic.Pointer[AdminHandler]
	answers       atomic.Pointer[NodeHandler]
	work          atomic.Pointer[func(context.Context)] // see SetLeaderWork
	leaderChanged broadcast
	nudge         chan struct{} // one slot: the leader's loop has something to do

	lease            lease.Lease            // this node's own lease
	leases           atomic.Pointer[leases] // the leases of all nodes, while this node leads; nil otherwise
	ackNow, renewNow chan struct{}          // one slot each; they wake sendAcks and keepLease

	presence        atomic.Pointer[func() Presence] // see SetPresence
	presenceChanged broadcast

	commits  commitTimes
	waiting  commitWait
	contacts contacts
	leaders  atomic.Uint64 // how often this node has learned of a leader

	protection atomic.Pointer[topology.Protection] // see SetProtection
	forming    formation
	joinError  atomic.Pointer[error] // why the last attempt to join failed

	resigned atomic.Int64 // Boottime of the last successful Resign; 0 for none

	seen    atomic.Bool // this node has been in the published table
	removed atomic.Bool
	copied  atomic.Bool // the leader has said that another process has a copy of the directory

	failOnce sync.Once
	failed   chan struct{}
	failure  error // written before failed is closed

	ctx       context.Context // ends when Close begins, or with a failure
	cancel    context.CancelCauseFunc
	wg        sync.WaitGroup
	closeOnce sync.Once
	closed    chan struct{}

	// mu guards what follows.
	mu          sync.Mutex
	closing     bool // no goroutine is started any more
	identity    identity
	unreachable map[string]struct{} // on the leader: the nodes whose heartbeats fail
}

// State returns the table as this node knows it. It is never nil and never older
// than one that was returned before. It must not be modified.
func (s *Store) State() *topology.State { return s.table.state.Load() }

// Subscribe returns a channel of one slot that gets a value when State has
// changed, and a function that ends the subscription.
func (s *Store) Subscribe() (<-chan struct{}, func()) { return s.table.subscribe() }

// WaitEpoch returns when State is of that epoch or a later one.
func (s *Store) WaitEpoch(ctx context.Context, epoch uint64) error {
	return s.wait(ctx, func() bool { return s.State().Epoch >= epoch })
}

// waitApplied returns when this node's FSM has applied a log entry.
func (s *Store) waitApplied(ctx context.Context, index uint64) error {
	return s.wait(ctx, func() bool { return s.table.applied.Load() >= index })
}

// wait also returns, with an error, when the store closes or fails: nothing is
// applied after that.
func (s *Store) wait(ctx context.Context, done func() bool) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(s.ctx, func() { cancel(context.Cause(s.ctx)) })()
	return s.table.wait(ctx, done)
}

// ID returns the ID of this node.
func (s *Store) ID() string { return s.self.ID }

// IsLeader says whether this node leads, as far as it knows.
func (s *Store) IsLeader() bool { return s.raft.State() == raft.Leader }

// SetAdminHandler sets what the leader runs for an admin command that another node
// has forwarded.
func (s *Store) SetAdminHandler(handler AdminHandler) { s.admin.Store(&handler) }

// PeerInfo is what CODIS.PEER answers to a node that wants to join. The cluster ID
// is empty while this node is not a member itself.
func (s *Store) PeerInfo() (clusterID, nodeID, peerAddr string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.identity.Phase != phaseMember {
		return "", s.self.ID, s.self.PeerAddr
	}
	return s.identity.ClusterID, s.self.ID, s.self.PeerAddr
}

// Failed returns a channel that is closed when this node can't go on: it does not
// know an entry of the log, the cluster has refused it, or it was removed. Err says
// why. State still returns the last table; the process should stop.
func (s *Store) Failed() <-chan struct{} { return s.failed }

// Err returns why the store has failed, or nil.
func (s *Store) Err() error {
	select {
	case <-s.failed:
		return s.failure
	default:
		return nil
	}
}

// fail ends this node's part in the cluster. It stops Raft, so that this node does
// not disturb the others. State keeps returning the last table.
func (s *Store) fail(err error) {
	s.failOnce.Do(func() {
		s.failure = err
		s.cancel(err) // first: whoever hears of the failure finds the store stopped
		close(s.failed)
		s.lease.End()
		s.log.Error("this node has stopped participating in the cluster", "error", err)
		future := s.stopRaft()
		// The wait also closes the transport: peers are then refused, instead of waiting
		// for answers.
		s.spawn(func() { _ = future.Error() })
	})
}

// whyStopped returns the error for any request to a store that has stopped; nil
// while it runs.
func (s *Store) whyStopped() error {
	if s.ctx.Err() != nil {
		return context.Cause(s.ctx)
	}
	if s.removed.Load() {
		return ErrRemoved
	}
	return nil
}

func (s *Store) setPhase(p phase) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.identity.Phase == p {
		return nil
	}
	next := s.identity
	next.Phase = p
	if err := s.disk.setIdentity(next); err != nil {
		return err
	}
	s.identity = next
	return nil
}

func (s *Store) phase() phase {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.identity.Phase
}

// isSelf says whether a node of the table is this one, and not another directory
// under the same ID.
func (s *Store) isSelf(n topology.Node) bool {
	return n.ID == s.self.ID && n.Incarnation == s.self.Incarnation
}

// spawn starts a goroutine that Close waits for. Once the store is closing, it
// starts nothing and returns false.
func (s *Store) spawn(f func()) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closing {
		return false
	}
	s.wg.Go(f)
	return true
}

// watch is a goroutine. It looks in each new table for changes that concern this
// node itself, and it notices when the FSM has failed.
func (s *Store) watch() {
	changed, stop := s.Subscribe()
	defer stop()
	for {
		var again <-chan time.Time
		if s.lookForSelf() {
			again = time.After(s.cfg.RetryMin)
		}
		select {
		case <-changed:
			s.wake()
		case <-again:
		case <-s.fsm.failed:
			s.fail(s.fsm.err())
			return
		case <-s.ctx.Done():
			return
		}
	}
}

// lookForSelf notices when this node becomes a member, and when it is removed. As
// long as the node has never been in the table, its absence means nothing: a joiner
// replays tables from before it joined. The result says whether to look again soon.
// A node that was removed from the table still has its vote, and may even lead,
// until Raft's configuration has followed. Without that vote there may be no
// majority to change the configuration.
func (s *Store) lookForSelf() (again bool) {
	state := s.State()
	if s.isSelf(state.Nodes[s.self.ID]) {
		if !s.seen.Swap(true) {
			s.log.Info("this node is a cluster member", "cluster", state.ClusterID, "epoch", state.Epoch)
		}
		if err := s.setPhase(phaseMember); err != nil {
			s.log.Error("cannot record that this node is a member", "error", err)
		}
		return false
	}
	if !s.seen.Load() {
		return false
	}
	if !s.removed.Swap(true) {
		s.log.Warn("this node was removed from the cluster")
	}
	if !s.gone(s.self.ID) {
		return true
	}
	s.leaveForGood(ErrRemoved)
	return false
}

// gone says whether Raft's committed configuration lacks a node. The latest
// configuration would be wrong here: a leader that removes itself must not stop
// before the others have it.
func (s *Store) gone(id string) bool {
	servers := s.fsm.knownServers()
	return len(servers) > 0 && !slices.Contains(servers, id)
}

// leaveForGood stops a node that is in neither the table nor Raft's configuration
// any more (ErrRemoved), or that has heard from a member that their cluster was
// recovered without it (ErrLeftBehind). Together with other such nodes it could
// otherwise form a second cluster over the same servers.
func (s *Store) leaveForGood(why error) {
	s.removed.Store(true)
	if err := s.setPhase(phaseRemoved); err != nil {
		s.log.Error("cannot record that this node is no longer a member", "error", err)
	}
	s.fail(fmt.Errorf("%w: stop it; to rejoin, delete %s and start it with a join address", why, s.cfg.Dir))
}

// wake tells the leader's loop to look now.
func (s *Store) wake() {
	poke(s.nudge)
}
