package safety_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
	"codis/testdata/lab/ledger"
)

// smallDisk is a node whose data directory is a private tmpfs.
type smallDisk struct{ *nodetest.Process }

// startOnSmallDisk starts a node on a file system of size bytes.
func startOnSmallDisk(t *testing.T, id string, size int64, more ...string) smallDisk {
	t.Helper()
	p := nodetest.NewProcess(t, nodetest.Binary(t), id, more...)
	nodetest.MustMount(t, p.UseSmallDisk(t.Context(), size))
	p.Start(t)
	return smallDisk{p}
}

// filler returns the path, as seen from this process, of the file that fills the disk.
func (p smallDisk) filler() string {
	return filepath.Join(p.Files(), "filler")
}

// fill uses up all free space.
func (p smallDisk) fill(t *testing.T) {
	t.Helper()
	f, err := os.Create(p.filler())
	nodetest.Must(t, err)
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
	resptest.Long(t)
	t.Parallel()
	full := startOnSmallDisk(t, "n1", 8<<20)
	nodes := nodetest.JoinProcesses(t, nodetest.Binary(t), full.Process)
	leads := func(id string) error {
		return nodetest.Lacks(nodetest.Do(t, nodes[1].Addr, "CODIS.INFO").Text(), "codis_leader_id:"+id+"\r")
	}
	nodetest.MakeLeader(t, nodes[1].Addr, "n1")
	nodetest.RelaxTimeouts(t, nodes[1].Addr)
	load := nodetest.StartRollingLoad(t, []string{nodes[1].Addr, nodes[2].Addr})
	load.AwaitWrites(300)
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
		return errors.New("there is no leader")
	})
	t.Logf("another node leads after %v", time.Since(began))
	stop()
	changes.Wait()
	load.AwaitWrites(300)
	nodetest.WaitReply(t, nodes[0].Addr, "CODIS.INFO", "no space left")
	if reason := full.Ready(t); reason == nil || !strings.Contains(reason.Error(), "no space left") {
		t.Errorf("n1 is ready: %v", reason)
	}
	if text := full.Log(t); !strings.Contains(text, "cannot write the Raft log, so") {
		t.Error("the log does not mention the disk")
	}
	for i := range 20 { // the other nodes still have a quorum
		nodetest.Do(t, nodes[1+i%2].Addr, "CODIS.CONFIG", "SET", "timeout", fmt.Sprintf("%ds", 2000+i))
	}
	load.AwaitWrites(300)
	nodetest.Must(t, os.Remove(full.filler()))
	began = time.Now()
	nodetest.WaitFor(t, "n1 to be ready again", func() error { return full.Ready(t) })
	nodetest.WaitFor(t, "n1 to catch up", func() error { return nodetest.SameTopology(t, nodetest.AddrsOfProcesses(nodes[:2])) })
	t.Logf("it is back after %v", time.Since(began))
	select {
	case <-full.Done():
		t.Error("the process has ended meanwhile")
	default:
	}
	load.Stop()
	load.Verify(nodes[0].Addr)
	load.WantNoFailures(ledger.ErrDisconnected)
}

// TestFailoverWithFullFollower checks that a follower with a full disk stops serving, does not block a failover, and uses the new
// master once it has space again.
func TestFailoverWithFullFollower(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	servers := nodetest.Replicated(t, 1)
	first := nodetest.StartProcess(t, "n1")
	first.WaitReady(t)
	full := startOnSmallDisk(t, "n2", 8<<20, "--join", first.Addr)
	third := nodetest.StartProcess(t, "n3", "--join", first.Addr)
	full.WaitReady(t)
	third.WaitReady(t)
	nodetest.Form(t, []string{first.Addr, full.Addr, third.Addr}, nodetest.AddrsOf(servers))
	full.fill(t)
	changes := 0
	nodetest.WaitFor(t, "the disk warning", func() error { // the log must first use up its free pages
		changes++
		nodetest.Do(t, first.Addr, "CODIS.CONFIG", "SET", "timeout", fmt.Sprintf("%ds", 1000+changes))
		return nodetest.Lacks(nodetest.Do(t, first.Addr, "CODIS.INFO").Text(), "node n2 cannot write its Raft log")
	})
	servers[0].Kill()
	nodetest.Retry(t, third.Addr, "SET", "key", "new")
	if _, err := nodetest.Try(t, full.Addr, "GET", "key"); err == nil || !strings.Contains(err.Error(), "CLUSTERDOWN") || full.Ready(t) == nil {
		t.Errorf("the full node: GET returns %v, /readyz %v", err, full.Ready(t))
	}
	nodetest.Must(t, os.Remove(full.filler()))
	nodetest.WantGet(t, full.Addr, "key", "new")
}

// TestJournalNeverFillsTheDisk writes twice the size of the disk to a managed server.
func TestJournalNeverFillsTheDisk(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	const disk, size = 256 << 20, 16 << 10
	p := startOnSmallDisk(t, "n1", disk, "--servers", "1", "--server-port", fmt.Sprint(nodetest.FreeServerPorts(t)))
	p.WaitReady(t)
	s := &nodetest.Site{T: t, Nodes: map[string]*nodetest.Process{"n1": p.Process}}
	s.Relax()
	s.Run("config set kept-copy-max-bytes 1gb")
	s.Run("server config set auto-aof-rewrite-min-size 4mb")
	s.Run("scale --groups 1 --replicas 0")
	server := nodetest.Attached(s.Settled().Machines...)[0]
	t.Cleanup(func() { p.Kill(); _ = syscall.Kill(*server.PID, syscall.SIGKILL) }) // its pid file is in the other mount namespace
	c, value := nodetest.DialNode(t, p.Addr), strings.Repeat("v", size)
	for i := range 2 * disk / size {
		nodetest.MustDo(t, c, "SET", fmt.Sprint("k", i%10), value)
	}
	nodetest.AwaitWarning(t, p.Addr, "journal-short", "reaches back only")
	log := string(resptest.ReadFile(t, filepath.Join(filepath.Dir(p.filler()), "servers", server.ID, "redis.log")))
	if strings.Contains(log, "No space") || !strings.Contains(log, "rewrite finished successfully") {
		t.Errorf("a rewrite has failed:\n%s", log)
	}
}
