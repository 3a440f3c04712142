package supervisor

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"strings"
)

// startTime returns a process's start time as "ticks@boot ID". It returns "" if no such process is alive.
func startTime(pid int) string {
	if self, _ := os.Readlink("/proc/self"); self != strconv.Itoa(os.Getpid()) {
		return "" // this /proc belongs to another PID namespace, so its pids must not be signaled
	}
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	// After the command name come fields 3 (state) to 22 (starttime) of proc_pid_stat(5).
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	if len(fields) < 20 || fields[0] == "Z" {
		return ""
	}
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return fields[19] + "@" + strings.TrimSpace(string(boot))
}

// usedBy reports whether a process works in the directory or has inherited its lock. It compares inodes, which are the same in
// every mount namespace. It fails if the caller may not inspect the process.
func (d directory) usedBy(pid int) (bool, error) {
	for link, name := range map[string]string{"cwd": ".", "fd/3": lockFile} {
		if d.sameFile(pid, link, name) {
			return true, nil
		}
	}
	if _, err := os.Stat(fmt.Sprintf("/proc/%d/cwd", pid)); os.IsPermission(err) {
		return false, err
	}
	return false, nil
}

// sameFile reports whether a link in a process's /proc directory leads to one of the directory's files.
func (d directory) sameFile(pid int, link, name string) bool {
	theirs, err := os.Stat(fmt.Sprintf("/proc/%d/%s", pid, link))
	if err != nil {
		return false
	}
	ours, err := os.Stat(d.path(name))
	return err == nil && os.SameFile(ours, theirs)
}

// find translates the pid that the server knows itself by into the caller's PID namespace. It returns 0 if there is no such server.
// inner is 0 if the pid file is missing or empty, as on a full disk. Among the processes that have inherited the lock, only a server that
// is listening has several threads.
func (d directory) find(inner int) int {
	matches := func(pid int) bool {
		if inner <= 0 {
			threads, _ := status(pid, "Threads")
			return threads > 1 && pid != os.Getpid() && d.sameFile(pid, "fd/3", lockFile) && d.sameFile(pid, "cwd", ".")
		}
		if own, listed := status(pid, "NSpid"); listed && own != inner || !listed && pid != inner {
			return false
		}
		uses, err := d.usedBy(pid)
		return uses || err != nil && isDescendant(pid) // an executable with capabilities cannot be inspected
	}
	if matches(inner) {
		return inner
	}
	entries, _ := os.ReadDir("/proc")
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil {
			if uses, _ := d.usedBy(pid); uses && matches(pid) {
				return pid
			}
		}
	}
	return 0
}

func isDescendant(pid int) bool {
	for pid > 0 {
		if pid, _ = status(pid, "PPid"); pid == os.Getpid() {
			return true
		}
	}
	return false
}

// status returns the last number of a field of proc_pid_status(5), and whether the field exists.
func status(pid int, field string) (int, bool) {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, line, found := strings.Cut(string(text), "\n"+field+":")
	line, _, _ = strings.Cut(line, "\n")
	n, _ := strconv.Atoi(line[strings.LastIndexByte(line, '\t')+1:])
	return n, found
}
