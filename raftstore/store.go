// Package raftstore replicates the cluster state among the nodes. It runs hashicorp/raft over the authenticated port of package
// peer, applies committed commands to topology.State, publishes the result, and reconciles Raft's configuration with the members.
// The meaning of commands is left to package topology. Each node opens one Store; the router reads State, and admin operations call
// Propose.
//
// In this package, "the table" means the published topology.State.
package raftstore

import (
	"context"
	"crypto/rand"
	"sync"
	"sync/atomic"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp"
)

// Store is one node's replica of the cluster state. It wires together the parts that DESIGN.md describes.
type Store struct {
	*core
	keys       *keyring
	local      *localNode
	events     *raftEvents
	peers      *peerClient
	presence   *presenceService
	proposer   *proposer
	leadership *leadership
	renewer    *renewer
	joiner     *joiner
	discovery  *discovery

	saver       *saver
	nodeHandler atomic.Pointer[NodeHandler]
	closeOnce   sync.Once

	// lastDispatched caches the last index for which dispatched was true, because Raft's Stats is expensive.
	lastDispatched atomic.Uint64
}

func newStore(cfg Config) *Store {
	co := &core{cfg: cfg, log: cfg.Logger.With("component", "raftstore"), raftLines: &repeats{last: map[string]time.Time{}}, failed: make(chan struct{})}
	co.ctx, co.cancel = context.WithCancelCause(resp.WithNetwork(context.Background(), cfg.Network))
	co.closed = make(chan struct{})
	s := &Store{core: co}
	s.keys = &keyring{core: co}
	s.local = &localNode{core: co, keys: s.keys, runID: rand.Text()}
	s.events = &raftEvents{core: co, unreachable: map[string]time.Time{}}
	s.peers = &peerClient{core: co, local: s.local, contacts: contacts{met: map[string]lastContact{}}}
	s.presence = &presenceService{core: co, peers: s.peers}
	s.proposer = &proposer{core: co, local: s.local, events: s.events, peers: s.peers, commits: newCommitTimes()}
	s.leadership = &leadership{core: co, local: s.local, events: s.events, peers: s.peers, proposer: s.proposer, wakeup: make(chan struct{}, 1)}
	s.renewer = &renewer{core: co, local: s.local, events: s.events, peers: s.peers, presence: s.presence, proposer: s.proposer, leadership: s.leadership,
		ackNow: make(chan struct{}, 1), renewNow: make(chan struct{}, 1)}
	s.joiner = &joiner{core: co, local: s.local, peers: s.peers}
	s.discovery = &discovery{core: co, local: s.local, events: s.events, peers: s.peers, proposer: s.proposer, leadership: s.leadership}
	s.proposer.explainUpgrade = s.leadership.namingOutdated
	s.SetProtection(cfg.Protection)
	return s
}

// AdminHandler runs a forwarded admin command and returns the raw RESP reply. It is called from one goroutine per
// connection, may block, and must not forward the command again.
type AdminHandler func(ctx context.Context, caller string, args [][]byte) []byte

// State returns this node's table. It is never nil, never older than a previous result, and must not be modified.
func (s *Store) State() *topology.State { return s.state() }

// Subscribe returns a one-slot channel that signals changes of State, and a function to unsubscribe.
func (s *Store) Subscribe() (<-chan struct{}, func()) { return s.table.subscribe() }

// WaitEpoch blocks until State has reached an epoch.
func (s *Store) WaitEpoch(ctx context.Context, epoch uint64) error { return s.waitEpoch(ctx, epoch) }

// ID returns the ID of this node.
func (s *Store) ID() string { return s.self.ID }

// IsLeader reports whether this node believes that it is the leader.
func (s *Store) IsLeader() bool { return s.isLeader() }

// SetAdminHandler sets the leader's handler for forwarded admin commands.
func (s *Store) SetAdminHandler(handler AdminHandler) { s.proposer.admin.Store(&handler) }

// PeerInfo returns the reply to CODIS.PEER. The cluster ID is empty until this node is a member.
func (s *Store) PeerInfo() (clusterID, nodeID, peerAddr string) {
	if id := s.local.current(); id.Phase == phaseMember {
		clusterID = id.ClusterID
	}
	return clusterID, s.self.ID, s.self.PeerAddr
}

// Failed is closed on a fatal error: an unknown log entry, a refused join, or removal from the cluster. Err returns the
// cause. State still returns the last table, but the process should stop.
func (s *Store) Failed() <-chan struct{} { return s.failed }

// Err returns the error that made the store fail, or nil.
func (s *Store) Err() error { return s.err() }

// watch is the goroutine that checks this node's membership in each new table and detects FSM failure.
func (s *Store) watch() {
	changed, stop := s.Subscribe()
	defer stop()
	for {
		var again <-chan time.Time
		if s.local.checkMembership() {
			again = time.After(s.cfg.RetryMin)
		}
		if s.state().Sites.Successor != nil {
			s.lease.Extend(s.now(), 0) // the leader grants no more, and a write under the current one would be lost
		}
		select {
		case <-changed:
			s.leadership.wake()
		case <-again:
		case <-s.fsm.failed:
			s.fail(s.fsm.err())
			return
		case <-s.ctx.Done():
			return
		}
	}
}

// Barrier blocks until every node that may serve has acknowledged the table of an epoch (see Acked). It waits for an
// unreachable node until its lease has expired, and that node gets no new lease before it acknowledges. A node that does not
// adopt the table in time counts as unreachable. Barrier returns these nodes, including removed ones. Their requests may
// still be in flight, so the caller must kill their server connections before it continues.
//
// It returns ErrNotLeader unless this node stays the leader. A deposed leader that has not noticed yet gets a correct
// result, but its next action may be too late. If ctx ends first, the error is ErrBarrier and names the blocking nodes.
func (s *Store) Barrier(ctx context.Context, epoch uint64) (unreachable []topology.Node, err error) {
	return s.leadership.barrier(ctx, epoch)
}

// SetLeaderWork sets a function that runs in its own goroutine once per term of leadership. It starts after an entry of that
// term has been applied, so State includes all changes of earlier leaders. It must return when its context ends, because the
// next term and Close wait for it. A partitioned leader learns late that it was deposed, so the function's side effects must
// be safe in that case.
func (s *Store) SetLeaderWork(work func(ctx context.Context)) { s.leadership.setWork(work) }

// Confirm commits a new entry in this leader's term, or returns ErrNotLeader. Success proves that no other leader had changed the
// state before the call, so this node was still the leader during its earlier reads and fencing operations.
func (s *Store) Confirm(ctx context.Context) error { return s.leadership.confirm(ctx) }

// TransferLeadership transfers leadership from this node to a voter, or to the most up-to-date one if id is empty.
func (s *Store) TransferLeadership(ctx context.Context, id string) error {
	return s.leadership.transfer(ctx, id)
}

// Resign tries to transfer leadership, as TransferLeadership does, because this node is
// unfit to lead. A node resigns at most once a minute. The outcome is logged.
func (s *Store) Resign(ctx context.Context, to string, why error) { s.leadership.resign(ctx, to, why) }

// Reports returns each member's last Config.Report of this term by node ID, or nil if this node is not the leader. It includes
// reports from refused renewals; Status.Nodes shows each report's age and the sender's lease. The caller must not modify the
// result.
func (s *Store) Reports() map[string][]byte { return s.leadership.reports() }

// RenewNow triggers a lease renewal, so that the leader gets an urgent report immediately. It does not block.
func (s *Store) RenewNow() { poke(s.renewer.renewNow) }

// RemoveNode permanently removes a running or stopped node, and can be called on any node. Without Force, it refuses if the
// remaining voters would have no quorum (ErrMajority), or if the node is unreachable and may serve without a lease
// (ErrServes), because migrations would stop waiting for it. It returns once the table has changed; Raft's configuration
// follows.
func (s *Store) RemoveNode(ctx context.Context, r Removal) error {
	return s.leadership.removeNode(ctx, r)
}

// SetPresence sets the source of this node's Presence. Peers see it immediately, and later changes within presenceInterval.
// source is called concurrently and must not block.
func (s *Store) SetPresence(source func() Presence) { s.presence.set(source) }

// WatchPresence calls notify with the presence of all reachable members by ID, initially and after each change, until ctx
// ends. It keeps a connection to each, which detects a dead process seconds before its lease expires.
func (s *Store) WatchPresence(ctx context.Context, notify func(map[string]Presence)) {
	s.presence.watch(ctx, notify)
}

// Propose commits a command through the leader and waits until this node has applied it. Outcome.Err reports a refusal. An
// error means that there was no decision, or that this node did not apply it in time. Propose retries across leader changes,
// which the request ID makes safe; an empty ID is generated.
func (s *Store) Propose(ctx context.Context, c topology.Command) (topology.Outcome, error) {
	return s.proposer.propose(ctx, c)
}

// ForwardAdmin runs an admin command on the leader as caller, at most once, and returns the raw RESP reply. If the leader
// does not reply, the error reports an unknown outcome. ctx limits the command, and ProposeTimeout the wait for a
// leader.
func (s *Store) ForwardAdmin(ctx context.Context, caller string, args [][]byte) ([]byte, error) {
	return s.proposer.forwardAdmin(ctx, caller, args)
}

// SetProtection replaces Config.Protection after a reload. The table follows within RetryMax.
func (s *Store) SetProtection(p topology.Protection) { s.local.protection.Store(&p) }

// LeaseUntil returns the Boottime at which this node's lease expires, or 0. It is one atomic read: check it when a request
// is dispatched and again when its reply arrives. The first lease is granted only after Acked has been called.
func (s *Store) LeaseUntil() int64 { return s.lease.Until() }

// RenewedAt returns the Boottime at which the last successful renewal was sent, or 0. Use a Redis connection only if it was opened
// before that time: if the leader had fenced this node since the connection was opened, it would have refused the renewal until the
// node acknowledged the new table.
func (s *Store) RenewedAt() int64 { return s.lease.RenewedAt() }

// Acked records that the router has adopted the table of an epoch, and has drained older requests for the slots and groups
// that it pauses. The leader is notified immediately and with each renewal. Acked does not block, and ignores lower epochs.
//
// The first call also covers earlier processes with the same directory: their requests must be finished too.
func (s *Store) Acked(epoch uint64) { s.renewer.acknowledge(epoch) }
