// Package atomicfile writes files so that a reader, or a restart after a power cut, finds either the old content or all of the new.
package atomicfile

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"syscall"
)

// tempPattern names temporary files as Redis does, so that the journal's cleanup of a server's directory removes both kinds.
const tempPattern = "temp-*"

// Write creates or replaces a file, which only its owner can read, with what fill writes. Other hard links to a replaced file keep
// the old content.
func Write(path string, fill func(*os.File) error) error {
	temp, err := os.CreateTemp(filepath.Dir(path), tempPattern)
	if err != nil {
		return err
	}
	return Commit(temp, path, fill)
}

// Commit is like Write, but uses a temporary file that the caller created in the same directory. It closes temp, and deletes it on
// failure.
func Commit(temp *os.File, path string, fill func(*os.File) error) error {
	err := fill(temp)
	if err == nil {
		err = temp.Sync()
	}
	if err = errors.Join(err, temp.Close()); err == nil {
		err = os.Rename(temp.Name(), path)
	}
	if err != nil {
		_ = os.Remove(temp.Name())
		return err
	}
	return SyncDir(filepath.Dir(path))
}

// From returns a fill function that copies r.
func From(r io.Reader) func(*os.File) error {
	return func(f *os.File) error {
		_, err := io.Copy(f, r)
		return err
	}
}

// SyncDir makes a directory's entries durable. It succeeds on the network file systems that cannot sync a directory.
func SyncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := dir.Sync(); !errors.Is(err, syscall.EINVAL) && !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	return nil
}
