package warning

import (
	"fmt"
	"strings"
	"testing"

	"codis/migrate/probe"
	"codis/raftstore"
	"codis/raftstore/topology"
)

func TestMachinesAndRemedies(t *testing.T) {
	managed := []topology.ManagedServer{{Node: "n2", Addr: "b:1", Group: 1, Phase: topology.ServerMember}}
	for _, tc := range []struct {
		name, unreachable, down string
		managed                 []topology.ManagedServer
		machines, remedy        string
	}{
		{"node with its servers", "n2", "b:1 b:2", nil, "[n2 n2 n2]", "DETACH 1 b:1 FORCE"},
		{"host without a node", "", "c:1 c:2", nil, "[c c]", "DETACH 2 c:1\n"},
		{"all replicas", "n2", "b:1 b:2 c:1 c:2", nil, "[n2 n2 n2 c c]", "DETACH 2 c:2 FORCE"},
		{"node responds", "", "b:1 b:2", nil, "[ ]", "attach a replacement"},
		{"another server responds", "n2", "b:1", nil, "[n2 ]", "REMOVE n2\n"},
		{"managed server", "n2", "b:1", managed, "[n2 n2]", "replaced after 10m"},
		{"managed server outlives its node", "n2", "", managed, "[n2]", "so its machine is running; restart it; if it is running, check that the other nodes can reach its peer port"},
		{"last copy", "", "a:1 b:1", nil, "[ ]", "may have data that the group needs"},
	} {
		obs := Observation{Servers: map[string]probe.Health{}, Status: raftstore.Status{ID: "n1", LeaderID: "n1", Unreachable: strings.Fields(tc.unreachable)}, State: &topology.State{
			Nodes: map[string]topology.Node{"n1": {ID: "n1", Addr: "a:9"}, "n2": {ID: "n2", Addr: "b:9"}}, Groups: map[int]topology.Group{},
		}}
		obs.State.Fleet.Servers = tc.managed
		for i, addrs := range [][]string{{"a:1", "b:1"}, {"a:2", "b:2", "c:1", "c:2"}} {
			g := topology.Group{ID: i + 1, Master: addrs[0]}
			for _, addr := range addrs {
				g.Servers, obs.Servers[addr] = append(g.Servers, topology.Server{Addr: addr}), probe.Health{State: probe.StateUp}
			}
			obs.State.Groups[g.ID] = g
		}
		for addr := range strings.FieldsSeq(tc.down) {
			obs.Servers[addr] = probe.Health{State: probe.StateDown}
		}
		follower := obs
		follower.Status.Unreachable = nil
		machines, text := []string{}, ""
		merged := Merge(Derive(follower), Derive(obs))
		for _, code := range []string{"node-unreachable", "server-down"} {
			for _, w := range merged {
				if w.Code == code {
					machines, text = append(machines, w.Machine), text+w.Text+"\n"
				}
			}
		}
		if fmt.Sprint(machines) != tc.machines || !strings.Contains(text, tc.remedy) {
			t.Errorf("%s: got %v, want %s and %q in:\n%s", tc.name, machines, tc.machines, tc.remedy, text)
		}
	}
}
