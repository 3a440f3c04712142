package raftstore

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"codis/raftstore/topology"
)

// followLeadership is a goroutine: it runs lead while this node is the leader.
func (s *Store) followLeadership() {
	for {
		select {
		case leading := <-s.raft.LeaderCh():
			for leading {
				leading = s.term()
			}
		case <-s.ctx.Done():
			return
		}
	}
}

// term runs lead until Raft reports on leadership again, and returns whether this
// node leads then. lead has returned by that time.
func (s *Store) term() (again bool) {
	ctx, cancel := context.WithCancel(s.ctx)
	ended := make(chan struct{})
	if s.spawn(func() { defer close(ended); s.lead(ctx) }) {
		defer func() { cancel(); <-ended }()
	} else {
		defer cancel()
	}
	select {
	case again = <-s.raft.LeaderCh():
	case <-s.ctx.Done():
	}
	return again
}

// lead does all that only the leader does, and returns when leadership ends.
func (s *Store) lead(ctx context.Context) {
	term := s.raft.CurrentTerm()
	s.logLeadership(slog.LevelInfo, "this node became the leader", "term", term)
	defer func() { s.logLeadership(slog.LevelInfo, "this node is no longer the leader", "term", term) }()
	s.resetUnreachable()
	// Deferred calls run in reverse order: no lease is granted any more while this
	// waits for the work.
	var work sync.WaitGroup
	defer work.Wait()
	defer s.leases.Store(nil)

	ticker := time.NewTicker(s.cfg.ReconcileInterval)
	defer ticker.Stop()
	for ready, working := false, false; ; {
		err := error(nil)
		if !ready {
			err = s.catchUp(ctx)
			if err == nil {
				err = s.takeLeases(ctx, term)
			}
			ready = err == nil
		}
		if ready && !working {
			working = s.startWork(ctx, &work)
		}
		if ready {
			err = errors.Join(s.reconcile(ctx), s.raiseFormat(ctx))
		}
		if err != nil && ctx.Err() == nil && !errors.Is(err, raft.ErrNotLeader) && !errors.Is(err, raft.ErrLeadershipLost) {
			s.log.Warn("cannot reconcile the membership yet", "error", err)
		}
		if s.logs.slow() { // every lease renewal waits for the leader's disk
			s.Resign(ctx, "", errDiskSlow)
		}
		select {
		case <-ctx.Done():
			return
		case <-s.nudge:
		case <-ticker.C:
		}
	}
}

// catchUp waits until the FSM has applied everything that earlier leaders have
// committed. If there is no cluster yet, it creates one.
func (s *Store) catchUp(ctx context.Context) error {
	if err := s.await(ctx, s.waiting.watch(s.raft.Barrier(0))); err != nil {
		return fmt.Errorf("barrier: %w", err)
	}
	if s.State().ClusterID != "" {
		return nil
	}
	return s.settle(ctx, topology.ClusterInit{ClusterID: s.identity.ClusterID, Node: s.described(s.format()), Format: s.format()})
}

// settle commits a command on the leader's own behalf.
func (s *Store) settle(ctx context.Context, body topology.Body) error {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.ProposeTimeout)
	defer cancel()
	return s.settleCommand(ctx, topology.Command{Body: body})
}

func (s *Store) settleCommand(ctx context.Context, c topology.Command) error {
	c.Who, c.At = "node "+s.self.ID, time.Now().UnixMilli()
	data, err := c.Encode()
	if err != nil {
		return err
	}
	done, err := s.applyHere(ctx, data)
	if err != nil {
		return err
	}
	return done.Outcome.Err()
}

// reconcile makes Raft's configuration and the table agree, one change after
// another. The table says who is a member; Raft's configuration says who votes.
func (s *Store) reconcile(ctx context.Context) error {
	for ctx.Err() == nil {
		future := s.raft.GetConfiguration()
		if err := future.Error(); err != nil {
			return fmt.Errorf("raft configuration: %w", err)
		}
		nodes, servers := s.State().Nodes, future.Configuration().Servers
		change, ok := nextChange(s.self.ID, nodes, servers)
		if !ok {
			change, ok = s.attendance(s.State()).replaceable(nodes, servers)
		}
		if !ok {
			change, ok = s.findPromotion(ctx, promotable(nodes, servers))
		}
		if !ok {
			return nil
		}
		if err := s.make(ctx, change); err != nil {
			return fmt.Errorf("%s: %w", change, err)
		}
		s.log.Info("membership changed", "change", change.String())
	}
	return context.Cause(ctx)
}

// make carries out one change. Nobody else changes Raft's configuration, and Raft
// itself accepts one change at a time.
func (s *Store) make(ctx context.Context, c change) error {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.ProposeTimeout)
	defer cancel()
	id, addr := raft.ServerID(c.id), raft.ServerAddress(c.id)
	switch c.verb {
	case addServer:
		return s.await(ctx, s.raft.AddNonvoter(id, addr, 0, 0))
	case removeServer:
		return s.await(ctx, s.raft.RemoveServer(id, 0, 0))
	case promote:
		return s.await(ctx, s.raft.AddVoter(id, addr, 0, 0))
	case demote:
		return s.await(ctx, s.raft.DemoteVoter(id, 0, 0))
	case recordVoter:
		return s.settle(ctx, topology.NodeSetVoter{ID: c.id, Voter: true})
	case recordLearner:
		return s.settle(ctx, topology.NodeSetVoter{ID: c.id, Reason: s.whyLearner(c.id)})
	}
	return fmt.Errorf("unknown change %s", c)
}

// findPromotion returns the promotion of the first of these nodes that has caught
// up. A node that does not answer, or does not have the table yet, must not count
// for the quorum.
func (s *Store) findPromotion(ctx context.Context, ids []string) (change, bool) {
	target := s.table.applied.Load()
	for _, id := range ids {
		status, err := s.ask(ctx, id)
		if err != nil {
			s.log.Debug("cannot promote an unreachable learner to voter", "node", id, "error", err)
			continue
		}
		if status.Applied >= target && status.Epoch > 0 {
			return change{promote, id}, true
		}
	}
	return change{}, false
}

// SetLeaderWork sets a function that runs, on a goroutine of its own, while this
// node leads. It starts once per term, after an entry of that term has been
// committed and applied here, so that State is no older than what earlier leaders
// have done. Its context ends with leadership. Then it must return: the next term's
// work on this node waits for it, and so does Close. A leader that was cut off
// learns late that it no longer leads, so whatever the work does outside must be
// safe in that case, too.
func (s *Store) SetLeaderWork(work func(ctx context.Context)) {
	s.work.Store(&work)
	s.wake()
}

// startWork starts the work if one is set, and reports whether one is.
func (s *Store) startWork(term context.Context, running *sync.WaitGroup) bool {
	work := s.work.Load()
	if work == nil {
		return false
	}
	running.Add(1)
	if !s.spawn(func() { defer running.Done(); (*work)(term) }) {
		running.Done()
	}
	return true
}

// Confirm returns nil once this node has committed an entry that was written after
// the call, in the term in which it leads. So no other node had become the leader
// and changed the state before the call, and whatever this node read or fenced
// before the call, it did as the leader. If the node does not lead, the error is
// ErrNotLeader.
func (s *Store) Confirm(ctx context.Context) error {
	leases := s.leases.Load()
	if leases == nil {
		return ErrNotLeader
	}
	// Nothing is shared with renewals: these wait for each other, and slots, or a group without a master, would wait with them.
	if err := s.commitEntry(ctx); err != nil {
		if ctx.Err() != nil {
			return fmt.Errorf("confirm leadership: %w", context.Cause(ctx))
		}
		return fmt.Errorf("confirm leadership: %w: %w", ErrNotLeader, err)
	}
	return leases.check()
}

// errNobodyElse is returned when no other voter could lead.
var errNobodyElse = errors.New("no other voter")

// TransferLeadership makes another voter the leader: the one with this ID, or, if
// the ID is empty, the one that is most up to date. Only the leader can do this.
func (s *Store) TransferLeadership(ctx context.Context, id string) error {
	if !s.IsLeader() {
		return ErrNotLeader
	}
	if id == s.self.ID {
		return nil
	}
	if id != "" {
		node, ok := s.State().Nodes[id]
		if !ok {
			return fmt.Errorf("there is no node %q", id)
		}
		if !node.Voter {
			return fmt.Errorf("node %s is not a voter, so it cannot become the leader", id)
		}
	}
	if err := s.handOver(ctx, id); err != nil {
		return fmt.Errorf("transfer leadership: %w", err)
	}
	return nil
}

// errDiskSlow is why a leader with a working but slow disk resigns.
var errDiskSlow = errors.New("writes to its Raft log are slow")

// resignEvery keeps leadership from circulating when all nodes have the same problem.
const resignEvery = time.Minute

// Resign tries to transfer leadership, as TransferLeadership does, because this node is
// unfit to lead. A node resigns at most once a minute. The outcome is logged.
func (s *Store) Resign(ctx context.Context, to string, why error) {
	if last := s.resigned.Load(); last != 0 && s.now()-last < int64(resignEvery) {
		return
	}
	// A successful transfer ends the leader's context, and may return that error.
	if err := s.TransferLeadership(ctx, to); err != nil && s.IsLeader() {
		s.log.Debug("this node could not resign as leader", "reason", why, "error", err)
		return
	}
	s.resigned.Store(s.now())
	s.log.Warn("this node resigned as leader", "reason", why)
}

func (s *Store) handOver(ctx context.Context, id string) error {
	if s.State().Voters() < 2 {
		return errNobodyElse
	}
	ctx, cancel := context.WithTimeout(ctx, 2*s.cfg.ElectionTimeout+time.Second)
	defer cancel()
	var future raft.Future
	if id == "" {
		future = s.raft.LeadershipTransfer()
	} else {
		future = s.raft.LeadershipTransferToServer(raft.ServerID(id), raft.ServerAddress(id))
	}
	if err := s.await(ctx, future); err != nil {
		return err
	}
	// The others need a moment to elect a leader. Until this node knows the new
	// leader, what it forwards would come back to it.
	for {
		changed := s.leaderChanged.next()
		if leader := s.leaderID(); leader != "" && leader != s.self.ID {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}
