// The chaos suite runs fixed seeds of the scenarios of `make chaos`.
package chaos_test

import (
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
	"codis/testdata/chaos/outage"
	"codis/testdata/chaos/trial"
)

// TestChaos runs two short, fixed seeds of the trial scenario of `make chaos`.
func TestChaos(t *testing.T) {
	resptest.Needs(t, 7, 0)
	if testing.Short() {
		t.Skip("takes a minute")
	}
	if _, err := os.Stat("/proc/self/fd"); err != nil {
		t.Skip("it tells links apart by way of /proc")
	}
	for name, change := range map[string]func(*trial.Options){
		"writes at the master":  func(o *trial.Options) { o.Duration = 40 * time.Second },
		"writes at two servers": func(o *trial.Options) { o.Duration, o.Durability, o.Seed = 25*time.Second, 1, 6 },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // the runs mostly wait
			o := trial.DefaultOptions()
			o.Codis, o.Out, o.Keys = nodetest.Binary(t), testWriter{t}, 10_000
			o.RuleEvery = 0 // in so short a run, one rule job could keep all migrations from starting
			change(&o)
			chaos(t, o)
		})
	}
}

// TestOutage runs one seed of the outage scenario: a power loss after which several masters
// have older data than their replicas.
func TestOutage(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	if testing.Short() {
		t.Skip("takes half a minute")
	}
	report, err := outage.Run(t.Context(), outage.Options{Seed: 4, Codis: nodetest.Binary(t), RedisServer: "redis-server", Out: testWriter{t}})
	if err != nil {
		t.Fatal(err)
	}
	if len(report.Findings) > 0 {
		t.Error(report)
	}
}

// TestManagedChaos runs one seed of the managed scenario: the operator promotes a stale replica
// while the master is down, a machine returns with a new address, and a node is killed.
func TestManagedChaos(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	if testing.Short() {
		t.Skip("takes a minute")
	}
	if runtime.GOOS != "linux" {
		t.Skip("needs /proc and several loopback addresses")
	}
	report, err := outage.Run(t.Context(), outage.Options{Managed: true, Seed: 11, Codis: nodetest.Binary(t), RedisServer: "redis-server", Out: testWriter{t}})
	if err != nil {
		t.Fatal(err)
	}
	if len(report.Findings) > 0 {
		t.Error(report)
	} else if report.Forced == 0 || report.Kept == 0 {
		t.Errorf("the run must force a promotion that discards writes: %v", report)
	}
}

func chaos(t *testing.T, o trial.Options) {
	report, err := trial.Run(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("chaos seed=%d duration=%v %s", o.Seed, o.Duration, report.Line)
	for _, f := range report.Findings {
		t.Errorf("%s: %s", f.Kind, f.Text)
	}
	if report.Moves == 0 || report.Faults == 0 || report.Switchovers == 0 || report.Failovers == 0 {
		t.Errorf("%d moves, %d faults, %d switchovers and %d failovers prove nothing", report.Moves, report.Faults, report.Switchovers, report.Failovers)
	}
}

type testWriter struct{ testing.TB }

func (w testWriter) Write(p []byte) (int, error) {
	w.Log(strings.TrimRight(string(p), "\n"))
	return len(p), nil
}
