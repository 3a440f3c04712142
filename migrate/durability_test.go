package migrate

import (
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestCutoverWaitsForDurabilityReplicas checks that no job switches to a target with fewer replicas than durability-replicas
// (SAFETY M5).
func TestCutoverWaitsForDurabilityReplicas(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	const reason = "durability-replicas is 1, but group 2 has 0"
	slow := topology.JobOptions{KeysPerSecond: 50}
	jobs := map[string]topology.Body{
		"migration": topology.JobCreate{Kind: topology.JobMigrate, Moves: []topology.SlotMove{{End: 1022, From: 1, To: 2}}, Options: slow},
		"rule":      topology.RuleAdd{Rule: topology.Rule{Name: "all", Prefixes: []string{"key:"}, Slot: 1023}, Options: slow},
	}
	for kind, body := range jobs {
		for _, fault := range []string{"down before", "dies", "detached", "setting raised"} {
			t.Run(kind+", "+fault, func(t *testing.T) {
				t.Parallel()
				c := newCluster(t, layout{groups: 2, replicas: 1})
				c.store.Must(topology.SlotsAssign{Ranges: []topology.SlotRange{{End: 1022, Group: 1}, {Start: 1023, End: 1023, Group: 2}}})
				want, replica := c.fill(1, 500), c.servers[2][1]
				require := topology.SettingSet{Name: "durability-replicas", Value: "1"}
				if fault != "setting raised" {
					c.store.Must(require)
				}
				if fault == "down before" || fault == "setting raised" {
					replica.Kill()
				}
				job := c.store.Must(body)
				leader := c.lead()
				if fault != "down before" {
					resptest.WaitFor(t, "copies", func() bool { p, _ := leader.Live(job); return p.Keys > 0 })
				}
				switch fault {
				case "dies":
					replica.Kill()
				case "detached":
					c.store.Must(topology.ServerDetach{Group: 2, Addr: replica.Addr, Force: true})
				case "setting raised":
					c.store.Must(require)
				}
				c.unthrottle(job)
				resptest.WaitFor(t, "the job to wait", func() bool { return strings.Contains(c.job(job).Reason, reason) || c.job(job).State.Finished() })
				checkSame(t, "source", contents(t, c.master(1)), want)

				report, err := leader.Preflight(t.Context(), c.job(job).Moves)
				if kind == "rule" {
					report, err = leader.PreflightRule(t.Context(), c.store.State())
				}
				if resptest.WantError(t, report.Err(), ErrPreflight, reason); err != nil {
					t.Fatal(err)
				}
				if fault == "detached" {
					c.store.Must(topology.ServerAttach{Group: 2, Server: topology.Server{Addr: replica.Addr}})
				} else {
					replica.Restart(t)
				}
				c.waitDone(job)
				if got := c.at(2, "GET", "key:7") + replica.Do(t, "GET", "key:7"); got != "77" {
					t.Errorf("the target and its replica have %q", got)
				}
			})
		}
	}
}
