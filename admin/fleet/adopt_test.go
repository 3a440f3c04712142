package fleet

import (
	"fmt"
	"strings"
	"testing"

	"codis/admin/fleet/plan"
	"codis/admin/fleet/supervisor"
	"codis/migrate/probe"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

func TestWhenServersMove(t *testing.T) {
	resptest.Race(t)
	host := func(v View, node, host string) {
		r := v.Reports[node]
		r.Host, r.Port, r.Servers = host, 1, map[string]supervisor.Status{node: {PID: 1}}
		v.Reports[node] = r
	}
	down := func(v View) { delete(v.Reports, "b"); v.Health["b:1"] = probe.Health{State: probe.StateDown} }
	await := func(v View) { down(v); delete(v.State.Nodes, "b"); v.State.Fleet.Awaited = []string{"b"} }
	lose := func(v View) {
		v.Reports["b"].Servers["b"], v.Health["b:1"] = supervisor.Status{Lost: true}, probe.Health{State: probe.StateDown}
	}
	for _, tt := range []struct {
		name   string
		claim  supervisor.Claim // node c's claim on server b
		change func(View)
		want   string
	}{
		{"new host", "", func(v View) { host(v, "b", "x") }, "[{b b x:1}]"},
		{"swapped hosts", "", func(v View) { host(v, "a", "b"); host(v, "b", "a") }, "[{a a b:1} {b b a:1}]"},
		{"host of a machine that is down", "", func(v View) { host(v, "a", "b"); down(v) }, "[{a a b:2}]"},
		{"a copy on a new host", "", func(v View) { host(v, "b", "x"); clear(v.Reports["b"].Servers) }, "[]"},
		{"a new host after a reboot", "", func(v View) {
			host(v, "b", "x")
			clear(v.Reports["b"].Servers)
			v.Health["b:1"] = probe.Health{State: probe.StateDown}
		}, "[{b b x:1}]"},
		{"older format", "", func(v View) { host(v, "b", "x"); v.State.Format = topology.FleetFormat }, "[]"},
		{"its node is up", supervisor.ClaimRunning, func(v View) { v.Health["b:1"] = probe.Health{State: probe.StateDown} }, "[]"},
		{"it outlives its node", supervisor.ClaimStopped, func(v View) { delete(v.Reports, "b"); v.Health["b:1"] = probe.Health{State: probe.StateUp} }, "[]"},
		{"not probed yet", supervisor.ClaimStopped, func(v View) { delete(v.Reports, "b") }, "[]"},
		{"it runs on the other node", supervisor.ClaimRunning, func(v View) { delete(v.Reports, "b") }, "[{b c c:1}]"},
		{"its machine is down", supervisor.ClaimStopped, down, "[{b c c:1}]"},
		{"its node is awaited", supervisor.ClaimStopped, await, "[{b c c:1}]"},
		{"its node has lost it", supervisor.ClaimStopped, lose, "[{b c c:1}]"},
		{"a copy, the original is down", supervisor.ClaimOutdated, down, "[]"},
		{"a copy, the original is awaited", supervisor.ClaimOutdated, await, "[]"},
		{"a copy, the original is lost", supervisor.ClaimOutdated, lose, "[{b c c:1}]"},
	} {
		v := pair()
		v.State.Format = topology.AdoptionFormat
		v.Reports["c"] = supervisor.Report{Host: "c", Claims: map[string]supervisor.Claim{"b": tt.claim}}
		tt.change(v)
		if got := fmt.Sprint(v.moves()); got != tt.want {
			t.Errorf("%s: got %s, want %s", tt.name, got, tt.want)
		}
	}
}

func TestAwaitedServersAreNeitherReplacedNorLost(t *testing.T) {
	resptest.Race(t)
	v := pair()
	remove := func(node string) {
		delete(v.State.Nodes, node)
		delete(v.Reports, node)
		v.Health[node+":1"] = probe.Health{State: probe.StateDown, Failures: 9}
		v.State.Fleet.Awaited = append(v.State.Fleet.Awaited, node)
	}
	remove("b")
	if steps := plan.Next(v.cluster()).Steps; steps != nil {
		t.Errorf("got steps %v, want none", steps)
	}
	remove("a")
	if _, err := v.Recreate(1); !strings.Contains(fmt.Sprint(err), "CODIS.NODE REMOVE a") {
		t.Errorf("got %v, want a refusal", err)
	}
	v.State.Fleet.Awaited = nil
	if _, err := v.Recreate(1); err != nil {
		t.Error(err)
	}
}
