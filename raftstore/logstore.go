package raftstore

import (
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// logStore stores Raft's log and term, and detects writes that hang or fail.
type logStore struct {
	*raftboltdb.BoltStore
	limit time.Duration
	// rest is how long this node abstains from elections after a failed write.
	rest time.Duration
	// began is the start of the current write in Unix nanoseconds, or 0. Raft writes from one goroutine at a time.
	began atomic.Int64
	// termPending is the time of the first attempt to store a new term in Unix nanoseconds, or 0 once it is stored.
	termPending atomic.Int64
	// slowWrites counts consecutive writes that took longer than slowAfter.
	slowWrites atomic.Int64
	slowAfter  time.Duration
	// refused is the time of the last failed write in Unix nanoseconds.
	refused atomic.Int64
	// appended is when the leader appended the last stored entry, in Unix milliseconds, or 0 if that is unknown.
	appended atomic.Int64
	// before is Config.BeforeWrite, or nil. Tests replace it.
	before atomic.Pointer[func() error]
	// fault is why the last write failed; nil if it succeeded.
	fault atomic.Pointer[error]
	// closing is closed when the store shuts down.
	closing <-chan struct{}
	// snapshots is the snapshot store in the same directory.
	snapshots *snapshotStore
	log       *slog.Logger
}

// openLogs opens the named log file in cfg.Dir. Closing the closing channel aborts the retries in storeTerm; the channel may be nil
// if no term will be written.
func openLogs(cfg Config, name string, closing <-chan struct{}) (*logStore, error) {
	path := filepath.Join(cfg.Dir, name)
	if err := checkPages(path, cfg.LockTimeout); err != nil {
		return nil, err
	}
	store, err := raftboltdb.New(raftboltdb.Options{
		Path: path,
		// Rebuild the free list at startup, which is fast for a small log, instead of writing it with each entry.
		BoltOptions:             &bbolt.Options{Timeout: cfg.LockTimeout, NoFreelistSync: true, FreelistType: bbolt.FreelistMapType},
		MsgpackUseNewTimeFormat: true,
	})
	if errors.Is(err, bolterrors.ErrTimeout) {
		return nil, fmt.Errorf("%s: %w: %s", cfg.Dir, ErrLocked, lockedAdvice)
	}
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	l := &logStore{
		BoltStore: store, slowAfter: cfg.ElectionTimeout / 2, limit: cfg.DiskTimeout, rest: restAfterRefusal * cfg.ElectionTimeout,
		closing: closing, log: cfg.Logger,
	}
	if cfg.BeforeWrite != nil {
		l.before.Store(&cfg.BeforeWrite)
	}
	var last raft.Log
	if index, err := store.LastIndex(); err == nil && store.GetLog(index, &last) == nil {
		l.noteAppended(&last)
	}
	return l, nil
}

func (l *logStore) noteAppended(entry *raft.Log) {
	if !entry.AppendedAt.IsZero() {
		l.appended.Store(entry.AppendedAt.UnixMilli())
	}
}

// restAfterRefusal is the number of election timeouts for which a node does not stand for election after a failed write. A node
// with a full disk could otherwise win, since storing a term needs less space than an entry. The pause is limited because every
// node's disk may have been full.
const restAfterRefusal = 5

// stalled reports whether the current write has exceeded the disk timeout. All attempts to store a term count as one write.
func (l *logStore) stalled() bool {
	now := time.Now().UnixNano()
	began, termPending := l.began.Load(), l.termPending.Load()
	return began != 0 && now-began > int64(l.limit) || termPending != 0 && now-termPending > int64(l.limit)
}

// failure returns why the log cannot be written, or nil.
func (l *logStore) failure() error {
	err := l.refusal()
	if err == nil && l.stalled() {
		return errDiskStalled
	}
	return err
}

// slow reports whether the last few writes were all slow.
func (l *logStore) slow() bool { return l.slowWrites.Load() >= 3 }

// unfit reports whether the last write failed recently enough that this node must not stand for election.
func (l *logStore) unfit() bool {
	return l.refusal() != nil && time.Now().UnixNano()-l.refused.Load() < int64(l.rest)
}

// StoreLog implements raft.LogStore.
func (l *logStore) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

// StoreLogs implements raft.LogStore.
func (l *logStore) StoreLogs(entries []*raft.Log) error {
	began := time.Now()
	l.began.Store(began.UnixNano())
	defer l.began.Store(0)
	err := l.write(func() error { return l.BoltStore.StoreLogs(entries) })
	if time.Since(began) > l.slowAfter {
		l.slowWrites.Add(1)
	} else {
		l.slowWrites.Store(0)
	}
	if err == nil && len(entries) > 0 {
		l.noteAppended(entries[len(entries)-1])
	}
	l.note(err)
	return err
}

func (l *logStore) write(store func() error) error {
	if before := l.before.Load(); before != nil {
		if err := (*before)(); err != nil {
			return err
		}
	}
	return store()
}

// DeleteRange implements raft.LogStore. Compaction keeps all entries after the oldest snapshot, or all entries if there is only one
// snapshot, so that the node can recover if the newest snapshot is damaged.
func (l *logStore) DeleteRange(first, last uint64) error {
	end, err := l.LastIndex()
	if err != nil {
		return err
	}
	if last < end { // compaction, as opposed to truncating a conflicting suffix
		kept, err := l.snapshots.List()
		if err != nil || len(kept) < snapshotsKept {
			return err
		}
		last = min(last, kept[len(kept)-1].Index)
	}
	if last < first {
		return nil
	}
	return l.BoltStore.DeleteRange(first, last)
}

// note records the result of a write. It logs only transitions between success and failure, because Raft retries every second or
// two.
func (l *logStore) note(err error) {
	if err == nil {
		if l.fault.Swap(nil) != nil {
			l.log.Info("the Raft log is writable again")
		}
		return
	}
	l.refused.Store(time.Now().UnixNano())
	if l.fault.Swap(&err) == nil {
		l.log.Error("cannot write the Raft log, so this node can neither lead nor replicate; check whether the disk is full", "error", err)
	}
}

// refusal returns the error of the last write, or nil.
func (l *logStore) refusal() error {
	if err := l.fault.Load(); err != nil {
		return *err
	}
	return nil
}
