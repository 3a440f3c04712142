package failover

import (
	"fmt"
	"strings"
	"testing"

	"codis/migrate/probe"
	"codis/migrate/probe/probetest"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// fill writes 150 keys of 50 KB to the master.
func (c *cluster) fill() {
	c.tb.Helper()
	value := strings.Repeat("v", 50<<10)
	for i := range 150 {
		c.first.Do(c.tb, "SET", fmt.Sprint("key", i), value)
	}
	c.caughtUp()
}

var tiny = []string{"--maxmemory", "4mb", "--maxmemory-policy", "allkeys-lru"}

// TestPromotionEvictsNoKeys promotes a replica above its maxmemory, which it would start to enforce as a master.
func TestPromotionEvictsNoKeys(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, settings: quickly, each: map[int][]string{1: tiny}})
	small := c.others()[0]
	c.fill()
	c.waitAlarm("replica-differs")
	if _, err := c.first.Client(t).Do(t.Context(), "SUBSCRIBE", redis.AskSentinels[2]); err != nil { // subscribe as a Sentinel would
		t.Fatal(err)
	}
	c.waitAlarm("sentinel")
	_, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: small.Addr})
	if err == nil || !strings.Contains(err.Error(), "maxmemory of 4 MB") || !strings.Contains(err.Error(), "0 (no limit)") {
		t.Errorf("got %v, want a refusal with both values", err)
	}
	c.first.Kill()
	c.wait("the failover", func(g topology.Group) bool { return g.Master == small.Addr && g.Promotion == nil })
	if keys := small.Do(t, "EVAL", "return #redis.call('KEYS','[a-z]*')", "0"); keys != "150" {
		t.Errorf("%s keys are left; history:\n%s", keys, c.history())
	}
	c.wantHistory("its maxmemory was 4 MB, and is now 0 (no limit)")
}

func TestFailoverPrefersReplicaWithinMaxmemory(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 2, settings: quickly, asleep: true, each: map[int][]string{1: append(tiny, "--replica-priority", "1")}})
	c.fill()
	c.first.Kill()
	c.wake()
	c.wait("the failover", func(g topology.Group) bool { return g.Promoted != 0 })
	if g := c.group(); g.Master != g.Servers[2].Addr {
		t.Errorf("%s is the master, not %s", g.Master, g.Servers[2].Addr)
	}
}

// TestFailoverWithoutStaleData promotes a replica that rejects commands while its master is down, during a migration.
func TestFailoverWithoutStaleData(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 2, settings: quickly, args: []string{"--replica-serve-stale-data", "no"}})
	c.migrating()
	c.first.Do(t, "SET", "k", "v")
	c.caughtUp()
	c.first.Kill()
	g := c.wait("the failover", func(g topology.Group) bool { return g.Promoted != 0 && g.Promotion == nil })
	master := c.servers[g.Master]
	master.Want(t, "v", "GET", "k")
	for _, s := range g.Servers[1:] {
		c.wait("the setting at "+s.Addr, func(topology.Group) bool {
			return strings.Contains(c.servers[s.Addr].Setting(t, "replica-serve-stale-data"), "no")
		})
	}
}

func TestMissingPermissionsAreReportedEarly(t *testing.T) {
	resptest.Needs(t, 6, 2)
	t.Parallel()
	for rule, lacks := range map[string]string{"~app:* +@all": "~*", "~* +@all -@admin": "+replicaof"} {
		t.Run(rule, func(t *testing.T) {
			t.Parallel()
			user := "user codis on >pw &* " + rule
			c := newCluster(t, clusterSpec{replicas: 1, auth: &topology.Credentials{User: "codis", Password: "pw"}, args: strings.Fields("--" + user)})
			replica := c.others()[0].Addr
			probetest.Wait(t, c.prober, replica, "its rights", func(h probe.Health) bool { return h.Version != "" })
			g := c.group()
			p := readiness(c.State(), g, view{seen: c.prober.Snapshot()})
			if p.Possible || !strings.Contains(p.Why, lacks) {
				t.Errorf("got %+v, want that %s is missing", p, lacks)
			}
			v, err := CheckAttach(Attach{Candidate: mustInspect(t, c.target(g.Master))})
			if err != nil || len(v.Warnings) == 0 || !strings.Contains(v.Warnings[0], lacks) || !strings.Contains(v.Warnings[0], redis.UserRule) {
				t.Errorf("attach warns %q, %v", v.Warnings, err)
			}
		})
	}
}
