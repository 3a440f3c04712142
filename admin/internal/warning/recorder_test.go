package warning

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"time"

	"codis/raftstore/topology"
)

func TestRecorderDoesNotFlood(t *testing.T) {
	until := func(end int) func(int) bool { return func(second int) bool { return second < end } }
	for _, tt := range []struct {
		name    string
		level   Level
		present func(second int) bool
		want    string
	}{
		{"an outage", LevelCritical, until(15), "began 00:00:00Z: ended 00:00:16Z,"},
		{"a blip", LevelCritical, until(3), ""},
		{"briefly degraded", LevelDegraded, until(20), ""},
		{"degraded beyond a change of leader", LevelDegraded, until(3600), "began 00:00:00Z: ended 01:00:00Z,"},
		{"a notice", LevelNotice, until(3600), ""},
		{"intermittent", LevelCritical, func(s int) bool { return s <= 60 && s%6 == 0 }, "began 00:00:00Z: ended 00:01:02Z,"},
		{"every minute", LevelCritical, func(s int) bool { return s < 1800 && s%60 < 10 }, "began 00:00:00Z: ended 00:00:10Z, began 00:01:00Z: ended 00:29:10Z,"},
	} {
		var r Recorder
		var open []topology.OpenProblem
		var got []string
		for second := 0; second < 7200; second += 2 {
			var warnings []Warning
			if second == 3000 {
				r = Recorder{}
			} else if tt.present(second) {
				warnings = []Warning{Problem{Level: tt.level, Code: "refused", Subject: Group(1)}.Warning()}
			}
			for _, note := range r.Observe(time.Unix(int64(second), 0), warnings, open) {
				fields := strings.Fields(note.Text)
				if got, open = append(got, fields[0], fields[2]), nil; !note.Ended {
					open = append(open, note.Problem)
				}
			}
		}
		if strings.Join(got, " ") != tt.want {
			t.Errorf("%s: got %v, want %s", tt.name, got, tt.want)
		}
	}
}

func TestFullDiskIsOneProblem(t *testing.T) {
	s := &topology.State{Groups: map[int]topology.Group{1: {Master: "a:1"}, 2: {Master: "b:1"}}}
	for _, addr := range []string{"a:1", "a:2", "b:1"} {
		s.Fleet.Servers = append(s.Fleet.Servers, topology.ManagedServer{Node: addr[:1], Addr: addr, Phase: topology.ServerMember})
	}
	var list []Warning
	for _, p := range []Problem{
		{Level: LevelCritical, Code: "refused", Subject: Group(1), Group: 1, Remedy: Remedy{}.Run(Cmd("PROMOTE"))},
		{Code: "server-down", Subject: Server("b:1")}, {Code: "disk", Subject: Node("a")}, {Code: "supervisor", Subject: Node("a")},
		{Code: "disk-failing", Subject: Server("a:1")}, {Code: "disk-failing", Subject: Server("a:2")},
		{Code: "server-failed", Subject: Server("a:2")}, {Code: "server-down", Subject: Server("a:2")}, {Code: "clock-skew", Subject: Node("a")},
	} {
		p.Level = cmp.Or(p.Level, LevelDegraded)
		list = append(list, p.Warning())
	}
	Link(s, list)
	got := ByCause(list)
	if first := got[0]; len(got) != 3 || first.Code != "disk-failing" || first.Level != LevelCritical || len(first.Effects) != 6 || fmt.Sprint(first.Remedy.Commands) != "[[PROMOTE]]" {
		t.Errorf("got %+v", got)
	}
	var r Recorder
	open := []topology.OpenProblem{{Name: got[0].recordedName()}}
	for second := int64(0); second < 20; second += 2 {
		if second == 12 { // only the error rate remains
			list = list[:1]
			Link(s, list)
		}
		if notes := r.Observe(time.Unix(second, 0), list, open); notes != nil {
			t.Errorf("an effect is recorded: %v", notes)
		}
	}
}
