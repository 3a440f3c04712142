package failover

import (
	"strings"
	"testing"
	"time"

	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

// In each case, "b:1" is the newer copy although it has fewer keys. Advice and dry runs must agree on it.
func TestNewestCopyIsRecommended(t *testing.T) {
	now, s := time.Now(), topology.NewState()
	copyOf := func(replID string, offset int64, epoch uint64, beat int64) probe.Health {
		return probe.Health{State: probe.StateUp, Replication: redis.Replication{Role: redis.RoleReplica, ReplID: replID, Offset: offset},
			Heartbeat: probe.Heartbeat{Origin: s.Label(1), Epoch: epoch, Offset: beat, At: now}}
	}
	diverged := copyOf("r", 900, 5, 800)
	diverged.Rejected = 1
	for name, copies := range map[string][2]probe.Health{
		"same stream":          {copyOf("r", 100, 5, 90), copyOf("r", 200, 5, 90)},
		"restarted":            {copyOf("x", 0, 5, 90), copyOf("y", 0, 5, 150)},
		"restarted but ahead":  {copyOf("r", 100, 5, 90), copyOf("y", 0, 5, 150)},
		"from an older master": {copyOf("x", 9000, 4, 8000), copyOf("r", 200, 5, 90)},
		"diverged":             {diverged, copyOf("r", 200, 5, 90)},
	} {
		a, b := copies[0], copies[1]
		a.Addr, a.Keys, b.Addr, b.Keys = "a:1", 1000, "b:1", 10
		seen := map[string]probe.Health{"a:1": a, "b:1": b}
		g := topology.Group{ID: 1, Master: "m:1", Servers: []topology.Server{{Addr: "m:1", ReplID: "r", Site: "east"}, {Addr: "a:1", Site: "west"}, {Addr: "b:1", Site: "west"}}}
		d := decision{s: s, g: g, o: view{seen: seen, now: now}}
		if advice := d.offerPromotion("", Alarm{}).String(); !strings.HasSuffix(advice, "PROMOTE 1 b:1 FORCE") {
			t.Errorf("%s: got the advice %q", name, advice)
		}
		if got := CopyAt(s, g, "west", seen, now).Addr; got != "b:1" {
			t.Errorf("%s: the dry run chooses %s", name, got)
		}
	}
}
