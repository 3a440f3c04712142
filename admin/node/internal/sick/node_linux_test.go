package sick_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
	"codis/testdata/lab/ledger"
)

// watchStalls returns a function that skips the test if the machine has stalled and the leader has lost its quorum. Nodes with slow
// disks cannot elect another one.
func watchStalls(t *testing.T, leader *nodetest.Process) (skipIfStalled func()) {
	var stalled atomic.Bool
	go func() {
		for t.Context().Err() == nil && !stalled.Load() {
			began := time.Now()
			time.Sleep(20 * time.Millisecond) // the delay of the wakeup is measured
			stalled.Store(time.Since(began) > 250*time.Millisecond)
		}
	}()
	return func() {
		if stalled.Load() && strings.Contains(leader.Log(t), "no longer the leader") {
			t.Skip("a stall of this machine has deposed the leader")
		}
	}
}

func TestSlowNodeDisksCauseNoErrors(t *testing.T) {
	resptest.Deadlines(t)
	t.Parallel()
	nodes := nodetest.StartProcesses(t)
	addrs := nodetest.AddrsOfProcesses(nodes)
	load := nodetest.StartLoad(t, ledger.Load{Clients: 3, Command: nodetest.Increment(8), Interval: 50 * time.Millisecond}, addrs...)
	slowDisks := func(want int) error {
		reply, err := nodetest.Try(t, addrs[0], "CODIS.JSON", "CODIS.INFO")
		var o admin.Overview
		err = errors.Join(err, json.Unmarshal(reply.Str, &o))
		if got := slices.DeleteFunc(o.Warnings, func(w admin.Warning) bool { return w.Code != "node-disk-slow" }); len(got) != want {
			return fmt.Errorf("got %v, want %d warnings", got, want)
		}
		return err
	}
	skipIfStalled := watchStalls(t, nodes[0])
	tracer := nodetest.SlowFsync(t, nodes[0].Node, nodes[1].Node, nodes[2].Node)
	nodetest.WaitFor(t, "a change", func() error {
		skipIfStalled()
		_, err := nodetest.Try(t, addrs[0], "CODIS.CONFIG", "SET", "maxclients", "5000")
		return err
	})
	nodetest.WaitFor(t, "a warning for each node", func() error {
		skipIfStalled()
		return slowDisks(3)
	})
	tracer.Kill()
	nodetest.WaitFor(t, "the warnings to clear", func() error { return slowDisks(0) })
	load.Stop()
	skipIfStalled()
	load.WantNoFailures()
	load.Verify(addrs[0])
}
