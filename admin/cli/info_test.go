package cli

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"codis/admin"
	"codis/raftstore/topology"
)

// TestInfoFitsTheScreen: a night on which much is wrong fits 80 x 24, the worst first and with its remedy.
func TestInfoFitsTheScreen(t *testing.T) {
	number := func(v float64) *float64 { return &v }
	group := int64(7)
	o := admin.Overview{Health: "critical", LeaderID: "n1", At: time.Hour.Milliseconds(), Counts: admin.Counts{Nodes: 5, Voters: 5, Groups: 20, Servers: 40, SlotsAssigned: 1024, SlotsTotal: 1024, SlotsMoving: 16}}
	o.Totals = &admin.Totals{OpsPerSecond: number(123456), P50Micros: number(230), P99Micros: number(12345), Clients: number(10000)}
	for i := range 9 {
		o.Totals.Errors = append(o.Totals.Errors, admin.ErrorRate{Code: fmt.Sprint("CODE", i), Group: &group, PerSecond: float64(100 - i)})
	}
	for i := range 12 {
		o.Warnings = append(o.Warnings, admin.Warning{Level: admin.LevelCritical, Code: "server-down", Text: fmt.Sprintf("the master of group %d, 10.0.0.1:6379, is down (it can't be reached); "+
			"the keys of its 512 slots are not served; 10.0.0.2:6379 would take over, but the setting failover is no; CODIS.GROUP PROMOTE %d 10.0.0.2:6379 FORCE does it now", i, i)})
	}
	for i := range 5 {
		o.Recent = append(o.Recent, topology.Change{At: int64(i) * 1000, What: "group 7: change of master 4711 is done, 10.0.0.2:6379 is the master; slots were on hold for 230 ms; " + strings.Repeat("more ", 40)})
	}
	var out bytes.Buffer
	s := &session{out: &out, screen: screen{terminal: true, width: 80, height: 24}}
	if err := s.printInfo(o); err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(strings.TrimSuffix(out.String(), "\n"), "\n")
	if len(lines) > 23 {
		t.Errorf("%d lines leave no room for the prompt", len(lines))
	}
	for _, line := range lines {
		if utf8.RuneCountInString(line) > 80 {
			t.Errorf("too long: %s", line)
		}
	}
	text := strings.Join(strings.Fields(out.String()), " ")
	for _, want := range []string{"critical some keys are unavailable", "123456 requests per second, p50 230µs, p99 12.345ms; 10000 connected", "CODE0 100 per second from group 7",
		"the master of group 0, 10.0.0.1:6379, is down", "codis group promote 0 10.0.0.2:6379 --force does it now", "others: codis info | more", "59m ago group 7: change of master 4711 is done, 10.0.0.2:6379 is the master"} {
		if !strings.Contains(text, want) {
			t.Errorf("%q is missing in\n%s", want, out.String())
		}
	}
}
