package failover

import (
	"testing"
	"time"

	"codis/migrate/probe"
	"codis/raftstore/topology"
)

// A site that was cut off keeps writing its own heartbeats after another one has taken over.
func TestLagOfAReturnedSiteCountsFromTheTakeover(t *testing.T) {
	now := time.UnixMilli(1e12)
	s := topology.NewState()
	s.Sites = topology.Sites{Primary: "west", Standby: "east", Forced: 1000, ForcedAt: now.Add(-6 * time.Hour).UnixMilli()}
	g := topology.Group{ID: 1, Master: "w:1", Promoted: 1005, Servers: []topology.Server{{Addr: "w:1", Site: "west"}, {Addr: "e:1", Site: "east"}}}
	for epoch, want := range map[uint64]time.Duration{70: 6 * time.Hour, 1006: time.Second} {
		seen := map[string]probe.Health{"e:1": {State: probe.StateUp, Heartbeat: probe.Heartbeat{Origin: s.Label(1), Epoch: epoch, At: now.Add(-time.Second)}}}
		if got := CopyAt(s, g, "east", seen, now).Lag; got != want {
			t.Errorf("heartbeat of epoch %d: got a lag of %v, want %v", epoch, got, want)
		}
	}
}
