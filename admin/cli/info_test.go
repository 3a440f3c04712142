package cli

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"codis/admin"
	"codis/admin/internal/warning"
	"codis/raftstore/topology"
)

// TestInfoFitsTheScreen checks that an overview with many problems fits 80x24, and starts with the worst problem and its remedy.
func TestInfoFitsTheScreen(t *testing.T) {
	number := func(v float64) *float64 { return &v }
	group := int64(7)
	o := admin.Overview{Health: "critical", LeaderID: "n1", At: time.Hour.Milliseconds(), Counts: admin.Counts{Nodes: 5, Voters: 5, Groups: 20, Servers: 40, SlotsAssigned: 1024, SlotsTotal: 1024, SlotsMoving: 16}}
	o.Totals = &admin.Totals{OpsPerSecond: number(123456), P50Micros: number(230), P99Micros: number(12345), Clients: number(10000)}
	for i := range 9 {
		o.Totals.Errors = append(o.Totals.Errors, admin.ErrorRate{Code: fmt.Sprint("CODE", i), Group: &group, PerSecond: float64(100 - i)})
	}
	for i := range 12 {
		o.Warnings = append(o.Warnings, warning.Problem{Level: admin.LevelCritical, Code: "server-down",
			Cause:    fmt.Sprintf("the master of group %d, 10.0.0.1:6379, is down (timed out), so its 512 slots are unavailable", i),
			Evidence: []string{"10.0.0.1:6379 had 9 keys when it was last up", "10.0.0.2:6379 has 9 keys"},
			Remedy:   warning.Advise("restart the server").Or("if the master is permanently lost", warning.Cmd("CODIS.GROUP", "PROMOTE", i, "10.0.0.2:6379", "FORCE")),
		}.Warning())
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
		"the master of group 0, 10.0.0.1:6379, is down", "10.0.0.2:6379 has 9 keys", "permanently lost: codis group promote 0 10.0.0.2:6379 --force", "others: codis info | more", "59m ago group 7: change of master 4711 is done, 10.0.0.2:6379 is the master"} {
		if !strings.Contains(text, want) {
			t.Errorf("%q is missing in\n%s", want, out.String())
		}
	}
}

func TestInfoShowsDeadMachineOnce(t *testing.T) {
	o := admin.Overview{Health: "degraded"}
	for _, p := range []warning.Problem{
		{Subject: warning.Node("n2"), Remedy: warning.Advise("restart it").Or("if it is lost", warning.Cmd("CODIS.NODE", "REMOVE", "n2"))},
		{Subject: warning.Server("b:1"), Group: 1, Remedy: warning.Advise("restart it").Or("if it is lost", warning.Cmd("CODIS.GROUP", "DETACH", 1, "b:1"))},
		{Subject: warning.Server("b:2"), Group: 2},
	} {
		p.Level = admin.LevelDegraded
		w := p.Warning()
		w.Machine = "n2"
		o.Warnings = append(o.Warnings, w)
	}
	o.Warnings = append(o.Warnings, admin.Warning{Level: admin.LevelNotice, Code: "old", Text: "from an older leader; see CODIS.NODES"})
	var out bytes.Buffer
	if err := (&session{out: &out}).printInfo(o); err != nil {
		t.Fatal(err)
	}
	const want = `
degraded  machine n2 is unreachable (node n2, server b:1 of group 1, server b:2 of group 2)
          bring the machine back, with its node and servers
          if it is lost:
            codis node remove n2
            codis group detach 1 b:1
notice    from an older leader; see codis nodes
`
	if !strings.HasSuffix(out.String(), "\n"+want) {
		t.Errorf("got\n%s\nwant it to end with%s", out.String(), want)
	}
}
