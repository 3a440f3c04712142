package node_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// mountArgs returns unshare(1) flags that let a process mount file systems. It skips the test if no flags do.
func mountArgs(t *testing.T) []string {
	t.Helper()
	var reasons []string
	for _, flags := range [][]string{{"--mount"}, {"--map-root-user", "--mount"}} {
		args := append(flags, "sh", "-c", "mount -t tmpfs -o size=1m codis /mnt")
		out, err := exec.CommandContext(t.Context(), "unshare", args...).CombinedOutput()
		if err == nil {
			return flags
		}
		reasons = append(reasons, fmt.Sprintf("unshare %s: %v %s", strings.Join(flags, " "), err, strings.TrimSpace(string(out))))
	}
	t.Skipf("nothing may be mounted here, neither as root nor in a user namespace: %s", strings.Join(reasons, "; "))
	return nil
}

// smallDisk is a node whose data directory is a private tmpfs.
type smallDisk struct{ *process }

// startOnSmallDisk starts a node on a file system of size bytes.
func startOnSmallDisk(t *testing.T, id string, size int, more ...string) smallDisk {
	t.Helper()
	flags := mountArgs(t)
	p := newProcess(t, binary(t), id, more...)
	mount := fmt.Sprintf(`mkdir -p "$1" && mount -t tmpfs -o size=%d codis "$1" && shift && exec "$@"`, size)
	command := append(flags, "sh", "-c", mount, "sh", p.dir(), p.spec.Path)
	p.spec.Path, p.spec.Args = "unshare", append(command, p.spec.Args...)
	p.start(t)
	return smallDisk{p}
}

// filler returns the path, as seen from this process, of the file that fills the disk.
func (p smallDisk) filler() string {
	at := len(p.spec.Args) - 10 // what the node is started with: see newProcess
	for i, arg := range p.spec.Args {
		if arg == "--dir" {
			at = i + 1
		}
	}
	return filepath.Join("/proc", fmt.Sprint(p.PID()), "root", p.spec.Args[at], "filler")
}

// fill uses up all free space.
func (p smallDisk) fill(t *testing.T) {
	t.Helper()
	f, err := os.Create(p.filler())
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for size := 1 << 20; size > 0; {
		switch _, err := f.Write(make([]byte, size)); {
		case errors.Is(err, syscall.ENOSPC):
			size /= 2
		case err != nil:
			t.Fatal(err)
		}
	}
}

// ready returns an error unless /readyz reports that the node is ready.
func (p *process) ready() error {
	at := ""
	for i, arg := range p.spec.Args {
		if arg == "--http-addr" {
			at = p.spec.Args[i+1]
		}
	}
	r, err := (&http.Client{Timeout: 5 * time.Second}).Get("http://" + at + "/readyz")
	if err != nil {
		return err
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	if err == nil && r.StatusCode != http.StatusOK {
		err = fmt.Errorf("readyz: %s: %s", r.Status, body)
	}
	return err
}

// TestLeaderWithFullDisk checks that another node takes over without affecting clients of the other nodes. The full node must
// report the problem, become unready, and recover automatically once space is freed.
func TestLeaderWithFullDisk(t *testing.T) {
	if testing.Short() {
		t.Skip("takes some seconds")
	}
	t.Parallel()
	full := startOnSmallDisk(t, "n1", 8<<20)
	nodes := joinProcesses(t, binary(t), full.process)
	leads := func(id string) error {
		if info := do(t, nodes[1].addr, "CODIS.INFO").Text(); !strings.Contains(info, "codis_leader_id:"+id+"\r") {
			return errors.New(info)
		}
		return nil
	}
	waitFor(t, "n1 to lead", func() error {
		if _, err := try(t, nodes[1].addr, "CODIS.NODE", "TRANSFER", "n1"); err != nil {
			return err
		}
		return leads("n1")
	})
	relaxTimeouts(t, nodes[1].addr)
	load := startRollingLoad(t, []string{nodes[1].addr, nodes[2].addr})
	load.awaitProgress(t)
	full.fill(t)
	began := time.Now()
	ctx, stop := context.WithCancel(t.Context())
	var changes sync.WaitGroup
	changes.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			// The log grows only after its free pages are used up. The change that hits the limit may fail with an unknown outcome.
			if _, err := try(t, nodes[1].addr, "CODIS.CONFIG", "SET", "timeout", fmt.Sprintf("%ds", 1000+i)); err != nil {
				t.Logf("change %d: %v", i, err)
			}
		}
	})
	waitFor(t, "another node to lead", func() error {
		if leads("n1") == nil {
			return errors.New("n1 leads")
		}
		info := do(t, nodes[2].addr, "CODIS.INFO").Text()
		if strings.Contains(info, "codis_leader_id:n2\r") || strings.Contains(info, "codis_leader_id:n3\r") {
			return nil
		}
		return errors.New("nobody leads")
	})
	t.Logf("another node leads after %v", time.Since(began))
	stop()
	changes.Wait()
	load.awaitProgress(t)
	waitFor(t, "n1 to say what is wrong", func() error {
		info, err := try(t, nodes[0].addr, "CODIS.INFO")
		if err != nil {
			return err
		}
		if !strings.Contains(info.Text(), "no space left") {
			return errors.New(info.Text())
		}
		return nil
	})
	if reason := full.ready(); reason == nil || !strings.Contains(reason.Error(), "no space left") {
		t.Errorf("n1 is ready: %v", reason)
	}
	if text := full.log(t); !strings.Contains(text, "cannot write the Raft log, so") {
		t.Error("the log says nothing of the disk")
	}
	for i := range 20 { // the other nodes still have a quorum
		do(t, nodes[1+i%2].addr, "CODIS.CONFIG", "SET", "timeout", fmt.Sprintf("%ds", 2000+i))
	}
	load.awaitProgress(t)
	if err := os.Remove(full.filler()); err != nil {
		t.Fatal(err)
	}
	began = time.Now()
	waitFor(t, "n1 to be ready again", full.ready)
	waitFor(t, "n1 to have the table of the others", func() error {
		if got, want := table(t, nodes[0].addr), table(t, nodes[1].addr); got != want {
			return fmt.Errorf("got %s, want %s", got, want)
		}
		return nil
	})
	t.Logf("it is back after %v", time.Since(began))
	select {
	case <-full.Done():
		t.Error("the process has ended meanwhile")
	default:
	}
	load.end()
	load.check(t, nodes[0].addr)
	if errs := load.takeErrors(); len(errs) > 0 {
		t.Errorf("clients of the other nodes met %q", errs)
	}
}
