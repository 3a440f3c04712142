package raftstore

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// logStore is Raft's log on disk, with its term and its vote. It notices when a
// write hangs or is refused.
type logStore struct {
	*raftboltdb.BoltStore
	limit time.Duration
	// rest is how long after a refusal this node does not stand for election.
	rest time.Duration
	// began is when the current write began, in Unix nanoseconds; 0 when there is
	// none. Raft writes from one goroutine at a time.
	began atomic.Int64
	// termless is since when a new term has been waiting to be stored, in Unix
	// nanoseconds; 0 when none is.
	termless atomic.Int64
	// slowWrites counts consecutive writes that took longer than slowAfter.
	slowWrites atomic.Int64
	slowAfter  time.Duration
	// refused is when a write was last refused, in Unix nanoseconds.
	refused atomic.Int64
	// before, if set, is called in each write. Tests use it to make a write hang or
	// fail.
	before atomic.Pointer[func() error]
	// fault is why the last write failed; nil if it succeeded.
	fault atomic.Pointer[error]
	// closing is closed when nobody waits for Raft any more.
	closing <-chan struct{}
	// snapshots are those of the same directory.
	snapshots *snapshotStore
	log       *slog.Logger
}

// openLogs opens the log of a directory, in the file of that name. When closing is closed, the wait for a disk
// that refuses a term ends. closing may be nil where no term is written.
func openLogs(cfg Config, name string, closing <-chan struct{}) (*logStore, error) {
	path := filepath.Join(cfg.Dir, name)
	if err := checkPages(path, cfg.LockTimeout); err != nil {
		return nil, err
	}
	store, err := raftboltdb.New(raftboltdb.Options{
		Path: path,
		// The free list is rebuilt at start, which is quick for a log of this size,
		// instead of being written with each entry.
		BoltOptions:             &bbolt.Options{Timeout: cfg.LockTimeout, NoFreelistSync: true, FreelistType: bbolt.FreelistMapType},
		MsgpackUseNewTimeFormat: true,
	})
	if errors.Is(err, bolterrors.ErrTimeout) {
		return nil, fmt.Errorf("%s: %w: %s", cfg.Dir, ErrLocked, lockedAdvice)
	}
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	return &logStore{
		BoltStore: store, slowAfter: cfg.ElectionTimeout / 2, limit: cfg.DiskTimeout, rest: restAfterRefusal * cfg.ElectionTimeout,
		closing: closing, log: cfg.Logger,
	}, nil
}

// restAfterRefusal is for how many election timeouts a node does not stand for
// election after its disk has refused a write. Raft would let it stand at once, and
// it would often win, since a vote takes less room than an entry. After this time it
// does stand again: the disks of all nodes may have been full, and there may be room
// by now.
const restAfterRefusal = 5

// stalled says whether a write has been under way for too long. For a term, all
// attempts count as one write.
func (l *logStore) stalled() bool { return l.stalledFor(l.limit) }

func (l *logStore) stalledFor(limit time.Duration) bool {
	now := time.Now().UnixNano()
	began, termless := l.began.Load(), l.termless.Load()
	return began != 0 && now-began > int64(limit) || termless != 0 && now-termless > int64(limit)
}

// failedAfter is the number of disk timeouts after which a stalled write counts as a disk
// failure. One slow fsync on shared storage must not make every node unready.
const failedAfter = 3

// failure returns why the log cannot be written, or nil.
func (l *logStore) failure() error {
	err := l.refusal()
	if err == nil && l.stalledFor(failedAfter*l.limit) {
		return errDiskStalled
	}
	return err
}

// slow reports whether the last few writes were all slow.
func (l *logStore) slow() bool { return l.slowWrites.Load() >= 3 }

// unfit says whether the last write was refused, and not long ago.
func (l *logStore) unfit() bool {
	return l.refusal() != nil && time.Now().UnixNano()-l.refused.Load() < int64(l.rest)
}

// termKey is where Raft keeps its term.
var termKey = []byte("CurrentTerm")

// termRetry is the pause before a term that the disk has refused is written again.
const termRetry = 100 * time.Millisecond

// SetUint64 implements raft.StableStore. Raft ends the process when it can't store
// its term. A full disk is no reason for that: this waits until there is room, and
// the others see a node whose disk hangs. Raft must not go on without the term: a
// node that has forgotten a term may follow the leader of an older one. When the
// node closes, the calling goroutine ends here: it has promised nothing, and Raft
// counts it as stopped.
func (l *logStore) SetUint64(key []byte, value uint64) error {
	if bytes.Equal(key, termKey) {
		l.termless.CompareAndSwap(0, time.Now().UnixNano())
	}
	for {
		err := l.write(func() error { return l.BoltStore.SetUint64(key, value) })
		if err == nil {
			l.termless.Store(0)
			return nil
		}
		l.note(err)
		if !bytes.Equal(key, termKey) {
			return err
		}
		select {
		case <-time.After(termRetry): // nothing tells when the disk has room again
		case <-l.closing:
			runtime.Goexit()
		}
	}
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

// DeleteRange implements raft.LogStore. Raft would keep a few entries before the newest
// snapshot. This keeps all since the oldest one, so that the log goes on from there if the
// newest is damaged; and all there are while there is only one.
func (l *logStore) DeleteRange(first, last uint64) error {
	end, err := l.LastIndex()
	if err != nil {
		return err
	}
	if last < end { // not an end that another leader has written otherwise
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

// note logs once when the disk begins to refuse writes, and once when it takes them
// again. One line per failure would be too many: every second or two Raft tries,
// fails, loses leadership and stands again.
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

// refusal returns why the disk refuses writes; nil when it takes them.
func (l *logStore) refusal() error {
	if err := l.fault.Load(); err != nil {
		return *err
	}
	return nil
}
