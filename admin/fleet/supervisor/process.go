package supervisor

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
)

// Running reports whether a server runs in a directory under Root, and its process ID if that is known.
func Running(dir string) (pid int, running bool) { return directory(dir).process() }

// process reports whether a server runs in the directory. pid is valid in the caller's PID namespace. It is 0 while the server is
// starting or exiting, and if the caller cannot see it.
func (d directory) process() (pid int, running bool) {
	number, started, recorded := strings.Cut(d.read(processFile), " ")
	if pid, _ = strconv.Atoi(number); pid > 0 && d.isRecorded(pid, started) {
		return pid, true
	}
	if !d.locked() {
		return 0, false
	}
	// The pid file is of this boot, because the directory is locked and directory.start removes the previous file. Its process may
	// have exited, though: an AOF rewrite child can outlive its server and still hold the lock.
	pid, _ = strconv.Atoi(d.read(pidFile))
	pid = d.find(pid)
	now := startTime(pid)
	if pid <= 0 || now == "" {
		return 0, true
	}
	if !recorded { // a record from another namespace is still valid there
		_ = d.write(processFile, fmt.Sprint(pid, " ", now)) // the next call retries
	}
	return pid, true
}

// isRecorded reports whether pid is the server that processFile describes. The record alone proves nothing: it survives a reboot
// and a copy of the directory, and may come from another PID namespace.
func (d directory) isRecorded(pid int, started string) bool {
	now := startTime(pid)
	if now == "" {
		return false
	}
	uses, err := d.usedBy(pid)
	if err != nil {
		return now == started && d.locked()
	}
	// The boot ID can differ within one boot, because containers mount their own over it, and a unit's sandbox hides that mount.
	ticks, _, _ := strings.Cut(now, "@")
	return uses && (now == started || strings.HasPrefix(started, ticks+"@") && d.locked())
}

// terminate requests a clean shutdown, and reports whether the server has exited. Callers repeat it, because Redis
// refuses to exit while it writes its first AOF.
func (d directory) terminate() (exited bool, err error) {
	pid, running := d.process()
	if pid == 0 {
		return !running, nil
	}
	return false, d.signal(pid)
}

// signal sends SIGTERM to pid, if that is still the server.
func (d directory) signal(pid int) error {
	p, err := os.FindProcess(pid) // on Linux, p keeps referring to this process even if the pid is reused
	if err == nil {
		defer p.Release()
		if current, _ := d.process(); current == pid {
			err = p.Signal(syscall.SIGTERM)
		}
	}
	if err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("stop process %d: %w", pid, err)
	}
	return nil
}
