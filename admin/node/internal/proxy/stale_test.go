package proxy_test

import (
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

func TestMigrationDoesNotWaitForAStaleReplica(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	master, replica := resptest.StartRedis(t), resptest.StartRedis(t, "--repl-timeout", "3600")
	master.Do(t, "CONFIG", "SET", "repl-timeout", "3600", "repl-diskless-sync-delay", "0")
	addr := nodetest.NewCluster(t, 1, []string{master.Addr, replica.Addr}, []string{resptest.StartRedis(t).Addr}).Addr(0)
	nodetest.Do(t, addr, "MSET", resptest.Tag(0), "1", resptest.Tag(1023), "2")
	resptest.WaitFor(t, "the replica", func() bool { return replica.Do(t, "EXISTS", resptest.Tag(0)) == "1" })
	replica.Do(t, "CLIENT", "PAUSE", "3600000", "WRITE") // its link stays up
	nodetest.Do(t, addr, "SET", resptest.Tag(0), "3")
	nodetest.AwaitWarning(t, addr, "replica-stale", replica.Addr)
	nodetest.WaitDone(t, addr, nodetest.Do(t, addr, "CODIS.MIGRATE", "1023", "1023", "1").Int)
	if got := master.Do(t, "GET", resptest.Tag(1023)); got != "2" {
		t.Errorf("the target has %q", got)
	}
}
