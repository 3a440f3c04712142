package probe

import (
	"testing"

	"codis/raftstore/topology"
)

func TestAnnounced(t *testing.T) {
	t.Parallel()
	g := topology.Group{Master: "m:1", Servers: []topology.Server{{Addr: "m:1"}, {Addr: "r:7"}}}
	for name, tc := range map[string]struct {
		followers []string
		state     State
		announce  string
		want      string
	}{
		"listed":                             {[]string{"127.0.0.9:6", "127.0.0.2:6"}, StateUp, "", "127.0.0.2:6"},
		"listed with its TLS port":           {[]string{"127.0.0.2:7"}, StateUp, "", "127.0.0.2:7"},
		"listed as it announces itself":      {[]string{"127.0.0.9:6", "name:6"}, StateUp, "name", "name:6"},
		"translated":                         {[]string{"127.0.0.9:6", "127.0.0.9:5"}, StateUp, "", "127.0.0.9:6"},
		"translated, beside an external one": {[]string{"127.0.0.9:6", "127.0.0.8:6"}, StateUp, "", ":6"},
		"down, an external one has its port": {[]string{"127.0.0.9:6"}, StateDown, "", "127.0.0.2:6"},
	} {
		replica := Health{Addr: "r:7", IP: "127.0.0.2", State: tc.state}
		replica.Version, replica.Port, replica.LinkUp, replica.AnnounceIP = "7.0.15", 6, true, tc.announce
		if got := Announced(g, map[string]Health{"m:1": {Followers: tc.followers}, "r:7": replica})["r:7"]; got != tc.want {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}
