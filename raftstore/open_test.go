package raftstore

import (
	"context"
	"errors"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestCloseLeavesNothing checks for goroutine leaks, so it must not run in parallel.
func TestCloseLeavesNothing(t *testing.T) {
	resptest.Race(t)
	before := storeGoroutines()
	nodes := newCluster(t, 3)
	orphan := newNode(t, "n9", nodes[0])
	orphan.cfg.Secret = "guess"
	orphan.open() // keeps trying to join
	mustPropose(t, nodes[1], group(1))
	nodes[0].close()
	nodes[1].kill()
	nodes[2].close() // cannot transfer leadership without a quorum
	orphan.close()
	for _, n := range append(nodes, orphan) {
		n.client.Close()
	}
	expectNoNewGoroutines(t, before)
}

// TestCloseWithUnappliedEntries closes a store while committed entries are queued for the FSM. It must not run in parallel.
func TestCloseWithUnappliedEntries(t *testing.T) {
	resptest.Race(t)
	before := storeGoroutines()
	var clock sync.Mutex // the FSM reads the clock for each command, so holding this lock stalls it
	n := newNode(t, "n1")
	n.cfg.PeerTimeout = testTimeout
	n.cfg.Clock = func() int64 {
		clock.Lock()
		defer clock.Unlock()
		return Boottime()
	}
	n.open()
	resptest.WaitFor(t, "the node to be settled", func() bool { return settled(n) })
	data, err := topology.Command{Body: setting(2)}.Encode()
	if err != nil {
		t.Fatal(err)
	}
	clock.Lock()
	resume := sync.OnceFunc(clock.Unlock)
	defer resume()
	abandoned, cancel := context.WithCancel(t.Context())
	cancel()
	// At shutdown, Raft chooses at random between exiting and applying the next batch, so queue many batches.
	for range 20 {
		last := n.raft.LastIndex()
		if _, err := n.proposer.applyHere(abandoned, data); !errors.Is(err, ErrUnconfirmed) {
			t.Fatalf("proposal with a stalled FSM: %v", err)
		}
		resptest.WaitFor(t, "the entry to be queued for the FSM", func() bool { return n.raft.AppliedIndex() > last })
	}
	n.stopRaft()
	resume()
	n.kill()
	n.client.Close()
	expectNoNewGoroutines(t, before)
}

func expectNoNewGoroutines(t *testing.T, before []string) {
	t.Helper()
	deadline := time.Now().Add(testTimeout)
	for len(storeGoroutines()) > len(before) {
		if time.Now().After(deadline) {
			t.Fatalf("goroutines are left:\n%s", strings.Join(storeGoroutines(), "\n\n"))
		}
		time.Sleep(10 * time.Millisecond) // redcon's goroutines exit asynchronously
	}
}

// storeGoroutines returns the stacks of the goroutines of this package and its libraries.
func storeGoroutines() []string {
	buf := make([]byte, 4<<20)
	var found []string
	for stack := range strings.SplitSeq(string(buf[:runtime.Stack(buf, true)]), "\n\n") {
		for _, owner := range []string{"codis/raftstore", "hashicorp/raft", "tidwall/redcon", "go.etcd.io/bbolt"} {
			if strings.Contains(stack, owner) && !strings.Contains(stack, "testing.tRunner") {
				found = append(found, stack)
				break
			}
		}
	}
	return found
}

func TestCloseTwice(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	n := newNode(t, "n1").open()
	store := n.Store
	n.close()
	if err := store.Close(t.Context()); err != nil {
		t.Errorf("the second time: %v", err)
	}
	if _, err := store.Propose(t.Context(), topology.Command{Body: setting(1)}); !errors.Is(err, ErrClosed) {
		t.Errorf("propose: %v", err)
	}
	if err := store.WaitEpoch(t.Context(), 1<<40); !errors.Is(err, ErrClosed) {
		t.Errorf("wait: %v", err)
	}
	if _, err := store.ForwardAdmin(t.Context(), "x", [][]byte{[]byte("X")}); !errors.Is(err, ErrClosed) {
		t.Errorf("forward: %v", err)
	}
	store.Status() // must not panic
}

// TestCloseIsBounded checks that Close returns at its deadline while the disk hangs.
func TestCloseIsBounded(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	n := newCluster(t, 1)[0]
	release := n.hangDisk()
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	if _, err := n.Propose(ctx, topology.Command{Body: setting(1)}); err == nil {
		t.Error("committed without a disk")
	}
	ctx, cancel = context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	begin := time.Now()
	if err := n.Store.Close(ctx); err == nil {
		t.Error("closed without complaint")
	}
	if took := time.Since(begin); took > testTimeout/2 {
		t.Errorf("closing took %s", took)
	}
	release()
	n.Store = nil
}
