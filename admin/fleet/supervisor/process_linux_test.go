package supervisor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"codis/router/resp/resptest"
)

func (f *fixture) stop() {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), 20*time.Second)
	defer cancel()
	if count, err := Stop(ctx, f.cfg.Dir); count != 1 || err != nil {
		f.t.Fatalf("stopped %d servers, want 1: %v", count, err)
	}
}

// TestStopWithAnotherBootID reads a record as a differently sandboxed unit of the same container has written it.
func TestStopWithAnotherBootID(t *testing.T) {
	f := newFixture(t)
	f.up()
	record, _, _ := strings.Cut(f.dir.read(processFile), "@")
	f.put(processFile, record+"@another-boot")
	f.put(pidFile, "") // so that only the record identifies the server
	f.stop()
}

// TestStopWithAnEmptyPidFile imitates a server that has started on a full disk.
func TestStopWithAnEmptyPidFile(t *testing.T) {
	f := newFixture(t)
	f.up()
	want, _ := f.dir.process()
	f.put(pidFile, "")
	if err := os.Remove(f.dir.path(processFile)); err != nil {
		t.Fatal(err)
	}
	if pid, _ := f.dir.process(); pid != want {
		t.Errorf("got process %d, want %d", pid, want)
	}
	f.stop()
}

func TestCopiedDirectoryDoesNotSignalTheOriginal(t *testing.T) {
	f := newFixture(t)
	f.up()
	clone := directory(t.TempDir())
	if err := os.CopyFS(string(clone), os.DirFS(string(f.dir))); err != nil {
		t.Fatal(err)
	}
	if pid, running := clone.process(); pid != 0 || running {
		t.Errorf("the copy has process %d, running: %v", pid, running)
	}
}

// TestInvisibleServerFailsTheStop imitates a server in another container, whose pid belongs to an unrelated process here.
func TestInvisibleServerFailsTheStop(t *testing.T) {
	t.Parallel()
	root, bystander := t.TempDir(), exec.CommandContext(t.Context(), "sleep", "60")
	d := directory(filepath.Join(root, "s"))
	if err := errors.Join(os.Mkdir(string(d), 0o700), bystander.Start()); err != nil {
		t.Fatal(err)
	}
	lock, err := os.Create(d.path(lockFile))
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	pid := bystander.Process.Pid
	if err := errors.Join(syscall.Flock(int(lock.Fd()), syscall.LOCK_EX), d.write(pidFile, strconv.Itoa(pid))); err != nil {
		t.Fatal(err)
	}
	for _, record := range []string{"", fmt.Sprint(pid, " ", startTime(pid))} {
		if err := d.write(processFile, record); err != nil {
			t.Fatal(err)
		}
		if _, err := stopAll(t.Context(), root, 0); err == nil || !strings.Contains(err.Error(), "cannot find its process") {
			t.Errorf("with the record %q: got %v", record, err)
		}
	}
	_ = bystander.Process.Kill()
	if err := bystander.Wait(); !strings.Contains(fmt.Sprint(err), "killed") {
		t.Errorf("the unrelated process ended with %v", err)
	}
}

func TestServerInAnotherPIDNamespace(t *testing.T) {
	const unshare = "unshare --user --map-root-user --pid --fork"
	if out, err := exec.Command("sh", "-c", unshare+" true").CombinedOutput(); err != nil {
		resptest.Unprivileged(t, "cannot create a PID namespace: %v: %s", err, out)
	}
	f := newFixture(t)
	binary, err := FindBinary(t.Context(), "")
	if err != nil {
		t.Fatal(err)
	}
	f.cfg.Executable = filepath.Join(t.TempDir(), "wrapper")
	script := fmt.Sprintf("#!/bin/sh\nexec %s sh -c '\"$@\"; exit' sh %q \"$@\"\n", unshare, binary.Path)
	syscall.ForkLock.RLock() // a child of a parallel test would keep the file open for writing, so that it cannot be executed
	err = os.WriteFile(f.cfg.Executable, []byte(script), 0o700)
	syscall.ForkLock.RUnlock()
	if err != nil {
		t.Fatal(err)
	}
	f.up()
	if inner, _ := status(f.PID, "NSpid"); f.PID == inner || strconv.Itoa(inner) != f.dir.read(pidFile) {
		t.Fatalf("adopted process %d (%d in its namespace), but the server's pid is %s", f.PID, inner, f.dir.read(pidFile))
	}
	f.stop()
}
