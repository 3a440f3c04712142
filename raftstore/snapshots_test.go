package raftstore

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"codis/router/resp/resptest"
)

// withSnapshots configures frequent snapshots and a short log.
func withSnapshots(cfg *Config) {
	cfg.SnapshotThreshold, cfg.TrailingLogs, cfg.SnapshotInterval = 8, 2, 10*time.Millisecond
}

// compactPast proposes changes until the leader's log no longer has the entry at index. That takes two snapshots, and any fixed number
// of changes may fall into one.
func compactPast(t *testing.T, leader *node, index uint64) {
	t.Helper()
	resptest.WaitFor(t, "the log to be compacted", func() bool {
		mustPropose(t, leader, setting(int(leader.State().Epoch)+1))
		first, err := leader.logs.FirstIndex()
		return err == nil && first > index
	})
}

// snapshotsOf returns a node's snapshot directories, newest last.
func snapshotsOf(t *testing.T, n *node) []string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(n.cfg.Dir, snapshotsDir, "*-*-*[0-9]"))
	if err != nil {
		t.Fatal(err)
	}
	return found
}

// stoppedWithSnapshots returns a stopped single-node cluster with a compacted log, and its encoded table.
func stoppedWithSnapshots(t *testing.T) (n *node, table string) {
	t.Helper()
	n = newClusterWith(t, 1, withSnapshots)[0]
	for i := 1; ; i++ {
		mustPropose(t, n, setting(i))
		if first, err := n.logs.FirstIndex(); err != nil {
			t.Fatal(err)
		} else if first > 1 && len(snapshotsOf(t, n)) == snapshotsKept {
			break
		}
	}
	table = tableOf(t, n)
	n.kill()
	return n, table
}

// flip changes one byte of a file.
func flip(t *testing.T, path string, at float64) {
	t.Helper()
	text := resptest.ReadFile(t, path)
	text[int(at*float64(len(text)-1))] ^= 1
	if err := os.WriteFile(path, text, fileMode); err != nil {
		t.Fatal(err)
	}
}

// TestDamagedSnapshot checks that both startup and recovery fall back to the previous snapshot and the log if the newest snapshot
// is damaged.
func TestDamagedSnapshot(t *testing.T) {
	t.Parallel()
	original, want := stoppedWithSnapshots(t)
	damages := map[string]func(dir string) error{
		"no state":    func(dir string) error { return os.Remove(filepath.Join(dir, "state.bin")) },
		"empty state": func(dir string) error { return os.Truncate(filepath.Join(dir, "state.bin"), 0) },
		"no meta":     func(dir string) error { return os.Remove(filepath.Join(dir, metaFile)) },
	}
	for _, file := range []string{"state.bin", metaFile, sumFile} {
		for _, at := range []float64{0, 0.1, 0.3, 0.5, 0.7, 0.9} {
			damages[fmt.Sprintf("%s at %g", file, at)] = func(dir string) error { flip(t, filepath.Join(dir, file), at); return nil }
		}
	}
	for name, damage := range damages {
		n := copyOf(t, original)
		withSnapshots(&n.cfg)
		all := snapshotsOf(t, n)
		if err := damage(all[len(all)-1]); err != nil {
			t.Fatal(err)
		}
		if r, err := openRecovery(n); err != nil || r.Damaged != nil {
			t.Errorf("%s: recovery: %v", name, err)
		} else if got, err := r.Before.Encode(); err != nil || string(got) != want {
			t.Errorf("%s: recovered another table", name)
		} else if err := r.Close(); err != nil {
			t.Error(err)
		}
		n.open()
		resptest.WaitFor(t, "the node to lead, with all of its log applied", func() bool { return n.leadership.leases.Load() != nil })
		replayed := n.fsm
		n.kill()
		// The node's own entry has changed, so compare only a setting from the replayed log.
		if got := replayed.state.Settings.Text("maxclients"); !strings.Contains(want, `"maxclients":"`+got+`"`) {
			t.Errorf("%s: restored maxclients %s", name, got)
		}
	}
}

// TestEmptyChecksumIsAccepted checks that a snapshot stays valid if a power loss left its checksum file empty.
func TestEmptyChecksumIsAccepted(t *testing.T) {
	t.Parallel()
	n, _ := stoppedWithSnapshots(t)
	for _, dir := range snapshotsOf(t, n) {
		if err := os.Truncate(filepath.Join(dir, sumFile), 0); err != nil {
			t.Fatal(err)
		}
	}
	s, err := openSnapshots(n.cfg.Dir, n.cfg.Logger, newQuietRaftLogger(n.cfg.Logger))
	if err != nil {
		t.Fatal(err)
	}
	if whole, err := s.List(); err != nil || len(whole) != snapshotsKept {
		t.Errorf("%d snapshots are left, %v", len(whole), err)
	}
}

// TestMemberWithoutItsLog checks that a node with a missing or outdated log refuses to start, and that the suggested reset fixes
// it.
func TestMemberWithoutItsLog(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3)
	n := nodes[2]
	n.kill()
	old := resptest.ReadFile(t, filepath.Join(n.cfg.Dir, raftFile))
	n.open()
	mustPropose(t, nodes[0], setting(1))
	sameTables(t, nodes...)
	n.kill()
	log := filepath.Join(n.cfg.Dir, raftFile)
	for name, lose := range map[string]func() error{
		"gone":              func() error { return os.Remove(log) },
		"empty":             func() error { return os.WriteFile(log, nil, fileMode) },
		"that of last week": func() error { return os.WriteFile(log, old, fileMode) },
	} {
		if err := lose(); err != nil {
			t.Fatal(err)
		}
		for range 2 { // twice: the first attempt must not leave a file that looks like a valid log
			if err := n.tryOpen(); !errors.Is(err, ErrLog) || !strings.Contains(err.Error(), "codis node reset --dir "+n.cfg.Dir+" --yes") {
				t.Errorf("a log that is %s: %v", name, err)
			}
		}
	}
	n.reset()
	n.open()
	resptest.WaitFor(t, "the node to be back", func() bool { return settled(nodes...) })
}

// TestRecoverWithoutALog checks that recovery falls back to the node's saved table.
func TestRecoverWithoutALog(t *testing.T) {
	t.Parallel()
	for name, lose := range map[string]func(dir string) error{
		"no log":          func(dir string) error { return os.Remove(filepath.Join(dir, raftFile)) },
		"a log cut short": func(dir string) error { return os.Truncate(filepath.Join(dir, raftFile), 8<<10) },
		"a damaged log": func(dir string) error { // corrupt all but bbolt's two meta pages
			text, err := os.ReadFile(filepath.Join(dir, raftFile))
			for i := 2 * os.Getpagesize(); i < len(text); i++ {
				text[i] ^= 0x55
			}
			return errors.Join(err, os.WriteFile(filepath.Join(dir, raftFile), text, fileMode))
		},
		"no snapshot left": func(dir string) error { return os.RemoveAll(filepath.Join(dir, snapshotsDir)) },
	} {
		n, _ := stoppedWithSnapshots(t)
		if err := lose(n.cfg.Dir); err != nil {
			t.Fatal(err)
		}
		if err := n.tryOpen(); !errors.Is(err, ErrLog) || !strings.Contains(err.Error(), "codis recover --dir "+n.cfg.Dir) {
			t.Errorf("%s: %v", name, err)
		}
		r, err := openRecovery(n)
		if err != nil {
			t.Fatal(err)
		}
		if r.Damaged == nil { // check before Commit, which resets Damaged
			t.Errorf("%s: the damage is not reported", name)
		}
		if err := errors.Join(r.Commit(), r.Close()); err != nil {
			t.Fatal(err)
		}
		n.open()
		resptest.WaitFor(t, "the node to lead", func() bool { return settled(n) })
		if got, want := n.State().Settings.Text("maxclients"), r.Before.Settings.Text("maxclients"); got != want || n.State().Epoch < r.Before.Epoch {
			t.Errorf("%s: maxclients %s, want %s", name, got, want)
		}
		mustPropose(t, n, setting(5))
	}
}

// TestFilesArePrivate checks that the Raft files, which contain passwords, become owner-only at startup. Other files and the
// directory itself, which could be /tmp, keep their modes.
func TestFilesArePrivate(t *testing.T) {
	t.Parallel()
	n, _ := stoppedWithSnapshots(t)
	walk := func(check func(path string, entry fs.DirEntry) error) {
		t.Helper()
		for _, name := range []string{nodeFile, raftFile, snapshotsDir} {
			err := filepath.WalkDir(filepath.Join(n.cfg.Dir, name), func(path string, entry fs.DirEntry, err error) error {
				return errors.Join(err, check(path, entry))
			})
			if err != nil {
				t.Error(err)
			}
		}
	}
	private := func(path string, entry fs.DirEntry) error {
		if info, err := entry.Info(); err != nil || info.Mode().Perm()&0o077 != 0 {
			return fmt.Errorf("%s: %v, %w", path, info.Mode(), err)
		}
		return nil
	}
	walk(private)
	walk(func(path string, entry fs.DirEntry) error {
		if entry.IsDir() {
			return os.Chmod(path, 0o755)
		}
		return os.Chmod(path, 0o644)
	})
	others := map[string]fs.FileMode{".": 0o777 | fs.ModeSticky | fs.ModeDir, "page.html": 0o644}
	if err := os.WriteFile(filepath.Join(n.cfg.Dir, "page.html"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for name, mode := range others {
		if err := os.Chmod(filepath.Join(n.cfg.Dir, name), mode); err != nil {
			t.Fatal(err)
		}
	}
	n.open().kill() // a snapshot in progress is protected only by its parent directory
	walk(private)
	for name, mode := range others {
		if info, err := os.Stat(filepath.Join(n.cfg.Dir, name)); err != nil || info.Mode() != mode {
			t.Errorf("%s: %v, %v", name, info.Mode(), err)
		}
	}
}
