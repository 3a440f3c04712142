package scratch

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"codis/admin/internal/aof"
)

// snapshotFile is the name under which Redis loads a snapshot.
const snapshotFile = "dump.rdb"

// Files is the data that a server starts with. The zero value is none.
type Files struct {
	Dir string
	// Names lists a snapshot, or the files of an AOF in the order in which they are loaded.
	Names []string
	// Length is the number of bytes to load from the last file of an AOF.
	Length int64
}

// ErrNoData is returned for a directory that no server has written.
var ErrNoData = errors.New("the directory has neither an AOF nor " + snapshotFile)

// FilesIn returns the AOF or snapshot in a directory.
func FilesIn(dir string) (Files, error) {
	names, err := aof.Files(dir)
	if _, missing := os.Stat(filepath.Join(dir, snapshotFile)); err != nil && missing == nil {
		return Files{Dir: dir, Names: []string{snapshotFile}}, nil
	} else if _, missing := os.Stat(filepath.Join(dir, aof.Directory)); missing != nil && err != nil {
		return Files{}, ErrNoData
	} else if err != nil {
		return Files{}, fmt.Errorf("%s is damaged: %w", dir, err)
	}
	for _, name := range names[:len(names)-1] { // Redis would load an empty base file without complaint
		if err := aof.CheckEnds(filepath.Join(dir, name)); err != nil {
			return Files{}, fmt.Errorf("%s is damaged: %w", filepath.Join(dir, name), err)
		}
	}
	last := filepath.Join(dir, names[len(names)-1])
	length, _, err := aof.Length(last)
	if err == nil && !aof.ReadHeader(last).Snapshot {
		length, err = aof.Whole(last)
	}
	if err != nil {
		return Files{}, fmt.Errorf("%s is damaged: %w", last, err)
	}
	return Files{Dir: dir, Names: names, Length: length}, nil
}

func (f Files) isAOF() bool { return len(f.Names) > 0 && f.Names[0] != snapshotFile }

func (f Files) settings() string {
	switch {
	case !f.isAOF():
		return "appendonly no\n"
	case len(f.Names) > 1: // otherwise damage could pass for a torn end
		return "aof-load-truncated no\n"
	}
	return ""
}

// memory estimates the memory that a server needs for the files.
func (f Files) memory() int64 {
	if len(f.Names) == 0 {
		return 0
	}
	return aof.ReadHeader(filepath.Join(f.Dir, f.Names[0])).Memory + f.Length
}

func (f Files) paths() (paths []string) {
	for _, name := range f.Names {
		paths = append(paths, filepath.Join(f.Dir, name))
	}
	return paths
}

// copyTo puts the files into a server's directory. Unless the server would misread them, only the last file of an AOF is copied, because the
// server changes no other.
func (f Files) copyTo(dir string, replay aof.Replay) error {
	if err := os.MkdirAll(filepath.Join(dir, aof.Directory), 0o700); err != nil {
		return err
	}
	misreads := replay.Misreads(f.paths())
	for i, from := range f.paths() {
		to, isLast := filepath.Join(dir, f.Names[i]), i == len(f.Names)-1 && f.isAOF()
		length, _, err := aof.Length(from)
		if isLast {
			length = f.Length
		}
		switch {
		case err != nil:
		case misreads && !aof.ReadHeader(from).Snapshot:
			err = create(to, func(w io.Writer) error { return replay.Amend(w, from, length) })
		case isLast:
			err = create(to, func(w io.Writer) error { return copyStart(w, from, length) })
		case os.Link(from, to) != nil: // another file system, or another user's file
			err = os.Symlink(from, to)
		}
		if err != nil {
			return err
		}
	}
	if len(f.Names) < 2 {
		return nil
	}
	return os.WriteFile(filepath.Join(dir, aof.Manifest), aof.FormatManifest(f.Names), 0o600)
}

func (f Files) removeFrom(dir string) {
	for _, name := range f.Names {
		_ = os.Remove(filepath.Join(dir, name)) // the whole directory is deleted later
	}
}

func create(path string, write func(io.Writer) error) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(write(f), f.Close())
}

func copyStart(to io.Writer, from string, length int64) error {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer source.Close()
	_, err = io.CopyN(to, source, length)
	return err
}
