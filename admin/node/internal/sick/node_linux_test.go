package sick_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
	"codis/testdata/lab/ledger"
)

// slowFsync delays each fsync of the nodes by a second, until the returned command is killed. Go programs ignore LD_PRELOAD.
func slowFsync(t *testing.T, nodes ...*nodetest.Process) *nodetest.Command {
	t.Helper()
	if _, err := exec.LookPath("strace"); err != nil {
		resptest.Unavailable(t, "%v; run make test-deps", err)
	}
	args := []string{"-f", "-e", "signal=none", "-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:delay_enter=1s"}
	for _, p := range nodes {
		args = append(args, "-p", strconv.Itoa(p.PID()))
	}
	tracer := nodetest.StartCommand(t, "strace", args...)
	resptest.WaitFor(t, "a delayed fsync", func() bool {
		output := tracer.Output()
		if strings.Contains(output, "not permitted") {
			resptest.Unprivileged(t, "cannot trace the nodes: %s", output)
		}
		return strings.Contains(output, "DELAYED")
	})
	return tracer
}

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
	tracer := slowFsync(t, nodes...)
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
