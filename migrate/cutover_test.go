package migrate

import (
	"sync/atomic"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestRequestsResumeWhenAServerHangsInCutover also checks that the same batch completes once the server recovers (SAFETY M7).
func TestRequestsResumeWhenAServerHangsInCutover(t *testing.T) {
	t.Parallel()
	for name, at := range map[string][2]int{"source": {1, 0}, "target": {2, 0}, "replica": {2, 1}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, layout{groups: 2, replicas: at[1]})
			c.store.Must(topology.SettingSet{Name: "hold-deadline", Value: "400ms"})
			c.assign(1)
			want, server := c.fill(1, 50), c.servers[at[0]][at[1]]
			holding := func() bool { return c.store.State().Slots[0].Phase == topology.PhaseHolding }
			var hung atomic.Bool
			c.store.barrier = func(uint64) []topology.Node {
				if holding() && !hung.Load() {
					server.Pause(t)
					hung.Store(true)
				}
				return nil
			}
			c.lead(func(cfg *Config) { cfg.CallTimeout = 2 * resptest.Patience })
			job := c.migrate(topology.JobOptions{}, c.all(1, 2))
			resptest.WaitFor(t, "requests to resume", func() bool { return hung.Load() && !holding() })
			if batches := c.job(job).Batches; len(batches) != 1 || batches[0].Phase != topology.BatchCopying {
				t.Errorf("the batch does not continue: %+v", batches)
			}
			server.Continue(t)
			c.waitDone(job)
			checkSame(t, "target", contents(t, c.master(2)), want)
		})
	}
}
