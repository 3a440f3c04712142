package kubernetes_test

import (
	"slices"
	"strings"
	"testing"

	"codis/admin/demo/child"
	"codis/admin/node/internal/nodetest"
)

// testPodsLeaveAndReturn runs the chart's hooks for growing and shrinking, and then stops all pods.
func testPodsLeaveAndReturn(t *testing.T) {
	k := newKubelet(t)
	const size = " --name codis --groups 2 --replicas 1 --nodes "
	pods := []*child.Process{k.start(0), k.start(1), k.start(2), k.start(3)}
	k.exec(0, "codis pod scale"+size+"4 && codis servers | grep '^codis-3 .*ready'")
	k.exec(0, "codis pod vacate"+size+"3")
	k.exec(3, strings.Join(k.node.Lifecycle.PreStop.Exec.Command, " ")+"; true") // the removal may close its connection
	nodetest.WaitExit(t, pods[3])

	// Start with the volume of a node that knows of its removal, and then of one that does not.
	const joined = "codis servers | grep '^codis-3 .*up'"
	pods[3] = k.start(3)
	k.exec(3, joined)
	pods[3].Kill()
	k.exec(0, "codis node remove codis-3; ! codis nodes | grep codis-3")
	pods[3] = k.start(3)
	k.exec(3, joined)

	// The quorum is lost after the hook's check, so its drain can never end.
	s := k.spec(0, k.node, strings.Fields(strings.Replace(k.quickHook(), "--delay=5s", "--delay=200ms", 1)))
	hook := nodetest.StartCommand(t, s.Path, slices.Concat([]string{"-i"}, s.Env, s.Args)...)
	hook.Await("\n")
	for _, pod := range pods[1:] {
		pod.Kill()
	}
	nodetest.WaitExit(t, hook.Process)
	if out := k.exec(0, "codis server stop"); !strings.HasSuffix(out, ": 0\n") {
		t.Errorf("the hook left servers running: %s", out)
	}
}
