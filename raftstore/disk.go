package raftstore

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"codis/raftstore/topology"
)

// phase is the membership state of a data directory.
//
//	(empty) --no Join--> bootstrapping --> member --> removed or superseded
//	(empty) --Join-----> joining ---------> member, or bootstrapping with BootstrapExpect
type phase string

const (
	// phaseBootstrapping means that the node is creating a cluster. Raft may not have its first configuration yet.
	phaseBootstrapping phase = "bootstrapping"
	// phaseJoining means that the node is waiting to be admitted. Its Raft log is empty.
	phaseJoining phase = "joining"
	// phaseMember means that the node has joined a cluster.
	phaseMember phase = "member"
	// phaseRemoved means that the node was removed, or that its cluster was recovered without it. It can rejoin after a reset.
	phaseRemoved phase = "removed"
	// phaseSuperseded is like phaseRemoved in a cluster with sites, where Open resets the node itself.
	phaseSuperseded phase = "superseded"
)

// identity records the node and cluster that a directory belongs to.
type identity struct {
	Format      int    `json:"format"`
	ClusterID   string `json:"cluster_id"`
	NodeID      string `json:"node_id"`
	Incarnation string `json:"incarnation"`
	Phase       phase  `json:"phase"`
	// Recovering is the new cluster ID while a quorum recovery is in progress.
	Recovering string `json:"recovering,omitempty"`
	// Takeover names the operator who has made this node recover the cluster at its site, until that is done.
	Takeover string `json:"takeover,omitempty"`
	// Starts is the number of times the directory has been opened.
	Starts uint64 `json:"starts"`
}

// savedTable is the last table that this node has published.
type savedTable struct {
	State json.RawMessage `json:"state"`
	Log   logMark         `json:"log"`
}

// logMark records Raft's progress at the time the table was saved. A log that ends before the mark must be an outdated copy.
type logMark struct {
	Term      uint64 `json:"term"`
	Committed uint64 `json:"committed"`
}

const (
	diskFormat   = 1
	nodeFile     = "node.db"
	raftFile     = "raft.db"
	dirMode      = 0o700
	fileMode     = 0o600
	lockedAdvice = "stop that process first, or use a different directory"
)

var (
	nodeBucket  = []byte("node")
	identityKey = []byte("identity")
	tableKey    = []byte("table")
)

// disk wraps node.db, which stores the node's identity and last table. Opening it locks the directory.
type disk struct{ db *bbolt.DB }

// openDisk opens node.db, creating it and the directory if needed.
func openDisk(dir string, lockTimeout time.Duration) (*disk, error) {
	if err := os.MkdirAll(dir, dirMode); err != nil {
		return nil, fmt.Errorf("create directory: %w", err)
	}
	path := filepath.Join(dir, nodeFile)
	_, missing := os.Stat(path)
	if errors.Is(missing, os.ErrNotExist) {
		if _, err := os.Stat(filepath.Join(dir, raftFile)); err == nil {
			return nil, fmt.Errorf("%w: %s is incomplete: it contains %s but no %s; to rejoin, %s",
				ErrDirectory, dir, raftFile, nodeFile, resetAdvice(dir))
		}
	}
	if err := checkPages(path, lockTimeout); err != nil {
		return nil, err
	}
	db, err := bbolt.Open(path, fileMode, &bbolt.Options{Timeout: lockTimeout, NoFreelistSync: true})
	if errors.Is(err, bolterrors.ErrTimeout) {
		return nil, fmt.Errorf("%s: %w: %s", dir, ErrLocked, lockedAdvice)
	}
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	return &disk{db: db}, nil
}

// replaceFile atomically writes a file that only its owner can read.
func replaceFile(path string, data []byte) error {
	file, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+"-*")
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())
	_, err = file.Write(data)
	if err := errors.Join(err, file.Sync(), file.Close()); err != nil {
		return err
	}
	return os.Rename(file.Name(), path)
}

// errDamaged is returned when a file of the Raft state cannot be read.
var errDamaged = errors.New("the file is damaged")

// checkPages reads a whole bbolt file to detect corruption. Otherwise bbolt would panic on a bad page in a goroutine of its own,
// where the panic cannot be recovered.
func checkPages(path string, lockTimeout time.Duration) (err error) {
	if info, err := os.Stat(path); err != nil || info.Size() == 0 {
		return nil // a new file
	}
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true)) // a truncated file faults in mmap
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("%s: %w: %v", path, errDamaged, cause)
		}
	}()
	db, err := bbolt.Open(path, fileMode, &bbolt.Options{Timeout: lockTimeout, ReadOnly: true})
	if errors.Is(err, bolterrors.ErrTimeout) {
		return fmt.Errorf("%s: %w: %s", filepath.Dir(path), ErrLocked, lockedAdvice)
	}
	if err != nil {
		return fmt.Errorf("%s: %w: %w", path, errDamaged, err)
	}
	defer db.Close()
	return db.View(func(tx *bbolt.Tx) error {
		return tx.ForEach(func(_ []byte, bucket *bbolt.Bucket) error {
			return bucket.ForEach(func(_, value []byte) error {
				_ = bytes.Count(value, []byte{0}) // touch the value's overflow pages
				return nil
			})
		})
	})
}

func (d *disk) close() error { return d.db.Close() }

// identity returns the stored identity, or nil for a new directory.
func (d *disk) identity() (*identity, error) {
	var id identity
	found, err := d.get(identityKey, &id)
	if err != nil || !found {
		return nil, err
	}
	if id.Format != diskFormat {
		return nil, fmt.Errorf("%w: %s has format %d, this version supports %d", ErrDirectory, d.db.Path(), id.Format, diskFormat)
	}
	return &id, nil
}

func (d *disk) setIdentity(id identity) error {
	id.Format = diskFormat
	return d.put(identityKey, id)
}

// forget deletes the stored identity. It must not be used once the node has been a member.
func (d *disk) forget() error {
	return d.db.Update(func(tx *bbolt.Tx) error {
		bucket := tx.Bucket(nodeBucket)
		if bucket == nil {
			return nil
		}
		return bucket.Delete(identityKey)
	})
}

// table returns the saved table, or nil if there is none.
func (d *disk) table() (*topology.State, logMark, error) {
	var saved savedTable
	found, err := d.get(tableKey, &saved)
	if err != nil || !found {
		return nil, logMark{}, err
	}
	state, err := topology.DecodeState(saved.State)
	if err != nil {
		return nil, logMark{}, fmt.Errorf("saved cluster state in %s: %w", d.db.Path(), err)
	}
	return state, saved.Log, nil
}

func (d *disk) setTable(state *topology.State, mark logMark) error {
	data, err := state.Encode()
	if err != nil {
		return err
	}
	return d.put(tableKey, savedTable{State: data, Log: mark})
}

func (d *disk) get(key []byte, into any) (found bool, err error) {
	err = d.db.View(func(tx *bbolt.Tx) error {
		bucket := tx.Bucket(nodeBucket)
		if bucket == nil {
			return nil
		}
		data := bucket.Get(key)
		if data == nil {
			return nil
		}
		found = true
		return json.Unmarshal(data, into)
	})
	if err != nil {
		return false, fmt.Errorf("read %s of %s: %w", key, d.db.Path(), err)
	}
	return found, nil
}

func (d *disk) put(key []byte, value any) error {
	data, err := json.Marshal(value)
	if err != nil {
		return fmt.Errorf("encode %s: %w", key, err)
	}
	err = d.db.Update(func(tx *bbolt.Tx) error {
		bucket, err := tx.CreateBucketIfNotExists(nodeBucket)
		if err != nil {
			return err
		}
		return bucket.Put(key, data)
	})
	if err != nil {
		return fmt.Errorf("write %s to %s: %w", key, d.db.Path(), err)
	}
	return nil
}

// saveAfter is the delay between publishing a table and saving it. Changes come in bursts, and encoding a table takes a millisecond
// per node, which would prolong a cutover.
const saveAfter = 500 * time.Millisecond

// saver writes the last published table to disk in the background, for use after a restart until Raft has caught up. Saving late is
// safe: committed entries are in the Raft log, and a process serves no keys before its first lease, even with "on-quorum-loss
// serve".
type saver struct {
	disk *disk
	log  *slog.Logger
	next atomic.Pointer[topology.State] // the table to write, or nil
	due  chan struct{}                  // one slot; signals that next is set

	// progress returns Raft's current position, and saved is a copy of what was last written to disk. Both are set before run
	// starts.
	progress func() logMark
	saved    savedState
}

type savedState struct {
	*topology.State // nil if nothing was saved
	logMark
}

// markEvery is the interval at which Raft's progress is saved while the table is unchanged.
const markEvery = time.Minute

func newSaver(d *disk, log *slog.Logger) *saver {
	return &saver{disk: d, log: log, due: make(chan struct{}, 1), progress: func() logMark { return logMark{} }}
}

// put schedules a table to be saved, without blocking. The table must be newer than earlier ones.
func (v *saver) put(state *topology.State) {
	v.next.Store(state)
	poke(v.due)
}

// run saves tables until ctx ends.
func (v *saver) run(ctx context.Context) {
	var later <-chan time.Time // non-nil while a write is pending
	again := time.NewTicker(markEvery)
	defer again.Stop()
	for {
		select {
		case <-v.due:
			if later == nil {
				later = time.After(saveAfter)
			}
		case <-later:
			later = nil
			v.flush()
		case <-again.C:
			if v.next.Load() == nil && v.saved.State != nil && v.progress() != v.saved.logMark {
				v.write(v.saved.State)
			}
		case <-ctx.Done():
			return
		}
	}
}

// flush writes the pending table, if any. It is not safe for concurrent use.
func (v *saver) flush() {
	if state := v.next.Swap(nil); state != nil {
		v.write(state)
	}
}

func (v *saver) write(state *topology.State) {
	mark := v.progress()
	// Never lower the mark: after a restart, Raft relearns its commit index gradually.
	mark.Term, mark.Committed = max(mark.Term, v.saved.Term), max(mark.Committed, v.saved.Committed)
	if err := v.disk.setTable(state, mark); err != nil {
		v.log.Error("cannot save the cluster state", "epoch", state.Epoch, "error", err)
		return
	}
	v.saved = savedState{state, mark}
}
