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

// phase says how far a directory has got.
//
//	(empty) --no Join--> bootstrapping --> member --> removed
//	(empty) --Join-----> joining ---------> member, or bootstrapping with BootstrapExpect
type phase string

const (
	// phaseBootstrapping: this node starts a cluster of its own. Raft may or may
	// not have its first configuration yet.
	phaseBootstrapping phase = "bootstrapping"
	// phaseJoining: this node has asked to join, and has no answer yet. Raft's log
	// is empty.
	phaseJoining phase = "joining"
	// phaseMember: a member for good.
	phaseMember phase = "member"
	// phaseRemoved: CODIS.NODE REMOVE named this node, or the cluster was recovered
	// without it. It can rejoin after a reset.
	phaseRemoved phase = "removed"
)

// identity says which node a directory belongs to.
type identity struct {
	Format      int    `json:"format"`
	ClusterID   string `json:"cluster_id"`
	NodeID      string `json:"node_id"`
	Incarnation string `json:"incarnation"`
	Phase       phase  `json:"phase"`
	// Recovering is the cluster ID that a recovery is about to give the directory.
	Recovering string `json:"recovering,omitempty"`
	// Starts counts how often the directory was opened.
	Starts uint64 `json:"starts"`
}

// savedTable is the last table that this node has published.
type savedTable struct {
	State json.RawMessage `json:"state"`
	Log   logMark         `json:"log"`
}

// logMark is how far Raft had come when the table was saved. A log that does not reach as far
// is an older copy.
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

// disk is node.db: what a node knows about itself, besides Raft's data. The open
// file locks the directory.
type disk struct{ db *bbolt.DB }

// openDisk opens or makes the directory and its node.db.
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

// replaceFile writes a file atomically, for its owner only.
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

// checkPages reads all of a file of bbolt. If a page makes no sense, bbolt would end the
// process, from a goroutine of its own.
func checkPages(path string, lockTimeout time.Duration) (err error) {
	if info, err := os.Stat(path); err != nil || info.Size() == 0 {
		return nil // it is made
	}
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true)) // a file that was cut short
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
				_ = bytes.Count(value, []byte{0}) // it may be on further pages
				return nil
			})
		})
	})
}

func (d *disk) close() error { return d.db.Close() }

// identity returns nil when the directory is new.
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

// forget makes the directory new again. It is only for a node that has never been a
// member.
func (d *disk) forget() error {
	return d.db.Update(func(tx *bbolt.Tx) error {
		bucket := tx.Bucket(nodeBucket)
		if bucket == nil {
			return nil
		}
		return bucket.Delete(identityKey)
	})
}

// table returns the last table; nil when there is none.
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

// saveAfter is the delay between publishing a table and writing it to disk. Changes
// seldom come alone, and encoding a table takes a millisecond, for which clients of
// a slot on hold would have to wait, with many nodes on a machine for each of them.
const saveAfter = 500 * time.Millisecond

// saver keeps the last published table on disk, so that a restarted node has one
// until Raft has caught up. It writes in the background: neither a change nor those
// who wait for it wait for this disk. That is safe: what is committed is in Raft's
// log, and no process serves keys by a table before it has had a lease, whatever
// on-quorum-loss is.
type saver struct {
	disk *disk
	log  *slog.Logger
	next atomic.Pointer[topology.State] // the table to write; nil: none
	due  chan struct{}                  // one slot: there is something to write

	// progress returns how far Raft has come. It is set before run begins, and so is
	// saved, which is on disk.
	progress func() logMark
	saved    savedState
}

type savedState struct {
	*topology.State // nil: there is none
	logMark
}

// markEvery is how often the progress of Raft is written while the table stays the same.
const markEvery = time.Minute

func newSaver(d *disk, log *slog.Logger) *saver {
	return &saver{disk: d, log: log, due: make(chan struct{}, 1), progress: func() logMark { return logMark{} }}
}

// put has a table written soon. The table must be newer than those before. put does
// not block.
func (v *saver) put(state *topology.State) {
	v.next.Store(state)
	poke(v.due)
}

// run writes until the context ends.
func (v *saver) run(ctx context.Context) {
	var later <-chan time.Time // set while something waits to be written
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

// flush writes the waiting table, if there is one. Only one goroutine may call it at
// a time.
func (v *saver) flush() {
	if state := v.next.Swap(nil); state != nil {
		v.write(state)
	}
}

func (v *saver) write(state *topology.State) {
	mark := v.progress()
	// After a start Raft finds out only step by step what is committed.
	mark.Term, mark.Committed = max(mark.Term, v.saved.Term), max(mark.Committed, v.saved.Committed)
	if err := v.disk.setTable(state, mark); err != nil {
		v.log.Error("cannot save the cluster state", "epoch", state.Epoch, "error", err)
		return
	}
	v.saved = savedState{state, mark}
}
