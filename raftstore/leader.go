package raftstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"codis/raftstore/period"
	"codis/raftstore/topology"
)

// leadership owns the work of the leader: leases, barriers, membership changes and format upgrades.
type leadership struct {
	*core
	// failedTransfers holds, by node ID, when the last transfer of leadership to it failed, in Unix milliseconds.
	failedTransfers sync.Map

	local    *localNode
	events   *raftEvents
	peers    *peerClient
	proposer *proposer

	leases   atomic.Pointer[leases]                // nil unless this node is the leader
	work     atomic.Pointer[func(context.Context)] // see SetLeaderWork
	wakeup   chan struct{}                         // one slot; wakes lead
	resigned atomic.Int64                          // Boottime of the last resignation, or 0
}

// run is a goroutine: it runs lead while this node is the leader.
func (ld *leadership) run() {
	for {
		select {
		case leading := <-ld.raft.LeaderCh():
			for leading {
				leading = ld.runTerm()
			}
		case <-ld.ctx.Done():
			return
		}
	}
}

// runTerm runs lead until leadership changes, waits for it, and reports whether this node is the leader again.
func (ld *leadership) runTerm() (again bool) {
	ctx, cancel := context.WithCancel(ld.ctx)
	ended := make(chan struct{})
	if ld.spawn(func() { defer close(ended); ld.lead(ctx) }) {
		defer func() { cancel(); <-ended }()
	} else {
		defer cancel()
	}
	select {
	case again = <-ld.raft.LeaderCh():
	case <-ld.ctx.Done():
	}
	return again
}

// lead runs the leader's control loop until leadership ends.
func (ld *leadership) lead(ctx context.Context) {
	term := ld.raft.CurrentTerm()
	ld.logLeadership(slog.LevelInfo, "this node became the leader", "term", term)
	defer func() { ld.logLeadership(slog.LevelInfo, "this node is no longer the leader", "term", term) }()
	ld.transport.campaign.won()
	ld.events.resetUnreachable()
	// Deferred calls run in reverse order, so lease granting stops before lead waits for the work goroutine.
	var work sync.WaitGroup
	defer work.Wait()
	defer ld.leases.Store(nil)

	for ready, working := false, false; ; {
		err := error(nil)
		if !ready {
			err = ld.catchUp(ctx)
			if err == nil {
				err = ld.openLedger(ctx, term)
			}
			if ready = err == nil; ready {
				work.Go(func() { ld.callFormer(ctx) })
			}
		}
		if ready && !working {
			working = ld.startWork(ctx, &work)
		}
		if ready {
			err = errors.Join(ld.reconcile(ctx), ld.raiseFormat(ctx))
		}
		if err != nil && ctx.Err() == nil && !errors.Is(err, raft.ErrNotLeader) && !errors.Is(err, raft.ErrLeadershipLost) {
			ld.log.Warn("cannot reconcile the membership yet", "error", err)
		}
		if to := ld.fasterVoter(); to != "" { // every change waits for the leader's disk
			ld.resign(ctx, to, errDiskSlow)
		}
		select {
		case <-ctx.Done():
			return
		case <-ld.wakeup:
		case <-period.After(ld.cfg.ReconcileInterval):
		}
	}
}

// catchUp waits until all entries of earlier leaders are applied, and initializes a new cluster.
func (ld *leadership) catchUp(ctx context.Context) error {
	if err := ld.proposer.awaitCommit(ctx, ld.raft.Barrier(0)); err != nil {
		return fmt.Errorf("barrier: %w", err)
	}
	if ld.state().ClusterID != "" {
		return nil
	}
	return ld.commitOwn(ctx, topology.ClusterInit{ClusterID: ld.local.current().ClusterID, Node: ld.local.described(ld.format()), Format: ld.format()})
}

// commitOwn commits a command that the leader itself originates.
func (ld *leadership) commitOwn(ctx context.Context, body topology.Body) error {
	ctx, cancel := context.WithTimeout(ctx, ld.cfg.ProposeTimeout)
	defer cancel()
	return ld.commitCommand(ctx, topology.Command{Body: body})
}

func (ld *leadership) commitCommand(ctx context.Context, c topology.Command) error {
	c.Who, c.At = "node "+ld.self.ID, time.Now().UnixMilli()
	data, err := c.Encode()
	if err != nil {
		return err
	}
	done, err := ld.proposer.applyHere(ctx, data)
	if err != nil {
		return err
	}
	return done.Outcome.Err()
}

// reconcile brings Raft's configuration in line with the members in the table, one change at a time.
func (ld *leadership) reconcile(ctx context.Context) error {
	for ctx.Err() == nil {
		future := ld.raft.GetConfiguration()
		if err := future.Error(); err != nil {
			return fmt.Errorf("raft configuration: %w", err)
		}
		state := ld.state()
		nodes, primary, servers := state.Nodes, state.Sites.Primary, future.Configuration().Servers
		change, ok := nextChange(ld.self.ID, nodes, servers)
		if !ok {
			change, ok = ld.liveness(ld.state()).replaceable(atSite(nodes, primary), servers)
		}
		if !ok {
			change, ok = ld.findPromotion(ctx, promotable(atSite(nodes, primary), servers))
		}
		if !ok {
			change, ok = vacate(ld.self.ID, primary, nodes, func(ids []string) []string { return slices.Sorted(maps.Keys(ld.peers.statuses(ctx, ids, nil))) })
		}
		if !ok {
			return nil
		}
		if err := ld.applyChange(ctx, change); err != nil {
			return fmt.Errorf("%s: %w", change, err)
		}
		ld.log.Info("membership changed", "change", change.String())
	}
	return context.Cause(ctx)
}

// applyChange applies one membership change. It is the only writer of Raft's configuration.
func (ld *leadership) applyChange(ctx context.Context, c change) error {
	ctx, cancel := context.WithTimeout(ctx, ld.cfg.ProposeTimeout)
	defer cancel()
	id, addr := raft.ServerID(c.id), raft.ServerAddress(c.id)
	switch c.verb {
	case addServer:
		return ld.await(ctx, ld.raft.AddNonvoter(id, addr, 0, 0))
	case removeServer:
		return ld.await(ctx, ld.raft.RemoveServer(id, 0, 0))
	case promote:
		return ld.await(ctx, ld.raft.AddVoter(id, addr, 0, 0))
	case demote:
		return ld.await(ctx, ld.raft.DemoteVoter(id, 0, 0))
	case transfer:
		return ld.handOver(ctx, c.id)
	case recordVoter:
		return ld.commitOwn(ctx, topology.NodeSetVoter{ID: c.id, Voter: true})
	case recordLearner:
		return ld.commitOwn(ctx, topology.NodeSetVoter{ID: c.id, Reason: ld.demotionReason(c.id)})
	}
	return fmt.Errorf("unknown change %s", c)
}

// findPromotion picks the first of the learners that is reachable and has caught up, since a lagging voter would weaken the quorum.
func (ld *leadership) findPromotion(ctx context.Context, ids []string) (change, bool) {
	target := ld.table.applied.Load()
	for _, id := range ids {
		status, err := ld.peers.status(ctx, id)
		if err != nil {
			ld.log.Debug("cannot promote an unreachable learner to voter", "node", id, "error", err)
			continue
		}
		if status.Applied >= target && status.Epoch > 0 {
			return change{promote, id}, true
		}
	}
	return change{}, false
}

func (ld *leadership) setWork(work func(ctx context.Context)) {
	ld.work.Store(&work)
	ld.wake()
}

// startWork starts the function set by SetLeaderWork, and reports whether there is one.
func (ld *leadership) startWork(term context.Context, running *sync.WaitGroup) bool {
	work := ld.work.Load()
	if work == nil {
		return false
	}
	running.Add(1)
	if !ld.spawn(func() { defer running.Done(); (*work)(term) }) {
		running.Done()
	}
	return true
}

func (ld *leadership) confirm(ctx context.Context) error {
	leases := ld.leases.Load()
	if leases == nil {
		return ErrNotLeader
	}
	// Unlike a round of renewals, an entry also waits for the commands that are still in flight.
	if err := ld.proposer.commitEntry(ctx); err != nil {
		if ctx.Err() != nil {
			return fmt.Errorf("confirm leadership: %w", context.Cause(ctx))
		}
		return fmt.Errorf("confirm leadership: %w: %w", ErrNotLeader, err)
	}
	if ld.state().Sites.Successor != nil {
		return fmt.Errorf("%w: %w", ErrNotLeader, errSuperseded)
	}
	return leases.check()
}

// errNotCaughtUp is returned for a repeated transfer to a node that is still behind.
var errNotCaughtUp = errors.New("stored no entry since the last transfer to it failed; retry when it has caught up")

// errNoOtherVoter is returned when no other voter could lead.
var errNoOtherVoter = errors.New("no other voter")

func (ld *leadership) transfer(ctx context.Context, id string) error {
	if !ld.isLeader() {
		return ErrNotLeader
	}
	if id == ld.self.ID {
		return nil
	}
	if id != "" {
		node, ok := ld.state().Nodes[id]
		if !ok {
			return fmt.Errorf("there is no node %q", id)
		}
		if !node.Voter {
			return fmt.Errorf("node %s is not a voter, so it cannot become the leader", id)
		}
	}
	if err := ld.handOver(ctx, id); err != nil {
		return fmt.Errorf("transfer leadership: %w", err)
	}
	return nil
}

// errDiskSlow is why a leader with a working but slow disk resigns.
var errDiskSlow = errors.New("writes to its Raft log are slow")

// fasterVoter returns a voter that should lead because only this node's disk is slow, or "". The other voters must be able to elect it
// alone. Storing a new term after pending entries can take a slow node longer than its lease lasts.
func (ld *leadership) fasterVoter() string {
	if !ld.logs.slow() {
		return ""
	}
	voters, _ := ld.servers()
	recent := ld.logs.appended.Load() - 2*ld.cfg.DiskTimeout.Milliseconds()
	var fast []string
	for id := range ld.state().Nodes {
		switch m := ld.peers.contacts.last(id); {
		case id == ld.self.ID || m.err != nil || m.refuses:
		case m.storing > ld.logs.slowAfter:
			return ""
		case m.appended >= recent && slices.Contains(voters, id):
			fast = append(fast, id)
		}
	}
	if len(fast) <= len(voters)/2 {
		return ""
	}
	return fast[0]
}

const (
	// resignEvery is the minimum interval between resignations. It keeps leadership from circulating when all nodes have the same
	// problem.
	resignEvery = time.Minute
	// resignRetry is the delay after a failed attempt, during which Raft has refused all entries.
	resignRetry = 10 * time.Second
)

func (ld *leadership) resign(ctx context.Context, to string, why error) {
	if last := ld.resigned.Load(); last != 0 && ld.now()-last < int64(resignEvery) {
		return
	}
	// A successful transfer ends the leader's context, and may return that error.
	if err := ld.transfer(ctx, to); err != nil && ld.isLeader() {
		ld.resigned.Store(ld.now() - int64(resignEvery-resignRetry))
		ld.log.Debug("this node could not resign as leader", "reason", why, "error", err)
		return
	}
	ld.resigned.Store(ld.now())
	ld.log.Warn("this node resigned as leader", "reason", why)
}

func (ld *leadership) handOver(ctx context.Context, id string) error {
	if id = cmp.Or(id, ld.nextLeader()); id == "" || ld.state().Voters() < 2 {
		return errNoOtherVoter
	}
	if ld.isBehind(id) {
		return fmt.Errorf("node %s has %w", id, errNotCaughtUp)
	}
	ctx, cancel := context.WithTimeout(ctx, 2*ld.cfg.ElectionTimeout+time.Second)
	defer cancel()
	if err := ld.await(ctx, ld.raft.LeadershipTransferToServer(raft.ServerID(id), raft.ServerAddress(id))); err != nil {
		ld.failedTransfers.Store(id, time.Now().UnixMilli())
		return err
	}
	// Wait until the new leader is known. Until then, forwarded commands would loop back to this node.
	for {
		changed := ld.events.leaderChanged.next()
		if leader := ld.leaderID(); leader != "" && leader != ld.self.ID {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// isBehind reports whether a node has stored no entry since a transfer to it failed. That transfer has left a request in the queue of
// the node's replication. A second one would block on the queue, and if the term ended meanwhile, Raft would refuse all entries until
// this process restarts.
func (ld *leadership) isBehind(id string) bool {
	failed, ok := ld.failedTransfers.Load(id)
	return ok && ld.peers.contacts.appended(id) <= failed.(int64)
}

// nextLeader returns the other voter with the newest log, or "" if there is none. It prefers reachable ones that are not behind.
func (ld *leadership) nextLeader() (next string) {
	voters, _ := ld.servers()
	unreachable, newest := ld.events.unreachableNodes(), int64(-2)
	for _, id := range voters {
		appended := ld.peers.contacts.appended(id)
		if ld.isBehind(id) || slices.Contains(unreachable, id) {
			appended = -1
		}
		if id != ld.self.ID && appended > newest {
			next, newest = id, appended
		}
	}
	return next
}

// wake triggers the leader's control loop.
func (ld *leadership) wake() { poke(ld.wakeup) }
