// The chaos suite runs fixed seeds of the scenarios of `make chaos`.
package chaos_test

import (
	"runtime"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
	"codis/testdata/chaos/driver"
	"codis/testdata/chaos/outage"
	"codis/testdata/chaos/trial"
)

// run runs one seed of a scenario. It requires no findings, and a nonzero value for each of the given counters.
func run(t *testing.T, s driver.Scenario, seed uint64, counters ...string) {
	resptest.Needs(t, 7, 0)
	if s.Name != "outage" && runtime.GOOS != "linux" {
		t.Skip("needs /proc and several loopback addresses")
	}
	t.Parallel()
	report, err := s.Run(t.Context(), driver.Options{Seed: seed, Codis: nodetest.Binary(t), RedisServer: "redis-server", Out: t.Output()})
	nodetest.Must(t, err)
	if t.Log(report); len(report.Findings) > 0 {
		t.FailNow()
	}
	for _, name := range counters {
		if report.Counts[name] == 0 {
			t.Errorf("the run proves nothing: its count of %q is 0", name)
		}
	}
}

// TestChaos runs two short seeds of the trial scenario. They run together, but not alongside other tests.
func TestChaos(t *testing.T) {
	resptest.Deadlines(t)
	o := trial.DefaultOptions()
	o.Keys, o.RuleEvery = 10_000, 8*time.Second // migrations wait for rule changes, so leave time for both
	counters := []string{"moves", "faults", "switchovers", "failovers", "rule add"}
	o.Duration = 40 * time.Second
	t.Run("asynchronous", func(t *testing.T) { run(t, o.Scenario(), 1, counters...) })
	o.Duration, o.Durability = 25*time.Second, 1
	t.Run("durable", func(t *testing.T) { run(t, o.Scenario(), 6, counters...) })
}

// TestOutage runs a power loss after which several masters have older data than their replicas.
func TestOutage(t *testing.T) {
	resptest.Deadlines(t)
	run(t, outage.External(), 4)
}

// TestManagedChaos runs three faults: the operator promotes a stale replica while the master is down, a machine returns with a new
// address, and a node is killed. The forced promotion must discard writes into a kept copy. Each fault interrupts rotations.
func TestManagedChaos(t *testing.T) {
	resptest.Deadlines(t)
	run(t, outage.Managed(), 11, "forced", "kept", "rotations")
}

// TestSitesChaos stalls the link during a rule change. During the next one, the primary site is cut off and keeps serving, the standby
// takes over, and the old site returns. Clients must see no errors, so it does not run alongside other tests.
func TestSitesChaos(t *testing.T) {
	resptest.Deadlines(t)
	t.Run("cut off", func(t *testing.T) { run(t, outage.Sites(), 7, "rule", "full syncs", "takeover ms") })
}
