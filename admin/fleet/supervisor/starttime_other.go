//go:build !linux

package supervisor

import (
	"os/exec"
	"strconv"
	"strings"
)

// startTime distinguishes the processes that have had a pid. It is empty if none is alive.
func startTime(pid int) string {
	cmd := exec.Command("/bin/ps", "-o", "lstart=", "-p", strconv.Itoa(pid))
	cmd.Env = []string{"LC_ALL=C", "TZ=UTC"}
	out, _ := cmd.Output()
	return strings.TrimSpace(string(out))
}
