package raftstore

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"codis/raftstore/peer"
	"codis/raftstore/topology"
)

const maxPending = 128 // connections to the peer port that have not passed the challenge yet

// Open starts this node's part of the cluster. With an empty directory it begins a
// new cluster, or asks to join one if Join is set. With the directory of a member it
// goes on from where that was. Open returns once the node runs; Status tells whether
// the node is a member yet. If the cluster refuses the node at once, Open returns
// the error; a later refusal fails the store (see Failed).
func Open(ctx context.Context, cfg Config) (*Store, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("raftstore: %w", err)
	}
	s := &Store{
		cfg: cfg, log: cfg.Logger.With("component", "raftstore"), commits: newCommitTimes(),
		nudge: make(chan struct{}, 1), ackNow: make(chan struct{}, 1), renewNow: make(chan struct{}, 1), failed: make(chan struct{}), closed: make(chan struct{}),
		run: rand.Text(), contacts: contacts{met: map[string]lastMet{}}, unreachable: map[string]struct{}{}, raftLines: &repeats{last: map[string]time.Time{}},
	}
	s.SetProtection(cfg.Protection)
	s.ctx, s.cancel = context.WithCancelCause(context.Background())
	if err := s.open(ctx); err != nil {
		s.stop(ctx)
		return nil, fmt.Errorf("raftstore: %w", err)
	}
	return s, nil
}

func (s *Store) open(ctx context.Context) error {
	var err error
	if s.disk, err = openDisk(s.cfg.Dir, s.cfg.LockTimeout); err != nil {
		return err
	}
	if s.logs, err = openLogs(s.cfg, raftFile, s.ctx.Done()); errors.Is(err, errDamaged) {
		return s.lostLog(err)
	} else if err != nil {
		return err
	}
	if s.logs.snapshots, err = openSnapshots(s.cfg.Dir, s.log, s.newRaftLogger()); err != nil {
		return err
	}
	for _, name := range []string{nodeFile, raftFile, snapshotsDir} { // there may be more in the directory, which is not ours
		if err := makePrivate(filepath.Join(s.cfg.Dir, name)); err != nil {
			return fmt.Errorf("%s in %s contains passwords, but access cannot be restricted to its owner: %w", name, s.cfg.Dir, err)
		}
	}
	hasLog, err := raft.HasExistingState(s.logs, s.logs, s.logs.snapshots)
	if err != nil {
		return fmt.Errorf("inspect the Raft log in %s: %w", s.cfg.Dir, err)
	}
	if err := s.identify(hasLog); err != nil {
		return err
	}
	if s.phase() == phaseMember {
		if err := s.checkJoin(ctx); err != nil {
			return err
		}
	}
	if err := s.openTable(); err != nil {
		return err
	}
	if err := s.lookForCopy(ctx); err != nil {
		return err
	}
	if err := s.redeem(ctx); err != nil {
		return err
	}
	if err := s.openPort(); err != nil {
		return err
	}
	if err := s.startRaft(hasLog); err != nil {
		return err
	}
	s.startRPC()
	saveTables := func() { s.saver.run(s.ctx) }
	for _, loop := range []func(){s.watch, s.followLeadership, s.observe, s.announce, s.keepLease, s.sendAcks, saveTables} {
		s.spawn(loop)
	}
	if s.phase() == phaseJoining {
		return s.beginJoin(ctx)
	}
	return nil
}

// identify finds out which node this directory belongs to, or makes a new node of
// it.
func (s *Store) identify(hasLog bool) error {
	id, err := s.disk.identity()
	if err != nil {
		return err
	}
	if id != nil && id.Phase == phaseJoining && s.cfg.ID != "" && s.cfg.ID != id.NodeID && !hasLog {
		s.log.Warn("an earlier attempt to join under another ID did not finish; if CODIS.NODES lists that node, remove it",
			"earlier", id.NodeID, "id", s.cfg.ID)
		id = nil
	}
	if id == nil {
		if hasLog {
			return fmt.Errorf("%w: %s has a log but no identity", ErrDirectory, s.cfg.Dir)
		}
		id = s.newIdentity()
	}
	id.Starts++
	s.identity = *id
	switch {
	case s.cfg.ID != "" && s.cfg.ID != id.NodeID:
		return fmt.Errorf("%w: %s belongs to node %s, not to %s", ErrDirectory, s.cfg.Dir, id.NodeID, s.cfg.ID)
	case id.Phase == phaseRemoved:
		return fmt.Errorf("%w: %s belongs to node %s of cluster %s; to rejoin, delete it and start with a join address",
			ErrRemoved, s.cfg.Dir, id.NodeID, id.ClusterID)
	case id.Recovering != "":
		return fmt.Errorf("%w: a recovery of %s was interrupted; run codis recover --dir %s again", ErrDirectory, s.cfg.Dir, s.cfg.Dir)
	case id.Phase == phaseJoining && len(s.cfg.Join) == 0:
		return fmt.Errorf("%w: %s belongs to node %s, which has not finished joining; specify the join address again",
			ErrDirectory, s.cfg.Dir, id.NodeID)
	case id.Phase == phaseBootstrapping && len(s.cfg.Join) > 0 && s.cfg.BootstrapExpect == 0:
		return fmt.Errorf("%w: %s belongs to node %s, which bootstrapped its own cluster; delete it to join another one",
			ErrDirectory, s.cfg.Dir, id.NodeID)
	}
	return s.disk.setIdentity(*id)
}

func (s *Store) newIdentity() *identity {
	id := &identity{NodeID: s.cfg.ID, Incarnation: rand.Text(), Phase: phaseJoining}
	if id.NodeID == "" {
		id.NodeID = "n-" + strings.ToLower(rand.Text()[:8])
	}
	if len(s.cfg.Join) == 0 {
		id.ClusterID, id.Phase = newClusterID(), phaseBootstrapping
	}
	return id
}

// openTable loads the last published table, which State returns until Raft has
// caught up.
func (s *Store) openTable() error {
	state, mark, err := s.disk.table()
	if err != nil {
		return err
	}
	if state != nil {
		if err := s.logs.reaches(state, mark); err != nil {
			return s.lostLog(err)
		}
	}
	s.saver = newSaver(s.disk, s.log)
	s.saver.saved = savedState{state, mark}
	if state == nil {
		state = topology.NewState()
	}
	s.table = newTable(state)
	s.addresses = newAddresses(s.table)
	s.fsm = newFSM(s.saver, s.table, s.log)
	s.fsm.now = s.now
	if node, ok := state.Nodes[s.identity.NodeID]; ok && node.Incarnation == s.identity.Incarnation {
		s.seen.Store(true)
	}
	return nil
}

// lostLog says what to do without a log.
func (s *Store) lostLog(why error) error {
	name := "it"
	if id, err := s.disk.identity(); err == nil && id != nil {
		name = id.NodeID
	}
	return fmt.Errorf("%w: %s, node %s: %w; the node cannot start. If other members are running, run CODIS.NODE REMOVE %s, delete %s, and start it with a join address. If no other member is left, run codis recover --dir %s", ErrLog, s.cfg.Dir, name, why, name, s.cfg.Dir, s.cfg.Dir)
}

func (s *Store) peerConfig() peer.Config {
	return peer.Config{
		Addr: s.cfg.PeerAddr, Secret: []byte(s.cfg.Secret), TokenKey: s.tokenKey,
		Self:             peer.Identity{ID: s.identity.NodeID, Incarnation: s.identity.Incarnation},
		HandshakeTimeout: s.cfg.PeerTimeout, MaxPending: maxPending, Logger: s.log,
	}
}

func (s *Store) openPort() error {
	port, err := peer.Listen(s.peerConfig())
	if err != nil {
		return err
	}
	s.port = port
	if s.identity.ClusterID != "" {
		port.SetCluster(s.identity.ClusterID)
	}
	s.self = topology.Node{
		ID: s.identity.NodeID, Incarnation: s.identity.Incarnation,
		Addr: s.cfg.ClientAdvertise, PeerAddr: s.cfg.PeerAdvertise, HTTPAddr: s.cfg.HTTPAdvertise,
		Zone: s.cfg.Zone, Version: s.cfg.Version,
	}
	if s.self.PeerAddr == "" {
		s.self.PeerAddr = port.Addr()
	}
	if host, _, err := net.SplitHostPort(s.self.PeerAddr); err == nil && net.ParseIP(host).IsUnspecified() {
		s.log.Warn("the advertised peer address cannot be reached from other machines", "address", s.self.PeerAddr)
	}
	return topology.CheckNode(s.self)
}

func (s *Store) startRaft(hasLog bool) error {
	cache, err := raft.NewLogCache(int(s.cfg.TrailingLogs), s.logs)
	if err != nil {
		return err
	}
	s.transport = s.newTransport()
	logs := &earlyLog{LogCache: cache, fsm: s.fsm}
	if s.raft, err = raft.NewRaft(s.raftConfig(), s.fsm, logs, s.logs, s.logs.snapshots, s.transport); err != nil {
		return errors.Join(fmt.Errorf("start raft in %s: %w", s.cfg.Dir, err), s.transport.Close())
	}
	s.transport.raft.Store(s.raft)
	s.stopRaft = sync.OnceValue(s.raft.Shutdown)
	s.saver.progress = func() logMark { return logMark{Term: s.raft.CurrentTerm(), Committed: s.raft.CommitIndex()} }
	if s.phase() == phaseBootstrapping && !hasLog {
		if err := s.bootstrap(); err != nil {
			return err
		}
		s.log.Warn("bootstrapping a new cluster because the directory is new and no join address was given; if this node belongs to an existing cluster, stop it and check --dir and --join",
			"directory", s.cfg.Dir, "cluster", s.identity.ClusterID, "id", s.self.ID)
	}
	return s.hurryElection()
}

func (s *Store) raftConfig() *raft.Config {
	c := raft.DefaultConfig()
	c.LocalID = raft.ServerID(s.self.ID)
	c.HeartbeatTimeout, c.ElectionTimeout = s.cfg.HeartbeatTimeout, s.cfg.ElectionTimeout
	c.LeaderLeaseTimeout, c.CommitTimeout = s.cfg.LeaseTimeout, s.cfg.CommitTimeout
	c.SnapshotThreshold, c.SnapshotInterval, c.TrailingLogs = s.cfg.SnapshotThreshold, s.cfg.SnapshotInterval, s.cfg.TrailingLogs
	c.Logger = s.newRaftLogger()
	c.NoLegacyTelemetry = true
	c.RestoreCommittedLogs = true // only with this it tells earlyLog what is committed
	// A removed node stops Raft itself, in fail, which Close can wait for.
	c.ShutdownOnRemove = false
	return c
}

// hurryElection makes this node the leader at once if it is the only voter. Nobody
// else can lead, so there is no reason to wait for an election timeout.
func (s *Store) hurryElection() error {
	future := s.raft.GetConfiguration()
	if err := future.Error(); err != nil {
		return fmt.Errorf("raft configuration: %w", err)
	}
	for _, server := range future.Configuration().Servers {
		if (server.Suffrage == raft.Voter) != (server.ID == raft.ServerID(s.self.ID)) {
			return nil
		}
	}
	if len(future.Configuration().Servers) == 0 {
		return nil
	}
	me := raft.ServerID(s.self.ID)
	request := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{
		ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(me), Addr: []byte(me),
	}}
	if err := s.transport.TimeoutNow(me, raft.ServerAddress(me), request, &raft.TimeoutNowResponse{}); err != nil {
		s.log.Debug("cannot start an immediate election", "error", err)
	}
	return nil
}

// Close hands leadership over if this node leads, gives the lease back, and stops.
// The caller must stop everything that serves under the lease before. Close returns
// when all goroutines of the store have ended, or when the context ends. It may be
// called more than once. The node stays a member of its cluster.
func (s *Store) Close(ctx context.Context) error {
	if s.IsLeader() && s.Err() == nil {
		if err := s.handOver(ctx, ""); err != nil && !errors.Is(err, errNobodyElse) {
			s.log.Warn("cannot transfer leadership; the other nodes will elect a leader shortly", "error", err)
		}
	}
	s.giveBack(ctx)
	return s.stop(ctx)
}

// stop is Close without the handover and without giving the lease back: to the other
// nodes it looks like a crash.
func (s *Store) stop(ctx context.Context) error {
	var err error
	s.closeOnce.Do(func() {
		defer close(s.closed)
		err = s.stopAll(ctx)
	})
	select {
	case <-s.closed:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// stopAll ends everything in the reverse order of open. Parts may be missing if open
// has failed.
func (s *Store) stopAll(ctx context.Context) error {
	s.cancel(ErrClosed)
	s.mu.Lock()
	s.closing = true
	s.mu.Unlock()

	var errs []error
	if s.raft != nil {
		errs = append(errs, within(ctx, "raft", s.stopRaft().Error))
	}
	if s.port != nil {
		errs = append(errs, s.port.Close())
	}
	errs = append(errs, within(ctx, "goroutines", func() error { s.wg.Wait(); return nil }))
	if err := errors.Join(errs...); err != nil {
		// Something still runs and may write, so the files stay open until the process
		// ends.
		return err
	}
	if s.logs != nil {
		errs = append(errs, s.logs.Close())
	}
	if s.disk != nil {
		if s.saver != nil {
			s.saver.flush()
		}
		errs = append(errs, s.disk.close())
	}
	return errors.Join(errs...)
}

// within waits for stop, but not longer than the context.
func within(ctx context.Context, what string, stop func() error) error {
	done := make(chan error, 1)
	// This goroutine may outlive the context: nobody can wait for a disk that hangs.
	go func() { done <- stop() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("stop %s: %w", what, context.Cause(ctx))
	}
}
