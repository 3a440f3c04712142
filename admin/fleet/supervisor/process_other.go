//go:build !linux

package supervisor

import (
	"errors"
	"os/exec"
	"strconv"
	"strings"
)

// startTime returns a process's start time, which detects pid reuse. It returns "" if no such process is alive.
func startTime(pid int) string {
	cmd := exec.Command("/bin/ps", "-o", "lstart=", "-p", strconv.Itoa(pid))
	cmd.Env = []string{"LC_ALL=C", "TZ=UTC"}
	out, _ := cmd.Output()
	return strings.TrimSpace(string(out))
}

// usedBy always fails, because there is no /proc to inspect.
func (d directory) usedBy(int) (bool, error) { return false, errors.ErrUnsupported }

// find returns its argument, because there are no PID namespaces.
func (d directory) find(pid int) int { return pid }
