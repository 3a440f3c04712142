package kubernetes_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// get requests a path from a pod's HTTP port.
func (k *kubelet) get(pod int, path string) (int, string) {
	return nodetest.Get(k, k.localize(pod, fmt.Sprintf("http://codis-%d%s:39000%s", pod, domain, path)))
}

// awaitGuard waits until the guard's readiness probe and every pod's /ok-to-stop give the expected result. The pods must stay in the
// Service either way.
func (k *kubelet) awaitGuard(status int, text string) {
	k.Helper()
	probe := k.guard.ReadinessProbe.Exec.Command
	if status != http.StatusOK {
		probe = append([]string{"sh", "-c", `"$@"; [ $? = 1 ]`, "sh"}, probe...)
	}
	nodetest.WaitFor(k, "the guard", func() error { return nodetest.Lacks(strings.ToLower(k.run(3, k.guard, probe...)), text) })
	for pod := range 3 {
		nodetest.WaitFor(k, fmt.Sprint("the checks of pod ", pod), func() error {
			got, body := k.get(pod, "/ok-to-stop")
			if ready, _ := k.get(pod, k.node.ReadinessProbe.HTTPGet.Path); got != status || !strings.Contains(body, text) || ready != http.StatusOK {
				return fmt.Errorf("readiness %d, ok-to-stop %d: %s", ready, got, body)
			}
			return nil
		})
	}
}

// TestPodWithOnlyGoodCopyIsProtected checks that both an eviction and a rolling update wait for a replica on another pod.
func TestPodWithOnlyGoodCopyIsProtected(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	k := newKubelet(t)
	if selected := k.budget.Spec.Selector.MatchExpressions[0].Values; !slices.Equal(selected, slices.Sorted(slices.Values(k.labels))) {
		t.Errorf("the disruption budget selects %q, want %q", selected, k.labels)
	}
	for pod := range 3 {
		k.start(pod)
	}
	k.settle()
	k.awaitGuard(http.StatusOK, "ok") // without groups
	k.exec(0, "codis scale --groups 1 --replicas 0")
	k.awaitGuard(http.StatusOK, "ok")
	k.exec(0, "codis scale --replicas 1")
	k.awaitGuard(http.StatusOK, "ok")
	pods := map[string]int{}
	for pod, machine := range k.settle().Machines {
		for _, server := range machine.Servers {
			pods[string(server.Role)] = pod
		}
	}
	master, replica := pods["master"], pods["replica"]

	k.exec(replica, fmt.Sprintf("codis server stop && ! codis node ok-to-stop codis-%d", master)) // before any probe has noticed
	reason := fmt.Sprintf("node codis-%d must stay up: group 1 needs its server", master)
	k.awaitGuard(http.StatusServiceUnavailable, reason)
	for node, want := range map[string]int{fmt.Sprint("codis-", replica): http.StatusOK, "typo": http.StatusNotFound} {
		if got, body := k.get(0, "/ok-to-stop?node="+node); got != want {
			t.Errorf("node %s: got %d, want %d: %s", node, got, want, body)
		}
	}
	k.exec(0, "codis node ok-to-stop typo --wait 2>&1 | grep 'no such node'")

	s := k.spec(master, k.node, k.node.Lifecycle.PreStop.Exec.Command)
	hook := nodetest.StartCommand(t, s.Path, slices.Concat([]string{"-i"}, s.Env, s.Args)...)
	hook.Await(reason)
	if out := k.exec(master, "codis servers"); strings.Contains(out, "drain") {
		t.Fatalf("the hook did not wait:\n%s", out)
	}
	k.exec(replica, "codis server start")
	// The hook's progress lines are polled, and can miss a fast switchover.
	if !hook.Succeeded() || !strings.Contains(k.exec(replica, "codis servers | grep -w master"), fmt.Sprint("codis-", replica)) ||
		!strings.Contains(k.exec(replica, "codis history 200"), "switchover") {
		t.Fatalf("the hook did not hand over the master:\n%s", hook.Output())
	}
	k.awaitGuard(http.StatusServiceUnavailable, fmt.Sprintf("node codis-%d must stay up", replica))
}

// TestHookEndsWithoutQuorum checks that a rolling update can repair a cluster that has no leader.
func TestHookEndsWithoutQuorum(t *testing.T) {
	t.Parallel()
	k := newKubelet(t)
	k.start(0)
	k.exec(0, "codis servers")
	if out := k.exec(0, k.quickHook()+"; true"); !strings.Contains(out, "the leader is unreachable") {
		t.Errorf("got %s", out)
	}
	const vacate = "codis pod vacate --name codis --nodes 3 --groups 3 --replicas 1 --timeout 200ms"
	k.exec(0, "! "+vacate+" && "+vacate+" --if-reachable")
	if status, body := k.get(0, "/ok-to-stop"); status != http.StatusServiceUnavailable {
		t.Errorf("got %d: %s", status, body)
	}
}

// quickHook returns the preStop command with a short wait for a leader.
func (k *kubelet) quickHook() string {
	return strings.ReplaceAll(strings.Join(k.node.Lifecycle.PreStop.Exec.Command, " "), "--timeout=20s", "--timeout=500ms")
}
