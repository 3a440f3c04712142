package migrate

import (
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestSourceKeepsKeysThatTheTargetLost replaces the target's master between the cutover and the cleanup. The source's keys must be
// deleted only if the new master has them (SAFETY F10).
func TestSourceKeepsKeysThatTheTargetLost(t *testing.T) {
	t.Parallel()
	for name, lost := range map[string]bool{"switchover": false, "replaced by an empty server": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, layout{groups: 2, replicas: 1})
			c.assign(1)
			want := c.fill(1, 100)
			c.record()
			job := c.migrate(topology.JobOptions{}, c.all(1, 2))
			batch := c.store.Must(topology.SlotsCopy{Job: job, Moves: []topology.SlotMove{c.all(1, 2)}})
			c.fill(2, 100)
			c.store.Must(topology.SlotsCut{Job: job, Epoch: batch})
			c.store.Must(topology.SlotsSwitch{Job: job, Epoch: batch})
			if lost {
				c.replace(2)
			} else {
				c.promotion(2)
				want = map[string]string{}
			}
			c.lead()
			c.waitDone(job)
			checkSame(t, "source", contents(t, c.master(1)), want)
		})
	}
}

// replace kills a group's servers and makes an empty server its master.
func (c *cluster) replace(group int) {
	c.tb.Helper()
	old, empty := c.master(group), resptest.StartRedis(c.tb)
	for _, server := range c.servers[group] {
		server.Kill()
	}
	c.servers[group] = []*resptest.Server{empty}
	server := topology.Server{Addr: empty.Addr, Version: "7", RunID: c.runID(group), ReplID: replication(c.tb, empty.Client(c.tb))["master_replid"]}
	epoch := c.store.Must(topology.PromotionBegin{
		Group: group, Kind: topology.PromotionReplace, From: old.Addr, FromRunID: c.recordedRun(group), To: empty.Addr, Server: &server, Force: true,
	})
	c.store.Must(topology.PromotionDone{Group: group, Epoch: epoch, Server: server})
}
