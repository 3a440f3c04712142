package backup

import (
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"

	"golang.org/x/sys/unix"

	"codis/admin/internal/atomicfile"
)

var (
	rdbFile = regexp.MustCompile(`^group-\d+\.rdb$`)
	// partialFile matches the files that an incomplete backup can contain.
	partialFile = regexp.MustCompile(`^((group-\d+\.rdb|users\.json|manifest\.json)(\.part)?|cluster\.json\.part)$`)
)

// claim creates and locks the backup directory. The directory must be empty, or hold only the
// files of a backup that was killed. Those are deleted.
func (c Config) claim() (release func(), err error) {
	if err := c.makeDir(); err != nil {
		return nil, err
	}
	lock, err := os.OpenFile(c.path(lockFile), os.O_CREATE|os.O_EXCL|os.O_RDWR, 0o600)
	leftover := errors.Is(err, os.ErrExist)
	if leftover {
		lock, err = os.OpenFile(c.path(lockFile), os.O_RDWR, 0)
	}
	if err != nil {
		return nil, err
	}
	// If the file system does not support locks, a new backup may proceed, but not over leftover files: their backup may still be
	// running.
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil && (leftover || errors.Is(err, unix.EWOULDBLOCK)) {
		lock.Close()
		return nil, fmt.Errorf("%s: %w: another backup is writing to it (lock: %v)", c.Dir, ErrNotEmpty, err)
	}
	release = func() {
		_ = os.Remove(lock.Name())
		lock.Close()
	}
	entries, err := os.ReadDir(c.Dir)
	if slices.ContainsFunc(entries, func(e os.DirEntry) bool {
		return e.Name() != lockFile && !(leftover && partialFile.MatchString(e.Name()))
	}) {
		err = fmt.Errorf("%s: %w: each backup needs its own directory", c.Dir, ErrNotEmpty)
	}
	if err == nil {
		err = c.discard()
	}
	if err != nil {
		release()
		return nil, err
	}
	return release, nil
}

func (c Config) makeDir() error {
	// Do not create parent directories: if the backup disk is not mounted, the data would go to the wrong file system.
	if err := os.Mkdir(c.Dir, 0o700); errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("%w: create the parent directory, or mount its disk", err)
	} else if err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	return nil
}

// discard deletes the files of an incomplete backup from a claimed directory.
func (c Config) discard() error {
	entries, err := os.ReadDir(c.Dir)
	for _, e := range entries {
		if e.Name() == tableFile || partialFile.MatchString(e.Name()) {
			err = errors.Join(err, os.Remove(c.path(e.Name())))
		}
	}
	return err
}

// writeFile writes a file atomically and durably.
func (c Config) writeFile(name string, from io.Reader) error {
	file, err := os.OpenFile(c.path(name+".part"), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	return atomicfile.Commit(file, c.path(name), atomicfile.From(from))
}
