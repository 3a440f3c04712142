package raftstore

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"codis/raftstore/topology"
)

// resetLockTimeout is how long a reset waits for a node that is just exiting.
const resetLockTimeout = time.Second

// raftState lists the files and subdirectories that a reset archives.
var raftState = []string{nodeFile, raftFile, snapshotsDir, spareFile}

// Reset archives the Raft state of a stopped node and leaves the rest of its directory untouched. The node then rejoins its cluster
// as a new member that replaces the old one.
type Reset struct {
	// NodeID is empty if the node's identity is unreadable.
	NodeID string
	// Peers are the client addresses of the other members that the node knew.
	Peers []string
	// Archive is the subdirectory to which the Raft state is moved, or empty if there is no state to move.
	Archive string

	dir    string
	former formerNode
}

// PlanReset reads as much of a directory as is undamaged, and changes nothing. It returns ErrLocked while the node runs.
func PlanReset(dir string) (*Reset, error) {
	unlock, err := lockState(dir)
	if err != nil {
		return nil, err
	}
	unlock() // release now, because bbolt takes the same locks below
	r := &Reset{dir: dir}
	hasState := slices.ContainsFunc(raftState, r.has)
	switch earlier, err := readFormer(dir); {
	case err != nil && !errors.Is(err, errDamaged):
		return nil, err
	case earlier != nil:
		r.former = *earlier
	case !hasState && !r.has(formerFile) && !r.has("servers"):
		return nil, fmt.Errorf("%w: %s is not a node's data directory; pass the node's --dir or --config", ErrDirectory, dir)
	}
	if hasState && r.former.Moving == "" {
		r.former.Moving = "raft-" + time.Now().UTC().Format("20060102-150405.000")
		r.former.learn(readRemains(dir))
	}
	if r.NodeID, r.Peers = r.former.NodeID, r.former.Peers; r.former.Moving != "" {
		r.Archive = filepath.Join(dir, r.former.Moving)
	}
	return r, nil
}

// HasNode reports whether a directory may belong to a node, including one that is running, damaged or reset. It is false after a refused join.
func HasNode(dir string) bool {
	r := &Reset{dir: dir}
	if !slices.ContainsFunc(raftState, r.has) && !r.has(formerFile) {
		return false
	}
	unlock, err := lockState(dir)
	if err != nil {
		return true
	}
	unlock()
	id, state := readRemains(dir)
	return id != nil || state.Epoch > 0 || r.has(formerFile) || checkPages(filepath.Join(dir, nodeFile), resetLockTimeout) != nil
}

// FormerPeers returns the client addresses of the peers of a node that has been reset and not started since, and otherwise nil.
func FormerPeers(dir string) []string {
	if r, err := PlanReset(dir); err == nil && r.Archive == "" {
		return r.Peers
	}
	return nil
}

// learn updates f from a directory's identity and state. A node that has not rejoined since its last reset has an empty state, so
// its recorded peers are kept.
func (f *formerNode) learn(id *identity, state *topology.State) {
	if id != nil {
		f.NodeID, f.Incarnations = id.NodeID, append(f.Incarnations, id.Incarnation)
	}
	if len(state.Nodes) == 0 {
		return
	}
	f.ClusterID, f.Archive, f.Peers, f.Site = state.ClusterID, f.Moving, nil, state.Nodes[f.NodeID].Site
	f.State = topology.FormerState{Cluster: state.ClusterID, Epoch: state.Epoch, Fingerprints: state.Fingerprints()}
	for _, node := range state.Nodes {
		if node.ID != f.NodeID {
			f.Peers = append(f.Peers, node.Addr)
		}
	}
	slices.Sort(f.Peers)
}

func (r *Reset) has(name string) bool {
	_, err := os.Lstat(filepath.Join(r.dir, name))
	return err == nil
}

// Commit moves the files. If it is interrupted, the node does not start until the reset has been repeated.
func (r *Reset) Commit() error {
	unlock, err := lockState(r.dir)
	if err != nil {
		return err
	}
	defer unlock()
	if err := r.save(); err != nil || r.Archive == "" {
		return err
	}
	if err := os.MkdirAll(r.Archive, dirMode); err != nil {
		return err
	}
	for _, name := range raftState {
		if err := os.Rename(filepath.Join(r.dir, name), filepath.Join(r.Archive, name)); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	if err := errors.Join(restoreOwner(r.dir, r.former.Moving), syncDir(r.Archive), syncDir(r.dir)); err != nil {
		return err
	}
	r.former.Moving = ""
	return r.save()
}

func (r *Reset) save() error {
	data, err := json.MarshalIndent(r.former, "", "\t")
	if err == nil {
		err = replaceFile(filepath.Join(r.dir, formerFile), data)
	}
	if err == nil { // world-readable: the file has no secrets, and the node may run as another user
		err = os.Chmod(filepath.Join(r.dir, formerFile), 0o644)
	}
	if err != nil {
		return fmt.Errorf("record the reset in %s: %w", r.dir, err)
	}
	return errors.Join(restoreOwner(r.dir, formerFile), syncDir(r.dir))
}

// lockState takes the locks that a running node holds, without reading the files, which may be damaged.
func lockState(dir string) (unlock func(), err error) {
	var files []*os.File
	unlock = func() {
		for _, f := range files {
			_ = syscall.Flock(int(f.Fd()), syscall.LOCK_UN) // unlock explicitly: a concurrently forked child would keep the lock after Close
			f.Close()
		}
	}
	for _, name := range []string{nodeFile, raftFile} {
		f, err := os.Open(filepath.Join(dir, name))
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err == nil {
			files, err = append(files, f), lockFile(f)
		}
		if err != nil {
			unlock()
			return nil, err
		}
	}
	return unlock, nil
}

func lockFile(f *os.File) error {
	for end := time.Now().Add(resetLockTimeout); ; time.Sleep(50 * time.Millisecond) { // flock has no timeout
		err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if !errors.Is(err, syscall.EWOULDBLOCK) {
			return err
		}
		if time.Now().After(end) {
			return fmt.Errorf("%s: %w: stop the node first", filepath.Dir(f.Name()), ErrLocked)
		}
	}
}

// readRemains returns a directory's identity, or nil, and the newest state that can be read from its undamaged files.
func readRemains(dir string) (id *identity, state *topology.State) {
	options := &bbolt.Options{Timeout: resetLockTimeout, ReadOnly: true}
	readable := func(path string) bool {
		info, err := os.Stat(path)
		return err == nil && info.Size() > 0 && checkPages(path, resetLockTimeout) == nil
	}
	if path := filepath.Join(dir, nodeFile); readable(path) {
		if db, err := bbolt.Open(path, fileMode, options); err == nil {
			d := &disk{db: db}
			id, _ = d.identity()
			state, _, _ = d.table()
			db.Close()
		}
	}
	state = cmp.Or(state, topology.NewState())
	snapshots, _ := os.ReadDir(filepath.Join(dir, snapshotsDir))
	for _, entry := range snapshots {
		if f, err := os.Open(filepath.Join(dir, snapshotsDir, entry.Name(), "state.bin")); err == nil {
			if saved, _, err := readSnapshot(f); err == nil && saved.Epoch > state.Epoch {
				state = saved
			}
			f.Close()
		}
	}
	if path := filepath.Join(dir, raftFile); readable(path) {
		if logs, err := raftboltdb.New(raftboltdb.Options{Path: path, BoltOptions: options}); err == nil {
			defer logs.Close()
			defer func() { _ = recover() }() // the store panics if the file lacks its buckets
			state = replay(state, logs)
		}
	}
	return id, state
}

// checkNotReset refuses to recover a directory whose state a reset has set aside, and explains how to restore it.
func checkNotReset(dir string) error {
	former, err := readFormer(dir)
	if err != nil || former == nil {
		return err
	}
	switch id, _ := readRemains(dir); {
	case former.Moving != "":
		return fmt.Errorf("%w: a reset of %s was interrupted; first finish it with codis node reset --dir %s --yes", ErrDirectory, dir, shellQuote(dir))
	case id != nil && id.Phase != phaseJoining:
		return nil
	case former.Archive == "":
		return fmt.Errorf("%w: %s was reset and had no readable state; recover another node", ErrDirectory, dir)
	}
	return fmt.Errorf("%w: %s was reset; recover another node, or first put its state back with: mv %s/* %s",
		ErrDirectory, dir, shellQuote(filepath.Join(dir, former.Archive)), shellQuote(dir))
}

// resetAdvice returns instructions for resetting a directory whose Raft state is unusable.
func resetAdvice(dir string) string {
	return fmt.Sprintf("run codis node reset --dir %s --yes, which keeps all Redis data, and start the node", shellQuote(dir))
}

// shellQuote returns a path as one argument of a command that can be pasted into a shell.
func shellQuote(path string) string {
	if !strings.ContainsAny(path, " \t\n\"'\\$`&|;<>()[]{}*?!#~") {
		return path
	}
	return "'" + strings.ReplaceAll(path, "'", `'\''`) + "'"
}

// restoreOwner changes the owner of the named entries to the directory's owner, who runs the node. It does nothing unless run as
// root.
func restoreOwner(dir string, names ...string) error {
	info, err := os.Stat(dir)
	if err != nil {
		return err
	}
	owner := info.Sys().(*syscall.Stat_t)
	if os.Geteuid() != 0 || owner.Uid == 0 {
		return nil
	}
	root, err := os.OpenRoot(dir) // do not follow symlinks out of dir
	if err != nil {
		return err
	}
	defer root.Close()
	for _, name := range names {
		err := fs.WalkDir(root.FS(), name, func(path string, _ fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			return root.Lchown(path, int(owner.Uid), int(owner.Gid))
		})
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return nil
}

func syncDir(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}
