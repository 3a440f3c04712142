package sites_test

import (
	"strings"
	"syscall"
	"testing"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// The old site can reach the new one's servers, but not its node.
func TestOldSiteStopsWhenItSeesItsSuccessor(t *testing.T) {
	t.Parallel()
	c := newPair(t, 1, 1, nil)
	east, west := c.east.Addr, c.west[0]
	nodetest.Do(t, east, "CODIS.CONFIG", "SET", "on-quorum-loss", "reads")
	nodetest.Do(t, east, "CODIS.USER", "SET", "boss", "on", ">pw", "role:admin")
	nodetest.WaitText(t, west.Addr, "CODIS.HISTORY", "boss")
	c.awaitReplicated()
	boss := nodetest.Connect(t, resp.ClientOptions{Addr: west.Addr, User: "boss", Password: "pw"})
	resptest.Freeze(t, c.east.PID())

	t.Log("without a lease, a user's admin role may have been revoked")
	nodetest.WaitText(t, west.Addr, "CODIS.INFO LOCAL", "codis_lease_left_ms:0")
	for _, command := range []string{"CODIS.SITE PROMOTE west FORCE", "CODIS.BACKUP ACCESS"} {
		if _, err := boss.Do(t.Context(), strings.Fields(command)...); err == nil || !strings.Contains(err.Error(), "this node's admin password") {
			t.Fatalf("%s: got %v, want a refusal", command, err)
		}
	}

	codis(t, 0, west.Addr, "site promote west --force")
	nodetest.FillKeys(t, west.Addr, 200)
	resptest.Freeze(t, west.PID())
	c.masters[0].Do(t, "REPLICAOF", "127.0.0.1", "0") // as a promotion does with an old master that it can reach
	nodetest.Must(t, c.east.Signal(syscall.SIGCONT))
	nodetest.AwaitWarning(t, east, "site-superseded", c.standby[0].Addr)
	nodetest.WantText(t, c.masters[0].Do(t, "INFO", "replication"), "role:slave")
	nodetest.WantError(t, east, "lease", "SET", "key", "lost")
	nodetest.WantError(t, east, "has taken over", "CODIS.GROUP", "RESYNC", "1", c.standby[0].Addr, "FORCE")

	nodetest.Must(t, west.Signal(syscall.SIGCONT))
	awaitSite(t, west.Addr, "east", "to rejoin", func(s admin.Site) bool { return s.Nodes == 1 && connected(s) })
	wantFilled(t, east, 200)
}
