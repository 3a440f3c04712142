package fleet_test

import (
	"strings"
	"syscall"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

func TestWaitNamesFrozenNode(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	s := nodetest.NewSite(t, 0, 1, 0)
	s.Run("config set lease 3s")
	s.Run("scale --groups 1 --replicas 0")
	resptest.Freeze(t, s.Nodes["n2"].PID())
	nodetest.WaitFor(t, "the node's report to expire", func() error {
		_, out := nodetest.RunBinary(t, "servers", "--json", "--addr", s.Nodes["n1"].Addr)
		return nodetest.Lacks(out, `"up": false`)
	})
	wait := nodetest.StartCommand(t, nodetest.Binary(t), "server", "wait", "--addr", s.Nodes["n1"].Addr)
	nodetest.WaitFor(t, "the last line to name the node", func() error {
		lines := strings.Split(strings.TrimSpace(wait.Output()), "\n")
		return nodetest.Lacks(lines[len(lines)-1], "waiting for node n2")
	})
	nodetest.Must(t, syscall.Kill(s.Nodes["n2"].PID(), syscall.SIGCONT))
	if !wait.Succeeded() {
		t.Error(wait.Output())
	}
}
