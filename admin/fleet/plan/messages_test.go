package plan

import (
	"strings"
	"testing"
)

func TestSwitchoverPurpose(t *testing.T) {
	for want, master := range map[string]Server{
		"draining node b":                               {Machine: 1, Leaving: true},
		"moving the master off node a":                  {Leaving: true},
		"moving the master off a removed or wiped node": {Machine: NoMachine, Leaving: true},
		"restarting the servers":                        {Outdated: true},
		"spreading the masters":                         {},
	} {
		master.ID = "m"
		c := Cluster{Machines: []Machine{{ID: "a"}, {ID: "b", Drained: true}}, Groups: []Group{{ID: 1, Master: "m", Servers: []Server{master}}}}
		if got := c.SwitchoverPurpose(1); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestShortageDoesNotCountDrainedServers(t *testing.T) {
	c := Cluster{Replicas: 1, Machines: []Machine{{Drained: true}, {Drained: true}}, Groups: []Group{{ID: 1, Servers: []Server{{}, {Machine: 1}}}}}
	if got := c.Shortage([]int{1}); !strings.Contains(got, "needs 1 on nodes that are not drained") {
		t.Errorf("got %q", got)
	}
}
