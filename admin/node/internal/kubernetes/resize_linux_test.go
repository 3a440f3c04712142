package kubernetes_test

import (
	"slices"
	"strings"
	"testing"

	"codis/admin/demo/child"
	"codis/admin/node/internal/nodetest"
)

// TestPodsLeaveAndReturn runs the chart's hooks for growing and shrinking, and then stops all pods.
func TestPodsLeaveAndReturn(t *testing.T) {
	t.Parallel()
	k := newKubelet(t)
	const size = " --name codis --groups 2 --replicas 1 --nodes "
	pods := []*child.Process{k.start(0), k.start(1), k.start(2), k.start(3)}
	k.exec(0, "codis pod scale"+size+"4")
	k.exec(0, "codis servers | grep '^codis-3 .*ready'")

	k.exec(0, "codis pod vacate"+size+"3")
	k.exec(3, k.quickHook()+"; true")
	nodetest.WaitFor(t, "the removed node to exit", func() error { return nodetest.Lacks(k.exec(3, "codis node reset 2>&1; true"), "--yes") })
	k.exec(0, "codis pod scale"+size+"3 && ! codis nodes | grep codis-3")
	pods[3] = k.start(3) // with the volume of a removed node
	k.exec(0, "codis servers | grep '^codis-3 .*up'")

	// The quorum is lost after the check has passed, so the drain can never end.
	s := k.spec(0, k.node, strings.Fields(strings.Replace(k.quickHook(), "--delay=5s", "--delay=500ms", 1)))
	hook := nodetest.StartCommand(t, s.Path, slices.Concat([]string{"-i"}, s.Env, s.Args)...)
	hook.Await("OK")
	for _, pod := range pods[1:] {
		pod.Kill()
	}
	hook.Succeeded() // waits for the exit
	k.exec(0, "codis server stop | grep ': 0$'")
}
