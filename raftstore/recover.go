package raftstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"codis/raftstore/peer"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/secure"
)

// RecoveryConfig configures OpenRecovery.
type RecoveryConfig struct {
	Dir string
	// Who identifies the operator in the history.
	Who    string
	Logger *slog.Logger
	// LockTimeout is how long to wait for another process to release Dir, and PeerTimeout how long to wait for other members to
	// respond.
	LockTimeout, PeerTimeout time.Duration
}

// Recovery turns the directory of a stopped node into a single-node cluster after permanent quorum loss. Nothing changes until
// Commit.
type Recovery struct {
	// NodeID is the ID of the node that the directory belongs to.
	NodeID string
	// Before is the node's state after applying its whole log. After is the new cluster's initial state.
	Before, After *topology.State
	// LastIndex and LastTerm identify the node's last entry. The most up-to-date directory has the highest term, and then the
	// highest index.
	LastIndex, LastTerm uint64
	// Written is the leader's timestamp on the last entry, or the log file's modification time if the entry is only in a snapshot.
	Written time.Time
	// Damaged describes the damage to the log, or is nil if it is intact. If set, Before is the node's last saved table.
	Damaged error
	// CutShort reports whether an earlier recovery was interrupted. Before may then be that recovery's result.
	CutShort bool

	cfg       RecoveryConfig
	identity  identity
	disk      *disk
	logs      *logStore
	snapshots *snapshotStore
	table     *topology.State
	mark      logMark
}

// OpenRecovery reads a directory. Unless it fails, the caller must call Close.
func OpenRecovery(cfg RecoveryConfig) (*Recovery, error) {
	if err := checkNotReset(cfg.Dir); err != nil {
		return nil, err
	}
	if _, err := os.Stat(filepath.Join(cfg.Dir, nodeFile)); err != nil {
		return nil, fmt.Errorf("%w: %s is not a node's data directory: %w", ErrDirectory, cfg.Dir, err)
	}
	r := &Recovery{cfg: cfg}
	if err := r.open(); err != nil {
		return nil, errors.Join(err, r.Close())
	}
	return r, nil
}

func (r *Recovery) open() error {
	cfg := r.cfg
	var err error
	if r.disk, err = openDisk(cfg.Dir, cfg.LockTimeout); err != nil {
		return err
	}
	if err := r.identify(); err != nil {
		return err
	}
	if r.table, r.mark, err = r.disk.table(); err != nil {
		return err
	}
	for _, name := range []string{raftFile, nodeFile} { // the log may be missing
		if info, err := os.Stat(filepath.Join(cfg.Dir, name)); err == nil {
			r.Written = info.ModTime()
			break
		}
	}
	if r.logs, err = r.openLogs(raftFile); errors.Is(err, errDamaged) {
		r.logs, err = r.openLogs(spareFile)
	}
	if err != nil {
		return err
	}
	if r.snapshots, err = openSnapshots(cfg.Dir, cfg.Logger, newQuietRaftLogger(cfg.Logger)); err != nil {
		return err
	}
	r.logs.snapshots = r.snapshots
	// Do a dry run of Commit on stores that discard writes.
	if err := r.run(dryLogs{r.logs}, drySnapshots{r.snapshots}); err != nil {
		return fmt.Errorf("read %s: %w", cfg.Dir, err)
	}
	return nil
}

// spareFile is a temporary empty log that stands in for a damaged one until Close.
const spareFile = "recover.db"

func (r *Recovery) openLogs(name string) (*logStore, error) {
	return openLogs(Config{Dir: r.cfg.Dir, LockTimeout: r.cfg.LockTimeout, Logger: r.cfg.Logger}, name, nil)
}

// identify loads the node's identity, and rejects a directory from which nothing can be recovered.
func (r *Recovery) identify() error {
	id, err := r.disk.identity()
	switch {
	case err != nil:
		return err
	case id == nil || id.Phase == phaseJoining || id.Phase == phaseBootstrapping:
		return fmt.Errorf("%w: %s has never been a member of a cluster", ErrDirectory, r.cfg.Dir)
	case id.Phase == phaseRemoved || id.Phase == phaseSuperseded:
		return fmt.Errorf("%w: %s belongs to node %s, which is no longer a cluster member; to rejoin, %s", ErrRemoved, r.cfg.Dir, id.NodeID, resetAdvice(r.cfg.Dir))
	}
	r.identity, r.NodeID, r.CutShort = *id, id.NodeID, id.Recovering != ""
	return nil
}

// Running returns the other members that respond at their client addresses. A recovery is unsafe while any of them runs.
func (r *Recovery) Running(ctx context.Context) []topology.Node {
	ctx, cancel := context.WithTimeout(ctx, r.cfg.PeerTimeout)
	defer cancel()
	var queries sync.WaitGroup
	var mu sync.Mutex
	var running []topology.Node
	for id, node := range r.Before.Nodes {
		if id == r.NodeID {
			continue
		}
		queries.Go(func() {
			options := resp.ClientOptions{Addr: node.Addr}
			reply, err := queryClientPort(ctx, options, "CODIS.PEER")
			if err != nil && !errors.As(err, new(*resp.DialError)) && !errors.As(err, new(*resp.ServerError)) {
				options.TLS.On = true
				reply, err = queryClientPort(ctx, options, "CODIS.PEER")
			}
			fields := reply.Strings()
			// A certificate error also proves that the node is running.
			if errors.Is(err, secure.ErrCertificate) || err == nil && len(fields) == 3 && fields[0] == r.Before.ClusterID && fields[1] == id {
				mu.Lock()
				defer mu.Unlock()
				running = append(running, node)
			}
		})
	}
	queries.Wait()
	slices.SortFunc(running, func(a, b topology.Node) int { return strings.Compare(a.ID, b.ID) })
	return running
}

// Commit performs the recovery. If it is interrupted, the node refuses to start until the recovery is repeated.
func (r *Recovery) Commit() error {
	id := r.identity
	id.Recovering = r.After.ClusterID
	if err := r.disk.setIdentity(id); err != nil {
		return err
	}
	if r.Damaged != nil {
		if err := r.replaceLog(); err != nil {
			return err
		}
	}
	if err := r.run(r.logs, r.snapshots); err != nil {
		return fmt.Errorf("recover %s: %w", r.cfg.Dir, err)
	}
	// Replace the saved table too, since the node uses it until the snapshot is loaded.
	if err := r.disk.setTable(r.After, logMark{}); err != nil {
		return err
	}
	id.ClusterID, id.Recovering, id.Takeover = id.Recovering, "", ""
	return r.disk.setIdentity(id)
}

// Close releases the directory.
func (r *Recovery) Close() error {
	var errs []error
	if r.logs != nil {
		errs = append(errs, r.logs.Close())
	}
	if err := os.Remove(filepath.Join(r.cfg.Dir, spareFile)); err != nil && !errors.Is(err, os.ErrNotExist) {
		errs = append(errs, err)
	}
	if r.disk != nil {
		errs = append(errs, restoreOwner(r.cfg.Dir, raftFile, snapshotsDir), r.disk.close())
	}
	return errors.Join(errs...)
}

// run replaces the snapshot and log with a snapshot of the recovered state, in which this node is the only Raft server.
func (r *Recovery) run(logs raft.LogStore, snapshots raft.SnapshotStore) error {
	if err := r.findEnd(); err != nil {
		return err
	}
	fsm := &recoveryFSM{recovery: r, state: topology.NewState()}
	self := raft.Server{Suffrage: raft.Voter, ID: raft.ServerID(r.NodeID), Address: raft.ServerAddress(r.NodeID)}
	c := raft.DefaultConfig()
	c.LocalID, c.Logger = self.ID, newQuietRaftLogger(r.cfg.Logger)
	_, transport := raft.NewInmemTransport(self.Address) // only its encoding of addresses is used
	defer transport.Close()
	configuration := raft.Configuration{Servers: []raft.Server{self}}
	if r.table != nil {
		r.Damaged = r.logs.reaches(r.table, r.mark)
	}
	if r.Damaged == nil {
		return raft.RecoverCluster(c, fsm, logs, r.logs, aheadSnapshots{snapshots, r}, transport, configuration)
	}
	r.LastIndex, r.LastTerm = max(r.LastIndex, r.mark.Committed, r.table.Epoch), max(r.LastTerm, r.mark.Term, 1)
	fsm.state = r.table
	snapshot, err := fsm.Snapshot()
	if err != nil {
		return err
	}
	sink, err := aheadSnapshots{snapshots, r}.Create(raft.SnapshotVersionMax, r.LastIndex, r.LastTerm, configuration, 1, transport)
	if err != nil {
		return err
	}
	return snapshot.Persist(sink)
}

// replaceLog replaces a damaged log with an empty one.
func (r *Recovery) replaceLog() error {
	if err := r.logs.Close(); err != nil {
		return err
	}
	if err := os.Remove(filepath.Join(r.cfg.Dir, raftFile)); err != nil {
		return err
	}
	logs, err := r.openLogs(raftFile)
	if err != nil {
		return err
	}
	logs.snapshots, r.logs = r.snapshots, logs
	return logs.SetUint64(termKey, r.LastTerm)
}

// findEnd finds the last entry, in the log or in the snapshot that has replaced it.
func (r *Recovery) findEnd() error {
	kept, err := r.snapshots.List()
	if err != nil {
		return fmt.Errorf("list snapshots: %w", err)
	}
	if len(kept) > 0 {
		r.LastIndex, r.LastTerm = kept[0].Index, kept[0].Term
	}
	last, err := r.logs.LastIndex()
	if err != nil || last <= r.LastIndex {
		return err
	}
	var entry raft.Log
	if r.logs.GetLog(last, &entry) != nil {
		return nil // Recovery.run will detect the damage
	}
	r.LastIndex, r.LastTerm = last, entry.Term
	if !entry.AppendedAt.IsZero() {
		r.Written = entry.AppendedAt // more reliable than the file's mtime, which changes on every open
	}
	return nil
}

// recoveryFSM applies the log. Its snapshot is the recovered state.
type recoveryFSM struct {
	recovery *Recovery
	state    *topology.State
	err      error // RecoverCluster ignores the result of Apply
}

// Apply implements raft.FSM.
func (f *recoveryFSM) Apply(entry *raft.Log) any {
	c, err := topology.DecodeCommand(entry.Data)
	if err != nil {
		f.err = errors.Join(f.err, fmt.Errorf("log entry %d: %w", entry.Index, err))
		return err
	}
	f.state, _ = topology.Apply(f.state, entry.Index, c)
	return nil
}

// Restore implements raft.FSM.
func (f *recoveryFSM) Restore(source io.ReadCloser) error {
	defer source.Close()
	state, _, err := readSnapshot(source)
	if err == nil {
		f.state = state
	}
	return err
}

// Snapshot implements raft.FSM.
func (f *recoveryFSM) Snapshot() (raft.FSMSnapshot, error) {
	r := f.recovery
	if f.err != nil {
		return nil, f.err
	}
	node, member := f.state.Nodes[r.NodeID]
	cluster, ahead := peer.NextGeneration(f.state.ClusterID), uint64(topology.RecoveryGap)
	if r.identity.Takeover != "" || member && node.Site != f.state.Sites.Primary { // outrank a recovery at the primary site, which may be only cut off
		cluster, ahead = peer.GenerationAt(f.state.ClusterID, time.Now()), 2*topology.RecoveryGap
	}
	cluster = cmp.Or(r.identity.Recovering, cluster) // after an interruption, reuse the ID that the first attempt chose
	after, err := topology.Recover(f.state, topology.Recovery{
		NodeID: r.NodeID, ClusterID: cluster, Epoch: r.LastIndex + ahead, Who: r.cfg.Who, At: time.Now().UnixMilli(), Takeover: r.identity.Takeover != "",
	})
	if err != nil {
		return nil, err
	}
	r.Before, r.After = f.state, after
	return &pendingSnapshot{state: after, applied: after.Epoch, servers: []string{r.NodeID}}, nil
}

// aheadSnapshots gives the snapshot of a recovered state that state's epoch as its index.
type aheadSnapshots struct {
	raft.SnapshotStore
	recovery *Recovery
}

// Create implements raft.SnapshotStore.
func (s aheadSnapshots) Create(version raft.SnapshotVersion, _, term uint64, c raft.Configuration, configIndex uint64, t raft.Transport) (raft.SnapshotSink, error) {
	return s.SnapshotStore.Create(version, s.recovery.After.Epoch, term, c, configIndex, t)
}

// dryLogs and drySnapshots pass reads through and discard writes.
type dryLogs struct{ raft.LogStore }

// DeleteRange implements raft.LogStore.
func (dryLogs) DeleteRange(uint64, uint64) error { return nil }

type drySnapshots struct{ raft.SnapshotStore }

// Create implements raft.SnapshotStore.
func (drySnapshots) Create(raft.SnapshotVersion, uint64, uint64, raft.Configuration, uint64, raft.Transport) (raft.SnapshotSink, error) {
	return drySink{io.Discard}, nil
}

type drySink struct{ io.Writer }

// ID implements raft.SnapshotSink.
func (drySink) ID() string { return "" }

// Cancel implements raft.SnapshotSink.
func (drySink) Cancel() error { return nil }

// Close implements io.Closer.
func (drySink) Close() error { return nil }
