package supervisor

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"codis/admin/internal/atomicfile"
)

// directory is the absolute path of one server's files. It is the only record of the server's process, so that any
// codis process can adopt or stop it.
type directory string

const (
	confFile = "redis.conf"
	logFile  = "redis.log"
	// pidFile is written by the server itself, so it is correct even if a wrapper script starts the server.
	pidFile = "redis.pid"
	// processFile holds the pid and its start time, as seen by the first codis process that found the server.
	processFile = "process"
	// lockFile is locked before the server starts, and the server inherits the lock as descriptor 3.
	lockFile = "lock"
	// releaseFile holds the Release that last loaded the data.
	releaseFile  = "release"
	manifestFile = "appendonlydir/appendonly.aof.manifest"
	// formerFile holds the group and address that a removed server had.
	formerFile = "former"

	maxLogSize = 8 << 20
)

func (d directory) path(name string) string { return filepath.Join(string(d), name) }

// Former returns the group and address of the removed server whose directory is at path. They are zero if unknown.
func Former(path string) (group int, addr string) {
	_, _ = fmt.Sscan(directory(path).read(formerFile), &group, &addr) // earlier versions did not write the file
	return group, addr
}

// read returns the contents of a small file; empty if it cannot be read.
func (d directory) read(name string) string {
	data, _ := os.ReadFile(d.path(name))
	return strings.TrimSpace(strings.Trim(string(data), "\x00")) // a power loss can leave zeros
}

// write replaces a file atomically.
func (d directory) write(name, text string) error {
	temp, err := os.CreateTemp(string(d), name+".*") // not a name that the journal's cleanup could remove meanwhile
	if err != nil {
		return err
	}
	return atomicfile.Commit(temp, d.path(name), atomicfile.From(strings.NewReader(text)))
}

// lacksData reports whether a server would certainly start empty.
func (d directory) lacksData() bool {
	absent := func(name string) bool { _, err := os.Stat(d.path(name)); return errors.Is(err, os.ErrNotExist) }
	return absent(manifestFile) && absent("appendonly.aof")
}

func (d directory) locked() bool {
	f, err := os.Open(d.path(lockFile))
	if err != nil {
		return !errors.Is(err, os.ErrNotExist)
	}
	defer f.Close()
	defer syscall.Flock(int(f.Fd()), syscall.LOCK_UN) // unlock explicitly: a concurrently forked child would keep the lock after Close
	return syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB) != nil
}

// errNotNow is returned when a start coincides with Stop, or with another check of the lock.
var errNotNow = errors.New("the directory is busy")

// start launches a server. The channel gets its exit status. The prepare callback returns the config file, and runs while no other
// process can use the directory.
func (d directory) start(with Launcher, executable string, prepare func() (string, error)) (<-chan string, error) {
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return nil, err
	}
	for _, name := range []string{pidFile, processFile, outdatedFile, loginFile} {
		if err := os.RemoveAll(d.path(name)); err != nil {
			return nil, err
		}
	}
	lock, err := os.OpenFile(d.path(lockFile), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	// Stop writes its marker file before it checks the lock, so either Stop sees this lock or this start sees the marker.
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); errors.Is(err, syscall.EWOULDBLOCK) || stopped(filepath.Dir(string(d))) {
		return nil, errNotNow
	} else if err != nil {
		return nil, fmt.Errorf("lock %s: %w", lock.Name(), err)
	}
	conf, err := prepare()
	if err != nil {
		return nil, err
	}
	if err := d.write(confFile, conf); err != nil {
		return nil, err
	}
	return with.Start(executable, string(d), lock)
}

// rotateLog keeps one previous log, and returns the size of the current one. Redis reopens its log for every line.
func (d directory) rotateLog() (size int64) {
	info, err := os.Stat(d.path(logFile))
	if err != nil || info.Size() > maxLogSize && os.Rename(d.path(logFile), d.path(logFile+".1")) == nil {
		return 0
	}
	return info.Size()
}

// LogTail quotes the end of the log of the server whose directory is at path.
func LogTail(path string) string { return directory(path).logTail() }

func (d directory) logTail() string {
	f, err := os.Open(d.path(logFile))
	if errors.Is(err, os.ErrNotExist) { // nothing was logged since the rotation
		f, err = os.Open(d.path(logFile + ".1"))
	}
	if err != nil {
		return err.Error()
	}
	defer f.Close()
	_, _ = f.Seek(-4096, io.SeekEnd) // a shorter file is read from its start
	data, _ := io.ReadAll(f)
	return f.Name() + " ends with: " + lastLines(data)
}

// lastLines returns the end of an output as one short line.
func lastLines(output []byte) string {
	const maxLines, maxBytes = 3, 400
	lines := slices.DeleteFunc(strings.Split(string(output), "\n"), func(line string) bool { return strings.TrimSpace(line) == "" })
	text := strings.Join(lines[max(0, len(lines)-maxLines):], " | ")
	return strings.ToValidUTF8(text[max(0, len(text)-maxBytes):], "")
}
