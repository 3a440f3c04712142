package proxy_test

import (
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// TestWatchFailsAfterSlotHasReturned covers a key that is created and deleted while its slot is on another group, so that the
// watched server sees no change.
func TestWatchFailsAfterSlotHasReturned(t *testing.T) {
	t.Parallel()
	addr, run := twoGroups(t)
	run("CODIS.MIGRATE 0 1023 1")
	watcher := nodetest.DialNode(t, addr)
	resptest.Do(t, watcher, "WATCH", "k")
	run("CODIS.MIGRATE 0 1023 2")
	nodetest.Do(t, addr, "SET", "k", "1")
	nodetest.Do(t, addr, "DEL", "k")
	run("CODIS.MIGRATE 0 1023 1")
	replies, err := watcher.Pipeline(t.Context(), []string{"MULTI"}, []string{"SET", "k", "2"}, []string{"EXEC"})
	if err != nil || !replies[2].IsNil() {
		t.Errorf("got %v, %v, want nil from EXEC", replies, err)
	}
}
