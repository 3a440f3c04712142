package supervisor

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"strings"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"golang.org/x/sys/unix"

	"codis/router/bytesize"
)

// Finding is a setting of a node's host that does not suit Redis.
type Finding struct {
	// Cause is a clause about the host, and Fix describes the change.
	Cause string `json:"cause"`
	Fix   string `json:"fix"`
}

const (
	// wantedFiles covers the default maxclients of Redis, and the files that it keeps for itself.
	wantedFiles = 10032
	// minServerMemory is the least memory in which a server can hold some data and still fork.
	minServerMemory = 128 << 20
)

// host holds the settings that affect Redis.
type host struct {
	// files is the root directory, for /proc and /sys.
	files fs.FS
	// openFiles is the hard limit, up to which Redis raises its own. cgroup is the memory limit, or 0.
	openFiles uint64
	cgroup    int64
}

func thisHost() host {
	h, limit := host{files: os.DirFS("/"), openFiles: wantedFiles}, unix.Rlimit{}
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) == nil {
		h.openFiles = uint64(limit.Max)
	}
	if size, err := memlimit.FromCgroup(); err == nil && size < 1<<62 {
		h.cgroup = int64(size)
	}
	return h
}

func (h host) read(name string) string {
	text, _ := fs.ReadFile(h.files, name) // other systems lack these files
	return strings.TrimSpace(string(text))
}

// check returns the findings for a node that may run this many servers.
func (h host) check(servers int) (list []Finding) {
	if mode := h.read("proc/sys/vm/overcommit_memory"); mode != "" && mode != "1" {
		list = append(list, Finding{"vm.overcommit_memory is " + mode + ", so a large server may be unable to fork for an AOF rewrite or a full sync",
			"run sysctl vm.overcommit_memory=1, and add that setting to /etc/sysctl.conf"})
	}
	if strings.Contains(h.read("sys/kernel/mm/transparent_hugepage/enabled"), "[always]") {
		list = append(list, Finding{"transparent huge pages are always on, which raises the latency and memory use of a server that cannot turn them off for itself",
			"write madvise to /sys/kernel/mm/transparent_hugepage/enabled at every boot"})
	}
	if h.openFiles < wantedFiles {
		list = append(list, Finding{fmt.Sprintf("a process may open only %d files, which limits the connections of the node and its servers", h.openFiles),
			"raise ulimit -n, or LimitNOFILE in the service's unit, to 65536, and restart the node and its servers"})
	}
	if wanted := int64(servers) * minServerMemory; h.cgroup > 0 && h.cgroup < wanted {
		list = append(list, Finding{fmt.Sprintf("the cgroup's memory limit of %s is too low for %d servers", bytesize.Format(h.cgroup), servers),
			fmt.Sprintf("raise it to twice their data and at least %s, or lower --servers", bytesize.Format(wanted))})
	}
	return list
}

// oomKills returns how many processes of this cgroup the kernel has killed for lack of memory.
func oomKills() int64 { return host{files: os.DirFS("/")}.oomKills() }

func (h host) oomKills() (n int64) {
	names := []string{"sys/fs/cgroup/memory.events", "sys/fs/cgroup/memory/memory.oom_control", "proc/vmstat"} // a container's own cgroup, or else the machine
	for line := range strings.Lines(h.read("proc/self/cgroup")) {
		if dir, found := strings.CutPrefix(strings.TrimSpace(line), "0::"); found {
			names = append([]string{path.Join("sys/fs/cgroup", dir, "memory.events")}, names...)
		}
	}
	for _, name := range names {
		if _, count, found := strings.Cut(h.read(name), "\noom_kill "); found {
			_, _ = fmt.Sscan(count, &n)
			break
		}
	}
	return n
}
