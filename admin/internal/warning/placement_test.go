package warning

import (
	"testing"

	"codis/raftstore/topology"
)

func TestPlacement(t *testing.T) {
	for _, tt := range []struct {
		servers []topology.Server
		want    string
	}{
		{[]topology.Server{{Addr: "a:1"}, {Addr: "a:2"}}, "shared-host"},
		{[]topology.Server{{Addr: "a:1"}, {Addr: "a:2"}, {Addr: "b:1"}}, ""},
		{[]topology.Server{{Addr: "127.0.0.1:1"}, {Addr: "127.0.0.1:2"}}, ""},
		{[]topology.Server{{Addr: "a:1", Zone: "east"}, {Addr: "b:1", Zone: "east"}}, "shared-zone"},
		{[]topology.Server{{Addr: "a:1", Zone: "west"}, {Addr: "b:1", Zone: "west"}}, ""}, // the only zone
	} {
		s, got := topology.NewState(), ""
		s.Nodes["n1"], s.Groups[1] = topology.Node{Zone: "west"}, topology.Group{Servers: tt.servers}
		for _, w := range Placement(s) {
			got += w.Code
		}
		if got != tt.want {
			t.Errorf("%v: got %q, want %q", tt.servers, got, tt.want)
		}
	}
}
