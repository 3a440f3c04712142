package node_test

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"codis/admin/demo"
)

// TestFailoverWithFullFollower checks that a follower with a full disk stops serving, does not block a failover, and uses the new
// master once it has space again.
func TestFailoverWithFullFollower(t *testing.T) {
	t.Parallel()
	servers := replicated(t, 1)
	first := startProcess(t, "n1")
	first.waitReady(t)
	full := startOnSmallDisk(t, "n2", 8<<20, "--join", first.addr)
	third := startProcess(t, "n3", "--join", first.addr)
	full.waitReady(t)
	third.waitReady(t)
	ctx, addrs := within(t, waitTimeout), []string{first.addr, full.addr, third.addr}
	if err := errors.Join(demo.Form(ctx, first.addr, []demo.Group{{ID: 1, Servers: addrsOf(servers)}}), demo.WaitVoters(ctx, addrs), demo.WaitServed(ctx, addrs)); err != nil {
		t.Fatal(err)
	}
	full.fill(t)
	changes := 0
	waitFor(t, "the disk warning", func() error { // the log must first use up its free pages
		changes++
		do(t, first.addr, "CODIS.CONFIG", "SET", "timeout", fmt.Sprintf("%ds", 1000+changes))
		if info := do(t, first.addr, "CODIS.INFO").Text(); !strings.Contains(info, "node n2 cannot write its Raft log") {
			return errors.New(info)
		}
		return nil
	})
	servers[0].Kill()
	waitFor(t, "the failover", func() error {
		_, err := try(t, third.addr, "SET", "key", "new")
		return err
	})
	if _, err := try(t, full.addr, "GET", "key"); err == nil || !strings.Contains(err.Error(), "CLUSTERDOWN") || full.ready() == nil {
		t.Errorf("the full node: GET returns %v, /readyz %v", err, full.ready())
	}
	if err := os.Remove(full.filler()); err != nil {
		t.Fatal(err)
	}
	if got := do(t, full.addr, "GET", "key").Text(); got != "new" {
		t.Errorf("after recovery: got %q, want new", got)
	}
}
