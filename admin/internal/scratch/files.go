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
	length, _, err := aof.Length(filepath.Join(dir, names[len(names)-1]))
	return Files{Dir: dir, Names: names, Length: length}, err
}

func (f Files) isAOF() bool { return len(f.Names) > 0 && f.Names[0] != snapshotFile }

func (f Files) settings() string {
	if f.isAOF() {
		return ""
	}
	return "appendonly no\n"
}

// memory estimates the memory that a server needs for the files.
func (f Files) memory() int64 {
	if len(f.Names) == 0 {
		return 0
	}
	return aof.ReadHeader(filepath.Join(f.Dir, f.Names[0])).Memory + f.Length
}

// copyTo puts the files into a server's directory. Only the last file of an AOF is copied, because the server changes no other.
func (f Files) copyTo(dir string) error {
	if err := os.MkdirAll(filepath.Join(dir, aof.Directory), 0o700); err != nil {
		return err
	}
	for i, name := range f.Names {
		from, to := filepath.Join(f.Dir, name), filepath.Join(dir, name)
		var err error
		if i == len(f.Names)-1 && f.isAOF() {
			err = copyStart(from, to, f.Length)
		} else if os.Link(from, to) != nil { // another file system, or another user's file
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

func copyStart(from, to string, length int64) error {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer source.Close()
	target, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = io.CopyN(target, source, length)
	return errors.Join(err, target.Close())
}
