package resptest

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// The test re-executes itself as a child that starts a server, and then kills the child.
func TestServerDiesWithItsParent(t *testing.T) {
	if os.Getenv("RESPTEST_CHILD") != "" {
		fmt.Println("server", StartRedis(t).Cmd.Process.Pid)
		time.Sleep(time.Minute) // until it is killed
		return
	}
	child := exec.Command(os.Args[0], "-test.run=^TestServerDiesWithItsParent$", "-test.v")
	child.Env = append(os.Environ(), "RESPTEST_CHILD=1", "TMPDIR="+t.TempDir())
	out, err := child.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	pid := 0
	for lines := bufio.NewScanner(out); pid == 0 && lines.Scan(); {
		if text, ok := strings.CutPrefix(lines.Text(), "server "); ok {
			pid, _ = strconv.Atoi(text)
		}
	}
	child.Process.Kill()
	child.Wait()
	if pid == 0 {
		t.Fatal("the child has started no server")
	}
	for range 1000 {
		// An unreaped zombie counts as gone.
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if errors.Is(err, os.ErrNotExist) || strings.Contains(string(stat), ") Z ") {
			return
		}
		time.Sleep(5 * time.Millisecond) // not our child, so we cannot wait for it
	}
	syscall.Kill(pid, syscall.SIGKILL)
	t.Errorf("redis-server %d outlived its parent", pid)
}
