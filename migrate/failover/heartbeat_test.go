package failover

import (
	"testing"
	"time"

	"codis/router/resp/resptest"
)

// TestIdleEndsWithAnyChange checks when a heartbeat may skip sampling a group's servers.
func TestIdleEndsWithAnyChange(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, asleep: true, args: []string{"--repl-ping-replica-period", "3600"}})
	r := newReconciler(c.control, 1)
	defer r.heartbeats.close()
	for _, tt := range []struct {
		name   string
		change func(*action)
	}{
		{"a write", func(*action) { c.first.Do(t, "SET", "k", "v") }},
		{"another membership", func(a *action) { a.input = membership{down: 1} }},
		{"another epoch", func(a *action) { a.epoch++ }},
		{"another replication ID", func(*action) { r.heartbeats.last.ReplID = "other" }},
		{"idleLimit", func(*action) { r.heartbeats.settled = time.Now().Add(-idleLimit - time.Second) }},
		{"the master's death", func(*action) { c.first.Kill() }},
	} {
		var a action
		resptest.WaitFor(t, "the group to be idle before "+tt.name, func() bool {
			a = action{step: stepHeartbeat, epoch: c.group().Epoch, input: membership{}}
			return r.writeHeartbeat(t.Context(), a) == nil && r.idle(t.Context(), a)
		})
		if tt.change(&a); r.idle(t.Context(), a) {
			t.Errorf("the group is idle after %s", tt.name)
		}
	}
}
