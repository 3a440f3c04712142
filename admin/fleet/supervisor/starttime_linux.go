package supervisor

import (
	"bytes"
	"fmt"
	"os"
	"strings"
)

// startTime returns a process's start time, which detects pid reuse even across reboots. It returns "" if no such process is alive.
func startTime(pid int) string {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	// After the command name come fields 3 (state) to 22 (starttime) of proc_pid_stat(5).
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	if len(fields) < 20 || fields[0] == "Z" {
		return ""
	}
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return fields[19] + "@" + strings.TrimSpace(string(boot))
}
