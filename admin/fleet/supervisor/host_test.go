package supervisor

import (
	"fmt"
	"testing"
	"testing/fstest"

	"codis/router/resp/resptest"
)

func hostWith(files map[string]string) host {
	fs := fstest.MapFS{}
	for name, text := range files {
		fs[name] = &fstest.MapFile{Data: []byte(text)}
	}
	return host{files: fs, openFiles: 65536}
}

func TestHostFindings(t *testing.T) {
	const overcommit, hugePages = "proc/sys/vm/overcommit_memory", "sys/kernel/mm/transparent_hugepage/enabled"
	for _, good := range []host{hostWith(nil), hostWith(map[string]string{overcommit: "1\n", hugePages: "always [madvise] never\n"})} {
		if got := good.check(3); got != nil {
			t.Errorf("got %v", got)
		}
	}
	bad := hostWith(map[string]string{overcommit: "0\n", hugePages: "[always] madvise never\n"})
	bad.openFiles, bad.cgroup = 1024, 256<<20
	if got := bad.check(3); len(got) != 4 || !resptest.ContainsAll(fmt.Sprint(got), "overcommit_memory is 0", "huge pages", "only 1024 files", "256 MB is too low") {
		t.Errorf("got %v", got)
	}
}

func TestOOMKillsAreThoseOfTheCgroup(t *testing.T) {
	files := map[string]string{"proc/vmstat": "pgfault 1\noom_kill 9\n", "proc/self/cgroup": "0::/system.slice/codis.service\n"}
	if got := hostWith(files).oomKills(); got != 9 {
		t.Errorf("got %d, want the machine's", got)
	}
	files["sys/fs/cgroup/system.slice/codis.service/memory.events"] = "max 7\noom 4\noom_kill 2\noom_group_kill 0\n"
	if got := hostWith(files).oomKills(); got != 2 {
		t.Errorf("got %d, want the cgroup's", got)
	}
}
