package scratch

import (
	"fmt"
	"math"
	"os"
	"strings"
	"syscall"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

func childAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// availableMemory returns the bytes that a process can allocate before the machine, or this process's cgroup, has none left.
func availableMemory() int64 {
	available := int64(math.MaxInt64)
	if kb, found := field("/proc/meminfo", "MemAvailable:"); found {
		available = kb << 10
	}
	limit, err := memlimit.FromCgroup()
	if err != nil || limit == 0 || limit > math.MaxInt64 {
		return available
	}
	groups, _ := os.ReadFile("/proc/self/cgroup")
	for line := range strings.Lines(string(groups)) {
		_, line, _ = strings.Cut(strings.TrimSpace(line), ":")
		controller, path, _ := strings.Cut(line, ":")
		name := map[string]string{"": "anon", "memory": "total_rss"}[controller] // in versions 2 and 1
		for _, path := range []string{path, ""} {                                // a container may see only its own cgroup
			if used, found := field("/sys/fs/cgroup/"+controller+path+"/memory.stat", name); found {
				return min(available, int64(limit)-used)
			}
		}
	}
	return available
}

// field returns the number that follows a name at the start of a line of a file.
func field(path, name string) (n int64, found bool) {
	text, _ := os.ReadFile(path)
	_, rest, found := strings.Cut("\n"+string(text), "\n"+name+" ")
	_, err := fmt.Sscan(rest, &n)
	return n, found && err == nil
}
