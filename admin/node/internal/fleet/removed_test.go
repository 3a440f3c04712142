package fleet_test

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
	"codis/testdata/lab"
)

// TestRemovedNodeStartsNoServers runs a node that was removed while it was down, so that its topology still lists its server. No
// node would ever stop a server that it starts.
func TestRemovedNodeStartsNoServers(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 6, 2)
	c, second, cfg := nodetest.NewCluster(t, 1), nodetest.NewConfig(t), nodetest.NewConfig(t)
	second.ID = "n2"
	nodetest.Must(t, c.Join(second)) // NewCluster would raise the lease, which the removal waits for
	cfg.ID, cfg.Servers.Count, cfg.Servers.Port = "n3", 1, nodetest.FreeServerPorts(t)
	t.Cleanup(func() { nodetest.Must(t, lab.StopServers(cfg.Dir)) })
	nodetest.Must(t, c.Join(cfg))
	nodetest.Retry(t, c.Addr(0), "CODIS.SCALE", "GROUPS", "1", "REPLICAS", "0")
	nodetest.Retry(t, c.Addr(2), "SET", "k", "v")
	server := c.Nodes[2].Store().State().Fleet.Servers[0].Addr
	resptest.WaitFor(t, "three voters", func() bool { return c.Nodes[0].Store().State().Voters() == 3 })
	c.Stop(2)
	nodetest.Retry(t, c.Addr(0), "CODIS.NODE", "REMOVE", "n3", "FORCE")
	c.Launch(2)
	resptest.WaitFor(t, "the node to learn of its removal", func() bool { return c.Nodes[2].Store().Err() != nil })

	(&lab.Node{Dir: cfg.Dir}).KillServers()
	time.Sleep(1500 * time.Millisecond) // three of the supervisor's checks; nothing signals that they did not happen
	if conn, err := net.Dial("tcp", server); err == nil {
		conn.Close()
		t.Error("the removed node has restarted its server")
	}
}

func TestRemovedNodeIsNotRestartedBySystemd(t *testing.T) {
	t.Parallel()
	s := nodetest.NewSite(t, 0, 0, 0)
	n := s.Nodes["n3"]
	s.Run("node remove n3")
	nodetest.WaitExit(t, n.Process)
	start := exec.CommandContext(nodetest.Within(t, nodetest.Timeout), nodetest.Binary(t), "start", "--id", "n3", "--dir", n.Dir, "--secret", "hush",
		"--addr", n.Addr, "--peer-addr", nodetest.FreeAddr(t), "--http-addr", n.HTTP)
	start.Env = append(os.Environ(), "INVOCATION_ID=1")
	out, _ := start.CombinedOutput()
	nodetest.WantText(t, string(out), "removed")
	nodetest.WantText(t, nodetest.PackageFile(t, "codis.service"), fmt.Sprintf("\nRestartPreventExitStatus=%d\n", start.ProcessState.ExitCode()))
}
