package safety_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"codis/admin/demo"
	"codis/admin/node/internal/nodetest"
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
type smallDisk struct{ *nodetest.Process }

// startOnSmallDisk starts a node on a file system of size bytes.
func startOnSmallDisk(t *testing.T, id string, size int, more ...string) smallDisk {
	t.Helper()
	flags := mountArgs(t)
	p := nodetest.NewProcess(t, nodetest.Binary(t), id, more...)
	mount := fmt.Sprintf(`mkdir -p "$1" && mount -t tmpfs -o size=%d codis "$1" && shift && exec "$@"`, size)
	command := append(flags, "sh", "-c", mount, "sh", p.Dir(), p.Spec.Path)
	p.Spec.Path, p.Spec.Args = "unshare", append(command, p.Spec.Args...)
	p.Start(t)
	return smallDisk{p}
}

// filler returns the path, as seen from this process, of the file that fills the disk.
func (p smallDisk) filler() string {
	at := len(p.Spec.Args) - 10 // what the node is started with: see newProcess
	for i, arg := range p.Spec.Args {
		if arg == "--dir" {
			at = i + 1
		}
	}
	return filepath.Join("/proc", fmt.Sprint(p.PID()), "root", p.Spec.Args[at], "filler")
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

// TestLeaderWithFullDisk checks that another node takes over without affecting clients of the other nodes. The full node must
// report the problem, become unready, and recover automatically once space is freed.
func TestLeaderWithFullDisk(t *testing.T) {
	if testing.Short() {
		t.Skip("takes some seconds")
	}
	t.Parallel()
	full := startOnSmallDisk(t, "n1", 8<<20)
	nodes := nodetest.JoinProcesses(t, nodetest.Binary(t), full.Process)
	leads := func(id string) error {
		if info := nodetest.Do(t, nodes[1].Addr, "CODIS.INFO").Text(); !strings.Contains(info, "codis_leader_id:"+id+"\r") {
			return errors.New(info)
		}
		return nil
	}
	nodetest.WaitFor(t, "n1 to lead", func() error {
		if _, err := nodetest.Try(t, nodes[1].Addr, "CODIS.NODE", "TRANSFER", "n1"); err != nil {
			return err
		}
		return leads("n1")
	})
	nodetest.RelaxTimeouts(t, nodes[1].Addr)
	load := nodetest.StartRollingLoad(t, []string{nodes[1].Addr, nodes[2].Addr})
	load.AwaitProgress(t)
	full.fill(t)
	began := time.Now()
	ctx, stop := context.WithCancel(t.Context())
	var changes sync.WaitGroup
	changes.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			// The log grows only after its free pages are used up. The change that hits the limit may fail with an unknown outcome.
			if _, err := nodetest.Try(t, nodes[1].Addr, "CODIS.CONFIG", "SET", "timeout", fmt.Sprintf("%ds", 1000+i)); err != nil {
				t.Logf("change %d: %v", i, err)
			}
		}
	})
	nodetest.WaitFor(t, "another node to lead", func() error {
		if leads("n1") == nil {
			return errors.New("n1 leads")
		}
		info := nodetest.Do(t, nodes[2].Addr, "CODIS.INFO").Text()
		if strings.Contains(info, "codis_leader_id:n2\r") || strings.Contains(info, "codis_leader_id:n3\r") {
			return nil
		}
		return errors.New("nobody leads")
	})
	t.Logf("another node leads after %v", time.Since(began))
	stop()
	changes.Wait()
	load.AwaitProgress(t)
	nodetest.WaitFor(t, "n1 to say what is wrong", func() error {
		info, err := nodetest.Try(t, nodes[0].Addr, "CODIS.INFO")
		if err != nil {
			return err
		}
		if !strings.Contains(info.Text(), "no space left") {
			return errors.New(info.Text())
		}
		return nil
	})
	if reason := full.Ready(); reason == nil || !strings.Contains(reason.Error(), "no space left") {
		t.Errorf("n1 is ready: %v", reason)
	}
	if text := full.Log(t); !strings.Contains(text, "cannot write the Raft log, so") {
		t.Error("the log says nothing of the disk")
	}
	for i := range 20 { // the other nodes still have a quorum
		nodetest.Do(t, nodes[1+i%2].Addr, "CODIS.CONFIG", "SET", "timeout", fmt.Sprintf("%ds", 2000+i))
	}
	load.AwaitProgress(t)
	if err := os.Remove(full.filler()); err != nil {
		t.Fatal(err)
	}
	began = time.Now()
	nodetest.WaitFor(t, "n1 to be ready again", full.Ready)
	nodetest.WaitFor(t, "n1 to have the table of the others", func() error {
		if got, want := nodetest.ExportTopology(t, nodes[0].Addr), nodetest.ExportTopology(t, nodes[1].Addr); got != want {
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
	load.End()
	load.Check(t, nodes[0].Addr)
	if errs := load.TakeErrors(); len(errs) > 0 {
		t.Errorf("clients of the other nodes met %q", errs)
	}
}

// TestFailoverWithFullFollower checks that a follower with a full disk stops serving, does not block a failover, and uses the new
// master once it has space again.
func TestFailoverWithFullFollower(t *testing.T) {
	t.Parallel()
	servers := nodetest.Replicated(t, 1)
	first := nodetest.StartProcess(t, "n1")
	first.WaitReady(t)
	full := startOnSmallDisk(t, "n2", 8<<20, "--join", first.Addr)
	third := nodetest.StartProcess(t, "n3", "--join", first.Addr)
	full.WaitReady(t)
	third.WaitReady(t)
	ctx, addrs := nodetest.Within(t, nodetest.Timeout), []string{first.Addr, full.Addr, third.Addr}
	if err := errors.Join(demo.Form(ctx, first.Addr, []demo.Group{{ID: 1, Servers: nodetest.AddrsOf(servers)}}), demo.WaitVoters(ctx, addrs), demo.WaitServed(ctx, addrs)); err != nil {
		t.Fatal(err)
	}
	full.fill(t)
	changes := 0
	nodetest.WaitFor(t, "the disk warning", func() error { // the log must first use up its free pages
		changes++
		nodetest.Do(t, first.Addr, "CODIS.CONFIG", "SET", "timeout", fmt.Sprintf("%ds", 1000+changes))
		if info := nodetest.Do(t, first.Addr, "CODIS.INFO").Text(); !strings.Contains(info, "node n2 cannot write its Raft log") {
			return errors.New(info)
		}
		return nil
	})
	servers[0].Kill()
	nodetest.WaitFor(t, "the failover", func() error {
		_, err := nodetest.Try(t, third.Addr, "SET", "key", "new")
		return err
	})
	if _, err := nodetest.Try(t, full.Addr, "GET", "key"); err == nil || !strings.Contains(err.Error(), "CLUSTERDOWN") || full.Ready() == nil {
		t.Errorf("the full node: GET returns %v, /readyz %v", err, full.Ready())
	}
	if err := os.Remove(full.filler()); err != nil {
		t.Fatal(err)
	}
	if got := nodetest.Do(t, full.Addr, "GET", "key").Text(); got != "new" {
		t.Errorf("after recovery: got %q, want new", got)
	}
}
