package raftstore

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"sync"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"codis/raftstore/peer"
	"codis/raftstore/topology"
)

const maxPending = 128 // maximum unauthenticated connections to the peer port

// Open starts a node. With a new directory it bootstraps a cluster, or joins one if Join is set. After a reset it rejoins, and
// otherwise it resumes from the directory. It may return before the node is a member (see Status). If the cluster refuses the node
// immediately, Open returns the error; a later refusal is reported through Failed.
func Open(ctx context.Context, cfg Config) (*Store, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("raftstore: %w", err)
	}
	for resumed := false; ; resumed = true {
		s := newStore(cfg)
		err := s.open(ctx)
		if err == nil {
			return s, nil
		}
		stopping, cancel := context.WithTimeout(context.WithoutCancel(ctx), cfg.DiskTimeout) // a canceled Open must release the directory too
		stopErr := s.stop(stopping)
		if cancel(); errors.Is(err, ErrRestart) && !resumed && stopErr == nil {
			err = resume(cfg, s.local.current())
		}
		if err != nil {
			return nil, fmt.Errorf("raftstore: %w", err)
		}
	}
}

func (s *Store) open(ctx context.Context) error {
	var err error
	if s.local.former, err = readFormer(s.cfg.Dir); err != nil {
		return err
	}
	if s.local.former != nil && s.local.former.Moving != "" {
		if s.local.former.Automatic {
			return ErrRestart
		}
		return fmt.Errorf("%w: a reset of %s was interrupted; %s", ErrDirectory, s.cfg.Dir, resetAdvice(s.cfg.Dir))
	}
	if s.local.disk, err = openDisk(s.cfg.Dir, s.cfg.LockTimeout); errors.Is(err, errDamaged) {
		return fmt.Errorf("%w; to rejoin, %s", err, resetAdvice(s.cfg.Dir))
	} else if err != nil {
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
	for _, name := range []string{nodeFile, raftFile, snapshotsDir} { // leave other files in the directory alone
		if err := makePrivate(filepath.Join(s.cfg.Dir, name)); err != nil {
			return fmt.Errorf("%s in %s contains passwords, but access cannot be restricted to its owner: %w", name, s.cfg.Dir, err)
		}
	}
	if err := s.keys.load(); err != nil {
		return err
	}
	hasLog, err := raft.HasExistingState(s.logs, s.logs, s.logs.snapshots)
	if err != nil {
		return fmt.Errorf("inspect the Raft log in %s: %w", s.cfg.Dir, err)
	}
	if err := s.local.identify(hasLog); err != nil {
		return err
	}
	if err := s.openTable(); err != nil {
		return err
	}
	if s.local.current().Phase == phaseMember {
		if err := s.joiner.checkJoin(ctx); err != nil {
			return err
		}
	}
	if err := s.local.checkDuplicate(ctx, s.state().Nodes[s.local.current().NodeID]); err != nil {
		return err
	}
	if err := s.joiner.redeem(ctx); err != nil {
		return err
	}
	if err := s.openPort(); err != nil {
		return err
	}
	if err := s.startRaft(hasLog); err != nil {
		return err
	}
	s.local.started.Store(true)
	s.startRPC()
	saveTables := func() { s.saver.run(s.ctx) }
	for _, loop := range []func(){s.watch, s.keys.follow, s.leadership.run, s.events.observe, s.discovery.announce, s.renewer.keepLease, s.renewer.sendAcks, saveTables} {
		s.spawn(loop)
	}
	if s.local.current().Phase == phaseJoining {
		return s.joiner.beginJoin(ctx)
	}
	return nil
}

// openTable loads the saved table, which State returns until Raft has caught up.
func (s *Store) openTable() error {
	state, mark, err := s.local.disk.table()
	if err != nil {
		return err
	}
	if state != nil {
		if err := s.logs.reaches(state, mark); err != nil {
			return s.lostLog(err)
		}
	}
	s.saver = newSaver(s.local.disk, s.log)
	s.saver.saved = savedState{state, mark}
	if state == nil {
		state = topology.NewState()
	}
	s.table = newTable(state)
	s.peers.addresses = newAddresses(s.table)
	s.fsm = newFSM(s.saver, s.table, s.log)
	s.fsm.now = s.now
	if node, ok := state.Nodes[s.local.current().NodeID]; ok && node.Incarnation == s.local.current().Incarnation {
		s.local.joined.Store(true)
		return state.CheckRelabel(node.ID, s.cfg.Site)
	}
	return nil
}

// lostLog returns an error that explains how to recover from a lost Raft log.
func (s *Store) lostLog(why error) error {
	name := "unknown"
	if id, err := s.local.disk.identity(); err == nil && id != nil {
		name = id.NodeID
	}
	return fmt.Errorf("%w: %s, node %s: %w; the node cannot start. If the other nodes have a quorum, or one of them was recovered, %s. "+
		"Otherwise run codis recover on one node, preferably an undamaged one (here: codis recover --dir %s); see codis docs recovery",
		ErrLog, s.cfg.Dir, name, why, resetAdvice(s.cfg.Dir), s.cfg.Dir)
}

func (s *Store) openPort() error {
	port, err := peer.Listen(s.local.peerConfig())
	if err != nil {
		return err
	}
	s.peers.port = port
	s.keys.attach(port)
	if s.local.current().ClusterID != "" {
		port.SetCluster(s.local.current().ClusterID)
	}
	s.self = topology.Node{
		ID: s.local.current().NodeID, Incarnation: s.local.current().Incarnation,
		Addr: s.cfg.ClientAdvertise, PeerAddr: s.cfg.PeerAdvertise, HTTPAddr: s.cfg.HTTPAdvertise,
		Zone: s.cfg.Zone, Site: s.cfg.Site, Version: s.cfg.Version,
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
	terms, err := newTermStore(s.logs)
	if err != nil {
		return err
	}
	s.transport = s.newTransport(terms)
	logs := &earlyLog{LogCache: cache, fsm: s.fsm}
	if s.raft, err = raft.NewRaft(s.raftConfig(), s.fsm, logs, terms, s.logs.snapshots, s.transport); err != nil {
		return errors.Join(fmt.Errorf("start raft in %s: %w", s.cfg.Dir, err), s.transport.Close())
	}
	s.transport.raft.Store(s.raft)
	s.spawn(s.transport.receive)
	s.peers.addresses.learnLog(s.logs) // after Raft has restored the snapshot
	s.stopRaft = sync.OnceValue(s.raft.Shutdown)
	s.saver.progress = func() logMark { return logMark{Term: s.raft.CurrentTerm(), Committed: s.raft.CommitIndex()} }
	if s.local.current().Phase == phaseBootstrapping && !hasLog {
		if err := s.bootstrap(); err != nil {
			return err
		}
		s.log.Warn("bootstrapping a new cluster because the directory is new and no join address was given; if this node belongs to an existing cluster, stop it and check --dir and --join",
			"directory", s.cfg.Dir, "cluster", s.local.current().ClusterID, "id", s.self.ID)
	}
	return s.electIfAlone()
}

func (s *Store) raftConfig() *raft.Config {
	c := raft.DefaultConfig()
	c.LocalID = raft.ServerID(s.self.ID)
	c.HeartbeatTimeout, c.ElectionTimeout = s.cfg.HeartbeatTimeout, s.cfg.ElectionTimeout
	c.LeaderLeaseTimeout, c.CommitTimeout = s.cfg.LeaseTimeout, s.cfg.CommitTimeout
	c.SnapshotThreshold, c.SnapshotInterval, c.TrailingLogs = s.cfg.SnapshotThreshold, s.cfg.SnapshotInterval, s.cfg.TrailingLogs
	c.Logger = s.newRaftLogger()
	c.NoLegacyTelemetry = true
	c.RestoreCommittedLogs = true // makes Raft call earlyLog.StageCommitIndex
	// A removed node shuts Raft down in core.fail instead, so that Close can wait for the shutdown.
	c.ShutdownOnRemove = false
	return c
}

// Close transfers leadership, releases the lease, and waits for all goroutines or for ctx. The caller must stop serving
// first. Close is idempotent, and the node remains a member.
func (s *Store) Close(ctx context.Context) error {
	if s.isLeader() && s.err() == nil {
		if err := s.leadership.handOver(ctx, ""); err != nil && !errors.Is(err, errNoOtherVoter) {
			s.log.Warn("cannot transfer leadership; the other nodes will elect a leader shortly", "error", err)
		}
	}
	s.renewer.release(ctx)
	return s.stop(ctx)
}

// stop is Close without the leadership transfer and lease release. To peers it looks like a crash.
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

// stopAll stops the parts in reverse order. Some may be missing if open has failed.
func (s *Store) stopAll(ctx context.Context) error {
	s.cancel(ErrClosed)
	s.spawnMu.Lock()
	s.closing = true
	s.spawnMu.Unlock()

	var errs []error
	if s.raft != nil {
		errs = append(errs, within(ctx, "raft", s.stopRaft().Error))
	}
	if s.peers.port != nil {
		errs = append(errs, s.peers.port.Close())
	}
	errs = append(errs, within(ctx, "goroutines", func() error { s.wg.Wait(); return nil }))
	if err := errors.Join(errs...); err != nil {
		// A goroutine may still be writing, so leave the files open until the process exits.
		return err
	}
	if s.logs != nil {
		errs = append(errs, s.logs.Close())
	}
	if s.local.disk != nil {
		if s.saver != nil {
			s.saver.flush()
		}
		errs = append(errs, s.local.disk.close())
	}
	return errors.Join(errs...)
}

// within runs stop and waits for it until ctx ends.
func within(ctx context.Context, what string, stop func() error) error {
	done := make(chan error, 1)
	// This goroutine may outlive ctx if the disk hangs.
	go func() { done <- stop() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("stop %s: %w", what, context.Cause(ctx))
	}
}

func (s *Store) newRaftLogger() hclog.Logger {
	return &raftLogger{Logger: hclog.NewNullLogger(), out: s.log, seen: s.raftLines,
		quiet: func() bool { return s.ctx.Err() != nil || !s.local.joined.Load() }}
}

func (s *Store) newTransport(terms *termStore) *transport {
	t := &transport{
		NetworkTransport: raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
			Logger:  s.newRaftLogger(),
			Stream:  &streamLayer{Listener: s.peers.port.Raft(), peers: s.peers},
			MaxPool: keptConnections,
			// Disable pipelining, so that all messages pass through transport.AppendEntries. It gains nothing at a few commands per
			// second.
			MaxRPCsInFlight:         1,
			Timeout:                 s.cfg.PeerTimeout,
			MsgpackUseNewTimeFormat: true,
		}),
		stalled: s.logs.stalled, unfit: s.logs.unfit, terms: terms, contacts: &s.peers.contacts, requests: make(chan raft.RPC), closing: s.ctx.Done(),
		remoteLearner: func(id string) bool {
			nodes := s.state().Nodes
			n, member := nodes[id]
			return member && !n.Voter && n.Site != nodes[s.self.ID].Site
		},
	}
	t.campaign = &campaign{
		timeout: s.cfg.ElectionTimeout, peerTimeout: s.cfg.PeerTimeout, voteTimeout: 2 * s.cfg.DiskTimeout,
		raft: t.raft.Load, backers: map[raft.ServerID]uint64{},
	}
	t.commits.send = func(id raft.ServerID, m *raft.AppendEntriesRequest) {
		if !t.stalled() { // best effort: Raft resends the commit index later
			_ = t.NetworkTransport.AppendEntries(id, raft.ServerAddress(id), m, &raft.AppendEntriesResponse{})
		}
	}
	return t
}
