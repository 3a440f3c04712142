package api

import (
	"encoding/json"
	"math"
	"testing"
	"time"

	"codis/admin"
)

type seriesView struct {
	StepMS  int64                 `json:"step_ms"`
	At      []int64               `json:"at"`
	Node    map[string][]*float64 `json:"node"`
	Cluster map[string][]*float64 `json:"cluster"`
}

// TestTimelineKeepsAnHourAndADay checks both retention periods, and that the day series averages the hour series.
func TestTimelineKeepsAnHourAndADay(t *testing.T) {
	s := newSeries()
	capacity := int64(time.Hour / sampleEvery)
	for i := range perDay*capacity + 2*perDay {
		one := sample{at: i + 1}
		one.cluster[0], one.cluster[1] = float32(i%perDay), float32(math.NaN())
		s.nodes.add(one)
	}
	hour, step := s.nodes.of(false)
	if last := perDay*capacity + 2*perDay; int64(len(hour)) != capacity || hour[0].at != last-capacity+1 || hour[capacity-1].at != last || step != sampleEvery {
		t.Errorf("hour: %d samples from %d each %v", len(hour), hour[0].at, step)
	}
	day, step := s.nodes.of(true)
	if int64(len(day)) != capacity || day[0].at != 3*perDay || step*time.Duration(capacity) != 24*time.Hour {
		t.Errorf("day: %d samples from %d each %v", len(day), day[0].at, step)
	}
	if mean := day[7].cluster; mean[0] != float32(perDay-1)/2 || !math.IsNaN(float64(mean[1])) {
		t.Errorf("mean %v", mean)
	}
}

// TestServerSeries checks that counters become rates, that restarted and unreachable servers have no rates, and that promotions are
// counted.
func TestServerSeries(t *testing.T) {
	at := func(s int64) time.Time { return time.Unix(s, 0) }
	first := []ServerFigures{
		{Addr: "a:1", Group: 1, Master: true, At: at(10), Hits: 100, Misses: 100, CPU: time.Second, Evicted: 5},
		{Addr: "b:1", Group: 1, At: at(10), CPU: 9 * time.Second},
		{Addr: "c:1", Group: 2, Master: true, At: at(10)},
	}
	second := []ServerFigures{
		{Addr: "c:1", Group: 2, Master: true, At: at(10), Ops: 7},
		{Addr: "b:1", Group: 1, Master: true, Moving: 3, At: at(20), Ops: 8, CPU: time.Second},
		{Addr: "a:1", Group: 1, Moving: 3, At: at(20), Hits: 130, Misses: 110, CPU: 6 * time.Second, Evicted: 25, Ops: 9},
	}
	if moving, promotions := changesOfServers(first, second); moving != 3 || promotions != 1 {
		t.Errorf("%v slots moving, %v promotions", moving, promotions)
	}
	one := serverSampleOf(first, second, at(20))
	var v struct {
		At      []int64
		Servers map[string]map[string][]*float64
	}
	if err := json.Unmarshal(appendServers(nil, []serverSample{one, meanOfServers([]serverSample{one, one})}, 1, time.Second), &v); err != nil {
		t.Fatal(err)
	}
	if len(v.Servers) != 2 || len(v.At) != 2 {
		t.Fatalf("got %+v", v)
	}
	for _, tt := range []struct {
		addr, name string
		want       float64 // negative means unknown
	}{
		{"a:1", "ops_per_second", 9}, {"a:1", "evicted_per_second", 2}, {"a:1", "hit_rate", 0.75}, {"a:1", "cpu", 0.5}, {"a:1", "master", 0},
		{"b:1", "ops_per_second", 8}, {"b:1", "cpu", -1}, {"b:1", "hit_rate", -1}, {"b:1", "master", 1}, {"b:1", "slots_moving", 3},
	} {
		for i, got := range v.Servers[tt.addr][tt.name] {
			if (got == nil) != (tt.want < 0) || got != nil && *got != tt.want {
				t.Errorf("%s %s at %d: got %v, want %v", tt.addr, tt.name, i, got, tt.want)
			}
		}
	}
	if n := one.list[2].numbers[0]; !math.IsNaN(float64(n)) {
		t.Errorf("a server without a new reading has %v operations per second", n)
	}
}

func TestSeriesShowsWhatIsKnown(t *testing.T) {
	number := func(v float64) *float64 { return &v }
	nodes := []admin.Node{
		{Self: true, Figures: admin.Figures{OpsPerSecond: number(1.5), P99Micros: number(10), Clients: number(2)}},
		{Figures: admin.Figures{OpsPerSecond: number(2), P99Micros: number(30)}},
		{Up: new(bool)}, // a node that is down
	}
	var v seriesView
	text := appendSeries(nil, []sample{sampleOf(nodes, time.UnixMilli(7)), sampleOf(nil, time.UnixMilli(8))}, sampleEvery)
	if err := json.Unmarshal(text, &v); err != nil {
		t.Fatalf("%v: %s", err, text)
	}
	value := func(list []*float64, i int) any {
		if list[i] == nil {
			return nil
		}
		return *list[i]
	}
	for _, tt := range []struct {
		name string
		got  any
		want any
	}{
		{"step", v.StepMS, int64(5000)},
		{"at", v.At[1], int64(8)},
		{"own rate", value(v.Node["ops_per_second"], 0), 1.5},
		{"sum of rates", value(v.Cluster["ops_per_second"], 0), 3.5},
		{"worst percentile", value(v.Cluster["p99_us"], 0), 30.0},
		{"clients of reporting nodes", value(v.Cluster["clients"], 0), 2.0},
		{"not known", value(v.Node["memory_bytes"], 0), nil},
		{"no reports", value(v.Cluster["ops_per_second"], 1), nil},
	} {
		if tt.got != tt.want {
			t.Errorf("%s: got %v, want %v", tt.name, tt.got, tt.want)
		}
	}
	if err := json.Unmarshal(appendSeries(nil, nil, sampleEvery), &v); err != nil || v.At == nil {
		t.Errorf("nothing yet: %v, %+v", err, v)
	}
}

// TestSeriesHasGaps checks that a total is unknown if a running node has not reported.
func TestSeriesHasGaps(t *testing.T) {
	ops, up, down := 100.0, true, false
	reported := func(n admin.Node) admin.Node { n.Figures = admin.Figures{OpsPerSecond: &ops}; return n }
	for _, tt := range []struct {
		name  string
		nodes []admin.Node
		want  any
	}{
		{"all have reported", []admin.Node{reported(admin.Node{Self: true, Up: &up}), reported(admin.Node{Up: &up})}, 200.0},
		{"a report is late", []admin.Node{reported(admin.Node{Self: true, Up: &up}), {Up: &up}}, nil},
		{"there is no leader", []admin.Node{reported(admin.Node{Self: true}), {}}, nil},
		{"a node is down", []admin.Node{reported(admin.Node{Self: true, Up: &up}), {Up: &down}}, 100.0},
		{"the only node", []admin.Node{reported(admin.Node{Self: true})}, 100.0},
	} {
		var v seriesView
		if err := json.Unmarshal(appendSeries(nil, []sample{sampleOf(tt.nodes, time.UnixMilli(1))}, sampleEvery), &v); err != nil {
			t.Fatal(err)
		}
		var got any
		if n := v.Cluster["ops_per_second"][0]; n != nil {
			got = *n
		}
		if own := v.Node["ops_per_second"][0]; got != tt.want || own == nil || *own != ops {
			t.Errorf("%s: got %v, want %v", tt.name, got, tt.want)
		}
	}
}
