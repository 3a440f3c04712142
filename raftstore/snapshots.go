package raftstore

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"codis/raftstore/topology"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// snapshotStore hides damaged snapshots from Raft, which would otherwise restore the newest one or send it to followers. The log
// reaches back to the oldest retained snapshot (see logStore.DeleteRange), so one damaged snapshot is harmless.
type snapshotStore struct {
	raft.SnapshotStore
	dir string
	log *slog.Logger

	mu      sync.Mutex
	damaged map[string]bool // guarded by mu; IDs already logged as damaged
}

const (
	snapshotsKept = 2
	snapshotsDir  = "snapshots" // fixed by package raft
	metaFile      = "meta.json"
	// sumFile holds the checksum of metaFile, which in turn holds the state's checksum. Format 4 snapshots lack it.
	sumFile = "meta.sum"
)

func openSnapshots(dir string, log *slog.Logger, raftLog hclog.Logger) (*snapshotStore, error) {
	store, err := raft.NewFileSnapshotStoreWithLogger(dir, snapshotsKept, raftLog)
	if err != nil {
		return nil, fmt.Errorf("open snapshots of %s: %w", dir, err)
	}
	return &snapshotStore{SnapshotStore: store, dir: filepath.Join(dir, snapshotsDir), log: log, damaged: map[string]bool{}}, nil
}

// List implements raft.SnapshotStore. The newest one comes first.
func (s *snapshotStore) List() ([]*raft.SnapshotMeta, error) {
	all, err := s.SnapshotStore.List()
	if err != nil {
		return nil, err
	}
	var whole []*raft.SnapshotMeta
	for _, meta := range all {
		if err := s.check(meta); err != nil {
			s.logDamaged(meta.ID, err)
			continue
		}
		whole = append(whole, meta)
	}
	return whole, nil
}

func (s *snapshotStore) check(meta *raft.SnapshotMeta) error {
	if !strings.HasPrefix(meta.ID, fmt.Sprintf("%d-%d-", meta.Term, meta.Index)) {
		return fmt.Errorf("%s records term %d, index %d", metaFile, meta.Term, meta.Index)
	}
	sum, err := os.ReadFile(filepath.Join(s.dir, meta.ID, sumFile))
	if err == nil && len(sum) > 0 { // a power loss can leave the file empty
		var now []byte
		if now, err = s.sum(meta.ID); err == nil && string(now) != string(sum) {
			err = fmt.Errorf("checksum mismatch in %s", metaFile)
		}
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	_, source, err := s.Open(meta.ID) // compares the checksum of the state
	if err != nil {
		return err
	}
	return source.Close()
}

func (s *snapshotStore) sum(id string) ([]byte, error) {
	text, err := os.ReadFile(filepath.Join(s.dir, id, metaFile))
	return fmt.Appendf(nil, "%x\n", sha256.Sum256(text)), err
}

func (s *snapshotStore) logDamaged(id string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.damaged[id] {
		s.damaged[id] = true
		s.log.Error("skipping a damaged snapshot; check the disk", "snapshot", filepath.Join(s.dir, id), "error", err)
	}
}

// Create implements raft.SnapshotStore.
func (s *snapshotStore) Create(version raft.SnapshotVersion, index, term uint64, c raft.Configuration, configIndex uint64, t raft.Transport) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(version, index, term, c, configIndex, t)
	if err != nil {
		return nil, err
	}
	return snapshotSink{sink, s}, nil
}

// snapshotSink adds sumFile to a snapshot and restricts its permissions, since it contains passwords.
type snapshotSink struct {
	raft.SnapshotSink
	store *snapshotStore
}

// Close implements raft.SnapshotSink. Raft calls it twice.
func (s snapshotSink) Close() error {
	if err := s.SnapshotSink.Close(); err != nil {
		return err
	}
	sum, err := s.store.sum(s.ID())
	if err != nil {
		return err
	}
	if err := writeSynced(filepath.Join(s.store.dir, s.ID(), sumFile), sum); err != nil {
		return err
	}
	return makePrivate(filepath.Join(s.store.dir, s.ID()))
}

// writeSynced writes a file and fsyncs it.
func writeSynced(path string, text []byte) error {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, fileMode)
	if err != nil {
		return err
	}
	_, err = file.Write(text)
	return errors.Join(err, file.Sync(), file.Close())
}

// makePrivate recursively removes group and other permissions from path.
func makePrivate(path string) error {
	path, err := filepath.EvalSymlinks(path)
	if err != nil {
		return err
	}
	return filepath.WalkDir(path, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := entry.Info()
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil || info.Mode().Perm()&0o077 == 0 || info.Mode()&(fs.ModeSymlink|fs.ModeSocket) != 0 {
			return err
		}
		return os.Chmod(path, info.Mode().Perm()&0o700)
	})
}

// reaches returns an error if the log is older than the saved table or its mark. Peers rely on the votes and entries that this node
// has stored, so starting without them could elect a leader that lacks committed entries.
func (l *logStore) reaches(state *topology.State, mark logMark) error {
	hasLog, err := raft.HasExistingState(l, l, l.snapshots)
	if err != nil {
		return err
	}
	if !hasLog {
		return fmt.Errorf("%s is new or empty", raftFile)
	}
	end, err := l.checkWhole()
	if err != nil {
		return err
	}
	term, err := l.GetUint64(termKey)
	if err != nil {
		return fmt.Errorf("%s has no term: %w", raftFile, err)
	}
	if least := max(mark.Committed, state.Epoch); term < mark.Term || end < least {
		return fmt.Errorf("%s is an old copy: it ends with entry %d in term %d, but the node had reached entry %d in term %d", raftFile, end, term, least, max(mark.Term, term))
	}
	return nil
}

// checkWhole verifies that the log continues from the newest snapshot without a gap, and returns the last index.
func (l *logStore) checkWhole() (end uint64, err error) {
	defer func() {
		if cause := recover(); cause != nil { // bbolt panics on a corrupt page
			err = fmt.Errorf("%s is damaged: %v", raftFile, cause)
		}
	}()
	kept, err := l.snapshots.List()
	if err != nil {
		return 0, fmt.Errorf("list snapshots: %w", err)
	}
	if len(kept) > 0 {
		end = kept[0].Index
	}
	last, err := l.LastIndex()
	if err != nil {
		return 0, fmt.Errorf("read %s: %w", raftFile, err)
	}
	for end < last {
		if err := l.GetLog(end+1, new(raft.Log)); err != nil {
			return 0, fmt.Errorf("%s lacks entry %d of %d: %w", raftFile, end+1, last, err)
		}
		end++
	}
	return end, nil
}
